//! Hands each new revision to the synced watchers, on the apply thread.
//!
//! The work is linear in the revision's events plus the watchers. A revision that would cost their
//! product is left to the catch-up thread, like one whose events are not in memory.

use std::mem;

use super::HubState;
use crate::metrics;
use crate::state::mvcc::{ChangedKeys, KeyRange, RevisionEvents};
use crate::state::watch::batch::EventBatch;
use crate::state::watch::watcher::Phase;

/// A revision may have this many pairs of watcher and event, plus two for each watcher and for each
/// event. They take a few milliseconds.
const FREE_MATCHES: usize = if cfg!(test) { 16 } else { 64 << 10 };

impl HubState {
    /// Delivers one revision to the matching synced watchers. Watchers of other keys cost nothing.
    pub(in crate::state::watch) fn publish(&mut self, revision: &RevisionEvents) {
        if revision.revision > self.published + 1 {
            self.skip_to(revision.revision - 1, |_| true);
        }
        debug_assert_eq!(revision.revision, self.published + 1, "published twice");
        if let Some(changed) = &revision.in_log {
            self.skip_to(revision.revision, |range| changed.overlaps(range));
            return;
        }
        let mut matches = mem::take(&mut self.matches);
        if self.find_matches(revision, &mut matches) {
            self.published = revision.revision;
            self.ring.push(revision);
            let mut handed = 0;
            for of_one in matches.chunk_by(|one, other| one.0 == other.0) {
                handed += self.deliver(of_one[0].0, revision, of_one);
            }
            if handed > 0 {
                metrics::DEBUGGING_MVCC_EVENTS_TOTAL.inc_by(handed as u64);
            }
        } else {
            let keys = revision.events.iter().map(|event| event.key.clone());
            let changed = ChangedKeys::of(keys.collect());
            self.skip_to(revision.revision, |range| changed.overlaps(range));
        }
        matches.clear();
        // Release the memory that a huge revision needed.
        matches.shrink_to(64 << 10);
        self.matches = matches;
    }

    /// Called after a snapshot has replaced the store. `revision` is the new store's revision.
    pub(in crate::state::watch) fn replaced(&mut self, revision: i64) {
        if revision > self.published {
            self.skip_to(revision, |_| true);
        }
    }

    /// Lists each watcher's slot with the indexes of its events. Returns false if they are too many.
    fn find_matches(&self, revision: &RevisionEvents, matches: &mut Vec<(u32, u32)>) -> bool {
        if self.ranges.is_empty() {
            return true;
        }
        let max_matches = FREE_MATCHES + 2 * (self.watchers.len() + revision.events.len());
        for (event, index) in revision.events.iter().zip(0..) {
            self.ranges
                .visit(&event.key, |slot| matches.push((slot, index)));
            if matches.len() > max_matches {
                return false;
            }
        }
        if revision.events.len() > 1 {
            matches.sort_unstable();
        }
        true
    }

    /// Queues a revision's matching events for one watcher. Returns the number of events queued.
    fn deliver(&mut self, slot: u32, revision: &RevisionEvents, matches: &[(u32, u32)]) -> usize {
        let watcher = &mut self.watchers[slot as usize];
        if watcher.phase != Phase::Synced || revision.revision < watcher.next {
            return 0;
        }
        let mut batch = EventBatch::default();
        for &(_, sub) in matches {
            let event = &revision.events[sub as usize];
            if watcher.filters.passes(event.kind) {
                batch.push(event, revision.revision, sub, watcher.prev_kv);
            }
        }
        let count = batch.events.len();
        if count == 0 {
            return 0;
        }
        if watcher.queue.room_bytes() == 0 {
            self.resume_at(slot, revision.revision);
            return 0;
        }
        watcher.push_events(batch, revision.revision, &self.past);
        watcher.last_event = revision.revision;
        count
    }

    /// Advances `published` to `revision` without delivering any events. This happens after a
    /// snapshot was installed, or when a revision is too large to publish. A watcher falls behind
    /// if `is_affected` returns true for its range. The other watchers stay synced, so they are not
    /// cancelled if the skipped revisions are compacted.
    fn skip_to(&mut self, revision: i64, is_affected: impl Fn(&KeyRange<'_>) -> bool) {
        let first_skipped = mem::replace(&mut self.published, revision) + 1;
        // The ring of recent revisions must end at the published revision or be empty.
        self.ring.clear();
        for slot in 0..self.watchers.capacity() {
            let Some(watcher) = self.watchers.get(slot) else {
                continue;
            };
            let next = watcher.next.max(first_skipped);
            let (key, range_end) = watcher.range.request();
            let range = KeyRange::new(key, range_end);
            if watcher.phase == Phase::Synced && next <= revision && is_affected(&range) {
                self.resume_at(slot as u32, next);
            }
        }
    }
}
