//! Decides which calls a member that cannot serve sends to other members.
//!
//! etcd's Go client repeats any call on its next endpoint if the server answers `DeadlineExceeded`
//! before the client's own deadline. Other clients would report that error, so their calls wait.
//!
//! The Go client gives up after 100 attempts, which take as little as a second. It may know no
//! better member, so a call that keeps coming back waits here too, as it would on etcd. A call is
//! recognised by its request and its deadline.
//!
//! A member that is behind or damaged can still serve, so a search must cost little if the client
//! knows no other member. Such a member sends each call away once, and allows the whole search only
//! while more of the client's searches succeed than fail.
//!
//! Detours shift the client's round robin, so that each new stream could land on this member. A new
//! watch is therefore reset with `REFUSED_STREAM`, which gRPC retries on its next endpoint. That
//! does not work for keep-alives, so detours pause while the client reopens that stream.
//! Both rules depend on that client's timings. Without them, `make failover` shows lost leases and
//! watches that are silent for twice as long.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

/// How often a waiting call checks whether the member can still serve it.
pub(super) const CHECK_PERIOD: Duration = Duration::from_millis(200);

/// A call is sent away for this long. That uses 12 attempts of a client with one endpoint.
const SEARCH_TIME: Duration = Duration::from_millis(300);

/// Just below the client's pause between attempts, so a client with one endpoint pauses only once.
const SHORT_SEARCH_TIME: Duration = Duration::from_millis(20);

/// A client has no use for searches once this many more have failed than succeeded. A few failures
/// prove nothing, because the equal calls of a client that polls look like one call.
const MIN_BALANCE: i64 = -64;

/// Earlier successes count for little, because the client may lose its other members.
const MAX_BALANCE: i64 = 4;

/// Deadlines are rounded to this, because each attempt's deadline includes its time in transit.
const DEADLINE_MILLIS: u128 = 100;

/// A call that has not come back within this time has found another member.
const FORGET_AFTER: Duration = Duration::from_secs(1);

/// The Go client reopens a failed keep-alive stream after 500 ms.
const PAUSE: Duration = Duration::from_millis(750);

/// Bounds a connection's table to about two megabytes. Further calls wait.
const MAX_SEARCHES: usize = 16_384;

/// Why a call would be sent away.
#[derive(Clone, Copy)]
pub(super) enum Reason {
    /// The member is cut off, or its disk has stalled.
    CannotServe,
    /// The call would get its answer here, but another member is a better choice.
    OthersAreBetter,
}

/// The calls of one connection that were sent away since the member last served.
pub(super) struct Detours {
    began: Instant,
    last_cleanup: Instant,
    searches: HashMap<u64, Search>,
    pause_ends: Instant,
    has_reset_watch: bool,
    /// Successful searches less failed ones, from [`MIN_BALANCE`] to [`MAX_BALANCE`].
    balance: i64,
}

/// The attempts that have the same request, and about the same deadline.
struct Search {
    began: Instant,
    /// The most time that an attempt had until its deadline.
    longest_timeout: Option<Duration>,
    /// The calls that were sent away, and have not ended their search here.
    absent_calls: i64,
    failed_calls: i64,
    has_failed: bool,
}

impl Search {
    fn new(now: Instant) -> Search {
        Search {
            began: now,
            longest_timeout: None,
            absent_calls: 0,
            failed_calls: 0,
            has_failed: false,
        }
    }

    /// Counts an attempt, and returns whether its call may go on searching.
    fn count_attempt(&mut self, timeout: Option<Duration>, limit: Duration, now: Instant) -> bool {
        // A new call has its whole timeout, which tells it from an equal one that has come back.
        self.longest_timeout = self.longest_timeout.max(timeout);
        let spent = match self.longest_timeout.zip(timeout) {
            Some((longest, timeout)) => longest - timeout,
            None => now - self.began,
        };

        if spent < SHORT_SEARCH_TIME {
            self.absent_calls += 1;
        }
        if spent < limit {
            return true;
        }

        self.has_failed = true;
        if self.absent_calls > 0 {
            self.absent_calls -= 1;
            self.failed_calls += 1;
        }
        false
    }
}

impl Detours {
    pub(super) fn new(now: Instant) -> Detours {
        Detours {
            began: now,
            last_cleanup: now,
            searches: HashMap::new(),
            pause_ends: now,
            has_reset_watch: false,
            balance: 0,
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

    /// How long a call may search for another member. `None` means that it waits here for now.
    /// `has_waited` is false only at a call's first check.
    pub(super) fn time_limit(
        &self,
        reason: Reason,
        has_waited: bool,
        now: Instant,
    ) -> Option<Duration> {
        if now < self.pause_ends {
            return None;
        }

        match reason {
            Reason::CannotServe => Some(SEARCH_TIME),
            // The call would lose the time that it has waited.
            Reason::OthersAreBetter if has_waited => None,
            Reason::OthersAreBetter if self.balance > 0 => Some(SEARCH_TIME),
            Reason::OthersAreBetter if self.balance > MIN_BALANCE => Some(SHORT_SEARCH_TIME),
            Reason::OthersAreBetter => None,
        }
    }

    /// Whether to send this call away. If not, its search has failed.
    pub(super) fn grant(
        &mut self,
        request: &[u8],
        deadline: Option<Instant>,
        limit: Duration,
        now: Instant,
    ) -> bool {
        self.end_old_searches(now);
        if self.searches.len() >= MAX_SEARCHES {
            return false;
        }

        let key = self.key(request, deadline);
        let search = self.searches.entry(key).or_insert_with(|| Search::new(now));
        let timeout = deadline.map(|time| time - now);
        search.count_attempt(timeout, limit, now)
    }

    fn key(&self, request: &[u8], deadline: Option<Instant>) -> u64 {
        let deadline = deadline.map(|time| (time - self.began).as_millis() / DEADLINE_MILLIS);
        self.searches.hasher().hash_one((request, deadline))
    }

    /// A failed search is kept, so that later equal calls do not count as further failures.
    fn end_old_searches(&mut self, now: Instant) {
        if now < self.last_cleanup + SEARCH_TIME {
            return;
        }
        self.last_cleanup = now;

        let mut balance = self.balance;
        self.searches.retain(|_, search| {
            if now < search.began + FORGET_AFTER {
                return true;
            }
            balance += take(&mut search.absent_calls) - take(&mut search.failed_calls);
            search.has_failed
        });
        self.balance = balance.clamp(MIN_BALANCE, MAX_BALANCE);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The Go client's pause between two attempts.
    const BACKOFF: Duration = Duration::from_millis(25);

    const TIMEOUT: Duration = Duration::from_secs(3);

    #[derive(Clone, Copy)]
    struct Call {
        request: u64,
        /// The start and the deadline count from the connection's first check.
        start: Duration,
        deadline: Option<Duration>,
        /// The call finds another member after it has come back this often.
        returns: usize,
    }

    /// Calls with different requests, and deadlines of their own.
    fn calls_every(millis: usize, returns: usize) -> Vec<Call> {
        let call = |start_millis| {
            let start = Duration::from_millis(start_millis);
            Call {
                request: start_millis,
                start,
                deadline: Some(start + TIMEOUT),
                returns,
            }
        };
        (0..20_000).step_by(millis).map(call).collect()
    }

    /// Returns the time that each call has lost if it stays, and `None` if it finds another member.
    fn play(calls: &[Call], reason: Reason) -> Vec<Option<Duration>> {
        let began = Instant::now();
        let mut detours = Detours::new(began);
        let mut lost = vec![None; calls.len()];
        let mut attempts = BTreeMap::new();
        for (index, call) in calls.iter().enumerate() {
            attempts.insert((call.start, index), call.returns);
        }

        while let Some(((time, index), returns)) = attempts.pop_first() {
            let call = calls[index];
            let now = began + time;
            let request = call.request.to_be_bytes();
            let deadline = call.deadline.map(|deadline| began + deadline);

            let limit = detours.time_limit(reason, false, now);
            if !limit.is_some_and(|limit| detours.grant(&request, deadline, limit, now)) {
                lost[index] = Some(time - call.start);
            } else if returns > 0 {
                attempts.insert((time + BACKOFF, index), returns - 1);
            }
        }
        lost
    }

    /// The start of the last call that stays.
    fn last_to_stay(calls: &[Call], lost: &[Option<Duration>]) -> Option<Duration> {
        let staying = calls.iter().zip(lost).filter(|(_, lost)| lost.is_some());
        staying.map(|(call, _)| call.start).max()
    }

    #[test]
    fn a_call_that_keeps_coming_back_waits() {
        let mut calls = calls_every(100, usize::MAX);
        for call in calls.iter_mut().step_by(2) {
            call.deadline = None;
        }

        for lost in play(&calls, Reason::CannotServe) {
            assert_eq!(lost, Some(SEARCH_TIME));
        }
    }

    #[test]
    fn a_client_with_one_endpoint_loses_one_pause_and_only_on_its_first_calls() {
        for millis in [1, 10, 200] {
            let different = calls_every(millis, usize::MAX);
            let mut equal = different.clone();
            equal.iter_mut().for_each(|call| call.request = 0);

            for calls in [different, equal] {
                let lost = play(&calls, Reason::OthersAreBetter);
                assert!(lost.iter().all(|lost| lost.unwrap() <= BACKOFF));
                assert_eq!(lost.last().unwrap(), &Some(Duration::ZERO));
            }
        }
    }

    /// Concurrent calls move the client's round robin, so some come back to this member.
    #[test]
    fn a_client_that_finds_other_members_soon_gets_the_whole_search() {
        let mut different = calls_every(10, 0);
        for call in different.iter_mut().step_by(3) {
            call.returns = 5;
        }
        let mut equal = different.clone();
        equal.iter_mut().for_each(|call| call.request = 0);

        for calls in [different, equal] {
            let lost = play(&calls, Reason::OthersAreBetter);
            assert!(last_to_stay(&calls, &lost).unwrap() < FORGET_AFTER + SEARCH_TIME);
        }
    }

    #[test]
    fn a_client_that_polls_has_its_other_calls_sent_away() {
        for shared_deadline in [None, Some(Duration::from_secs(60))] {
            let mut calls = calls_every(300, 0);
            let others = calls.len();
            for poller in 0..20 {
                for mut call in calls_every(100, 0) {
                    call.request = u64::MAX - poller;
                    call.deadline = shared_deadline;
                    calls.push(call);
                }
            }

            let lost = play(&calls, Reason::OthersAreBetter);
            assert_eq!(last_to_stay(&calls[..others], &lost), None);
        }
    }

    #[test]
    fn a_client_that_loses_its_other_members_soon_stops_searching() {
        let mut calls = calls_every(100, 0);
        for call in &mut calls[100..] {
            call.returns = usize::MAX;
        }

        let lost = play(&calls, Reason::OthersAreBetter);
        assert_eq!(lost[100], Some(SEARCH_TIME));
        assert!(lost[120..].iter().all(|lost| lost.unwrap() <= BACKOFF));
    }

    #[test]
    fn a_call_that_has_waited_leaves_only_a_member_that_cannot_serve() {
        let now = Instant::now();
        let detours = Detours::new(now);

        assert!(detours.time_limit(Reason::CannotServe, true, now).is_some());
        assert_eq!(detours.time_limit(Reason::OthersAreBetter, true, now), None);
    }

    #[test]
    fn equal_requests_with_deadlines_of_their_own_are_all_sent_away() {
        let began = Instant::now();
        let mut detours = Detours::new(began);
        for now in (0..10_000).map(|millis| began + Duration::from_millis(millis)) {
            assert!(detours.grant(b"a", Some(now + TIMEOUT), SHORT_SEARCH_TIME, now));
        }
        assert!(detours.searches.len() <= 21);
    }
}
