//! Gets a member its data: it opens what is there, has it repaired, or founds or joins a cluster.

mod directory;
pub(super) mod loading;
pub(super) mod restoring;

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::admission::Admission;
use super::discovery::first_start;
use super::repair::at_start;
use super::{Occasion, StartError, auto};
use crate::api::rpc::SERVER_VERSION;
use crate::cluster::consensus::ConsensusStartError;
use crate::cluster::peers;
use crate::config::{Bootstrap, Config, ConfigError, FirstStart, Joining, SEVERAL_FOUNDERS};
use crate::formats::wal;
use crate::metrics;
use crate::proto::etcdserverpb::Member;
use crate::state::machine::members::{Identity, Start};
use crate::state::storage::data_dir::{DirContent, LockedDir};
use loading::{FirstState, Opened, Unusable, load};

/// How long to wait for the other initial members to answer. A running member answers at once. But
/// a proxy in front of a member that has not started may accept the connection and never respond.
const FOUNDERS_LIMIT: Duration = Duration::from_secs(1);

pub(super) async fn open(
    config: &Config,
    dir: LockedDir,
    occasion: &Occasion,
    waiting: &CancellationToken,
) -> Result<Opened, StartError> {
    let first_index = config.wal_dir.as_deref().map_or(Ok(None), wal::first_index);
    // Ask the peers before anything is written, so that etcd can use the directory after a refusal.
    let mut first = match (
        dir.content(),
        first_index.map_err(ConsensusStartError::from)?,
    ) {
        (DirContent::Empty, None) => Some(plan(config, waiting).await?),
        _ => None,
    };
    let (opening, repairs) = (config.clone(), *occasion != Occasion::Embedded);
    let dir = Arc::new(spawn_blocking(move || directory::open(&opening, dir, repairs)).await??);
    if let Occasion::AfterDamage(finding) = occasion {
        waiting.cancel();
        at_start::fetch_store(config, &dir, finding).await?;
    }
    let opened = loop {
        // The task shares `dir`, so the lock is held even if this future is dropped.
        let (opening, shared, planned) = (config.clone(), dir.clone(), first.take());
        match spawn_blocking(move || load(&opening, shared, planned)).await? {
            Ok(opened) => break opened,
            Err(Unusable::Empty) => first = Some(plan(config, waiting).await?),
            Err(Unusable::Store(error)) if repairs => {
                waiting.cancel();
                at_start::fetch_store(config, &dir, &at_start::finding(&error)).await?;
            }
            Err(Unusable::Log(error)) if repairs => {
                waiting.cancel();
                first = Some(at_start::replace(config, &dir, &at_start::finding(&error)).await?);
            }
            Err(Unusable::Store(error) | Unusable::Log(error) | Unusable::Other(error)) => {
                return Err(error);
            }
        }
    };
    let identity = opened.identity;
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

/// Determines this member's ids and its peers.
async fn plan(config: &Config, waiting: &CancellationToken) -> Result<FirstState, StartError> {
    if config.private().is_auto {
        waiting.cancel();
        return auto::enter(config, None).await;
    }
    let (start, (identity, members)) = match first_start(config).await? {
        FirstStart::New(new) => {
            check_founders(config, &new).await?;
            (Start::NewCluster, (new.identity, new.members))
        }
        FirstStart::Existing(joining) => (Start::Joining, join(config, joining).await?),
    };
    let restores = start == Start::NewCluster && config.private().restores_archive;
    let restored = match restores {
        false => None,
        true if members.len() > 1 => {
            return Err(ConfigError::Invalid(SEVERAL_FOUNDERS.into()).into());
        }
        true => loop {
            waiting.cancel();
            if let Ok(store) =
                restoring::attempt(config, &config.data_dir, identity, &members).await
            {
                break store;
            }
        },
    };
    Ok(FirstState {
        start,
        identity,
        members,
        restored,
    })
}

/// Asks the other founders that are reachable for their releases, and whether this member has
/// started before.
async fn check_founders(config: &Config, new: &Bootstrap) -> Result<(), StartError> {
    let admission = Admission::new(config);
    // A founder that does not answer now tells raft later; see `replica::amnesia`.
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
