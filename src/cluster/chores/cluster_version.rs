//! Sets the cluster version while some members run etcd.
//!
//! Members that run etcd expect the leader to set the cluster version, which determines their
//! storage schema. So a stele leader sets it as an etcd leader would (etcd's
//! server/etcdserver/version/monitor.go), but considers only the members that run etcd. If it
//! considered all members, replacing etcd 3.5 with stele would raise the version, and etcd 3.5
//! could not rejoin.

use std::sync::Arc;
use std::time::Duration;

use super::next_round;
use crate::cluster::consensus::Consensus;
use crate::cluster::peers::Peers;
use crate::formats::snapshot::parse_version;
use crate::state::machine::Published;
use crate::state::machine::command::Version;

/// How often to check the cluster version. The interval is short because etcd refuses new members
/// until a version is set.
const INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for asking a member for its version.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// Runs until consensus stops.
pub(crate) async fn run(consensus: Consensus, peers: Peers, published: Arc<Published>) {
    // The term in which this member last proposed a version.
    let mut proposed_in = 0;
    while next_round(&consensus, INTERVAL).await {
        let status = consensus.status();
        if !status.is_leader || published.is_stele_only() {
            continue;
        }
        let Some((lowest, is_known_to_all)) = ask_etcd(&peers, &published).await else {
            continue;
        };
        let current = published.decided_version();
        // A restored etcd 3.5 ignores the version in its database, and waits for an entry.
        let repeated = current.filter(|_| !is_known_to_all && proposed_in != status.term);
        let Some(version) = next_version(current, published.downgrade(), lowest).or(repeated)
        else {
            continue;
        };
        match consensus.propose_first(version).await {
            Ok(()) => {
                proposed_in = status.term;
                tracing::info!(to = version.text(), "updated cluster version");
            }
            Err(error) => {
                tracing::warn!(%error, "failed to update the cluster version, will retry");
            }
        }
    }
}

/// The lowest version of the members that run etcd, and whether all of them have a cluster version.
/// `None` if there is no such member, or if a member that may run etcd does not answer.
async fn ask_etcd(peers: &Peers, published: &Published) -> Option<(Version, bool)> {
    let (mut versions, mut is_known_to_all) = (Vec::new(), true);
    for member in published.members().iter() {
        if published.version_of(member.id).is_some() {
            continue;
        }
        let answer = tokio::time::timeout(ANSWER_LIMIT, peers.version(member.id)).await;
        let answer = answer.ok()?.ok()?;
        if peers.etcd_link(member.id).is_some() {
            versions.push(parse_version(&answer.server).ok()?);
            is_known_to_all &= !answer.cluster.is_empty();
        }
    }
    let lowest = versions.into_iter().min_by_key(Version::release)?;
    Some((lowest, is_known_to_all))
}

/// The cluster version to propose, or `None` if it would not change. The cluster version is never
/// raised above this member's own version.
fn next_version(
    current: Option<Version>,
    downgrade: Option<Version>,
    lowest: Version,
) -> Option<Version> {
    let current = current.map(|current| current.release());
    let wanted = match downgrade {
        Some(target) => target.release(),
        None => lowest
            .release()
            .min(Version::OWN.release())
            .max(current.unwrap_or_default()),
    };
    let (major, minor) = wanted;
    (Some(wanted) != current).then_some(Version {
        major,
        minor,
        commands: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_follows_etcd_upwards_and_a_downgrade_downwards() {
        let of = |minor| Version {
            major: 3,
            minor,
            commands: 0,
        };
        for (current, downgrade, lowest, expected) in [
            (None, None, 5, Some(5)),
            (Some(5), None, 5, None),
            (Some(5), None, 6, Some(6)),
            (Some(6), None, 5, None),
            (Some(6), None, 8, Some(7)),
            (Some(7), Some(6), 7, Some(6)),
            (Some(6), Some(6), 7, None),
        ] {
            let found = next_version(current.map(of), downgrade.map(of), of(lowest));
            assert_eq!(
                found,
                expected.map(of),
                "{current:?} {downgrade:?} {lowest}"
            );
        }
    }
}
