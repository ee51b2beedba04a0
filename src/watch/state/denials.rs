//! Watchers whose owners lose the permission to read.
//!
//! Replacing a role takes several commands, and between them its users have no
//! permission. So a denied watcher is first suspended: it gets nothing, and counts as
//! behind. If the permission returns, it catches up from where it stopped. Otherwise it
//! is cancelled after some ticks.
//!
//! A watcher without an owner began before authentication was on, when no client could
//! log in. Its stream ends, so that the client reconnects with its login.

use std::mem;
use std::sync::Arc;

use super::State;
use crate::metrics;
use crate::watch::hub::MayWatch;
use crate::watch::outbox::End;
use crate::watch::watcher::{Body, Phase, Response};

const TAKEN: &str = "the slot has a watcher";
const OPEN: &str = "a watcher's stream is open";

/// Kept for each suspended watcher, by its slot.
pub(super) struct Suspension {
    /// Sent to the client if the watcher is cancelled.
    reason: Arc<str>,
    /// Ticks since the watcher was suspended.
    ticks: u32,
}

impl State {
    /// Suspends or resumes the watchers of `max_watchers` slots, starting at `from`.
    /// Returns the next slot.
    pub(in crate::watch) fn review(
        &mut self,
        from: usize,
        max_watchers: usize,
        may_watch: &MayWatch<'_>,
    ) -> Option<usize> {
        let until = self.watchers.len().min(from + max_watchers);
        for slot in from..until {
            let Some(watcher) = &self.watchers[slot] else {
                continue;
            };
            let slot = slot as u32;
            let (key, range_end) = watcher.range.request();
            let is_suspended = watcher.phase == Phase::Suspended;
            match may_watch(watcher.owner.as_deref(), key, range_end) {
                Ok(()) if is_suspended => self.resume(slot),
                Err(_) if watcher.owner.is_none() => watcher.outbox.end(End::LoginRequired),
                Err(reason) if !is_suspended => self.suspend(slot, reason),
                Ok(()) | Err(_) => {}
            }
        }
        (until < self.watchers.len()).then_some(until)
    }

    /// Counts a tick for `max_watchers` suspended watchers, starting at slot `from`, and
    /// cancels those past `max_ticks`. Returns the next slot.
    pub(in crate::watch) fn tick_suspended(
        &mut self,
        from: u32,
        max_watchers: usize,
        max_ticks: u32,
        current: i64,
    ) -> Option<u32> {
        let mut rest = self.suspended.range_mut(from..);
        let mut expired = Vec::new();
        for (&slot, suspension) in rest.by_ref().take(max_watchers) {
            suspension.ticks += 1;
            if suspension.ticks > max_ticks {
                expired.push((slot, Arc::clone(&suspension.reason)));
            }
        }
        let next = rest.next().map(|(&slot, _)| slot);
        for (slot, reason) in expired {
            let watcher = self.watchers[slot as usize].as_ref().expect(TAKEN);
            watcher.outbox.push_control(Response {
                watch_id: watcher.id,
                revision: current,
                body: Body::Denied(reason),
            });
            self.remove(slot);
        }
        next
    }

    fn suspend(&mut self, slot: u32, reason: Arc<str>) {
        let watcher = self.watchers[slot as usize].as_mut().expect(TAKEN);
        let stream = self.streams.get_mut(&watcher.stream).expect(OPEN);
        if mem::replace(&mut watcher.phase, Phase::Suspended) == Phase::Synced {
            watcher.next = watcher.next.max(self.published + 1);
            stream.behind += 1;
            metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.inc();
        }
        self.queued.remove(&(watcher.next, slot));
        stream.parked.remove(&slot);
        // A new serial invalidates any claim that the catch-up thread holds.
        watcher.serial = self.next_serial;
        self.next_serial += 1;
        self.suspended.insert(slot, Suspension { reason, ticks: 0 });
    }

    fn resume(&mut self, slot: u32) {
        self.suspended.remove(&slot);
        let watcher = self.watchers[slot as usize].as_mut().expect(TAKEN);
        if watcher.next <= self.published {
            watcher.phase = Phase::Queued;
            self.queued.insert((watcher.next, slot));
        } else {
            watcher.phase = Phase::Synced;
            self.streams.get_mut(&watcher.stream).expect(OPEN).behind -= 1;
            metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.dec();
        }
    }
}
