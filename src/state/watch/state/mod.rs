//! The state of the *hub*, which delivers events to all watchers. The hub's lock protects it.
//!
//! # A watcher's life
//!
//! ```text
//!            start after the published revision
//!  create ----------------------------------------> Synced <----------+
//!     |                                               | queue full    | caught up
//!     | start in the past                             v               |
//!     +-------------------------------------------> Parked <------ Reading
//!                       room in queue and window      |               ^
//!                                                     +--> Queued ----+
//! ```
//!
//! A stream's *window* is its watchers that are `Queued` or `Reading`: at most as many as one turn
//! of the catch-up thread serves. The other watchers wait in line.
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

mod behind;
mod denials;
mod fan_out;
mod progress;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use slab::Slab;

use super::messages::{Body, CreateError, CreateRequest, NO_WATCHER, Response, StreamEnd};
use super::past::PastEvents;
use super::queue::ResponseQueue;
use super::ranges::{WatchRange, WatcherIndex};
use super::ring::Ring;
use super::source::EventSource;
use super::watcher::{Phase, Watcher};
use crate::metrics;
pub(super) use behind::MAX_WINDOW;
pub(super) use progress::Round;

const STREAM_IS_OPEN: &str = "a stream is removed only after its watchers";

pub(super) struct HubState {
    /// The last revision that was handed to the synced watchers.
    pub(super) published: i64,
    pub(super) ring: Ring,
    past: Arc<PastEvents>,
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
    /// The place in line of the next watcher that is parked.
    next_place: u64,
    /// Number of watchers that are behind.
    behind: usize,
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
    rounds: progress::Rounds,
    /// The slots of the parked watchers, by their place in line.
    parked: BTreeMap<u64, u32>,
    /// Number of watchers that are `Queued` or `Reading`.
    in_window: usize,
    behind: usize,
    /// The start revision and slot of each watcher that was created with a future start revision.
    future: BTreeSet<(i64, u32)>,
}

impl HubState {
    pub(super) fn new(source: &dyn EventSource, past: Arc<PastEvents>, ring: Ring) -> HubState {
        HubState {
            published: source.revision(),
            ring,
            past,
            ranges: WatcherIndex::default(),
            watchers: Slab::new(),
            streams: HashMap::new(),
            queued: BTreeSet::new(),
            suspended: BTreeMap::new(),
            next_stream: 0,
            next_serial: 0,
            next_place: 0,
            behind: 0,
            previous_wanted: source.previous_wanted(),
            is_closed: false,
            matches: Vec::new(),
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
            rounds: progress::Rounds::default(),
            parked: BTreeMap::new(),
            in_window: 0,
            behind: 0,
            future: BTreeSet::new(),
        };
        self.streams.insert(number, stream);
        metrics::DEBUGGING_MVCC_WATCH_STREAM_TOTAL.inc();
        number
    }

    pub(super) fn complete_if_unused(&self, number: u64) {
        if let Some(stream) = self.streams.get(&number)
            && stream.slots.is_empty()
        {
            stream.queue.complete();
        }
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

    /// Ends all future streams at once.
    pub(super) fn refuse_streams(&mut self) {
        self.is_closed = true;
    }

    /// Ends all current and future streams.
    pub(super) fn close(&mut self) {
        self.refuse_streams();
        for stream in self.streams.values() {
            stream.queue.end(StreamEnd::Stopped);
        }
    }

    // Requests

    /// Creates a watcher and queues the response. Its header has the store's revision, read under the
    /// lock. A watcher without a start revision gets only later events, even if that revision has
    /// not been published yet (WAT-7).
    pub(super) fn create(&mut self, number: u64, request: CreateRequest, source: &dyn EventSource) {
        let Some(stream) = self.streams.get(&number) else {
            return;
        };
        let queue = Arc::clone(&stream.queue);
        // Read in this order, the compacted revision is not above the current one.
        let compacted = source.compacted_revision();
        let current = source.revision();
        let (watch_id, body) = match self.register(number, request, current, compacted) {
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
        compacted_revision: i64,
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
            stream.rounds.eager_revision = None;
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
            compacted_revision,
            has_had_events: false,
            progress_from,
            last_event: next - 1,
            last_progress: 0,
            next,
            is_busy: false,
            phase: Phase::Synced,
        });
        self.next_serial += 1;
        if next <= self.published {
            self.resume_at(slot, next);
        }
        Ok(id)
    }

    /// Cancels a watcher and queues the response. Ignores an unknown id (WAT-15).
    pub(super) fn cancel(&mut self, number: u64, id: i64, current: i64) {
        if let Some(stream) = self.streams.get(&number)
            && let Some(&slot) = stream.slots.get(&id)
        {
            let response = Response::new(id, current, Body::Canceled);
            stream.queue.offer(response);
            self.remove(slot);
        }
    }

    /// Cancels a watcher whose next response, already taken from the queue, has been compacted.
    pub(super) fn cancel_compacted(&mut self, number: u64, id: i64, compact_revision: i64) {
        let notice = Response::new(id, 0, Body::Compacted { compact_revision });
        if let Some(stream) = self.streams.get(&number)
            && !stream.queue.end_watcher(notice)
            && let Some(&slot) = stream.slots.get(&id)
        {
            self.remove(slot);
        }
    }

    /// Removes a watcher from all indexes and frees its slot.
    pub(super) fn remove(&mut self, slot: u32) {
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
        self.unpark(watcher.stream);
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
