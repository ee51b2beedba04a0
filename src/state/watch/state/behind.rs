//! Watchers that are behind: their phases, each stream's window, and the catch-up thread's claims.

use super::{HubState, STREAM_IS_OPEN};
use crate::metrics;
use crate::state::watch::watcher::{Claim, Phase, Watcher};

/// Limit on watchers in one turn, and so on a stream's window. Further watchers need another turn
/// over the same history.
pub(in crate::state::watch) const MAX_WINDOW: usize = 8192;

impl HubState {
    pub(in crate::state::watch) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Whether any watcher or response still has to read published revisions from the store.
    pub(in crate::state::watch) fn is_reading_past(&self) -> bool {
        self.behind > 0 || self.past.has_readers()
    }

    /// Continues with a watcher that has all events below `next`. It becomes synced if `next` is not
    /// published yet, and otherwise joins its stream's line for the catch-up thread.
    pub(in crate::state::watch) fn resume_at(&mut self, slot: u32, next: i64) {
        self.sync_or_park(slot, next);
        self.unpark(self.watchers[slot as usize].stream);
    }

    /// Like [`HubState::resume_at`], but the caller must unpark the stream afterwards.
    pub(in crate::state::watch) fn sync_or_park(&mut self, slot: u32, next: i64) {
        if next > self.published {
            self.watchers[slot as usize].is_busy = false;
            self.set_phase(slot, Phase::Synced, next);
        } else {
            self.next_place += 1;
            self.set_phase(slot, Phase::Parked(self.next_place), next);
        }
    }

    /// Queues as many of a stream's parked watchers as its window allows. Does nothing until the
    /// stream's queue is half empty.
    pub(in crate::state::watch) fn unpark(&mut self, number: u64) {
        while let Some(stream) = self.streams.get(&number)
            && stream.in_window < MAX_WINDOW
            && let Some((_, &slot)) = stream.parked.first_key_value()
            && stream.queue.is_half_empty()
        {
            self.set_phase(slot, Phase::Queued, self.watchers[slot as usize].next);
        }
    }

    /// Among the queued watchers, finds the lowest `next` revision that is at least `from`. If
    /// there is none, wraps around to the lowest of all.
    pub(in crate::state::watch) fn queued_from(&self, from: i64) -> Option<i64> {
        let above = self.queued.range((from, 0)..).next();
        above.or_else(|| self.queued.first()).map(|(next, _)| *next)
    }

    /// Claims up to `max_watchers` queued watchers for the catch-up thread. Takes those whose
    /// `next` is in `from..=to`, lowest first.
    pub(in crate::state::watch) fn claim(
        &mut self,
        from: i64,
        to: i64,
        max_watchers: usize,
    ) -> Vec<Claim> {
        let mut claims = Vec::new();
        while claims.len() < max_watchers
            && let Some(&(next, slot)) = self.queued.range((from, 0)..=(to, u32::MAX)).next()
        {
            self.set_phase(slot, Phase::Reading, next);
            let watcher = &self.watchers[slot as usize];
            claims.push(Claim {
                slot,
                serial: watcher.serial,
                stream: watcher.stream,
                room_bytes: watcher.queue.room_bytes(),
                compacted_revision: watcher.compacted_revision,
                next,
                range: watcher.range.clone(),
                filters: watcher.filters,
                prev_kv: watcher.prev_kv,
                is_busy: watcher.is_busy,
            });
        }
        claims
    }

    /// The claim's watcher, unless it has been cancelled or suspended.
    pub(in crate::state::watch) fn claimed(&mut self, claim: &Claim) -> Option<&mut Watcher> {
        let watcher = self.watchers.get_mut(claim.slot as usize)?;
        (watcher.serial == claim.serial).then_some(watcher)
    }

    /// Moves a watcher to another phase, and updates the indexes and counters that depend on it.
    pub(super) fn set_phase(&mut self, slot: u32, phase: Phase, next: i64) {
        let watcher = &mut self.watchers[slot as usize];
        let stream = self.streams.get_mut(&watcher.stream).expect(STREAM_IS_OPEN);
        match watcher.phase {
            Phase::Synced => {
                stream.behind += 1;
                self.behind += 1;
                metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.inc();
            }
            Phase::Queued => {
                self.queued.remove(&(watcher.next, slot));
                stream.in_window -= 1;
            }
            Phase::Reading => stream.in_window -= 1,
            Phase::Parked(place) => _ = stream.parked.remove(&place),
            Phase::Suspended => _ = self.suspended.remove(&slot),
        }
        watcher.phase = phase;
        watcher.next = next;
        match phase {
            Phase::Synced => {
                stream.behind -= 1;
                self.behind -= 1;
                metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.dec();
            }
            Phase::Queued => {
                self.queued.insert((next, slot));
                stream.in_window += 1;
            }
            Phase::Reading => stream.in_window += 1,
            Phase::Parked(place) => _ = stream.parked.insert(place, slot),
            Phase::Suspended => {}
        }
    }
}
