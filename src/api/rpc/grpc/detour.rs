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
    /// Whether some call has found no other member.
    pub(super) has_failed: bool,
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

    pub(super) fn is_paused(&self, now: Instant) -> bool {
        now < self.pause_ends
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
        let deadline = deadline.map(|time| (time - self.began).as_millis() / DEADLINE_MILLIS);
        let key = self.calls.hasher().hash_one((request, deadline));
        let detour = match self.calls.get(&key) {
            None => Detour::Since(now),
            Some(&Detour::Since(first)) if now < first + SEARCH_TIME => Detour::Since(first),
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
            Detour::Failed => true,
            Detour::Since(first) => now < first + FORGET_AFTER,
        });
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
            assert!(detours.has_failed);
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
