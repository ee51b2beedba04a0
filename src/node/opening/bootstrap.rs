//! Determines a new member's ids as etcd does, for `--initial-cluster-state new` and `existing`.

use std::time::Duration;

use tracing::warn;

use super::creation::NewMember;
use crate::cluster::peers;
use crate::config::{Bootstrap, Config, ConfigError, FirstStart, Joining, SEVERAL_FOUNDERS};
use crate::limits::tasks;
use crate::node::StartError;
use crate::node::admission::{Admission, PeerReport};
use crate::node::auto::settling::is_voter_id;
use crate::node::discovery::first_start;
use crate::proto::etcdserverpb::Member;
use crate::state::machine::members::{Identity, Start};

/// How long to wait for the other initial members to answer. A running member answers at once. But
/// a proxy in front of a member that has not started may accept the connection and never respond.
const INITIAL_MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn plan(config: &Config) -> Result<NewMember, StartError> {
    match first_start(config).await? {
        FirstStart::New(new) => {
            check_initial_members(config, &new).await?;
            if config.restores_archive && new.members.len() > 1 {
                return Err(ConfigError::Invalid(SEVERAL_FOUNDERS.into()).into());
            }
            Ok(NewMember {
                start: Start::NewCluster,
                identity: new.identity,
                members: new.members,
            })
        }
        FirstStart::Existing(joining) => {
            let (identity, members) = ask_identity(config, joining).await?;
            Ok(NewMember {
                start: Start::Joining,
                identity,
                members,
            })
        }
    }
}

/// Whether the other initial members have already served without this one, which then gets their data.
pub(super) async fn is_late_founder(config: &Config, new: &Bootstrap) -> Result<bool, StartError> {
    let peers = check_initial_members(config, new).await?;
    // A member publishes its client URLs, which needs a quorum.
    let mut listed = peers.iter().flat_map(|peer| &peer.members);
    Ok(listed.any(|member| !member.client_ur_ls.is_empty()))
}

/// Asks the other reachable initial members for their releases, and whether this member has
/// started before. Returns the answers from its own cluster.
async fn check_initial_members(
    config: &Config,
    new: &Bootstrap,
) -> Result<Vec<PeerReport>, StartError> {
    let admission = Admission::new(config);
    // A member that does not answer now tells raft later; see `replica::log_loss`.
    let (mut peers, _) = admission
        .ask(new.other_urls(), INITIAL_MEMBERS_TIMEOUT)
        .await;
    let own = new.identity.cluster_id;
    for peer in peers.iter().filter(|peer| peer.cluster_id != own) {
        check_not_auto(peer.cluster_id, &peer.members)?;
    }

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
    admission.check_releases(&peers)?;
    Ok(peers)
}

/// `auto` chooses random ids, so its cluster looks foreign even with the same options. Members that
/// start with `new` beside it would found a second, empty cluster.
fn check_not_auto(cluster_id: u64, members: &[Member]) -> Result<(), ConfigError> {
    if !members.iter().any(|member| is_voter_id(member.id)) {
        return Ok(());
    }
    Err(ConfigError::Invalid(format!(
        "cluster {cluster_id:x} has already been bootstrapped with --initial-cluster-state auto, and \
         this member has no data; start it with auto too, so that it joins; to create a new \
         cluster instead, stop all old members first"
    )))
}

/// Asks the cluster for its member list, and finds the id that `member add` gave this member.
async fn ask_identity(
    config: &Config,
    joining: Joining,
) -> Result<(Identity, Vec<Member>), StartError> {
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
        member_id: tasks::spawn_blocking(move || joining.find_id(&existing)).await??,
    };
    let admission = Admission::new(config);
    admission.check_releases(&admission.ask_cluster(cluster_id, urls).await)?;
    Ok((identity, members))
}
