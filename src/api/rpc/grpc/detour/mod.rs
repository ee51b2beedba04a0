//! Decides which calls a member that cannot serve sends to other members.
//!
//! etcd's Go client repeats any call on its next endpoint if the server answers `DeadlineExceeded`
//! before the client's own deadline. Other clients would report that error, so their calls wait.
//!
//! The Go client gives up after 100 attempts, which take as little as a second. It may know no
//! better member, so a call that keeps coming back waits here too, as it would on etcd. A call is
//! recognised by its request and its deadline.
//!
//! A member that is only behind can still serve, so a search must cost little if the client knows no
//! other member. A client with one endpoint pauses before each new attempt, and one with several
//! makes its second attempt at once. **So a call that comes back only after a pause stays, unless
//! most of the client's searches have succeeded.** A proxy or a full link can hide that a call has
//! come back, so such a member redirects only with `--stele-report-health`.
//!
//! Detours shift the client's round robin, so that each new stream could land on this member. A new
//! watch is therefore reset with `REFUSED_STREAM`, which gRPC retries on its next endpoint. That
//! does not work for keep-alives, so detours pause while the client reopens that stream.
//! These rules depend on that client's timings. Without them, `make failover` shows lost leases and
//! watches that are silent for twice as long.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use tokio::time::Instant;

/// How often a waiting call checks whether the member can still serve it.
pub(super) const CHECK_PERIOD: Duration = Duration::from_millis(200);

/// A call is sent away for this long. That uses 12 attempts of a client with one endpoint.
const SEARCH_TIME: Duration = Duration::from_millis(300);

/// Just below the client's pause between attempts, which is 25 ms, give or take a tenth.
const CLIENT_PAUSE: Duration = Duration::from_millis(20);

/// A client has no use for searches once this many more have failed than succeeded. A few failures
/// prove nothing, because the equal calls of a client that polls look like one call.
const MIN_BALANCE: i64 = -64;

/// Earlier successes count for little, because the client may lose its other members.
const MAX_BALANCE: i64 = 4;

/// The deadlines of a call's attempts may differ by this much, because each includes its time in transit.
const DEADLINE_JITTER: Duration = Duration::from_millis(50);

/// The same for a limit of one pause. Equal calls that are a pause apart must not look like one call.
const SHORT_DEADLINE_JITTER: Duration = Duration::from_millis(10);

/// A call that has not come back within this time has found another member.
const FORGET_AFTER: Duration = Duration::from_secs(1);

/// The Go client reopens a failed keep-alive stream after 500 ms.
const PAUSE: Duration = Duration::from_millis(750);

/// Bounds a connection's table to about a megabyte. Further calls wait.
const MAX_SEARCHES: usize = 16_384;

/// Why a call would be sent away.
#[derive(Clone, Copy)]
pub(super) enum Reason {
    /// The member is cut off, or its disk has stalled.
    CannotServe,
    /// The call would get its answer here, but late.
    Behind,
    /// The member has found damage in its store, and another voter is sound.
    Damaged,
}

/// How long a call may search for another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    WholeSearch,
    /// The whole search if the call first comes back without a pause, and otherwise one pause.
    ByFirstReturn,
    OnePause,
}

/// The calls of one connection that were sent away since the member last served.
pub(super) struct Detours {
    hasher: RandomState,
    /// By the hash of the request, and the first attempt's deadline.
    searches: BTreeMap<(u64, Option<Instant>), Search>,
    last_cleanup: Instant,
    pause_ends: Instant,
    has_reset_watch: bool,
    /// Successful searches less failed ones, from [`MIN_BALANCE`] to [`MAX_BALANCE`].
    balance: i64,
    has_failed: bool,
}

/// The attempts of one call.
struct Search {
    began: Instant,
    has_returned_at_once: bool,
    has_failed: bool,
    /// Whether its outcome is part of the balance.
    is_counted: bool,
}

impl Search {
    fn new(now: Instant) -> Search {
        Search {
            began: now,
            has_returned_at_once: false,
            has_failed: false,
            is_counted: false,
        }
    }

    /// Whether the call, which has come back, is sent away again.
    fn goes_on(&mut self, limit: Limit, now: Instant) -> bool {
        let spent = now - self.began;
        self.has_returned_at_once |= spent < CLIENT_PAUSE;

        let allowed = match limit {
            Limit::WholeSearch => SEARCH_TIME,
            Limit::ByFirstReturn if self.has_returned_at_once => SEARCH_TIME,
            Limit::ByFirstReturn | Limit::OnePause => CLIENT_PAUSE,
        };
        self.has_failed |= spent >= allowed;
        !self.has_failed
    }
}

impl Detours {
    pub(super) fn new(now: Instant) -> Detours {
        Detours {
            hasher: RandomState::new(),
            searches: BTreeMap::new(),
            last_cleanup: now,
            pause_ends: now,
            has_reset_watch: false,
            balance: 0,
            has_failed: false,
        }
    }

    /// Whether to reset a new watch stream. Every second one is treated as usual, because the
    /// client may know no better member.
    pub(super) fn grant_watch(&mut self) -> bool {
        self.has_reset_watch = !self.has_reset_watch;
        self.has_reset_watch
    }

    /// Call this when a keep-alive stream has failed.
    pub(super) fn pause(&mut self, now: Instant) {
        self.pause_ends = now + PAUSE;
    }

    /// The limit for a call whose headers came at `arrived`. `None` means that it waits here for now.
    pub(super) fn limit(
        &mut self,
        reason: Reason,
        arrived: Instant,
        now: Instant,
    ) -> Option<Limit> {
        self.count_old_searches(now);
        if now < self.pause_ends {
            return None;
        }

        match reason {
            Reason::CannotServe => Some(Limit::WholeSearch),
            Reason::Behind => self.limit_while_behind(now - arrived),
            // The member answers at its usual speed, so only one call may lose the time of a search.
            Reason::Damaged if self.has_failed => None,
            Reason::Damaged => Some(Limit::WholeSearch),
        }
    }

    fn limit_while_behind(&self, waited: Duration) -> Option<Limit> {
        if self.balance > 0 {
            return Some(Limit::WholeSearch);
        }

        // A call that has waited, or whose upload was slow, would lose that time too.
        if waited >= CLIENT_PAUSE {
            return None;
        }
        match self.balance {
            0 => Some(Limit::ByFirstReturn),
            MIN_BALANCE => None,
            _ => Some(Limit::OnePause),
        }
    }

    /// Whether to send this call away. If not, its search is over.
    pub(super) fn grant(
        &mut self,
        request: &[u8],
        deadline: Option<Instant>,
        limit: Limit,
        now: Instant,
    ) -> bool {
        if self.searches.len() >= MAX_SEARCHES {
            return false;
        }

        let jitter = match limit {
            Limit::WholeSearch => DEADLINE_JITTER,
            Limit::ByFirstReturn | Limit::OnePause => SHORT_DEADLINE_JITTER,
        };
        let hash = self.hasher.hash_one(request);
        let earliest = (hash, deadline.map(|time| time - jitter));
        let latest = (hash, deadline.map(|time| time + jitter));
        if let Some((_, search)) = self.searches.range_mut(earliest..=latest).next() {
            let goes_on = search.goes_on(limit, now);
            self.has_failed |= !goes_on;
            return goes_on;
        }

        self.searches.insert((hash, deadline), Search::new(now));
        true
    }

    /// A failed search is kept, so that later equal calls do not count as further failures.
    fn count_old_searches(&mut self, now: Instant) {
        if now < self.last_cleanup + SEARCH_TIME {
            return;
        }
        self.last_cleanup = now;

        for search in self.searches.values_mut() {
            if !search.is_counted && now >= search.began + FORGET_AFTER {
                search.is_counted = true;
                self.balance += if search.has_failed { -1 } else { 1 };
            }
        }
        self.balance = self.balance.clamp(MIN_BALANCE, MAX_BALANCE);

        let is_needed = |search: &Search| search.has_failed || !search.is_counted;
        self.searches.retain(|_, search| is_needed(search));
    }
}

#[cfg(test)]
mod tests;
