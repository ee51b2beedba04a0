//! The local half of leases: their deadlines.
//!
//! Every member tracks deadlines on its own clock, but only the leader acts on them. A lease gets
//! its full TTL when it is granted or renewed. Its countdown also restarts when the process starts
//! or the leader changes (LEA-30). The lessor changes no replicated state. An expired lease cannot
//! be renewed, but it stays here until its revocation is applied (LEA-19).
//!
//! A new leader does not know when leases were last renewed, so restarting their countdowns could
//! add hours to a long lease. The leader therefore replicates the remaining time of long leases
//! periodically. This is a *checkpoint* (LEA-32). After a renewal, the caller must clear the
//! checkpoint before it responds, or the next leader would expire the lease early (see
//! [`Renewal::Renewed`]).
//!
//! Operations on one lease are O(log n). One tree orders leases by deadline, so finding the expired
//! ones needs no scan. A second tree orders long leases by their next checkpoint. A million leases
//! take about 100 MB.
//!
//! Moving a lease in the trees is the largest cost of a keep-alive. So a renewal that moves the
//! deadline only a little leaves the lease at its old, earlier position. The lease is moved by a
//! later renewal, or when the search for due leases reaches that position.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::table::{LeaseChange, LeaseTime};
use crate::metrics;

/// After a restart or a leader change, at most this many leases expire in any second (LEA-31). This
/// is three quarters of the rate at which the leader revokes leases. The last quarter is left for
/// leases that are granted later.
const ENDS_PER_SECOND: usize = 750;

/// An expired lease that still exists after this long is reported again, because the proposal to
/// revoke it may have been lost.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Time between two checkpoints of a lease. As in etcd, a lease that expires within this time gets
/// no checkpoint.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The result of a keep-alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewal {
    /// The TTL has restarted.
    Renewed {
        /// The granted TTL.
        ttl_seconds: i64,
        /// True if a checkpoint is stored or has been proposed. Before responding, the caller must
        /// then clear the checkpoint, using a new sequence number.
        has_checkpoint: bool,
    },
    NotFound,
    /// The lease has expired. Await [`Lessor::revocation`] before responding.
    Expired,
}

/// The remaining time of a lease that has not expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remaining {
    /// Whole seconds left, rounded down (LEA-26).
    pub ttl_seconds: i64,
    pub granted_ttl_seconds: i64,
}

/// The deadlines of all leases. Shared by `rpc`, the apply thread and the background tasks. A call
/// on a single lease holds the lock only for a few tree operations.
#[derive(Debug)]
pub struct Lessor {
    election_timeout: Duration,
    state: Mutex<Deadlines>,
}

/// Invariant: `order` contains exactly one `(wake, id)` pair for each lease.
#[derive(Debug, Default)]
struct Deadlines {
    leases: HashMap<i64, LeaseTimer>,
    order: TimeIndex,
    /// Keep-alives that are waiting for an expired lease to be revoked.
    waiting: HashMap<i64, Vec<oneshot::Sender<()>>>,
    /// Holds `(checkpoint_at, id)` of each lease with a scheduled checkpoint.
    checkpoints: TimeIndex,
    /// The last term in which this member was the leader.
    term: u64,
    /// Sequence number of the last checkpoint that this member made.
    sequence: u64,
}

/// Lease ids, sorted by a time.
type TimeIndex = BTreeSet<(Instant, i64)>;

#[derive(Debug, Clone, Copy)]
struct LeaseTimer {
    ttl_seconds: i64,
    end: Instant,
    /// When to report the lease as expired: at `end` first, then after each retry interval. This
    /// time is the lease's position in `order`. It is before `end` if a renewal has not moved the
    /// lease.
    wake: Instant,
    checkpoint_at: Option<Instant>,
    /// The remaining time in the last applied checkpoint. 0 means the full TTL.
    remaining_seconds: i64,
    /// Sequence number of a checkpoint that was proposed but is not applied yet, or 0.
    proposed: u64,
    /// Term of the entry that granted the lease, or 0 if the lease was loaded from storage.
    term: u64,
}

impl LeaseTimer {
    fn new(ttl_seconds: i64, remaining_seconds: i64, now: Instant) -> LeaseTimer {
        let mut lease = LeaseTimer {
            ttl_seconds,
            end: now,
            wake: now,
            checkpoint_at: None,
            remaining_seconds,
            proposed: 0,
            term: 0,
        };
        lease.start(lease.start_seconds(), now);
        lease
    }

    /// The seconds that the lease has left when a new leader restarts its countdown.
    fn start_seconds(&self) -> i64 {
        match self.remaining_seconds {
            0 => self.ttl_seconds,
            remaining => remaining,
        }
    }

    fn start(&mut self, seconds: i64, now: Instant) {
        self.end = now + duration(seconds);
        self.wake = self.end;
        self.plan_checkpoint(now);
    }

    /// Whether the lease may keep its position in the trees if its deadline becomes `end`.
    /// `max_lag` makes sure that a regularly renewed lease is moved before its old position is due.
    fn may_stay(&self, end: Instant) -> bool {
        let max_lag = duration(self.ttl_seconds).min(CHECKPOINT_INTERVAL) / 2;
        (self.wake..self.wake + max_lag).contains(&end)
    }

    fn plan_checkpoint(&mut self, now: Instant) {
        let next = now + CHECKPOINT_INTERVAL;
        self.checkpoint_at = Some(next).filter(|next| *next < self.end);
    }
}

/// A batch of checkpoints to propose.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Checkpoints {
    /// Pairs of lease id and remaining seconds.
    pub remaining: Vec<(i64, i64)>,
    /// Increases with each batch.
    pub sequence: u64,
}

impl Lessor {
    /// Starts the countdown of `leases` at `now`.
    pub fn new(
        leases: impl IntoIterator<Item = LeaseTime>,
        election_timeout: Duration,
        now: Instant,
    ) -> Lessor {
        let lessor = Lessor {
            election_timeout,
            state: Mutex::new(Deadlines::default()),
        };
        lessor.reset(leases, now);
        lessor
    }

    /// Replaces all leases, for example after a snapshot was installed. Wakes waiting keep-alives.
    pub fn reset(&self, leases: impl IntoIterator<Item = LeaseTime>, now: Instant) {
        let new =
            |lease: LeaseTime| LeaseTimer::new(lease.ttl_seconds, lease.remaining_seconds, now);
        let leases = leases.into_iter().map(|lease| (lease.id, new(lease)));
        let mut state = self.state.lock();
        state.leases = leases.collect();
        state.waiting.clear();
        state.spread();
    }

    /// Shorter TTLs are raised to this minimum before the grant is proposed, so that every lease
    /// lasts longer than an election (LEA-3).
    pub fn min_ttl_seconds(&self) -> i64 {
        Lessor::min_ttl_for(self.election_timeout)
    }

    /// [`Lessor::min_ttl_seconds`] of a member with this election timeout.
    pub fn min_ttl_for(election_timeout: Duration) -> i64 {
        let seconds = (election_timeout * 3 / 2).as_secs_f64().ceil();
        (seconds as i64).max(1)
    }

    /// Updates the deadlines after the machine has applied a change.
    pub fn apply(&self, change: &LeaseChange, now: Instant) {
        let mut state = self.state.lock();
        match *change {
            LeaseChange::Granted(granted) => {
                let mut lease = LeaseTimer::new(granted.ttl_seconds, 0, now);
                lease.term = granted.term;
                state.set(granted.id, lease);
                metrics::DEBUGGING_LEASE_GRANTED_TOTAL.inc();
                metrics::DEBUGGING_LEASE_TTL_TOTAL.observe(granted.ttl_seconds as f64);
            }
            LeaseChange::Revoked { id } => {
                state.remove(id);
                metrics::DEBUGGING_LEASE_REVOKED_TOTAL.inc();
            }
            // If another leader proposed the checkpoint, `sequence` is from that leader's counter.
            LeaseChange::Checkpointed {
                id,
                remaining_seconds,
                sequence,
            } => {
                if let Some(lease) = state.leases.get_mut(&id) {
                    lease.remaining_seconds = remaining_seconds;
                    if lease.proposed <= sequence {
                        lease.proposed = 0;
                    }
                }
            }
        }
    }

    /// Restarts the lease's TTL unless it has expired. Meaningful only on the leader.
    pub fn renew(&self, id: i64, now: Instant) -> Renewal {
        let mut state = self.state.lock();
        let Some(stored) = state.leases.get_mut(&id) else {
            return Renewal::NotFound;
        };
        if stored.end <= now {
            return Renewal::Expired;
        }
        let mut lease = *stored;
        lease.start(lease.ttl_seconds, now);
        if stored.may_stay(lease.end) {
            stored.end = lease.end;
        } else {
            state.set(id, lease);
        }
        metrics::DEBUGGING_LEASE_RENEWED_TOTAL.inc();
        Renewal::Renewed {
            ttl_seconds: lease.ttl_seconds,
            has_checkpoint: lease.remaining_seconds != 0 || lease.proposed != 0,
        }
    }

    /// Returns the next sequence number. A checkpoint with it supersedes all earlier checkpoints.
    pub fn next_sequence(&self) -> u64 {
        self.state.lock().next_sequence()
    }

    /// Returns up to `max` checkpoints that are due, and schedules the next one for each lease.
    pub fn due_checkpoints(&self, now: Instant, max: usize) -> Checkpoints {
        let mut state = self.state.lock();
        let mut due = Checkpoints::default();
        while due.remaining.len() < max
            && let Some((id, mut lease)) = state.first_due(|state| &state.checkpoints, now)
        {
            if due.remaining.is_empty() {
                due.sequence = state.next_sequence();
            }
            // Round up, so that a checkpoint never shortens a lease.
            let seconds = lease.end.saturating_duration_since(now).as_secs() + 1;
            let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
            due.remaining.push((id, seconds));
            lease.proposed = due.sequence;
            lease.plan_checkpoint(now);
            state.set(id, lease);
        }
        due
    }

    /// Waits until an expired lease is revoked (LEA-19). The wait also ends if the leader changes,
    /// because a new leader may revive the lease.
    pub async fn revocation(&self, id: i64) {
        let gone = {
            let mut state = self.state.lock();
            match state.leases.get(&id) {
                Some(lease) if lease.end <= Instant::now() => {}
                _ => return,
            }
            let (sender, gone) = oneshot::channel();
            let waiting = state.waiting.entry(id).or_default();
            waiting.retain(|sender| !sender.is_closed());
            waiting.push(sender);
            gone
        };
        // No value is ever sent: the wait ends when the sender is dropped.
        let _ = gone.await;
    }

    /// Returns `None` if the lease is unknown or has expired (LEA-25).
    pub fn remaining(&self, id: i64, now: Instant) -> Option<Remaining> {
        let lease = *self.state.lock().leases.get(&id)?;
        (lease.end > now).then(|| Remaining {
            ttl_seconds: i64::try_from((lease.end - now).as_secs()).unwrap_or(i64::MAX),
            granted_ttl_seconds: lease.ttl_seconds,
        })
    }

    /// Returns all lease ids, earliest deadline first (LEA-28).
    pub fn list(&self) -> Vec<i64> {
        let entry = |(&id, lease): (&i64, &LeaseTimer)| (lease.wake.max(lease.end), id);
        let mut leases: Vec<_> = self.state.lock().leases.iter().map(entry).collect();
        leases.sort_unstable();
        leases.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns up to `max` expired leases, most overdue first. A lease is reported again every
    /// [`RETRY_INTERVAL`] until it is revoked.
    pub fn expired(&self, now: Instant, max: usize) -> Vec<i64> {
        let mut state = self.state.lock();
        let mut ids = Vec::new();
        while ids.len() < max
            && let Some((id, mut lease)) = state.first_due(|state| &state.order, now)
        {
            ids.push(id);
            lease.wake = now + RETRY_INTERVAL;
            state.set(id, lease);
        }
        ids
    }

    /// Tells the lessor that this member leads in `term`. Only the first call in a term matters.
    ///
    /// The previous leader's renewals are unknown. So each lease restarts with its full TTL or its
    /// checkpointed time, plus one election timeout (LEA-30). Leases granted in this term are not
    /// restarted, because no other leader can have renewed them.
    pub fn lead(&self, term: u64, now: Instant) {
        let mut state = self.state.lock();
        if term <= state.term {
            return;
        }
        state.term = term;
        let start = now + self.election_timeout;
        for lease in state.leases.values_mut() {
            lease.proposed = 0;
            if lease.term != term {
                lease.start(lease.start_seconds(), start);
            }
        }
        state.waiting.clear();
        state.spread();
    }

    /// Tells the lessor that this member is not the leader. Wakes the keep-alives that wait for a
    /// revocation, because the new leader may have extended their leases.
    pub fn follow(&self) {
        self.state.lock().waiting.clear();
    }
}

impl Deadlines {
    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// The first lease of a tree, if it is due. A lease that a renewal left at its old position is
    /// first moved to the position of its new deadline. A search moves about as many leases as were
    /// renewed in the time between two searches, and only if their renewals have stopped.
    fn first_due(
        &mut self,
        index: fn(&Deadlines) -> &TimeIndex,
        now: Instant,
    ) -> Option<(i64, LeaseTimer)> {
        loop {
            let &(_, id) = index(self).first().filter(|(at, _)| *at <= now)?;
            let mut lease = self.leases[&id];
            if lease.wake >= lease.end {
                return Some((id, lease));
            }
            lease.start(lease.ttl_seconds, lease.end - duration(lease.ttl_seconds));
            self.set(id, lease);
        }
    }

    fn set(&mut self, id: i64, lease: LeaseTimer) {
        if let Some(old) = self.leases.insert(id, lease) {
            self.unindex(id, &old);
        }
        self.order.insert((lease.wake, id));
        if let Some(at) = lease.checkpoint_at {
            self.checkpoints.insert((at, id));
        }
    }

    fn remove(&mut self, id: i64) {
        if let Some(lease) = self.leases.remove(&id) {
            self.unindex(id, &lease);
        }
        self.waiting.remove(&id);
    }

    fn unindex(&mut self, id: i64, lease: &LeaseTimer) {
        self.order.remove(&(lease.wake, id));
        if let Some(at) = lease.checkpoint_at {
            self.checkpoints.remove(&(at, id));
        }
    }

    /// Postpones deadlines so that at most [`ENDS_PER_SECOND`] leases expire in any second, and
    /// rebuilds both trees. Never shortens a lease.
    fn spread(&mut self) {
        let ends = self.leases.iter().map(|(&id, lease)| (lease.end, id));
        let mut ends: Vec<(Instant, i64)> = ends.collect();
        ends.sort_unstable();
        for i in ENDS_PER_SECOND..ends.len() {
            let earliest = ends[i - ENDS_PER_SECOND].0 + Duration::from_secs(1);
            ends[i].0 = ends[i].0.max(earliest);
        }
        for &(end, id) in &ends {
            let lease = self.leases.get_mut(&id).expect("the ids are the map's own");
            lease.end = end;
            lease.wake = end;
        }
        self.order = ends.into_iter().collect();
        let leases = self.leases.iter();
        let checkpoints = leases.filter_map(|(&id, lease)| Some((lease.checkpoint_at?, id)));
        self.checkpoints = checkpoints.collect();
    }
}

/// A TTL is at most 9e9 seconds, so adding it to an instant cannot overflow. A negative TTL, which
/// only a damaged table can contain, counts as zero.
fn duration(ttl_seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl_seconds).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::LazyLock;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::lease::table::GrantedLease;

    /// The instant at the given second of the tests' clock. Second 0 is at least 20 seconds ago.
    fn at(seconds: f64) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        *START - Duration::from_secs(20) + Duration::from_secs_f64(seconds)
    }

    fn time(id: i64, ttl_seconds: i64, remaining_seconds: i64) -> LeaseTime {
        LeaseTime {
            id,
            ttl_seconds,
            remaining_seconds,
        }
    }

    /// Starts leases, given by id and TTL, at second 0. The election timeout is one second.
    fn lessor(leases: impl IntoIterator<Item = (i64, i64)>) -> Lessor {
        let leases = leases.into_iter().map(|(id, ttl)| time(id, ttl, 0));
        Lessor::new(leases, Duration::from_secs(1), at(0.0))
    }

    fn renewed(ttl_seconds: i64) -> Renewal {
        Renewal::Renewed {
            ttl_seconds,
            has_checkpoint: false,
        }
    }

    impl Lessor {
        fn grant(&self, id: i64, ttl_seconds: i64, term: u64) {
            let lease = GrantedLease {
                id,
                ttl_seconds,
                term,
            };
            self.apply(&LeaseChange::Granted(lease), at(0.0));
        }

        fn revoke(&self, id: i64) {
            self.apply(&LeaseChange::Revoked { id }, at(0.0));
        }

        fn checkpoint(&self, id: i64, remaining_seconds: i64, sequence: u64) {
            let change = LeaseChange::Checkpointed {
                id,
                remaining_seconds,
                sequence,
            };
            self.apply(&change, at(0.0));
        }

        /// The remaining and the granted seconds.
        fn ttl(&self, id: i64, seconds: f64) -> Option<(i64, i64)> {
            let left = self.remaining(id, at(seconds))?;
            Some((left.ttl_seconds, left.granted_ttl_seconds))
        }
    }

    #[test]
    fn min_ttl_is_one_and_a_half_elections_in_whole_seconds() {
        for (millis, min_ttl) in [(100, 1), (1000, 2), (10_000, 15)] {
            let lessor = Lessor::new([], Duration::from_millis(millis), at(0.0));
            assert_eq!(lessor.min_ttl_seconds(), min_ttl);
        }
    }

    #[test]
    fn a_lease_lives_from_renewal_to_renewal() {
        let lessor = lessor([]);
        lessor.grant(1, 10, 1);
        assert_eq!(lessor.ttl(1, 0.001), Some((9, 10)));
        assert_eq!(lessor.renew(1, at(9.9)), renewed(10));
        assert!(lessor.expired(at(19.8), 10).is_empty());
        assert_eq!(lessor.renew(2, at(1.0)), Renewal::NotFound);
        assert_eq!(lessor.remaining(2, at(1.0)), None);
    }

    #[test]
    fn an_expired_lease_cannot_be_revived_and_is_reported_until_revoked() {
        let lessor = lessor([(1, 10), (2, 11)]);
        assert_eq!(lessor.renew(1, at(10.0)), Renewal::Expired);
        assert_eq!(lessor.remaining(1, at(10.0)), None);
        assert_eq!(lessor.expired(at(11.5), 1), [1]);
        assert_eq!(lessor.expired(at(11.5), 10), [2]);
        assert!(lessor.expired(at(11.6), 10).is_empty(), "being revoked");
        assert_eq!(lessor.renew(1, at(12.0)), Renewal::Expired);
        assert_eq!(lessor.expired(at(14.5), 10), [1, 2], "retried");
        lessor.revoke(1);
        assert_eq!(lessor.renew(1, at(14.6)), Renewal::NotFound);
        assert_eq!(lessor.list(), [2]);
    }

    #[test]
    fn lists_the_earliest_deadline_first() {
        let lessor = lessor([(1, 30), (2, 20), (3, 10)]);
        assert_eq!(lessor.list(), [3, 2, 1]);
        assert_eq!(lessor.renew(3, at(9.0)), renewed(10));
        assert_eq!(lessor.renew(2, at(9.0)), renewed(20));
        assert_eq!(lessor.list(), [3, 2, 1]);
        assert_eq!(lessor.renew(3, at(18.0)), renewed(10));
        lessor.grant(4, 1, 1);
        assert_eq!(lessor.list(), [4, 3, 2, 1]);
    }

    #[test]
    fn a_new_leader_gives_the_full_time_again() {
        let lessor = lessor([(1, 10)]);
        assert_eq!(lessor.expired(at(11.0), 1), [1]);
        lessor.lead(1, at(12.0));
        // A second call in the same term has no effect.
        lessor.lead(1, at(12.4));
        assert_eq!(lessor.ttl(1, 12.5), Some((10, 10)));
        assert!(lessor.expired(at(22.9), 1).is_empty());
        assert_eq!(lessor.expired(at(23.0), 1), [1]);
    }

    /// `lead` is called periodically, so a new leader may grant leases before the first call.
    #[test]
    fn a_new_leader_does_not_extend_its_own_grants() {
        let lessor = lessor([]);
        lessor.grant(1, 10, 1);
        lessor.grant(2, 10, 2);
        lessor.lead(2, at(0.4));
        assert!(lessor.expired(at(9.9), 9).is_empty());
        assert_eq!(lessor.expired(at(10.0), 9), [2]);
        assert_eq!(lessor.expired(at(11.4), 9), [1]);
    }

    #[test]
    fn a_reset_replaces_all_leases() {
        let lessor = lessor([(1, 10), (2, 10)]);
        lessor.reset([time(2, 20, 0), time(3, 30, 0)], at(5.0));
        assert_eq!(lessor.list(), [2, 3]);
        assert_eq!(lessor.renew(1, at(5.0)), Renewal::NotFound);
        assert!(lessor.expired(at(24.9), 9).is_empty());
        assert_eq!(lessor.expired(at(25.0), 9), [2]);
    }

    /// Checkpoints also apply after a snapshot was installed (LEA-32).
    #[test]
    fn a_reset_uses_the_stored_checkpoints() {
        let lessor = lessor([(1, 3600)]);
        lessor.reset([time(1, 3600, 900), time(2, 3600, 0)], at(0.0));
        assert_eq!(lessor.ttl(1, 0.0), Some((900, 3600)));
        assert_eq!(lessor.ttl(2, 0.0), Some((3600, 3600)));
        // The next leader uses the checkpoint too, and a renewal must clear it.
        lessor.lead(2, at(0.0));
        assert_eq!(lessor.ttl(1, 1.0), Some((900, 3600)));
        let renewed = Renewal::Renewed {
            ttl_seconds: 3600,
            has_checkpoint: true,
        };
        assert_eq!(lessor.renew(1, at(0.0)), renewed);
    }

    #[test]
    fn deadlines_are_spread_after_a_start() {
        let total = 10_000;
        // Lease -1 expires long before the rest, and lease -2 long after, so neither is postponed.
        let alone = [(-1, 5), (-2, 500)];
        let lessor = lessor((0..total).map(|id| (id, 60)).chain(alone));
        assert_eq!(lessor.expired(at(59.9), 10), [-1]);
        let mut reported = 0;
        for second in 0..=14 {
            let now = at(60.0 + f64::from(second));
            let expired = lessor.expired(now, usize::MAX);
            let fresh = expired.iter().filter(|&&id| id >= 0).count();
            assert!(fresh <= ENDS_PER_SECOND, "{fresh} in second {second}");
            expired.into_iter().for_each(|id| lessor.revoke(id));
            reported += fresh;
        }
        assert_eq!(reported, total as usize, "all within 10000/750 seconds");
        assert_eq!(lessor.list(), [-2]);
        assert!(lessor.expired(at(499.9), 1).is_empty());
    }

    #[test]
    fn leases_that_keep_their_position_are_due_at_their_true_time_and_in_order() {
        let lessor = lessor([(1, 10), (2, 11), (3, 13), (4, 3600), (5, 3600)]);
        let positions = || lessor.state.lock().order.clone();
        let before = positions();
        for id in [1, 4] {
            lessor.renew(id, at(2.0));
        }
        assert_eq!(positions(), before);
        assert_eq!(lessor.list(), [2, 1, 3, 5, 4]);
        assert!(lessor.expired(at(10.5), 9).is_empty());
        lessor.renew(3, at(1.0));
        assert_eq!(lessor.expired(at(13.9), 9), [2, 1]);
        assert_eq!(lessor.expired(at(14.0), 9), [3]);
        assert_eq!(lessor.due_checkpoints(at(301.5), 9).remaining, [(5, 3299)]);
        assert_eq!(lessor.due_checkpoints(at(302.5), 9).remaining, [(4, 3300)]);
    }

    #[test]
    fn a_renewal_takes_back_the_extra_time_of_an_election() {
        let lessor = lessor([(1, 10)]);
        lessor.lead(1, at(0.0));
        assert_eq!(lessor.renew(1, at(0.0)), renewed(10));
        assert_eq!(lessor.expired(at(10.0), 9), [1]);
    }

    #[test]
    fn a_late_keep_alive_waits_for_the_revocation_or_the_loss_of_leadership() {
        for end_wait in [Lessor::follow, |lessor: &Lessor| lessor.revoke(1)] {
            let lessor = lessor([(1, 10), (2, 100_000)]);
            assert_eq!(lessor.renew(1, at(20.0)), Renewal::Expired);
            assert!(lessor.revocation(2).now_or_never().is_some(), "live");
            assert!(lessor.revocation(3).now_or_never().is_some(), "unknown");
            let mut waiter = pin!(lessor.revocation(1));
            assert!(waiter.as_mut().now_or_never().is_none());
            end_wait(&lessor);
            assert!(waiter.now_or_never().is_some());
        }
    }

    /// Covers LEA-32.
    #[test]
    fn long_leases_get_checkpoints_and_the_next_leader_uses_them() {
        let first = lessor([(1, 3600), (2, 300), (3, 301)]);
        assert_eq!(first.due_checkpoints(at(299.0), 10), Checkpoints::default());
        let due = first.due_checkpoints(at(300.5), 10);
        assert_eq!(due.remaining, [(1, 3300), (3, 1)]);
        assert!(first.due_checkpoints(at(301.0), 10).remaining.is_empty());
        let next = first.due_checkpoints(at(601.0), 10);
        assert_eq!(next.remaining, [(1, 3000)]);
        assert!(next.sequence > due.sequence);

        let second = lessor([(1, 3600)]);
        second.checkpoint(1, 3000, next.sequence);
        second.lead(2, at(700.0));
        assert_eq!(second.ttl(1, 701.0), Some((3000, 3600)));
    }

    #[test]
    fn a_renewal_says_whether_a_checkpoint_has_to_be_cleared() {
        let lessor = lessor([(1, 3600)]);
        let has_checkpoint = |s: f64| match lessor.renew(1, at(s)) {
            Renewal::Renewed { has_checkpoint, .. } => has_checkpoint,
            other => panic!("{other:?}"),
        };
        assert!(!has_checkpoint(1.0));
        let due = lessor.due_checkpoints(at(302.0), 10);
        assert!(has_checkpoint(303.0), "proposed");
        lessor.checkpoint(1, due.remaining[0].1, due.sequence);
        assert!(has_checkpoint(304.0), "applied");
        lessor.checkpoint(1, 0, lessor.next_sequence());
        assert!(!has_checkpoint(305.0));
        // A renewal postpones the next checkpoint.
        assert!(lessor.due_checkpoints(at(604.0), 10).remaining.is_empty());
    }
}
