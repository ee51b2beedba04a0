//! The watchers of one turn, and how much is collected for them.
//!
//! **When a stream has filled its share, its busy watchers stop at that revision. The quiet ones get a
//! second share, and read on until that is full.** All keep what they have, so the next turn goes on from
//! there, and a quiet watcher does not wait for a busy one's backlog.
//!
//! Watchers whose events of one revision exceed the share stop before that revision. One of them always
//! gets it, because a revision is never split.

use std::collections::BTreeMap;
use std::mem;

use super::collected::CollectedEvents;
use crate::state::mvcc::{Event, EventKind};
use crate::state::watch::ranges::WatcherIndex;
use crate::state::watch::watcher::Claim;

/// A stream's share is half the room in its queue, plus this much for each of its watchers in the turn.
/// Without it, claiming thousands of watchers would cost more than delivering their few events. A
/// watcher itself takes about as much memory.
const SHARE_PER_WATCHER_BYTES: usize = if cfg!(test) { 16 } else { 512 };

/// A busy watcher has collected half of its stream's average, and at least this much. Among thousands
/// of watchers, one or two events are chance, and separating those would read the history twice.
const MIN_BUSY_BYTES: usize = 8 * SHARE_PER_WATCHER_BYTES;

/// Limit on the collected events of all streams. They share their bytes, and take 32 MB besides.
const MAX_COLLECTED_EVENTS: usize = if cfg!(test) { 1 << 15 } else { 1 << 20 };

#[derive(Default)]
pub(super) struct WatcherGroup {
    pub(super) members: Vec<ClaimedWatcher>,
    /// Whether any watcher in the group wants previous values.
    pub(super) needs_prev: bool,
    /// Maps keys to the positions of the active members.
    ranges: WatcherIndex,
    streams: Vec<StreamShare>,
    /// Maps a stream's number to its position in `streams`.
    stream_positions: BTreeMap<u64, usize>,
    /// The streams that have events of the current revision.
    collecting: Vec<usize>,
    collected_events: usize,
    /// Scratch buffer for `route`.
    matches: Vec<u32>,
}

pub(super) struct ClaimedWatcher {
    /// `claim.next` advances when the watcher stops.
    pub(super) claim: Claim,
    pub(super) collected: CollectedEvents,
    /// Whether the watcher has stopped because its next revision is gone.
    pub(super) is_compacted: bool,
    /// True until the watcher stops.
    is_active: bool,
    /// The size of its whole revisions.
    collected_bytes: usize,
    stream: usize,
}

/// One stream's part of the group.
#[derive(Default)]
struct StreamShare {
    members: Vec<usize>,
    /// The members that have got events of the current revision, in that order.
    collecting: Vec<usize>,
    /// The used part of the current share.
    collected_bytes: usize,
    limit_bytes: usize,
    /// Whether the limit was reached, even if watchers have made room since.
    is_full: bool,
    is_second: bool,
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
    pub(super) fn add(&mut self, claim: Claim) {
        let stream = *self
            .stream_positions
            .entry(claim.stream)
            .or_insert(self.streams.len());
        if stream == self.streams.len() {
            self.streams.push(StreamShare {
                limit_bytes: claim.room_bytes / 2,
                ..StreamShare::default()
            });
        }

        // A watcher gets nothing that was compacted before it was created (WAT-34).
        let is_compacted = claim.next < claim.compacted_revision;
        let is_active = claim.room_bytes > 0 && !is_compacted;
        if is_active {
            let position = self.members.len();
            self.ranges.insert(&claim.range, position as u32);
            self.needs_prev |= claim.prev_kv;
            self.streams[stream].members.push(position);
            self.streams[stream].limit_bytes += SHARE_PER_WATCHER_BYTES;
        }

        self.members.push(ClaimedWatcher {
            claim,
            collected: CollectedEvents::default(),
            is_compacted,
            is_active,
            collected_bytes: 0,
            stream,
        });
    }

    pub(super) fn is_active(&self) -> bool {
        !self.ranges.is_empty()
    }

    pub(super) fn stream_numbers(&self) -> impl Iterator<Item = u64> {
        self.stream_positions.keys().copied()
    }

    /// The lowest revision at which an active member was claimed.
    pub(super) fn first_wanted(&self) -> Option<i64> {
        let active = self.members.iter().filter(|member| member.is_active);
        active.map(|member| member.claim.next).min()
    }

    pub(super) fn wants(&self, key: &[u8]) -> bool {
        let mut is_wanted = false;
        self.ranges.visit(key, |_| is_wanted = true);
        is_wanted
    }

    /// Collects an event for each watcher that wants it and has not got it yet.
    pub(super) fn route(&mut self, key: &[u8], event: &RoutedEvent<'_>) {
        let mut matches = mem::take(&mut self.matches);
        self.ranges.visit(key, |position| matches.push(position));
        for position in matches.drain(..) {
            self.collect(position as usize, event);
        }
        self.matches = matches;
    }

    /// Called when all events of `revision` are routed.
    pub(super) fn finish_revision(&mut self, revision: i64) {
        while let Some(stream) = self.collecting.pop() {
            let share = &mut self.streams[stream];
            for position in share.collecting.drain(..) {
                let member = &mut self.members[position];
                member.collected_bytes += member.collected.unfinished.queued_bytes();
                member.collected.finish_revision(revision);
            }

            if share.is_full {
                self.end_share(stream, revision + 1);
            }
        }
    }

    /// Stops the stream's busy members after its first share, and all after its second.
    fn end_share(&mut self, stream: usize, next: i64) {
        let share = &mut self.streams[stream];
        let half_of_average = share.collected_bytes.div_ceil(2 * share.members.len());
        let busy_bytes = half_of_average.max(MIN_BUSY_BYTES);
        let is_last = mem::replace(&mut share.is_second, true);
        share.is_full = false;
        share.collected_bytes = 0;

        for index in 0..self.streams[stream].members.len() {
            let position = self.streams[stream].members[index];
            let member = &mut self.members[position];
            // Of a watcher that is further ahead, only an earlier turn can tell.
            if member.is_active && member.claim.next < next {
                member.claim.is_busy = member.collected_bytes >= busy_bytes;
            }
            if is_last || member.claim.is_busy {
                self.stop(position, next);
            }
        }
    }

    /// Stops the members that need a revision in `reached..first_kept`, which are gone (WAT-35).
    pub(super) fn stop_compacted(&mut self, reached: i64, first_kept: i64) {
        for position in 0..self.members.len() {
            let member = &mut self.members[position];
            if member.is_active && member.claim.next < first_kept {
                member.is_compacted = true;
                self.stop(position, reached);
            }
        }
    }

    /// Ends a member's part in the turn. It must have all events below `next`, and loses those of an
    /// unfinished revision.
    pub(super) fn stop(&mut self, position: usize, next: i64) {
        let member = &mut self.members[position];
        if !member.is_active {
            return;
        }
        member.is_active = false;
        member.claim.next = member.claim.next.max(next);
        self.ranges.remove(&member.claim.range, position as u32);

        let dropped = mem::take(&mut member.collected.unfinished);
        self.streams[member.stream].collected_bytes -= dropped.queued_bytes();
        self.collected_events -= dropped.events.len();
    }

    fn collect(&mut self, position: usize, event: &RoutedEvent<'_>) {
        let member = &mut self.members[position];
        let claim = &member.claim;
        if !member.is_active || event.revision < claim.next || !claim.filters.passes(event.kind) {
            return;
        }

        let batch = &mut member.collected.unfinished;
        let share = &mut self.streams[member.stream];
        if share.collecting.is_empty() {
            self.collecting.push(member.stream);
        }
        if batch.events.is_empty() {
            share.collecting.push(position);
        }

        share.collected_bytes -= batch.queued_bytes();
        self.collected_events -= batch.events.len();
        let has_prev = event.has_prev && event.revision > claim.compacted_revision;
        match event.in_memory {
            Some(whole) => batch.push(whole, event.revision, event.sub, claim.prev_kv && has_prev),
            None => batch.push_stored(event.revision, event.sub),
        }
        share.collected_bytes += batch.queued_bytes();
        self.collected_events += batch.events.len();
        share.is_full |= share.collected_bytes >= share.limit_bytes;

        self.make_room(position, event.revision);
    }

    /// Stops watchers before `revision` until the limits hold again. The member at `position` has
    /// just got one of its events.
    fn make_room(&mut self, position: usize, revision: i64) {
        let stream = self.members[position].stream;
        while let share = &mut self.streams[stream]
            && share.collected_bytes > share.limit_bytes
            && share.collecting.len() > 1
            && let Some(last) = share.collecting.pop()
        {
            self.stop(last, revision);
        }

        let own_events = self.members[position].collected.unfinished.events.len();
        if self.collected_events - own_events > MAX_COLLECTED_EVENTS {
            self.stop(position, revision);
        }
    }
}
