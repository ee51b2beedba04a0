//! Watchers whose owners lose the permission to read.
//!
//! Replacing a role takes several commands, and between those commands the role's users have no
//! permission. So a denied watcher is first suspended: it gets nothing, and counts as behind
//! (unsynced). If the permission returns, it catches up from where it stopped. Otherwise it is
//! cancelled after a grace period, which is counted in timer ticks.
//!
//! A watcher has no owner if it was created while authentication was off and clients could not log
//! in. When authentication is enabled, such a watcher's stream is ended, so that the client
//! reconnects and logs in.

use std::sync::Arc;

use super::HubState;
use crate::state::watch::messages::{Body, MayWatch, Response, StreamEnd};
use crate::state::watch::watcher::Phase;

/// The state of one suspended watcher.
pub(super) struct Suspension {
    /// Sent to the client if the watcher is cancelled.
    reason: Arc<str>,
    /// Ticks since the watcher was suspended.
    ticks: u32,
}

impl HubState {
    /// Checks the permissions of the watchers in up to `max_watchers` slots, starting at slot
    /// `from`, and suspends or resumes them. Returns the slot at which to continue, if any.
    pub(in crate::state::watch) fn review(
        &mut self,
        from: usize,
        max_watchers: usize,
        may_watch: &MayWatch<'_>,
    ) -> Option<usize> {
        let until = self.watchers.capacity().min(from + max_watchers);
        for slot in from..until {
            let Some(watcher) = self.watchers.get(slot) else {
                continue;
            };
            let slot = slot as u32;
            let (key, range_end) = watcher.range.request();
            let is_suspended = watcher.phase == Phase::Suspended;
            match may_watch(watcher.owner.as_deref(), key, range_end) {
                Ok(()) if is_suspended => self.resume_at(slot, watcher.next),
                Err(_) if watcher.owner.is_none() => watcher.queue.end(StreamEnd::LoginRequired),
                Err(reason) if !is_suspended => self.suspend(slot, reason),
                Ok(()) | Err(_) => {}
            }
        }
        (until < self.watchers.capacity()).then_some(until)
    }

    /// Adds a tick to the timers of up to `max_watchers` suspended watchers, starting at slot
    /// `from`. Cancels each watcher whose timer exceeds `max_ticks`. Returns the slot at which to
    /// continue, if any.
    pub(in crate::state::watch) fn tick_suspended(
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
            let watcher = &self.watchers[slot as usize];
            // A client may watch again from this header, so it must not cover withheld events.
            let served = current.min(watcher.next - 1);
            let denial = Response::new(watcher.id, served, Body::Denied(reason));
            watcher.queue.offer(denial);
            self.remove(slot);
        }
        next
    }

    fn suspend(&mut self, slot: u32, reason: Arc<str>) {
        let watcher = &mut self.watchers[slot as usize];
        let next = match watcher.phase {
            Phase::Synced => watcher.next.max(self.published + 1),
            _ => watcher.next,
        };
        // The catch-up thread may have claimed this watcher. A new serial invalidates that claim.
        watcher.serial = self.next_serial;
        self.next_serial += 1;
        self.set_phase(slot, Phase::Suspended, next);
        self.suspended.insert(slot, Suspension { reason, ticks: 0 });
        self.unpark(self.watchers[slot as usize].stream);
    }
}
