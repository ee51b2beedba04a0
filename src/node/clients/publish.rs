//! Publishes a member's name, client URLs and version to its cluster (CLU-14).

use std::convert::Infallible;
use std::time::{Duration, Instant};

use tracing::{debug, warn};

use crate::cluster::consensus::{Consensus, ProposeError};
use crate::config::Config;
use crate::limits::shared_timer::next_round;
use crate::metrics;
use crate::proto::etcdserverpb::Member;
use crate::state::machine::version::Version;
use crate::state::machine::{Published, command};

/// The timeout of one proposal. It is short because a proposal can be lost while the members are
/// still connecting, and publishing twice is harmless. A slower proposal still takes effect.
const PUBLISH_LIMIT: Duration = Duration::from_secs(1);

/// The pause between attempts to publish, and between checks of whether an attempt took effect.
const PUBLISH_RETRY: Duration = Duration::from_millis(100);

/// Members never start at the same moment, so failures cause no warning for this long.
const QUIET_TIME: Duration = Duration::from_secs(10);

/// How often the members' versions are checked. Upgrading a member takes longer than this, so no
/// upgrade is missed.
const VERSIONS_INTERVAL: Duration = Duration::from_secs(1);

/// Builds this member's entry for the member list from its options.
pub(in crate::node) fn own_member(config: &Config, id: u64) -> Member {
    let client_urls = config.advertise_client_urls.iter();
    Member {
        id,
        name: config.name.clone(),
        client_ur_ls: client_urls.map(ToString::to_string).collect(),
        ..Member::default()
    }
}

/// Publishes `member` and retries until a quorum has accepted it. In a one-member cluster, success
/// also means that the raft log has been replayed.
pub(super) async fn at_start(
    consensus: &Consensus,
    member: &Member,
    published: &Published,
) -> Result<(), ProposeError> {
    let warns_from = Instant::now() + QUIET_TIME;
    loop {
        let outcome = if is_published(member, published) {
            // An earlier run has published this member, so a read barrier is enough. Avoid a
            // proposal, which gets no reply if this member catches up through a snapshot.
            consensus.read_barrier().await
        } else {
            let seen = async {
                while !is_published(member, published) {
                    tokio::time::sleep(PUBLISH_RETRY).await;
                }
            };
            let proposing = async {
                // Catch up first, because the command has no effect before this member is added.
                consensus.read_barrier().await?;
                let proposal = tokio::time::timeout(PUBLISH_LIMIT, propose(consensus, member));
                proposal.await.unwrap_or(Err(ProposeError::Timeout))
            };
            let began = Instant::now();
            let outcome = tokio::select! {
                outcome = proposing => outcome,
                // If the proposal's effect arrives inside a snapshot, no reply comes. So also watch
                // the member list.
                () = seen => Ok(()),
            };
            let success = if outcome.is_ok() { "true" } else { "false" };
            metrics::SERVER_REQUEST_DURATION_SECONDS
                .with_label_values(&["ClusterMemberAttrSet", success])
                .observe(began.elapsed().as_secs_f64());
            outcome
        };
        match outcome {
            Ok(()) if is_published(member, published) => return Ok(()),
            // The command had no effect, because this member had not been added yet. Retry.
            Ok(()) => {}
            Err(ProposeError::Stopped) => return Err(ProposeError::Stopped),
            Err(error) if Instant::now() < warns_from => debug!(%error, "will retry to publish"),
            Err(error) => {
                warn!(
                    %error,
                    advice = "start a majority of the members; after a cluster ID mismatch, both sides log it, so first \
                              find out which members have your data; stop each member that has created a cluster of \
                              its own, move its data directory away, and start it with --initial-cluster-state auto, \
                              or add it as a new member",
                    "cannot publish this member to the cluster yet; will retry"
                );
            }
        }
        tokio::time::sleep(PUBLISH_RETRY).await;
    }
}

/// Publishes this member again whenever the members or their versions change. Also publishes it
/// once at the start, in case a change was missed. Publishing again is needed because a peer may
/// lack this member's version: a snapshot from etcd contains no versions.
pub(super) async fn after_upgrades(
    consensus: &Consensus,
    member: &Member,
    published: &Published,
) -> Infallible {
    let mut known = vec![(member.id, Some(Version::OWN))];
    loop {
        let version = |each: &Member| (each.id, published.version_of(each.id));
        let versions: Vec<_> = published.members().iter().map(version).collect();
        if versions != known {
            match propose(consensus, member).await {
                Ok(()) => known = versions,
                Err(error) => debug!(%error, "cannot publish this member's version, will retry"),
            }
        }
        next_round(VERSIONS_INTERVAL).await;
    }
}

pub(in crate::node) async fn propose(
    consensus: &Consensus,
    member: &Member,
) -> Result<(), ProposeError> {
    let request = command::Publish {
        member: Some(member.clone()),
        version: Some(Version::OWN),
    };
    consensus.propose(command::Origin::Member, request).await
}

fn is_published(member: &Member, published: &Published) -> bool {
    let members = published.members();
    let is_same = |each: &Member| {
        (each.id, &each.name, &each.client_ur_ls) == (member.id, &member.name, &member.client_ur_ls)
    };
    members.iter().any(is_same) && published.version_of(member.id) == Some(Version::OWN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;
    use crate::node::tests::{add_learner, config};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_member_publishes_again_when_another_is_upgraded() {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(config(dir.path(), "")).await.unwrap();
        let own = node.published.members()[0].clone();
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let other = add_learner(&node, &format!("http://{}", port.local_addr().unwrap())).await;
        // Publish a wrong name. Once the list shows the right name, the member has published again.
        let renamed = Member {
            name: "wrong".to_owned(),
            ..own.clone()
        };
        for member in [renamed, other] {
            propose(&node.consensus, &member).await.unwrap();
        }
        let republished = async {
            while !is_published(&own, &node.published) {
                tokio::time::sleep(PUBLISH_RETRY).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), republished)
            .await
            .unwrap();
        node.stop().await;
    }
}
