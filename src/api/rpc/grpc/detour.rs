//! Decides which calls a member that cannot serve sends to other members.
//!
//! etcd's Go client repeats any call on its next endpoint if the server answers `DeadlineExceeded`
//! before the client's own deadline. Other clients would report that error, so their calls wait.
//!
//! The Go client gives up after 100 attempts, which take as little as a second. It may know no
//! better member, so a call that keeps coming back waits here too, as it would on etcd. A call is
//! recognised by its request and its deadline.
//!
//! Detours shift the client's round robin, so that each new stream could land on this member. A new
//! watch is therefore reset with `REFUSED_STREAM`, which gRPC retries on its next endpoint. That
//! does not work for keep-alives, so detours pause while the client reopens that stream.
//! Both rules depend on that client's timings. Without them, `make failover` shows lost leases and
//! watches that are silent for twice as long.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::time::Duration;

use tokio::time::Instant;

/// How often a waiting call checks whether the member can still serve it.
pub(super) const CHECK_PERIOD: Duration = Duration::from_millis(200);

/// A call is sent away for this long. That uses 12 attempts of a client with one endpoint.
const SEARCH_TIME: Duration = Duration::from_millis(300);

/// A client knows no other member while this many more searches have failed than succeeded. A few
/// failures prove nothing, because the equal calls of a client that polls look like one call.
const MAX_EXCESS_FAILURES: usize = 3;

/// Deadlines are rounded to this, because each attempt's deadline includes its time in transit.
const DEADLINE_MILLIS: u128 = 100;

/// A call that has not come back within this time has found another member.
const FORGET_AFTER: Duration = Duration::from_secs(1);

/// The Go client reopens a failed keep-alive stream after 500 ms.
const PAUSE: Duration = Duration::from_millis(750);

/// Bounds a connection's table to about a megabyte. Further calls wait.
const MAX_CALLS: usize = 16_384;

/// The calls of one connection that were sent away since the member last served.
pub(super) struct Detours {
    began: Instant,
    last_cleanup: Instant,
    calls: HashMap<u64, Detour>,
    pause_ends: Instant,
    has_reset_watch: bool,
    /// The calls that have kept coming back, and those that have not.
    failed_searches: usize,
    successful_searches: usize,
}

enum Detour {
    Since(Instant),
    Failed,
}

impl Detours {
    pub(super) fn new(now: Instant) -> Detours {
        Detours {
            began: now,
            last_cleanup: now,
            calls: HashMap::new(),
            pause_ends: now,
            has_reset_watch: false,
            failed_searches: 0,
            successful_searches: 0,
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

    pub(super) fn is_paused(&self, now: Instant) -> bool {
        now < self.pause_ends
    }

    /// For a new call that this member is able to serve. The client may know no other member, so only
    /// a few calls may lose the time of a search.
    pub(super) fn is_worth_trying(
        &mut self,
        request: &[u8],
        deadline: Option<Instant>,
        now: Instant,
    ) -> bool {
        self.forget_old_calls(now);
        if self.failed_searches < self.successful_searches + MAX_EXCESS_FAILURES {
            return true;
        }

        // The call stays here. If it was searching, that search must not count as a success later.
        let key = self.key(request, deadline);
        if let Some(detour) = self.calls.get_mut(&key) {
            *detour = Detour::Failed;
        }
        false
    }

    /// Whether to send this call away.
    pub(super) fn grant(
        &mut self,
        request: &[u8],
        deadline: Option<Instant>,
        now: Instant,
    ) -> bool {
        self.forget_old_calls(now);
        if self.calls.len() >= MAX_CALLS {
            return false;
        }

        let key = self.key(request, deadline);
        let detour = match self.calls.get(&key) {
            None => Detour::Since(now),
            Some(&Detour::Since(first)) if now < first + SEARCH_TIME => Detour::Since(first),
            Some(Detour::Since(_)) => {
                self.failed_searches += 1;
                Detour::Failed
            }
            Some(Detour::Failed) => Detour::Failed,
        };
        let is_searching = !matches!(detour, Detour::Failed);
        self.calls.insert(key, detour);
        is_searching
    }

    fn key(&self, request: &[u8], deadline: Option<Instant>) -> u64 {
        let deadline = deadline.map(|time| (time - self.began).as_millis() / DEADLINE_MILLIS);
        self.calls.hasher().hash_one((request, deadline))
    }

    fn forget_old_calls(&mut self, now: Instant) {
        if now < self.last_cleanup + SEARCH_TIME {
            return;
        }
        self.last_cleanup = now;

        let before = self.calls.len();
        self.calls.retain(|_, detour| match *detour {
            Detour::Failed => true,
            Detour::Since(first) => now < first + FORGET_AFTER,
        });
        self.successful_searches += before - self.calls.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The Go client's pause between two attempts.
    const BACKOFF: Duration = Duration::from_millis(25);

    #[test]
    fn a_call_that_keeps_coming_back_waits() {
        let began = Instant::now();
        for deadline in [None, Some(began + Duration::from_secs(60))] {
            let mut detours = Detours::new(began);
            let granted = (0..1000).filter(|n| detours.grant(b"a", deadline, began + *n * BACKOFF));
            assert_eq!(granted.count(), 12);
            assert!(detours.grant(b"b", deadline, began + 1000 * BACKOFF));
            assert!(detours.grant(b"c", deadline, began + 2000 * BACKOFF));
        }
    }

    /// Whether a member that is able to serve sends this new call away.
    fn is_sent_away(detours: &mut Detours, request: usize, now: Instant) -> bool {
        let request = request.to_be_bytes();
        detours.is_worth_trying(&request, None, now) && detours.grant(&request, None, now)
    }

    /// A call starts in each step, and all that were sent away come back in the next one.
    #[test]
    fn a_client_with_one_endpoint_loses_time_only_in_its_first_second() {
        let began = Instant::now();
        let distant = Duration::from_millis(100) + BACKOFF;
        for step in [BACKOFF, distant] {
            let mut detours = Detours::new(began);
            let mut searching = Vec::new();
            for number in 0..400 {
                let elapsed = step * number;
                searching.push(number as usize);
                searching.retain(|call| is_sent_away(&mut detours, *call, began + elapsed));
                assert!(searching.is_empty() || elapsed < Duration::from_secs(1));
                assert!(!searching.is_empty() || elapsed >= SEARCH_TIME);
            }
        }
    }

    /// No call comes back, but those of a poller are equal.
    #[test]
    fn a_client_that_polls_has_its_other_calls_sent_away() {
        let began = Instant::now();
        for pollers in [1, 3, 5] {
            let mut detours = Detours::new(began);
            for number in 0..200 {
                let elapsed = Duration::from_millis(100) * number;
                for poller in 0..pollers {
                    is_sent_away(&mut detours, poller, began + elapsed);
                }

                let other = pollers + number as usize;
                let is_away = is_sent_away(&mut detours, other, began + elapsed);
                assert!(
                    is_away || elapsed < Duration::from_secs(2),
                    "{pollers} pollers"
                );
            }
        }
    }

    #[test]
    fn equal_requests_with_deadlines_of_their_own_are_all_sent_away() {
        let began = Instant::now();
        let mut detours = Detours::new(began);
        for now in (0..10_000).map(|millis| began + Duration::from_millis(millis)) {
            assert!(detours.grant(b"a", Some(now + Duration::from_secs(5)), now));
        }
        assert!(detours.calls.len() <= 21);
    }
}
