//! Revokes expired leases.
//!
//! **The leader sleeps until the next deadline, and keeps one bounded batch of revocations in
//! flight.** A client's write thus waits behind one batch at most. Each revocation is a separate
//! command with its own revision (LEA-15). This loop keeps no state: if a proposal is lost or the
//! leader changes, the lessor reports the lease again.
//!
//! A deposed leader may see a lease expire that the new leader has renewed (etcd issue 15247). To
//! guard against that, each proposal carries the term in which the lease was found expired, and is
//! appended only while this member leads that term. This is enough, because no other member can
//! renew the lease during that term.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::sleep_until;

use crate::cluster::consensus::{Consensus, ProposeError};
use crate::limits::LogLimit;
use crate::limits::shared_timer::next_round;
use crate::metrics;
use crate::state::lease::Lessor;
use crate::state::machine::CommandError;
use crate::state::machine::command::LeaseExpiry;

/// The longest sleep, after which the loop notices new leases and a new leadership. No TTL is
/// shorter than a second, so a new lease is noticed before it ends.
const MAX_SLEEP: Duration = Duration::from_millis(500);

/// A batch ends with the lease that reaches either limit. With small leases, it takes about ten
/// milliseconds to apply. Even at a round trip of 500 ms, as many leases end in a second as in etcd.
const BATCH_LEASES: usize = 500;
const BATCH_KEYS: usize = 2000;

/// The limit on keys applies only from this many leases on, which etcd revokes at a time (LEA-14).
/// With fewer, a small lease would wait for more commits behind large ones than in etcd.
const MIN_BATCH_LEASES: usize = 16;

/// A member that runs etcd gets no more than etcd's 1,000 revocations a second (LEA-14). It refuses
/// its clients' writes if it falls behind the log.
const ETCD_TIME_PER_LEASE: Duration = Duration::from_millis(1);

/// Runs until consensus stops. Start it when clients are served, because it starts the countdowns.
pub(crate) async fn run(consensus: Consensus, lessor: Arc<Lessor>) {
    tokio::select! {
        never = keep_revoking(&consensus, &lessor) => never,
        () = consensus.stopped() => {}
    }
}

async fn keep_revoking(consensus: &Consensus, lessor: &Lessor) -> ! {
    let published = consensus.published();
    let warning = LogLimit::<10>::new();
    loop {
        let now = Instant::now();
        let Some(term) = counting_term(consensus, lessor, now) else {
            next_round(MAX_SLEEP).await;
            continue;
        };

        let batch = next_batch(lessor, now, |id| published.keys_of_lease(id));
        if let Err((lease, error)) = revoke(consensus, term, &batch).await {
            if warning.is_due() {
                tracing::warn!(lease, %error, "failed to revoke an expired lease, will retry");
            }
            // During the alarm CORRUPT, refused revocations would otherwise flood the raft log.
            sleep_until((now + MAX_SLEEP).into()).await;
        }

        let pause = pause_after(
            batch.len(),
            now,
            lessor.next_deadline(),
            published.has_etcd(),
        );
        if batch.is_empty() && pause == MAX_SLEEP {
            // No lease ends before that round.
            next_round(MAX_SLEEP).await;
        } else {
            sleep_until((now + pause).into()).await;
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

/// The most overdue leases, up to the limits of a batch.
fn next_batch(lessor: &Lessor, now: Instant, keys_of: impl Fn(i64) -> usize) -> Vec<i64> {
    let mut batch = Vec::new();
    let mut keys = 0;
    while batch.len() < BATCH_LEASES
        && (keys < BATCH_KEYS || batch.len() < MIN_BATCH_LEASES)
        && let Some(id) = lessor.expired(now, 1).pop()
    {
        keys += keys_of(id);
        batch.push(id);
    }
    batch
}

/// The time from a batch of `leases`, which was taken at `began`, to the next one.
fn pause_after(
    leases: usize,
    began: Instant,
    deadline: Option<Instant>,
    has_etcd: bool,
) -> Duration {
    let until_deadline = deadline.map_or(MAX_SLEEP, |end| end.saturating_duration_since(began));
    let pause = until_deadline.min(MAX_SLEEP);
    match has_etcd {
        true => pause.max(ETCD_TIME_PER_LEASE * leases as u32),
        false => pause,
    }
}

/// Proposes the revocations together, and waits until all are applied or have failed. The error has
/// the last lease that failed.
async fn revoke(consensus: &Consensus, term: u64, ids: &[i64]) -> Result<(), (i64, ProposeError)> {
    let propose = |&id| consensus.propose_first(LeaseExpiry { id, term });
    let outcomes = join_all(ids.iter().map(propose)).await;

    let mut result = Ok(());
    for (id, outcome) in ids.iter().zip(outcomes) {
        match outcome {
            Ok(_) => metrics::DEBUGGING_SERVER_LEASE_EXPIRED_TOTAL.inc(),
            // A client has already revoked the lease, or it is the next leader's task.
            Err(
                ProposeError::Rejected(CommandError::LeaseNotFound | CommandError::LeaderChanged)
                | ProposeError::Stopped,
            ) => {}
            Err(error) => result = Err((*id, error)),
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;
    use tokio::time::sleep;

    use super::*;
    use crate::cluster::consensus;
    use crate::proto::etcdserverpb::{LeaseGrantRequest, Member, PutRequest, RangeRequest};
    use crate::state::lease::table::LeaseTime;
    use crate::state::machine::command::Origin;
    use crate::state::machine::members::{Identity, Start};
    use crate::state::machine::{Effects, Machine};
    use crate::state::mvcc::Store;
    use crate::state::storage::{self, Engine};

    fn put(key: &'static str, lease: i64) -> PutRequest {
        PutRequest {
            key: Bytes::from_static(key.as_bytes()),
            lease,
            ..PutRequest::default()
        }
    }

    #[test]
    fn a_batch_has_only_ended_leases_and_is_bounded_in_leases_and_keys() {
        let start = Instant::now();
        let lease = |id| LeaseTime {
            id,
            ttl_seconds: 5,
            remaining_seconds: 0,
        };
        let lessor = Lessor::new((0..600).map(lease), Duration::ZERO, start);
        let end = start + Duration::from_secs(5);
        assert_eq!(lessor.next_deadline(), Some(end));
        assert!(next_batch(&lessor, end - Duration::from_nanos(1), |_| 0).is_empty());

        let large = next_batch(&lessor, end, |_| 1_000_000);
        assert_eq!(large, Vec::from_iter(0..16));
        assert_eq!(next_batch(&lessor, end, |_| BATCH_KEYS / 20).len(), 20);
        assert_eq!(next_batch(&lessor, end, |_| 1).len(), BATCH_LEASES);
        assert_eq!(lessor.next_deadline(), Some(end));
        assert_eq!(next_batch(&lessor, end, |_| 1).len(), 64);
        assert!(lessor.next_deadline() > Some(end));
    }

    #[test]
    fn the_next_batch_is_due_at_the_next_deadline_or_at_etcds_rate() {
        let now = Instant::now();
        let pause_ms = |leases, deadline_ms, has_etcd| {
            let deadline = now + Duration::from_millis(deadline_ms);
            pause_after(leases, now, Some(deadline), has_etcd).as_millis()
        };
        assert_eq!(pause_ms(500, 0, false), 0);
        assert_eq!(pause_ms(500, 0, true), 500);
        assert_eq!(pause_ms(1, 30, true), 30);
        assert_eq!(pause_ms(0, 60_000, false), 500);
    }

    /// Starts a sole member. Its lessor takes each lease to be `age` old when it is granted.
    fn start(dir: &Path, age: Duration) -> (Consensus, consensus::Threads, Arc<Lessor>, Store) {
        let engine = Engine::open(&dir.join("state"), &storage::Settings::default());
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
            election_timeout,
            unsafe_no_fsync: true,
            ..consensus::tests::fixture::settings(dir, 1)
        };
        let follower = lessor.clone();
        let on_effects = move |effects: &Effects| {
            for change in &effects.leases {
                follower.apply(change, Instant::now() - age);
            }
        };
        let (consensus, threads) = consensus::tests::fixture::start(
            settings,
            machine,
            engine,
            consensus::inbox().1,
            consensus::Links::none(),
            Box::new(on_effects),
        )
        .unwrap();
        (consensus, threads, lessor, store)
    }

    /// A pause after the first batch would let hundreds of writes pass.
    #[tokio::test]
    async fn the_batches_of_leases_that_end_together_follow_each_other_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let (consensus, _threads, lessor, _) = start(dir.path(), Duration::from_secs(2));
        let grant = |id| consensus.propose(Origin::Anybody, LeaseGrantRequest { ttl: 1, id });
        for outcome in join_all((1..=BATCH_LEASES as i64 + 1).map(grant)).await {
            outcome.unwrap();
        }

        tokio::spawn(run(consensus.clone(), lessor.clone()));
        for _ in 0..20 {
            consensus
                .propose(Origin::Anybody, put("key", 0))
                .await
                .unwrap();
            // The chore shares this thread, and gets a turn when its timer is due.
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(lessor.list().len(), 0);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn expired_leases_go_with_their_keys_and_the_others_stay() {
        let dir = tempfile::tempdir().unwrap();
        let (consensus, threads, lessor, store) = start(dir.path(), Duration::ZERO);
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
            sleep(Duration::from_millis(20)).await;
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
