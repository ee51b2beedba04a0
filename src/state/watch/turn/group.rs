//! The watchers of one turn, and the responses that are being collected for them.
//!
//! **A turn collects no more for a stream than its queue holds.** Beyond that, it puts watchers of
//! the stream back, the last one first, and they wait for a later turn. One watcher always stays,
//! because a revision is never split.

use std::collections::BTreeMap;

use crate::state::mvcc::{Event, EventKind};
use crate::state::watch::batch::EventBatch;
use crate::state::watch::ranges::WatcherIndex;
use crate::state::watch::watcher::Claim;

/// Limits of one response. The limit on revisions is the same as in etcd. The size stays well below
/// 4 MB, the default message limit of gRPC clients.
const RESPONSE_REVISIONS: usize = 1000;
const RESPONSE_BYTES: usize = 1 << 20;

/// The limit for a response that lacks previous values. With them it has about twice the size, and
/// its stream can then still read it at once.
const RESPONSE_WITH_GAPS_BYTES: usize = 32 << 10;

/// If a response is smaller than this, its events are copied out of their page of history.
/// Otherwise one queued event could keep a whole page in memory.
const COPIED_BELOW_BYTES: usize = RESPONSE_BYTES / 4;

/// Limit on the collected events of all streams. They share their bytes, and take 32 MB besides.
const MAX_COLLECTED_EVENTS: usize = 1 << 20;

pub(super) struct WatcherGroup {
    pub(super) members: Vec<ClaimedWatcher>,
    /// Whether any watcher in the group wants previous values.
    pub(super) needs_prev: bool,
    /// Maps keys to the positions of the active members.
    ranges: WatcherIndex,
    streams: Vec<StreamShare>,
    /// Maps a stream's number to its position in `streams`.
    stream_positions: BTreeMap<u64, usize>,
    queue_bytes: usize,
    active: usize,
    collected_events: usize,
    /// The members whose response has become full in the current revision.
    full: Vec<usize>,
    /// Scratch buffer for `route`.
    matches: Vec<u32>,
}

pub(super) struct ClaimedWatcher {
    /// `claim.next` advances with each response that is queued, and when the watcher is put back.
    pub(super) claim: Claim,
    /// True until the watcher is put back.
    pub(super) is_active: bool,
    stream: usize,
    response: PartialResponse,
    /// Whether the watcher is in its stream's `collecting`.
    is_collecting: bool,
}

/// One stream's part of the group.
#[derive(Default)]
pub(super) struct StreamShare {
    pub(super) active: usize,
    pub(super) put_back: usize,
    /// The members that have got any event, in that order.
    collecting: Vec<usize>,
    collected_bytes: usize,
}

#[derive(Default)]
pub(super) struct PartialResponse {
    pub(super) batch: EventBatch,
    pub(super) events: u64,
    revisions: usize,
    /// The first and the last revision of the events.
    pub(super) first: i64,
    pub(super) last: i64,
    is_full: bool,
    is_copied: bool,
}

/// An event on its way to the watchers of its key.
pub(super) struct RoutedEvent<'a> {
    pub(super) revision: i64,
    pub(super) sub: u32,
    pub(super) kind: EventKind,
    /// `None` if the event is only in the store.
    pub(super) in_memory: Option<&'a Event>,
    pub(super) has_prev: bool,
}

impl WatcherGroup {
    pub(super) fn new(queue_bytes: usize) -> WatcherGroup {
        WatcherGroup {
            members: Vec::new(),
            needs_prev: false,
            ranges: WatcherIndex::default(),
            streams: Vec::new(),
            stream_positions: BTreeMap::new(),
            queue_bytes,
            active: 0,
            collected_events: 0,
            full: Vec::new(),
            matches: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, claim: Claim) {
        let position = u32::try_from(self.members.len()).expect("a group is small");
        self.ranges.insert(&claim.range, position);
        self.needs_prev |= claim.prev_kv;
        let stream = *self
            .stream_positions
            .entry(claim.stream)
            .or_insert_with(|| {
                self.streams.push(StreamShare::default());
                self.streams.len() - 1
            });
        self.streams[stream].active += 1;
        self.active += 1;
        self.members.push(ClaimedWatcher {
            claim,
            is_active: true,
            stream,
            response: PartialResponse::default(),
            is_collecting: false,
        });
    }

    pub(super) fn is_active(&self) -> bool {
        self.active > 0
    }

    pub(super) fn wants(&self, key: &[u8]) -> bool {
        let mut is_wanted = false;
        self.ranges.visit(key, |_| is_wanted = true);
        is_wanted
    }

    /// Each stream's number and share.
    pub(super) fn streams(&self) -> impl Iterator<Item = (u64, &StreamShare)> {
        let positions = self.stream_positions.iter();
        positions.map(|(number, position)| (*number, &self.streams[*position]))
    }

    /// Adds an event to the response of each watcher that wants it and has not got it yet.
    pub(super) fn route(&mut self, key: &[u8], event: &RoutedEvent<'_>) {
        let mut matches = std::mem::take(&mut self.matches);
        self.ranges.visit(key, |position| matches.push(position));
        for position in matches.drain(..) {
            self.collect(position as usize, event);
        }
        self.matches = matches;
    }

    /// The members whose response is full. Call this only between revisions.
    pub(super) fn take_full(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.full)
    }

    /// Copies a small response's events, so that their pages can be freed. Call this before taking
    /// the hub's lock, because copying takes time.
    pub(super) fn copy_out(&mut self, position: usize) {
        let response = &mut self.members[position].response;
        if !response.is_copied && (1..COPIED_BELOW_BYTES).contains(&response.batch.bytes) {
            response.batch.copy_events();
            response.is_copied = true;
        }
    }

    /// Returns `None` if the response has no events.
    pub(super) fn take_response(&mut self, position: usize) -> Option<PartialResponse> {
        let member = &mut self.members[position];
        let response = std::mem::take(&mut member.response);
        self.streams[member.stream].collected_bytes -= response.batch.queued_bytes();
        self.collected_events -= response.batch.events.len();
        (response.events > 0).then_some(response)
    }

    /// Ends a member's part in the turn, and drops its response. Apart from that response, it must
    /// have all events below `next`.
    pub(super) fn put_back(&mut self, position: usize, next: i64) {
        if !self.members[position].is_active {
            return;
        }
        let dropped = self.take_response(position);
        let next = dropped.map_or(next, |response| response.first);
        let member = &mut self.members[position];
        member.is_active = false;
        member.claim.next = member.claim.next.max(next);
        self.ranges.remove(&member.claim.range, position as u32);
        let stream = &mut self.streams[member.stream];
        stream.active -= 1;
        stream.put_back += 1;
        self.active -= 1;
    }

    fn collect(&mut self, position: usize, event: &RoutedEvent<'_>) {
        let member = &mut self.members[position];
        let claim = &member.claim;
        if !member.is_active || event.revision < claim.next || !claim.filters.passes(event.kind) {
            return;
        }
        let response = &mut member.response;
        let stream = &mut self.streams[member.stream];
        stream.collected_bytes -= response.batch.queued_bytes();
        self.collected_events -= response.batch.events.len();
        let has_prev = event.has_prev && event.revision > claim.compacted_revision;
        response.add(event, claim.prev_kv && has_prev);
        stream.collected_bytes += response.batch.queued_bytes();
        self.collected_events += response.batch.events.len();
        if !response.is_full && response.has_reached_limit() {
            response.is_full = true;
            self.full.push(position);
        }
        if !member.is_collecting {
            member.is_collecting = true;
            stream.collecting.push(position);
        }
        self.make_room(position, event.revision);
    }

    /// Puts watchers back until the limits hold again. The member at `position` has just got an
    /// event of `revision`.
    fn make_room(&mut self, position: usize, revision: i64) {
        let stream = self.members[position].stream;
        while let share = &mut self.streams[stream]
            && share.collected_bytes > self.queue_bytes
            && share.collecting.len() > 1
            && let Some(last) = share.collecting.pop()
        {
            self.put_back(last, revision);
        }
        let own_events = self.members[position].response.batch.events.len();
        if self.collected_events - own_events > MAX_COLLECTED_EVENTS {
            self.put_back(position, revision);
        }
    }
}

impl PartialResponse {
    fn add(&mut self, event: &RoutedEvent<'_>, with_prev: bool) {
        if self.events == 0 {
            self.first = event.revision;
        }
        if self.last != event.revision {
            self.revisions += 1;
            self.last = event.revision;
        }
        self.events += 1;
        self.is_copied = false;
        match event.in_memory {
            Some(whole) => self.batch.push(whole, event.revision, event.sub, with_prev),
            None => self.batch.push_stored(event.revision, event.sub),
        }
    }

    fn has_reached_limit(&self) -> bool {
        let max_bytes = match self.batch.gaps.is_empty() {
            true => RESPONSE_BYTES,
            false => RESPONSE_WITH_GAPS_BYTES,
        };
        self.revisions >= RESPONSE_REVISIONS || self.batch.bytes >= max_bytes
    }
}
