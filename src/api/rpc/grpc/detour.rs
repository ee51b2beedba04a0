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

/// Deadlines are rounded to this, because each attempt's deadline includes its time in transit.
const DEADLINE_MILLIS: u128 = 100;

/// A call that has not come back within this time has found another member.
const FORGET_AFTER: Duration = Duration::from_secs(1);

/// So many such calls show that the client has another member. One may just have been cancelled.
const MIN_DEPARTED: usize = 3;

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
    /// The calls that were sent away once, had time to come back, and did not.
    departed: usize,
    /// When `departed` reached [`MIN_DEPARTED`].
    convinced_at: Option<Instant>,
    /// Whether some call has found no other member.
    pub(super) has_failed: bool,
}

enum Detour {
    /// The call was sent away once, and its deadline leaves it time to come back.
    Once(Instant),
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
            departed: 0,
            convinced_at: None,
            has_failed: false,
        }
    }

    /// Whether to reset a new watch stream. Every second one gets "no leader" instead, so that a
    /// client without a better member learns the reason.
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

    /// Whether the calls so far show that the client has a member that serves it. The calls that
    /// are still searching get the time to disprove that.
    pub(super) fn have_succeeded(&self, now: Instant) -> bool {
        let has_lasted = |since: Instant| now >= since + SEARCH_TIME;
        self.convinced_at.is_some_and(has_lasted) && !self.has_failed
    }

    /// Whether to send this call away.
    pub(super) fn grant(
        &mut self,
        request: &[u8],
        deadline: Option<Instant>,
        now: Instant,
    ) -> bool {
        if now >= self.last_cleanup + SEARCH_TIME {
            self.forget_old_calls(now);
        }
        if self.calls.len() >= MAX_CALLS {
            return false;
        }
        let new = match deadline.is_none_or(|time| time > now + SEARCH_TIME) {
            true => Detour::Once(now),
            false => Detour::Since(now),
        };
        let deadline = deadline.map(|time| (time - self.began).as_millis() / DEADLINE_MILLIS);
        let key = self.calls.hasher().hash_one((request, deadline));
        let detour = match self.calls.get(&key) {
            None => new,
            Some(&(Detour::Once(first) | Detour::Since(first))) if now < first + SEARCH_TIME => {
                Detour::Since(first)
            }
            Some(_) => Detour::Failed,
        };
        let is_searching = !matches!(detour, Detour::Failed);
        self.has_failed |= !is_searching;
        self.calls.insert(key, detour);
        is_searching
    }

    fn forget_old_calls(&mut self, now: Instant) {
        self.last_cleanup = now;
        self.calls.retain(|_, detour| match *detour {
            Detour::Once(first) if now >= first + FORGET_AFTER => {
                self.departed += 1;
                false
            }
            Detour::Once(_) | Detour::Failed => true,
            Detour::Since(first) => now < first + FORGET_AFTER,
        });
        if self.departed >= MIN_DEPARTED {
            self.convinced_at.get_or_insert(now);
        }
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
            assert!(!detours.have_succeeded(began + 3000 * BACKOFF));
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

    #[test]
    fn only_calls_that_could_have_come_back_show_another_member() {
        let second = Duration::from_secs(1);
        // The timeout of each call, and how often it arrives before it ends.
        for (timeout, attempts, expected) in
            [(second, 1, true), (second, 4, false), (BACKOFF, 1, false)]
        {
            let began = Instant::now();
            let mut detours = Detours::new(began);
            for first in (0..10).map(|number| began + number * second) {
                for attempt in 0..attempts {
                    assert!(detours.grant(b"a", Some(first + timeout), first + attempt * BACKOFF));
                }
            }
            let found = detours.have_succeeded(began + 10 * second);
            assert_eq!(found, expected, "{timeout:?} {attempts}");
        }
    }
}
