//! The hub's state, which the hub's lock protects.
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
//! - For a synced watcher, every matching event up to the published revision has been queued.
//!   Progress goes through the same queue, so it may report that revision.
//! - For a watcher that is behind, exactly the matching events below `next` have been queued.
//! - `next` of a queued or parked watcher is at most the published revision. That revision may
//!   advance while a watcher is `Reading`, so `settle` compares them again.
//! - Responses are queued only under the hub's lock. So a watcher gets nothing before its `Created`
//!   response or after its `Canceled` response.

mod denials;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::hub::Settings;
use super::outbox::{End, Outbox};
use super::ranges::{Ranges, WatchRange};
use super::ring::Ring;
use super::watcher::{
    Body, Claim, CreateError, CreateRequest, NO_WATCHER, Phase, Response, Watcher,
};
use crate::metrics;
use crate::mvcc::{KeyRange, RevisionEvents};

pub(super) struct State {
    /// The last revision that was handed to the synced watchers.
    pub(super) published: i64,
    pub(super) ring: Ring,
    /// Maps keys to the slots of all watchers, synced or behind.
    ranges: Ranges,
    watchers: Vec<Option<Watcher>>,
    free: Vec<u32>,
    streams: HashMap<u64, Stream>,
    /// The queued watchers by their next revision.
    queued: BTreeSet<(i64, u32)>,
    suspended: BTreeMap<u32, denials::Suspension>,
    next_stream: u64,
    next_serial: u64,
    /// Number of watchers that want previous values.
    previous_wanted: Arc<AtomicUsize>,
    /// Once set, new streams end immediately with this reason.
    end: Option<End>,
    /// Scratch buffer for `publish`: pairs of slot and event index.
    matches: Vec<(u32, u32)>,
}

/// One stream's watchers.
struct Stream {
    outbox: Arc<Outbox>,
    /// The next candidate for an automatically assigned watch id.
    next_id: i64,
    slots: BTreeMap<i64, u32>,
    /// The watchers that have `progress_notify` set.
    notified: BTreeMap<i64, u32>,
    parked: BTreeSet<u32>,
    behind: usize,
    /// Watchers that start at a future revision, ordered by it. They hold back progress responses.
    future: BTreeSet<(i64, u32)>,
}

impl State {
    pub(super) fn new(
        published: i64,
        previous_wanted: Arc<AtomicUsize>,
        settings: &Settings,
    ) -> State {
        State {
            published,
            ring: Ring::new(settings.ring_revisions, settings.ring_bytes),
            ranges: Ranges::default(),
            watchers: Vec::new(),
            free: Vec::new(),
            streams: HashMap::new(),
            queued: BTreeSet::new(),
            suspended: BTreeMap::new(),
            next_stream: 0,
            next_serial: 0,
            previous_wanted,
            end: None,
            matches: Vec::new(),
        }
    }

    // Streams

    pub(super) fn open_stream(&mut self, outbox: Arc<Outbox>) -> u64 {
        let number = self.next_stream;
        self.next_stream += 1;
        if let Some(end) = self.end {
            outbox.end(end);
            return number;
        }
        let stream = Stream {
            outbox,
            next_id: 0,
            slots: BTreeMap::new(),
            notified: BTreeMap::new(),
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
        let slots: Vec<u32> = stream.slots.values().copied().take(max_watchers).collect();
        for slot in slots {
            self.remove(slot);
        }
        let is_empty = self
            .streams
            .get(&number)
            .is_none_or(|stream| stream.slots.is_empty());
        if is_empty && self.streams.remove(&number).is_some() {
            metrics::DEBUGGING_MVCC_WATCH_STREAM_TOTAL.dec();
        }
        !is_empty
    }

    /// Ends one stream. Its watchers are removed when its receiver is dropped.
    pub(super) fn end_stream(&self, number: u64, end: End) {
        if let Some(stream) = self.streams.get(&number) {
            stream.outbox.end(end);
        }
    }

    /// Ends all current and future streams.
    pub(super) fn end_all(&mut self, end: End) {
        self.end.get_or_insert(end);
        for stream in self.streams.values() {
            stream.outbox.end(end);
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
        let outbox = Arc::clone(&stream.outbox);
        let (watch_id, body) = match self.register(number, request, current) {
            Ok(watch_id) => (watch_id, Body::Created),
            Err(error) => (NO_WATCHER, Body::Refused(error)),
        };
        outbox.push_control(Response {
            watch_id,
            revision: current,
            body,
        });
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
        let stream = self
            .streams
            .get_mut(&number)
            .expect("the caller has looked it up");
        let id = stream.choose_id(request.watch_id)?;

        let (next, progress_from) = match request.start_revision {
            0 => (current + 1, current),
            start => (start, start),
        };
        let is_synced = next > self.published;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.watchers.push(None);
            u32::try_from(self.watchers.len() - 1).expect("memory ends before 2^32 watchers")
        });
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
        if !is_synced {
            stream.behind += 1;
            metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.inc();
            self.queued.insert((next, slot));
        }
        self.watchers[slot as usize] = Some(Watcher {
            serial: self.next_serial,
            id,
            stream: number,
            outbox: Arc::clone(&stream.outbox),
            range,
            owner: request.owner,
            filters: request.filters,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            has_had_events: false,
            progress_from,
            next,
            phase: if is_synced {
                Phase::Synced
            } else {
                Phase::Queued
            },
        });
        self.next_serial += 1;
        Ok(id)
    }

    /// Cancels a watcher and queues the response. Ignores an unknown id (WAT-15).
    pub(super) fn cancel(&mut self, number: u64, id: i64, current: i64) {
        let Some(stream) = self.streams.get(&number) else {
            return;
        };
        let Some(&slot) = stream.slots.get(&id) else {
            return;
        };
        let outbox = Arc::clone(&stream.outbox);
        self.remove(slot);
        outbox.push_control(Response {
            watch_id: id,
            revision: current,
            body: Body::Canceled,
        });
    }

    /// Responds to a progress request if the stream has watchers and all are synced and have
    /// reached their start revision. Otherwise drops the request (WAT-39 to WAT-41).
    pub(super) fn progress(&mut self, number: u64) {
        let published = self.published;
        let Some(stream) = self.streams.get_mut(&number) else {
            return;
        };
        while stream
            .future
            .first()
            .is_some_and(|(from, _)| *from <= published)
        {
            stream.future.pop_first();
        }
        if stream.slots.is_empty() || stream.behind > 0 || !stream.future.is_empty() {
            return;
        }
        stream.outbox.offer(Response {
            watch_id: NO_WATCHER,
            revision: published,
            body: Body::Progress,
        });
    }

    /// Sends progress to `progress_notify` watchers that had no events since the last tick
    /// (WAT-37). Visits at most `max_watchers`, starting at id `from`, and returns the next id.
    pub(super) fn tick(&mut self, number: u64, from: i64, max_watchers: usize) -> Option<i64> {
        let stream = self.streams.get(&number)?;
        let mut rest = stream.notified.range(from..);
        for (id, slot) in rest.by_ref().take(max_watchers) {
            let watcher = self.watchers[*slot as usize]
                .as_mut()
                .expect("a stream's slots are taken");
            let is_due = !mem::take(&mut watcher.has_had_events)
                && watcher.phase == Phase::Synced
                && watcher.progress_from <= self.published;
            if is_due {
                stream.outbox.offer(Response {
                    watch_id: *id,
                    revision: self.published,
                    body: Body::Progress,
                });
            }
        }
        rest.next().map(|(id, _)| *id)
    }

    /// Removes a watcher from all indexes and frees its slot.
    fn remove(&mut self, slot: u32) {
        let Some(watcher) = self.watchers[slot as usize].take() else {
            return;
        };
        self.free.push(slot);
        self.suspended.remove(&slot);
        self.ranges.remove(&watcher.range, slot);
        metrics::DEBUGGING_MVCC_WATCHER_TOTAL.dec();
        if watcher.prev_kv {
            self.previous_wanted.fetch_sub(1, Ordering::Relaxed);
        }
        if watcher.phase != Phase::Synced {
            metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.dec();
        }
        if watcher.phase == Phase::Queued {
            self.queued.remove(&(watcher.next, slot));
        }
        let Some(stream) = self.streams.get_mut(&watcher.stream) else {
            return;
        };
        stream.slots.remove(&watcher.id);
        stream.notified.remove(&watcher.id);
        stream.future.remove(&(watcher.progress_from, slot));
        stream.parked.remove(&slot);
        if watcher.phase != Phase::Synced {
            stream.behind -= 1;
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
        let watcher = self.watchers[slot as usize]
            .as_mut()
            .expect("indexed slots are taken");
        if watcher.phase != Phase::Synced || revision.revision < watcher.next {
            return 0;
        }
        let lacks_prev = |(_, index): &(u32, u32)| revision.events[*index as usize].lacks_prev;
        if watcher.prev_kv && matches.iter().any(lacks_prev) {
            // No watcher wanted previous values at the time of the write. Read them from the store.
            self.fall_behind(slot, revision.revision);
            return 0;
        }
        let events: Vec<Bytes> = matches
            .iter()
            .filter_map(|(_, index)| watcher.select(&revision.events[*index as usize]))
            .collect();
        if events.is_empty() {
            return 0;
        }
        let count = events.len();
        let response = || Response {
            watch_id: watcher.id,
            revision: revision.revision,
            body: Body::Events {
                events,
                fragment: watcher.fragment,
            },
        };
        if watcher.outbox.offer_or_park(response) {
            watcher.has_had_events = true;
            return count;
        }
        watcher.next = revision.revision;
        watcher.phase = Phase::Parked;
        metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.inc();
        let stream = self
            .streams
            .get_mut(&watcher.stream)
            .expect("a watcher's stream is open");
        stream.behind += 1;
        stream.parked.insert(slot);
        0
    }

    /// The store was replaced by one that ends at `revision`.
    pub(super) fn replaced(&mut self, revision: i64) {
        if revision > self.published {
            self.skip_to(revision + 1, |_| true);
        }
    }

    /// Skips the unpublished revisions before `revision`. This happens after a snapshot was
    /// installed, or when a revision is too large to publish. Watchers whose range `is_affected`
    /// fall behind. The others stay synced, so a compaction cannot cancel them.
    fn skip_to(&mut self, revision: i64, is_affected: impl Fn(&KeyRange<'_>) -> bool) {
        for slot in 0..self.watchers.len() {
            let Some(watcher) = &self.watchers[slot] else {
                continue;
            };
            let next = watcher.next.max(self.published + 1);
            let (key, range_end) = watcher.range.request();
            let range = KeyRange::new(key, range_end);
            if watcher.phase == Phase::Synced && next < revision && is_affected(&range) {
                self.fall_behind(slot as u32, next);
            }
        }
        self.published = revision - 1;
        // The ring must end at the published revision or be empty.
        self.ring.clear();
    }

    /// Queues a synced watcher for the catch-up thread, starting at revision `next`.
    fn fall_behind(&mut self, slot: u32, next: i64) {
        let watcher = self.watchers[slot as usize]
            .as_mut()
            .expect("a synced watcher's slot is taken");
        watcher.next = next;
        watcher.phase = Phase::Queued;
        self.queued.insert((next, slot));
        metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.inc();
        if let Some(stream) = self.streams.get_mut(&watcher.stream) {
            stream.behind += 1;
        }
    }

    // Catching up

    pub(super) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// The lowest `next` of any queued watcher at or above `from`. If there is none, wraps around
    /// to the lowest of all.
    pub(super) fn queued_from(&self, from: i64) -> Option<i64> {
        let above = self.queued.range((from, 0)..).next();
        above.or_else(|| self.queued.first()).map(|(next, _)| *next)
    }

    /// Claims up to `max_watchers` queued watchers whose `next` is in `from..=to`, lowest first.
    pub(super) fn claim(&mut self, from: i64, to: i64, max_watchers: usize) -> Vec<Claim> {
        let entries: Vec<(i64, u32)> = self
            .queued
            .range((from, 0)..=(to, u32::MAX))
            .copied()
            .take(max_watchers)
            .collect();
        let claim = |(next, slot): (i64, u32)| {
            self.queued.remove(&(next, slot));
            let watcher = self.watchers[slot as usize]
                .as_mut()
                .expect("queued slots are taken");
            watcher.phase = Phase::Reading;
            Claim {
                slot,
                serial: watcher.serial,
                next,
                range: watcher.range.clone(),
                filters: watcher.filters,
                prev_kv: watcher.prev_kv,
            }
        };
        entries.into_iter().map(claim).collect()
    }

    /// The claim's watcher, unless it has been cancelled or suspended.
    pub(super) fn claimed(&mut self, claim: &Claim) -> Option<&mut Watcher> {
        let watcher = self.watchers[claim.slot as usize].as_mut()?;
        (watcher.serial == claim.serial).then_some(watcher)
    }

    /// Ends a claim because the stream's queue is full. The watcher will resume at `next`.
    pub(super) fn park(&mut self, claim: &Claim, next: i64) {
        let Some(watcher) = self.claimed(claim) else {
            return;
        };
        debug_assert_eq!(watcher.phase, Phase::Reading);
        watcher.next = next;
        watcher.phase = Phase::Parked;
        let number = watcher.stream;
        if let Some(stream) = self.streams.get_mut(&number) {
            stream.parked.insert(claim.slot);
        }
    }

    /// Ends a claim after all events below `next` were queued. The watcher becomes synced if `next`
    /// is past the published revision. Otherwise it waits for another turn.
    pub(super) fn settle(&mut self, claim: &Claim, next: i64) {
        let published = self.published;
        let Some(watcher) = self.claimed(claim) else {
            return;
        };
        debug_assert_eq!(watcher.phase, Phase::Reading);
        watcher.next = next;
        if next <= published {
            watcher.phase = Phase::Queued;
            self.queued.insert((next, claim.slot));
            return;
        }
        watcher.phase = Phase::Synced;
        let number = watcher.stream;
        metrics::DEBUGGING_MVCC_SLOW_WATCHER_TOTAL.dec();
        if let Some(stream) = self.streams.get_mut(&number) {
            stream.behind -= 1;
        }
    }

    /// Removes a watcher whose history has been compacted. Its id can be reused at once, whereas
    /// etcd waits for the client to cancel it (WAT-36).
    pub(super) fn drop_claimed(&mut self, claim: &Claim) {
        if self.claimed(claim).is_some() {
            self.remove(claim.slot);
        }
    }

    /// Queues a stream's parked watchers for the catch-up thread. Returns whether there were any.
    pub(super) fn unpark(&mut self, number: u64) -> bool {
        let Some(stream) = self.streams.get_mut(&number) else {
            return false;
        };
        let parked = mem::take(&mut stream.parked);
        for slot in &parked {
            let watcher = self.watchers[*slot as usize]
                .as_mut()
                .expect("parked slots are taken");
            watcher.phase = Phase::Queued;
            self.queued.insert((watcher.next, *slot));
        }
        !parked.is_empty()
    }

    /// Returns the numbers of all watchers, of watchers that are behind, and of streams.
    #[cfg(test)]
    pub(super) fn counts(&self) -> (usize, usize, usize) {
        let watchers = || self.watchers.iter().flatten();
        let behind = watchers()
            .filter(|watcher| watcher.phase != Phase::Synced)
            .count();
        (watchers().count(), behind, self.streams.len())
    }
}

impl Stream {
    /// Chooses the id of a new watcher. A failure consumes no id (WAT-3, WAT-4).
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
