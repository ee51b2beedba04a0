//! The local half of leases: their deadlines.
//!
//! Every member tracks deadlines on its own clock, but only the leader acts on them. A lease gets
//! its full TTL when it is granted or renewed. A new leader restarts all countdowns once it has
//! applied its log and serves clients ([`Lessor::lead`], LEA-30). It renews leases even before
//! that, and no lease expires meanwhile. The lessor changes no replicated state. An expired lease
//! cannot be renewed, but it stays here until its revocation is applied (LEA-19).
//!
//! **A renewal reads the clock while it holds the lessor's lock.** With an older time, it could
//! revive a lease whose expiry has been reported, or take back a later renewal.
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

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::table::{LeaseChange, LeaseTime};
use crate::metrics;

/// After a restart or a leader change, at most this many leases expire in any second (LEA-31). As
/// in etcd, very many holders then have more time to reconnect.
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
        /// True if a checkpoint is stored or may be in the log. Before responding, the caller must
        /// then clear the checkpoint, using a new sequence number.
        has_checkpoint: bool,
    },
    NotFound,
    /// The lease has expired. Await [`Lessor::revocation`] before responding.
    Expired,
}

/// A lease that exists, as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    Live(Remaining),
    /// The lease is not revoked yet. Its remaining time is 0 or negative.
    Expired(Remaining),
}

/// The remaining time of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remaining {
    /// Whole seconds left, rounded towards zero (LEA-26).
    pub ttl_seconds: i64,
    pub granted_ttl_seconds: i64,
}

/// The deadlines of all leases. Shared by `rpc`, the apply thread and the background tasks. A call
/// on a single lease holds the lock only for a few tree operations.
#[derive(Debug)]
pub struct Lessor {
    election_timeout: Duration,
    min_ttl_seconds: i64,
    state: Mutex<Deadlines>,
}

/// Invariant: `order` contains exactly one `(wake, id)` pair for each lease.
#[derive(Debug, Default)]
struct Deadlines {
    leases: HashMap<i64, LeaseTimer>,
    order: TimeIndex,
    /// The expired leases that keep-alives have met, and the keep-alives that wait for their
    /// revocation.
    waiting: HashMap<i64, Vec<oneshot::Sender<()>>>,
    /// Holds `(checkpoint_at, id)` of each lease with a scheduled checkpoint.
    checkpoints: TimeIndex,
    /// The last term in which this member, as the leader, has restarted the countdowns.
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
    /// Term of the entry that granted the lease. 0 if the lease was loaded from storage, or if a
    /// new leader has renewed it before restarting the countdowns.
    term: u64,
    /// The term in which this member has committed a command that clears the last checkpoint, or 0.
    cleared_term: u64,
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
            cleared_term: 0,
        };
        lease.start(lease.start_seconds(0), now);
        lease
    }

    /// The seconds that the lease has left when the leader of `term` restarts its countdown.
    fn start_seconds(&self, term: u64) -> i64 {
        match self.remaining_seconds == 0 || self.is_cleared_in(term) {
            true => self.ttl_seconds,
            false => self.remaining_seconds,
        }
    }

    fn is_cleared_in(&self, term: u64) -> bool {
        term != 0 && term == self.cleared_term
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

    fn remaining(&self, now: Instant) -> Remaining {
        let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        let left = seconds(self.end.saturating_duration_since(now));
        Remaining {
            ttl_seconds: left - seconds(now.saturating_duration_since(self.end)),
            granted_ttl_seconds: self.ttl_seconds,
        }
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
            min_ttl_seconds: Lessor::min_ttl_for(election_timeout),
            state: Mutex::new(Deadlines::default()),
        };
        lessor.reset(leases, now);
        lessor
    }

    /// Lets the minimum TTL follow the member's heartbeat interval.
    pub(crate) fn with_heartbeat(mut self, heartbeat: Duration) -> Lessor {
        self.min_ttl_seconds = Lessor::min_ttl_with(self.election_timeout, heartbeat);
        self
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
        self.min_ttl_seconds
    }

    /// The highest [`Lessor::min_ttl_seconds`] of a member with this election timeout.
    pub fn min_ttl_for(election_timeout: Duration) -> i64 {
        Lessor::min_ttl_with(election_timeout, Duration::from_nanos(1))
    }

    /// etcd rounds down to whole heartbeats, and then up to whole seconds.
    pub(crate) fn min_ttl_with(election_timeout: Duration, heartbeat: Duration) -> i64 {
        let heartbeat_nanos = heartbeat.as_nanos().max(1);
        let election_ticks = election_timeout.as_nanos() / heartbeat_nanos;
        let nanos = election_ticks * 3 / 2 * heartbeat_nanos;
        (nanos.div_ceil(1_000_000_000) as i64).max(1)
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

    /// Restarts the TTLs of the leases that have not expired, for the leader of `term`. It need not
    /// have called [`Lessor::lead`] yet. Returns `None` if this member has led a later term.
    pub fn renew_in_term(
        &self,
        term: u64,
        ids: &[i64],
        clock: impl FnOnce() -> Instant,
    ) -> Option<Vec<Renewal>> {
        let mut state = self.state.lock();
        let now = clock();
        (term >= state.term).then(|| ids.iter().map(|&id| state.renew(id, term, now)).collect())
    }

    /// Records that the clearing of these leases' checkpoints was committed in `term`. The leases
    /// are renewed again, because [`Lessor::lead`] may have restarted them from a checkpoint.
    pub(crate) fn record_cleared(
        &self,
        term: u64,
        ids: impl IntoIterator<Item = i64>,
        clock: impl FnOnce() -> Instant,
    ) {
        let mut state = self.state.lock();
        let now = clock();
        for id in ids {
            if let Some(mut lease) = state.leases.get(&id).copied()
                && state.term <= term
                && !state.has_expired(&lease, term, now)
            {
                lease.cleared_term = term;
                lease.start(lease.ttl_seconds, now);
                state.set(id, lease);
            }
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
            (lease.proposed, lease.cleared_term) = (due.sequence, 0);
            lease.plan_checkpoint(now);
            state.set(id, lease);
        }
        due
    }

    /// After [`Renewal::Expired`], waits until the lease is revoked (LEA-19). The wait also ends if
    /// the leader changes, because a new leader may revive the lease.
    pub async fn revocation(&self, id: i64) {
        let gone = {
            let mut state = self.state.lock();
            let Some(waiting) = state.waiting.get_mut(&id) else {
                return;
            };
            let (sender, gone) = oneshot::channel();
            waiting.retain(|sender| !sender.is_closed());
            waiting.push(sender);
            gone
        };
        // No value is ever sent: the wait ends when the sender is dropped.
        let _ = gone.await;
    }

    /// `None` once the lease is revoked. Unlike the deadline, this is the same on every member.
    pub(crate) fn granted_ttl(&self, id: i64) -> Option<i64> {
        Some(self.state.lock().leases.get(&id)?.ttl_seconds)
    }

    /// The lease as the leader of `term` sees it, or `None` if it is unknown (LEA-25).
    pub fn standing(&self, term: u64, id: i64, now: Instant) -> Option<Standing> {
        let state = self.state.lock();
        let lease = state.leases.get(&id)?;
        let mut remaining = lease.remaining(now);
        if state.has_expired(lease, term, now) {
            return Some(Standing::Expired(remaining));
        }
        if state.term < term && lease.term < term {
            // The countdown is about to restart.
            remaining.ttl_seconds = lease.start_seconds(term);
        }
        remaining.ttl_seconds = remaining.ttl_seconds.max(0);
        Some(Standing::Live(remaining))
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

    /// [`Lessor::expired`] reports none of the present leases before this time.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let state = self.state.lock();
        state.order.first().map(|(wake, _)| *wake)
    }

    /// Starts the countdowns for the leader of `term`. Only the first call in a term matters. The
    /// leader must have applied all entries of earlier terms, because they may change checkpoints.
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
                lease.start(lease.start_seconds(term), start);
            }
        }
        state.waiting.clear();
        state.spread();
    }

    /// Whether [`Lessor::lead`] has been called for `term` or a later one.
    pub(crate) fn has_led(&self, term: u64) -> bool {
        self.state.lock().term >= term
    }

    /// Tells the lessor that this member is not the leader. Wakes the keep-alives that wait for a
    /// revocation, because the new leader may have extended their leases.
    pub fn follow(&self) {
        self.state.lock().waiting.clear();
    }
}

impl Deadlines {
    /// No lease expires until the leader of `term` has restarted the countdowns.
    fn has_expired(&self, lease: &LeaseTimer, term: u64, now: Instant) -> bool {
        self.term >= term && lease.end <= now
    }

    fn renew(&mut self, id: i64, term: u64, now: Instant) -> Renewal {
        let Some(mut lease) = self.leases.get(&id).copied() else {
            return Renewal::NotFound;
        };
        if self.has_expired(&lease, term, now) {
            self.waiting.entry(id).or_default();
            return Renewal::Expired;
        }
        if self.term < term {
            lease.term = 0;
        }
        let end = now + duration(lease.ttl_seconds);
        if lease.may_stay(end) {
            self.leases.insert(id, LeaseTimer { end, ..lease });
        } else {
            lease.start(lease.ttl_seconds, now);
            self.set(id, lease);
        }
        metrics::DEBUGGING_LEASE_RENEWED_TOTAL.inc();
        // Before the countdowns restart, the log may have a checkpoint that is not applied yet.
        let may_get_one = self.term < term && duration(lease.ttl_seconds) > CHECKPOINT_INTERVAL;
        let has_checkpoint = lease.remaining_seconds != 0 || lease.proposed != 0 || may_get_one;
        Renewal::Renewed {
            ttl_seconds: lease.ttl_seconds,
            has_checkpoint: has_checkpoint && !lease.is_cleared_in(term),
        }
    }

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
