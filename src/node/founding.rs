//! Opens the member's state. If it is empty, the member founds a cluster or joins one.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::discovery::discover;
use super::{StartError, directory};
use crate::config::{Bootstrap, Config, FirstStart, Joining};
use crate::consensus;
use crate::machine::Machine;
use crate::machine::members::{Identity, Start};
use crate::metrics;
use crate::mvcc::Store;
use crate::proto::etcdserverpb::Member;
use crate::rpc::SERVER_VERSION;
use crate::storage::Engine;
use crate::storage::data_dir::{DataDir, LockedDir};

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

pub(super) async fn open(config: &Config, dir: LockedDir) -> Result<Opened, StartError> {
    let opening = config.clone();
    let (data_dir, engine) = spawn_blocking(move || directory::open(&opening, dir)).await??;
    let identity = match Identity::load(&engine)? {
        Some(identity) => identity,
        None => begin(config, engine.clone()).await?,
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

/// Determines this member's ids and its peers, and writes them to the empty state.
async fn begin(config: &Config, engine: Arc<Engine>) -> Result<Identity, StartError> {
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
    spawn_blocking(move || identity.bootstrap(&engine, &members, start)).await??;
    Ok(identity)
}

/// Asks the other founders that are reachable whether this member has started before.
async fn check_founders(config: &Config, new: &Bootstrap) -> Result<(), StartError> {
    let urls = new.other_urls();
    if urls.is_empty() {
        return Ok(());
    }
    let tls = config.peer_tls.dial.as_ref();
    let asking = consensus::members_of(&urls, tls, config.peer_local_address);
    match tokio::time::timeout(FOUNDERS_LIMIT, asking).await {
        // Another cluster runs at the peers' URLs. This is not an error, because the operator may
        // be replacing it one member at a time.
        Ok(Ok((found, _))) if found != new.identity.cluster_id => warn!(
            found = format!("{found:x}"),
            own = format!("{:x}", new.identity.cluster_id),
            "cluster ID mismatch: other members run at the URLs of --initial-cluster"
        ),
        Ok(Ok((_, members))) => new.check_not_started(&members)?,
        // The other founders have not started yet.
        Ok(Err(_)) | Err(_) => {}
    }
    Ok(())
}

async fn join(config: &Config, joining: Joining) -> Result<(Identity, Vec<Member>), StartError> {
    let urls = joining.other_urls();
    let tls = config.peer_tls.dial.as_ref();
    let asking = consensus::members_of(&urls, tls, config.peer_local_address);
    let (cluster_id, members) = asking.await.map_err(|reason| {
        warn!(reason, "no member of the cluster has answered");
        StartError::NoCluster
    })?;
    let existing = members.clone();
    let identity = Identity {
        cluster_id,
        member_id: spawn_blocking(move || joining.find_id(&existing)).await??,
    };
    Ok((identity, members))
}
