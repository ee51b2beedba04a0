//! Revokes expired leases.
//!
//! Every half second the leader proposes up to 500 revocations. Each is a separate command with its
//! own revision (LEA-14, LEA-15). This loop keeps no state: if a proposal is lost or the leader
//! changes, the lessor reports the lease again.
//!
//! A deposed leader may see a lease expire that the new leader has renewed (etcd issue 15247). To
//! guard against that, each proposal carries the term in which the lease was found expired, and is
//! appended only while this member leads that term. This is enough, because no other member can
//! renew the lease during that term.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::Rounds;
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::metrics;
use crate::state::lease::Lessor;
use crate::state::machine::CommandError;
use crate::state::machine::command::LeaseExpiry;

/// How often to look for expired leases. Unless there is a backlog, a key outlives its lease by at
/// most this interval plus one commit.
const INTERVAL: Duration = Duration::from_millis(500);

/// Limits revocations to 1,000 a second, so that a mass expiry does not crowd out client writes.
const REVOCATIONS_PER_ROUND: usize = 500;

/// The maximum number of proposals in flight. They share one sync of the raft log. A higher limit
/// gains nothing.
const CONCURRENT_PROPOSALS: usize = 16;

/// Runs until consensus stops. Start it when clients are served, because it starts the countdowns.
pub async fn run(consensus: Consensus, lessor: Arc<Lessor>) {
    let mut rounds = Rounds::every(INTERVAL);
    while rounds.next(&consensus).await {
        let Some(term) = counting_term(&consensus, &lessor, Instant::now()) else {
            continue;
        };
        let expired = lessor.expired(Instant::now(), REVOCATIONS_PER_ROUND);
        for ids in expired.chunks(CONCURRENT_PROPOSALS) {
            if revoke(&consensus, term, ids).await.is_break() {
                return;
            }
        }
    }
}

/// Returns the term if leases may expire on this member: it leads, and has applied all entries of
/// earlier terms. The first such call in a term restarts the countdowns.
pub fn counting_term(consensus: &Consensus, lessor: &Lessor, now: Instant) -> Option<u64> {
    let term = consensus.caught_up_leader_term();
    match term {
        Some(term) => lessor.lead(term, now),
        None => lessor.follow(),
    }
    term
}

/// Proposes the revocations concurrently. Returns `Break` if consensus has stopped.
async fn revoke(consensus: &Consensus, term: u64, ids: &[i64]) -> std::ops::ControlFlow<()> {
    let mut proposals = JoinSet::new();
    for &id in ids {
        let consensus = consensus.clone();
        proposals.spawn(async move {
            let request = LeaseExpiry { id, term };
            (id, consensus.propose_first(request).await)
        });
    }
    let outcomes = proposals.join_all().await;
    for (id, outcome) in outcomes {
        match outcome {
            Ok(_) => metrics::DEBUGGING_SERVER_LEASE_EXPIRED_TOTAL.inc(),
            // A client has already revoked the lease, or the leader has changed.
            Err(ProposeError::Rejected(
                CommandError::LeaseNotFound | CommandError::LeaderChanged,
            )) => {}
            Err(ProposeError::Stopped) => return std::ops::ControlFlow::Break(()),
            Err(error) => {
                tracing::warn!(lease = id, %error, "failed to revoke an expired lease, will retry");
            }
        }
    }
    std::ops::ControlFlow::Continue(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::cluster::consensus;
    use crate::proto::etcdserverpb::{LeaseGrantRequest, Member, PutRequest, RangeRequest};
    use crate::state::machine::command::Origin;
    use crate::state::machine::members::{Identity, Start};
    use crate::state::machine::{Effects, Machine};
    use crate::state::storage::{self, Engine};

    fn put(key: &'static str, lease: i64) -> PutRequest {
        PutRequest {
            key: Bytes::from_static(key.as_bytes()),
            lease,
            ..PutRequest::default()
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn expired_leases_go_with_their_keys_and_the_others_stay() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(&dir.path().join("state"), &storage::Settings::default());
        let engine = Arc::new(engine.unwrap());
        let identity = Identity {
            cluster_id: 1,
            member_id: 1,
        };
        let members = [Member {
            id: 1,
            ..Member::default()
        }];
        identity
            .bootstrap(&engine, &members, Start::NewCluster)
            .unwrap();
        let (machine, store) = Machine::open(engine.clone()).unwrap();
        let election_timeout = Duration::from_secs(1);
        let lessor = Arc::new(Lessor::new([], election_timeout, Instant::now()));
        let settings = consensus::ConsensusSettings {
            raft_dir: dir.path().join("raft"),
            member_id: 1,
            heartbeat: Duration::from_millis(100),
            election_timeout,
            max_request_bytes: 1 << 20,
            pre_vote: true,
            initial_election_tick_advance: true,
            is_forced_new: false,
            entries_per_flush: consensus::ENTRIES_PER_FLUSH,
            catch_up_entries: None,
            decoder: crate::formats::entries::EntryDecoder::default(),
            unsafe_no_fsync: true,
            slow_apply: Duration::from_secs(1),
        };
        let follower = lessor.clone();
        let on_effects = move |effects: &Effects| {
            for change in &effects.leases {
                follower.apply(change, Instant::now());
            }
        };
        let (consensus, threads) = consensus::start(
            settings,
            machine,
            engine,
            consensus::inbox().1,
            consensus::Links::none(),
            Box::new(on_effects),
        )
        .unwrap();
        for (id, ttl) in [(1, 1), (2, 1), (3, 3600)] {
            let grant = LeaseGrantRequest { ttl, id };
            consensus.propose(Origin::Anybody, grant).await.unwrap();
        }
        for (key, lease) in [("a", 1), ("b", 2), ("c", 3), ("d", 0)] {
            consensus
                .propose(Origin::Anybody, put(key, lease))
                .await
                .unwrap();
        }
        assert_eq!(store.revision(), 5);
        let chore = tokio::spawn(run(consensus.clone(), lessor.clone()));
        let deadline = Instant::now() + Duration::from_secs(20);
        while lessor.list() != [3] {
            assert!(Instant::now() < deadline, "left: {:?}", lessor.list());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        // Each revocation creates one revision (LEA-15).
        assert_eq!(store.revision(), 7);
        let all = RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            ..RangeRequest::default()
        };
        assert_eq!(store.range(&all).unwrap().count, 2);
        tokio::task::spawn_blocking(move || threads.stop())
            .await
            .unwrap();
        chore.await.expect("ends with consensus");
    }
}
