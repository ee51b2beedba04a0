//! The state of the *hub*, which delivers events to all watchers. The hub's lock protects it.
//!
//! # A watcher's life
//!
//! ```text
//!            start after the published revision
//!  create ----------------------------------------> Synced <-------------+
//!     |                                               | queue full       | caught up
//!     | start in the past                             v                  |
//!     +-----------------> Queued --> Reading       Parked                |
//!                           ^          |  ^ |        | room in the queue |
//!                           |          |  | +--------|-------------------+
//!                           +----------+  +--------->+
//!                          page delivered   queue full
//! ```
//!
//! # Invariants
//!
//! - For a synced watcher, every matching event up to the published revision has been queued. A
//!   progress response is queued behind those events, so it can safely report the published
//!   revision.
//! - For a watcher that is behind, exactly the matching events below `next` have been queued.
//! - For a `Queued` or `Parked` watcher, `next` is at most the published revision. The published
//!   revision may advance while a watcher is `Reading`, so `resume_at` compares the two again.
//! - Responses are queued only under the hub's lock. So a watcher gets nothing before its `Created`
//!   response or after its `Canceled` response.

mod denials;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use slab::Slab;

use super::messages::{Body, CreateError, CreateRequest, NO_WATCHER, Response, StreamEnd};
use super::queue::ResponseQueue;
use super::ranges::{WatchRange, WatcherIndex};
use super::ring::Ring;
use super::watcher::{Claim, Phase, Watcher};
use crate::metrics;
use crate::state::mvcc::{KeyRange, RevisionEvents};

const STREAM_IS_OPEN: &str = "a stream is removed only after its watchers";

#[derive(Default)]
pub(super) struct HubState {
    /// The last revision that was handed to the synced watchers.
    pub(super) published: i64,
    pub(super) ring: Ring,
    /// Maps keys to the slots of all watchers, synced or behind.
    ranges: WatcherIndex,
    /// A watcher's index here is its *slot*.
    watchers: Slab<Watcher>,
    streams: HashMap<u64, StreamWatchers>,
    /// The next revision and the slot of each queued watcher, sorted by revision.
    queued: BTreeSet<(i64, u32)>,
    suspended: BTreeMap<u32, denials::Suspension>,
    next_stream: u64,
    next_serial: u64,
    /// Number of watchers that want previous values.
    previous_wanted: Arc<AtomicUsize>,
    /// Once this is true, new streams end immediately.
    is_closed: bool,
    /// Scratch buffer for `publish`: pairs of slot and event index.
    matches: Vec<(u32, u32)>,
}

/// One stream's watchers.
struct StreamWatchers {
    queue: Arc<ResponseQueue>,
    /// The next candidate for an automatically assigned watch id.
    next_id: i64,
    slots: BTreeMap<i64, u32>,
    /// The watchers that have `progress_notify` set.
    notified: BTreeMap<i64, u32>,
    /// The id at which an unfinished round of periodic progress continues.
    tick_from: Option<i64>,
    parked: BTreeSet<u32>,
    behind: usize,
    /// The start revision and slot of each watcher that was created with a future start revision.
    future: BTreeSet<(i64, u32)>,
}

impl HubState {
    pub(super) fn new(published: i64, previous_wanted: Arc<AtomicUsize>, ring: Ring) -> HubState {
        HubState {
            published,
            ring,
            previous_wanted,
            ..HubState::default()
        }
    }

    // Streams

    pub(super) fn open_stream(&mut self, queue: Arc<ResponseQueue>) -> u64 {
        let number = self.next_stream;
        self.next_stream += 1;
        if self.is_closed {
            queue.end(StreamEnd::Stopped);
            return number;
        }
        let stream = StreamWatchers {
            queue,
            next_id: 0,
            slots: BTreeMap::new(),
            notified: BTreeMap::new(),
            tick_from: None,
            parked: BTreeSet::new(),
            behind: 0,
            future: BTreeSet::new(),
        };
        self.streams.insert(number, stream);
        metrics::DEBUGGING_MVCC_WATCH_STREAM_TOTAL.inc();
        number
    }

    /// Removes up to `max_watchers` of a stream's watchers and, when none is
    /// left, the stream. Returns whether there is more to remove.
    pub(super) fn close_stream(&mut self, number: u64, max_watchers: usize) -> bool {
        let Some(stream) = self.streams.get(&number) else {
            return false;
        };
        let has_more = stream.slots.len() > max_watchers;
        let slots: Vec<u32> = stream.slots.values().copied().take(max_watchers).collect();
        for slot in slots {
            self.remove(slot);
        }
        if !has_more {
            self.streams.remove(&number);
            metrics::DEBUGGING_MVCC_WATCH_STREAM_TOTAL.dec();
        }
        has_more
    }

    /// Ends all current and future streams.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        for stream in self.streams.values() {
            stream.queue.end(StreamEnd::Stopped);
        }
    }

    // Requests

    /// Creates a watcher and queues the response. `current` is the store's revision, read under the
    /// lock, and goes into the response's header. A watcher without a start revision gets only
    /// events after `current`, even if `current` has not been published yet (WAT-7).
    pub(super) fn create(&mut self, number: u64, request: CreateRequest, current: i64) {
        let Some(stream) = self.streams.get(&number) else {
            return;
        };
        let queue = Arc::clone(&stream.queue);
        let (watch_id, body) = match self.register(number, request, current) {
            Ok(watch_id) => (watch_id, Body::Created),
            Err(error) => (NO_WATCHER, Body::Refused(error)),
        };
        queue.offer(Response::new(watch_id, current, body));
    }

    fn register(
        &mut self,
        number: u64,
        request: CreateRequest,
        current: i64,
    ) -> Result<i64, CreateError> {
        if request.start_revision < 0 {
            return Err(CreateError::NegativeStart);
        }
        let range = WatchRange::new(request.key, request.range_end)?;
        let stream = self.streams.get_mut(&number).expect("checked by `create`");
        let id = stream.choose_id(request.watch_id)?;

        let (next, progress_from) = match request.start_revision {
            0 => (current + 1, current),
            start => (start, start),
        };
        let slot = u32::try_from(self.watchers.vacant_key()).expect("fewer than 2^32 watchers");
        self.ranges.insert(&range, slot);
        stream.slots.insert(id, slot);
        if request.progress_notify {
            stream.notified.insert(id, slot);
        }
        if progress_from > self.published {
            stream.future.insert((progress_from, slot));
        }
        metrics::DEBUGGING_MVCC_WATCHER_TOTAL.inc();
        if request.prev_kv {
            self.previous_wanted.fetch_add(1, Ordering::Relaxed);
        }
        self.watchers.insert(Watcher {
            serial: self.next_serial,
            id,
            stream: number,
            queue: Arc::clone(&stream.queue),
            range,
            owner: request.owner,
            filters: request.filters,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            has_had_events: false,
            progress_from,
            next,
            phase: Phase::Synced,
        });
        self.next_serial += 1;
        if next <= self.published {
            self.set_phase(slot, Phase::Queued, next);
        }
        Ok(id)
    }

    /// Cancels a watcher and queues the response. Ignores an unknown id (WAT-15).
    pub(super) fn cancel(&mut self, number: u64, id: i64, current: i64) {
        if let Some(stream) = self.streams.get(&number)
            && let Some(&slot) = stream.slots.get(&id)
        {
            let queue = self.remove(slot).queue;
            queue.offer(Response::new(id, current, Body::Canceled));
        }
    }

    /// Responds to a progress request. The request is dropped if the stream has no watchers, or if
    /// any watcher is behind or has not reached its start revision (WAT-39 to WAT-41).
    pub(super) fn progress(&self, number: u64) {
        let Some(stream) = self.streams.get(&number) else {
            return;
        };
        let latest_start = stream.future.last().map_or(0, |(start, _)| *start);
        if !stream.slots.is_empty() && stream.behind == 0 && latest_start <= self.published {
            let progress = Response::new(NO_WATCHER, self.published, Body::Progress);
            stream.queue.offer(progress);
        }
    }

    pub(super) fn begin_tick(&mut self, number: u64) {
        if let Some(stream) = self.streams.get_mut(&number) {
            stream.tick_from.get_or_insert(i64::MIN);
        }
    }

    /// Sends progress to each watcher that has `progress_notify` set and got no events since the
    /// last tick (WAT-37). Visits at most `max_watchers` watchers. Returns false once the round is
    /// finished or must wait for room in the queue.
    pub(super) fn continue_tick(&mut self, number: u64, max_watchers: usize) -> bool {
        let Some(stream) = self.streams.get_mut(&number) else {
            return false;
        };
        let Some(from) = stream.tick_from else {
            return false;
        };
        let count = stream.queue.room_for_progress().min(max_watchers);
        let mut rest = stream.notified.range(from..);
        for (id, slot) in rest.by_ref().take(count) {
            let watcher = &mut self.watchers[*slot as usize];
            let is_due = !mem::take(&mut watcher.has_had_events)
                && watcher.phase == Phase::Synced
                && watcher.progress_from <= self.published;
            let progress = || Response::new(*id, self.published, Body::Progress);
            if is_due && !stream.queue.offer(progress()) {
                stream.tick_from = Some(*id);
                return true;
            }
        }
        stream.tick_from = rest.next().map(|(id, _)| *id);
        count > 0 && stream.tick_from.is_some()
    }

    /// Removes a watcher from all indexes and frees its slot.
    pub(super) fn remove(&mut self, slot: u32) -> Watcher {
        if self.watchers[slot as usize].phase != Phase::Synced {
            self.set_phase(slot, Phase::Synced, 0);
        }
        let watcher = self.watchers.remove(slot as usize);
        self.ranges.remove(&watcher.range, slot);
        metrics::DEBUGGING_MVCC_WATCHER_TOTAL.dec();
        if watcher.prev_kv {
            self.previous_wanted.fetch_sub(1, Ordering::Relaxed);
        }
        let stream = self.streams.get_mut(&watcher.stream).expect(STREAM_IS_OPEN);
        stream.slots.remove(&watcher.id);
        stream.notified.remove(&watcher.id);
        stream.future.remove(&(watcher.progress_from, slot));
        watcher
    }

    /// Moves a watcher to another phase, and updates the indexes and counters that depend on it.
    pub(super) fn set_phase(&mut self, slot: u32, phase: Phase, next: i64) {
        let watcher = &mut self.watchers[slot as usize];
        let stream = self.streams.get_mut(&watcher.stream).expect(STREAM_IS_OPEN);
        match watcher.phase {
            Phase::Synced => {
                stream.behind += 1;
                metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.inc();
            }
            Phase::Queued => _ = self.queued.remove(&(watcher.next, slot)),
            Phase::Parked => _ = stream.parked.remove(&slot),
            Phase::Suspended => _ = self.suspended.remove(&slot),
            Phase::Reading => {}
        }
        (watcher.phase, watcher.next) = (phase, next);
        match phase {
            Phase::Synced => {
                stream.behind -= 1;
                metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.dec();
            }
            Phase::Queued => _ = self.queued.insert((next, slot)),
            Phase::Parked => _ = stream.parked.insert(slot),
            Phase::Suspended | Phase::Reading => {}
        }
    }

    /// Resumes a watcher that is behind and has all events below `next`. It becomes synced if
    /// `next` is not published yet, and otherwise waits for the catch-up thread.
    pub(super) fn resume_at(&mut self, slot: u32, next: i64) {
        match next > self.published {
            true => self.set_phase(slot, Phase::Synced, next),
            false => self.set_phase(slot, Phase::Queued, next),
        }
    }

    // Fan-out

    /// Delivers one revision to the matching synced watchers. Watchers of other keys cost nothing.
    pub(super) fn publish(&mut self, revision: &RevisionEvents) {
        if revision.revision > self.published + 1 {
            self.skip_to(revision.revision, |_| true);
        }
        debug_assert_eq!(revision.revision, self.published + 1, "published twice");
        if let Some(changed) = &revision.in_log {
            self.skip_to(revision.revision + 1, |range| changed.overlaps(range));
            return;
        }
        self.published = revision.revision;
        self.ring.push(revision);
        if self.ranges.is_empty() {
            return;
        }
        let mut matches = mem::take(&mut self.matches);
        for (event, index) in revision.events.iter().zip(0..) {
            self.ranges
                .visit(&event.key, |slot| matches.push((slot, index)));
        }
        if revision.events.len() > 1 {
            matches.sort_unstable();
        }
        let mut handed = 0;
        for of_one in matches.chunk_by(|one, other| one.0 == other.0) {
            handed += self.deliver(of_one[0].0, revision, of_one);
        }
        if handed > 0 {
            metrics::DEBUGGING_MVCC_EVENTS_TOTAL.inc_by(handed as u64);
        }
        matches.clear();
        // Release the memory that a huge revision needed.
        matches.shrink_to(64 << 10);
        self.matches = matches;
    }

    /// Queues a revision's matching events for one watcher. Returns the number of events queued.
    fn deliver(&mut self, slot: u32, revision: &RevisionEvents, matches: &[(u32, u32)]) -> usize {
        let watcher = &mut self.watchers[slot as usize];
        if watcher.phase != Phase::Synced || revision.revision < watcher.next {
            return 0;
        }
        let events = matches
            .iter()
            .map(|(_, index)| &revision.events[*index as usize]);
        if watcher.prev_kv && events.clone().any(|event| event.lacks_prev) {
            // This revision lacks previous values, because no watcher wanted them when it was
            // written. Let the catch-up thread read them from the store.
            self.set_phase(slot, Phase::Queued, revision.revision);
            return 0;
        }
        let select = |event| watcher.filters.select(event, watcher.prev_kv);
        let events: Vec<_> = events.filter_map(select).collect();
        let count = events.len();
        if count == 0 || watcher.offer_events(events, revision.revision) {
            return count;
        }
        self.set_phase(slot, Phase::Parked, revision.revision);
        0
    }

    /// Called after a snapshot has replaced the store. `revision` is the new store's revision.
    pub(super) fn replaced(&mut self, revision: i64) {
        if revision > self.published {
            self.skip_to(revision + 1, |_| true);
        }
    }

    /// Advances `published` to `revision - 1` without delivering any events. This happens after a
    /// snapshot was installed, or when a revision is too large to publish. A watcher falls behind
    /// if `is_affected` returns true for its range. The other watchers stay synced, so they are not
    /// cancelled if the skipped revisions are compacted.
    fn skip_to(&mut self, revision: i64, is_affected: impl Fn(&KeyRange<'_>) -> bool) {
        for slot in 0..self.watchers.capacity() {
            let Some(watcher) = self.watchers.get(slot) else {
                continue;
            };
            let next = watcher.next.max(self.published + 1);
            let (key, range_end) = watcher.range.request();
            let range = KeyRange::new(key, range_end);
            if watcher.phase == Phase::Synced && next < revision && is_affected(&range) {
                self.set_phase(slot as u32, Phase::Queued, next);
            }
        }
        self.published = revision - 1;
        // The ring of recent revisions must end at the published revision or be empty.
        self.ring.clear();
    }

    // Catching up

    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Among the queued watchers, finds the lowest `next` revision that is at least `from`. If
    /// there is none, wraps around to the lowest of all.
    pub(super) fn queued_from(&self, from: i64) -> Option<i64> {
        let above = self.queued.range((from, 0)..).next();
        above.or_else(|| self.queued.first()).map(|(next, _)| *next)
    }

    /// Claims up to `max_watchers` queued watchers for the catch-up thread. Takes those whose
    /// `next` is in `from..=to`, lowest first.
    pub(super) fn claim(&mut self, from: i64, to: i64, max_watchers: usize) -> Vec<Claim> {
        let mut claims = Vec::new();
        while claims.len() < max_watchers
            && let Some(&(next, slot)) = self.queued.range((from, 0)..=(to, u32::MAX)).next()
        {
            self.set_phase(slot, Phase::Reading, next);
            let watcher = &self.watchers[slot as usize];
            claims.push(Claim {
                slot,
                serial: watcher.serial,
                next,
                range: watcher.range.clone(),
                filters: watcher.filters,
                prev_kv: watcher.prev_kv,
            });
        }
        claims
    }

    /// The claim's watcher, unless it has been cancelled or suspended.
    pub(super) fn claimed(&mut self, claim: &Claim) -> Option<&mut Watcher> {
        let watcher = self.watchers.get_mut(claim.slot as usize)?;
        (watcher.serial == claim.serial).then_some(watcher)
    }

    /// Queues a stream's parked watchers for the catch-up thread.
    pub(super) fn unpark(&mut self, number: u64) {
        if let Some(stream) = self.streams.get_mut(&number) {
            for slot in mem::take(&mut stream.parked) {
                self.set_phase(slot, Phase::Queued, self.watchers[slot as usize].next);
            }
        }
    }

    /// Returns three counts: all watchers, watchers that are behind, and streams.
    #[cfg(test)]
    pub(super) fn counts(&self) -> (usize, usize, usize) {
        let phases = self.watchers.iter().map(|(_, watcher)| watcher.phase);
        let behind = phases.filter(|phase| *phase != Phase::Synced).count();
        (self.watchers.len(), behind, self.streams.len())
    }
}

impl StreamWatchers {
    /// Chooses the id of a new watcher. A refused request does not use up an id (WAT-3, WAT-4).
    fn choose_id(&mut self, wanted: i64) -> Result<i64, CreateError> {
        if wanted != 0 {
            let is_free = !self.slots.contains_key(&wanted);
            return is_free.then_some(wanted).ok_or(CreateError::DuplicateId);
        }
        while self.slots.contains_key(&self.next_id) {
            self.next_id = self.next_id.wrapping_add(1);
        }
        let id = self.next_id;
        self.next_id = self.next_id.wrapping_add(1);
        Ok(id)
    }
}
