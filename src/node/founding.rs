//! Opens the state. An empty one founds a cluster or joins one.

use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};

use super::discovery::discover;
use super::{StartError, directory};
use crate::config::{self, Config, Joining, Known};
use crate::consensus;
use crate::machine::Machine;
use crate::machine::members::{Identity, Start};
use crate::metrics;
use crate::mvcc::Store;
use crate::proto::etcdserverpb::Member;
use crate::rpc::SERVER_VERSION;
use crate::storage::data_dir::{DataDir, LockedDir};
use crate::storage::{Engine, StorageError};

/// How long to wait for the other founders. A running one answers at once, but a proxy
/// in front of one that has not started may accept the connection and stay silent.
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
    let (data_dir, engine) =
        tokio::task::spawn_blocking(move || directory::open(&opening, dir)).await??;
    let identity = match Identity::load(&engine)? {
        Some(identity) => identity,
        None => begin(config, engine.clone()).await?,
    };
    let directory = config.data_dir.clone();
    let opening = move || -> Result<Opened, StartError> {
        let (machine, store) = Machine::open(engine.clone())?;
        metrics::set_identity(SERVER_VERSION, identity.member_id);
        info!(
            data_dir = %directory.display(),
            cluster_id = format!("{:x}", identity.cluster_id),
            member_id = format!("{:x}", identity.member_id),
            revision = store.revision(),
            "opened the store"
        );
        Ok(Opened {
            data_dir,
            engine,
            identity,
            machine,
            store,
        })
    };
    tokio::task::spawn_blocking(opening).await?
}

/// Makes a member of an empty directory.
async fn begin(config: &Config, engine: Arc<Engine>) -> Result<Identity, StartError> {
    let found = discover(config).await?;
    let found = found.map(|members| config.initial.with_found(members));
    let initial = found.unwrap_or_else(|| config.initial.clone());
    let name = config.name.clone();
    match tokio::task::spawn_blocking(move || initial.start(&name)).await?? {
        config::Start::New(bootstrap) => {
            check_founders(config, &bootstrap).await?;
            let identity = Identity {
                cluster_id: bootstrap.cluster_id,
                member_id: bootstrap.member_id,
            };
            let members = bootstrap.members.iter().map(member).collect();
            write(engine, identity, members, Start::NewCluster).await
        }
        config::Start::Existing(joining) => {
            let (identity, members) = join(config, &joining).await?;
            write(engine, identity, members, Start::Joining).await
        }
    }
}

/// Asks the other founders, as far as they can be reached, whether this member
/// has been there before.
async fn check_founders(config: &Config, new: &config::Bootstrap) -> Result<(), StartError> {
    let urls = new.other_urls();
    if urls.is_empty() {
        return Ok(());
    }
    let tls = config.peer_tls.dial.as_ref();
    let asking = consensus::members_of(&urls, tls, config.peer_local_address);
    match tokio::time::timeout(FOUNDERS_LIMIT, asking).await {
        // That cluster may be getting replaced, one member at a time.
        Ok(Ok((found, _))) if found != new.cluster_id => {
            warn!(
                found = format!("{found:x}"),
                own = format!("{:x}", new.cluster_id),
                "cluster ID mismatch: other members run at the URLs of --initial-cluster"
            );
            Ok(())
        }
        Ok(Ok((_, members))) => {
            let members: Vec<Known> = members.into_iter().map(known).collect();
            Ok(new.check_not_started(&members)?)
        }
        // They are still starting, too.
        Ok(Err(_)) | Err(_) => Ok(()),
    }
}

async fn join(config: &Config, joining: &Joining) -> Result<(Identity, Vec<Member>), StartError> {
    let urls = joining.other_urls();
    let tls = config.peer_tls.dial.as_ref();
    let asking = consensus::members_of(&urls, tls, config.peer_local_address);
    let (cluster_id, members) = asking.await.map_err(|reason| {
        warn!(reason, "no member of the cluster has answered");
        StartError::NoCluster
    })?;
    let existing: Vec<Known> = members.iter().cloned().map(known).collect();
    let joining = joining.clone();
    let member_id = tokio::task::spawn_blocking(move || joining.settle(&existing)).await??;
    let identity = Identity {
        cluster_id,
        member_id,
    };
    Ok((identity, members))
}

async fn write(
    engine: Arc<Engine>,
    identity: Identity,
    members: Vec<Member>,
    start: Start,
) -> Result<Identity, StartError> {
    let writing = move || -> Result<Identity, StorageError> {
        identity.bootstrap(&engine, &members, start)?;
        Ok(identity)
    };
    Ok(tokio::task::spawn_blocking(writing).await??)
}

fn member(known: &Known) -> Member {
    Member {
        id: known.id,
        name: known.name.clone(),
        peer_ur_ls: known.peer_urls.clone(),
        ..Member::default()
    }
}

fn known(member: Member) -> Known {
    Known {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_ur_ls,
        client_urls: member.client_ur_ls,
    }
}
