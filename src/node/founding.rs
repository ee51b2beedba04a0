//! Opens the member's state. If it is empty, the member founds a cluster or joins one.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::admission::Admission;
use super::discovery::discover;
use super::{StartError, directory};
use crate::api::rpc::SERVER_VERSION;
use crate::cluster::peers;
use crate::config::{Bootstrap, Config, FirstStart, Joining};
use crate::metrics;
use crate::proto::etcdserverpb::Member;
use crate::state::machine::Machine;
use crate::state::machine::members::{Identity, Start};
use crate::state::mvcc::Store;
use crate::state::storage::Engine;
use crate::state::storage::data_dir::{DataDir, DirContent, LockedDir};

/// How long to wait for the other initial members to answer. A running member answers at once. But
/// a proxy in front of a member that has not started may accept the connection and never respond.
const FOUNDERS_LIMIT: Duration = Duration::from_secs(1);

/// A member's open data.
pub(super) struct Opened {
    pub(super) data_dir: DataDir,
    pub(super) engine: Arc<Engine>,
    pub(super) identity: Identity,
    pub(super) machine: Machine,
    pub(super) store: Store,
}

pub(super) async fn open(
    config: &Config,
    dir: LockedDir,
    owns_process: bool,
) -> Result<Opened, StartError> {
    // Ask the peers before anything is written, so that etcd can use the directory after a refusal.
    let planned = match dir.content() {
        DirContent::Empty => Some(plan(config).await?),
        DirContent::Etcd | DirContent::Stele => None,
    };
    let opening = config.clone();
    let (data_dir, engine) =
        spawn_blocking(move || directory::open(&opening, dir, owns_process)).await??;
    let identity = match (Identity::load(&engine)?, planned) {
        (Some(identity), _) => identity,
        (None, Some(planned)) => planned.write(engine.clone()).await?,
        (None, None) => plan(config).await?.write(engine.clone()).await?,
    };
    // The task owns `data_dir`, so the lock is held even if this future is dropped.
    let opening = move || {
        let (machine, store) = Machine::open(engine.clone())?;
        Ok::<_, StartError>(Opened {
            data_dir,
            engine,
            identity,
            machine,
            store,
        })
    };
    let opened = spawn_blocking(opening).await??;
    metrics::set_identity(SERVER_VERSION, identity.member_id);
    info!(
        data_dir = %config.data_dir.display(),
        cluster_id = format!("{:x}", identity.cluster_id),
        member_id = format!("{:x}", identity.member_id),
        revision = opened.store.revision(),
        "opened the store"
    );
    Ok(opened)
}

/// How a member without data begins.
struct FirstState {
    start: Start,
    identity: Identity,
    members: Vec<Member>,
}

impl FirstState {
    async fn write(self, engine: Arc<Engine>) -> Result<Identity, StartError> {
        let identity = self.identity;
        spawn_blocking(move || identity.bootstrap(&engine, &self.members, self.start)).await??;
        Ok(identity)
    }
}

/// Determines this member's ids and its peers.
async fn plan(config: &Config) -> Result<FirstState, StartError> {
    let (mut initial, name) = (config.initial.clone(), config.name.clone());
    if let Some(members) = discover(config).await? {
        initial.set_discovered(members);
    }
    let (start, (identity, members)) = match spawn_blocking(move || initial.start(&name)).await?? {
        FirstStart::New(new) => {
            check_founders(config, &new).await?;
            (Start::NewCluster, (new.identity, new.members))
        }
        FirstStart::Existing(joining) => (Start::Joining, join(config, joining).await?),
    };
    Ok(FirstState {
        start,
        identity,
        members,
    })
}

/// Asks the other founders that are reachable for their releases, and whether this member has
/// started before.
async fn check_founders(config: &Config, new: &Bootstrap) -> Result<(), StartError> {
    let admission = Admission::new(config);
    // A founder that does not answer has not started yet.
    let (mut peers, _) = admission.ask(new.other_urls(), FOUNDERS_LIMIT).await;
    let own = new.identity.cluster_id;
    // Another cluster runs at the peers' URLs. This is not an error, because the operator may be
    // replacing it one member at a time.
    if let Some(foreign) = peers.iter().find(|peer| peer.cluster_id != own) {
        warn!(
            found = format!("{:x}", foreign.cluster_id),
            own = format!("{own:x}"),
            "cluster ID mismatch: other members run at the URLs of --initial-cluster"
        );
    }
    peers.retain(|peer| peer.cluster_id == own);
    for peer in &peers {
        new.check_not_started(&peer.members)?;
    }
    Ok(admission.check_releases(&peers)?)
}

async fn join(config: &Config, joining: Joining) -> Result<(Identity, Vec<Member>), StartError> {
    let urls = joining.other_urls();
    let tls = config.peer_tls.dial.as_ref();
    let asking = peers::members_of(&urls, tls, config.peer_local_address);
    let (cluster_id, members) = asking.await.map_err(|reason| {
        warn!(reason, "no member of the cluster has answered");
        StartError::NoCluster
    })?;
    let existing = members.clone();
    let identity = Identity {
        cluster_id,
        member_id: spawn_blocking(move || joining.find_id(&existing)).await??,
    };
    let admission = Admission::new(config);
    admission.check_releases(&admission.ask_cluster(cluster_id, urls).await)?;
    Ok((identity, members))
}
