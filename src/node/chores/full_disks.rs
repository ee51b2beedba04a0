//! While this member's disk is full, or during NOSPACE, asks the other voters how much room they have.
//!
//! A full leader hands over to a voter with room. A full voter raises the cluster's alarm if no majority
//! has room, and any voter clears it. Meanwhile `space` refuses a deletion that would stop a majority.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::cluster::peers::Peers;
use crate::cluster::peers::requests::{MemberInfo, PeerState, SpaceReport};
use crate::cluster::space::StoreLimit;
use crate::node::repair::{MemberData, POLL_INTERVAL};

/// Clients use up the reserve meanwhile, so a slow peer must not delay the alarm for long.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// A handover that fails holds up writes for an election timeout, so it is not repeated at once.
const HANDOVER_PAUSE: Duration = Duration::from_secs(30);

/// The alarm is cleared after a majority has had room for this long. Members that lag have written by then.
const CLEAR_DELAY: Duration = Duration::from_secs(2);

struct MajoritySpace {
    /// Whether a majority has disk space. It is `None` if that depends on an unreachable voter.
    has_room: Option<bool>,
    /// The most that a deletion may write without stopping a majority.
    deletion_room_bytes: u64,
}

/// Another voter, and its last report. etcd and earlier releases give none.
struct Voter {
    id: u64,
    report: Option<SpaceReport>,
}

pub(in crate::node) fn own_report(
    member: &MemberData,
    peers: &Peers,
    limit: &StoreLimit,
) -> SpaceReport {
    let ids = member.peers().into_iter().map(|peer| peer.id);
    SpaceReport {
        is_full: limit.is_disk_full(),
        deletion_room_bytes: limit.deletion_room_bytes(),
        connected: ids
            .filter(|id| peers.connected_for(*id).is_some())
            .collect(),
    }
}

pub(super) async fn run(member: MemberData, peers: Peers, limit: Arc<StoreLimit>) {
    let mut hand_over_at = Instant::now();
    loop {
        limit.set_majority_room(u64::MAX);
        limit.until_short_of_space().await;
        let mut voters = Vec::new();
        let mut room_since = Instant::now();
        while limit.is_short_of_space() {
            let own = own_report(&member, &peers, &limit);
            voters = ask_voters(&member, &own, &voters).await;
            let status = member.consensus.status();
            let space = evaluate(&own, &voters);
            limit.set_majority_room(space.deletion_room_bytes);

            if space.has_room != Some(true) {
                room_since = Instant::now();
            }
            match space.has_room.filter(|_| !status.is_learner) {
                // A sole voter raises an alarm of its own.
                Some(false) if own.is_full && !voters.is_empty() => {
                    limit.set_disks_alarm(true).await;
                }
                Some(true) if room_since.elapsed() > CLEAR_DELAY => {
                    limit.set_disks_alarm(false).await;
                }
                _ => {}
            }

            let can_lead = |voter: &&Voter| own.connected.contains(&voter.id) && !voter.is_full();
            let successors: Vec<_> = voters
                .iter()
                .filter(can_lead)
                .map(|voter| voter.id)
                .collect();
            let is_due = own.is_full && status.is_leader && Instant::now() >= hand_over_at;
            if is_due && let Err(error) = hand_over(&member, &successors).await {
                warn!(%error, "cannot transfer the leadership away from this full member");
                hand_over_at = Instant::now() + HANDOVER_PAUSE;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Chooses the one of the `allowed` voters that has the longest log.
async fn hand_over(
    member: &MemberData,
    allowed: &[u64],
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let successors = member.consensus.successors().await?;
    if let Some(to) = successors.into_iter().find(|id| allowed.contains(id)) {
        member.consensus.transfer_leadership(to).await?;
    }
    Ok(())
}

/// A connected voter that does not answer in time keeps its `earlier` report.
async fn ask_voters(member: &MemberData, own: &SpaceReport, earlier: &[Voter]) -> Vec<Voter> {
    let ask = async |voter: MemberInfo| {
        let id = voter.id;
        if !own.connected.contains(&id) {
            return Voter { id, report: None };
        }
        let report = match timeout(REPLY_TIMEOUT, member.inquiry.peer_state(&voter.urls)).await {
            Ok(Ok((_, PeerState::Member(report)))) if report.member_id == id => report.space,
            _ => earlier
                .iter()
                .find(|voter| voter.id == id)
                .and_then(|voter| voter.report.clone()),
        };
        Voter { id, report }
    };
    let mut voters = member.peers();
    voters.retain(|peer| !peer.is_learner);
    join_all(voters.into_iter().map(ask)).await
}

/// A voter is up if any member is connected to it, so one broken link raises no alarm.
fn evaluate(own: &SpaceReport, others: &[Voter]) -> MajoritySpace {
    let reports = others
        .iter()
        .filter_map(|voter| voter.report.as_ref())
        .chain([own]);
    let is_up = |voter: &&Voter| {
        reports
            .clone()
            .any(|report| report.connected.contains(&voter.id))
    };
    let up: Vec<_> = others.iter().filter(is_up).collect();
    let majority = others.len().div_ceil(2) + 1;

    // This member checks its own room for each deletion.
    let mut rooms = vec![u64::MAX];
    rooms.extend(up.iter().map(|voter| voter.deletion_room_bytes()));
    rooms.sort_unstable();
    let Some(&deletion_room_bytes) = rooms.iter().nth_back(majority - 1) else {
        // Without a quorum, nothing is written.
        return MajoritySpace {
            has_room: None,
            deletion_room_bytes: u64::MAX,
        };
    };

    let needed = majority - usize::from(!own.is_full);
    let possible = up.iter().filter(|voter| !voter.is_full());
    let certain = possible
        .clone()
        .filter(|voter| own.connected.contains(&voter.id));
    let has_room = if certain.count() >= needed {
        Some(true)
    } else if possible.count() < needed {
        Some(false)
    } else {
        None
    };
    MajoritySpace {
        has_room,
        deletion_room_bytes,
    }
}

impl Voter {
    fn is_full(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.is_full)
    }

    fn deletion_room_bytes(&self) -> u64 {
        self.report
            .as_ref()
            .map_or(u64::MAX, |report| report.deletion_room_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: u64 = 1;
    const ROOMY: u64 = 100;

    fn report(room: u64, connected: &[u64]) -> Option<SpaceReport> {
        Some(SpaceReport {
            is_full: room == FULL,
            deletion_room_bytes: room,
            connected: connected.to_vec(),
        })
    }

    /// The first report is the own one. The members' ids are their positions.
    fn space(reports: &[Option<SpaceReport>]) -> Option<(bool, u64)> {
        let others = (1..).zip(reports[1..].to_vec());
        let others: Vec<_> = others.map(|(id, report)| Voter { id, report }).collect();
        let space = evaluate(reports[0].as_ref().unwrap(), &others);
        space.has_room.zip(Some(space.deletion_room_bytes))
    }

    #[test]
    fn a_majority_of_voters_must_be_up_and_have_room() {
        let full = || report(FULL, &[1, 2]);
        let roomy = || report(ROOMY, &[1, 2]);
        assert_eq!(space(&[full()]), Some((false, u64::MAX)));
        assert_eq!(space(&[full(), roomy()]), Some((false, ROOMY)));
        assert_eq!(space(&[full(), roomy(), roomy()]), Some((true, ROOMY)));
        assert_eq!(space(&[full(), full(), roomy()]), Some((false, ROOMY)));
        assert_eq!(space(&[roomy(), full(), full()]), Some((false, FULL)));
        // The peers run etcd.
        assert_eq!(space(&[full(), None, None]), Some((true, u64::MAX)));
        // One link is cut, one member is down, or both others are.
        assert_eq!(space(&[report(FULL, &[1]), roomy(), None]), None);
        assert_eq!(
            space(&[report(FULL, &[1]), report(ROOMY, &[0]), None]),
            Some((false, ROOMY))
        );
        assert_eq!(space(&[report(FULL, &[]), None, None]), None);
    }
}
