//! One turn of the catch-up thread: it reads history once for a group of watchers.
//!
//! The events come from the ring (recent revisions in memory) or else from the store. The [`group`]
//! bounds how many are collected for each stream, and all of them are queued when the turn ends.
//!
//! Once a watcher has every published revision, it becomes *synced*: it gets new events directly
//! from the hub. This switch happens under the hub's lock. With a busy writer a watcher might never
//! catch up, so the last few revisions are read from the ring under that same lock.

mod collected;
mod group;

use super::messages::{Body, Response, StreamEnd};
use super::shared::{HubShared, WATCHERS_PER_LOCK};
use super::source::EventLog;
use super::state::HubState;
use super::watcher::Claim;
use crate::metrics;
use crate::state::mvcc::{EventRun, EventsRequest, ReadError, RevisionEvents};
use group::{RoutedEvent, WatcherGroup};

/// Limits of one page of history, which is read without a lock. A slow stream takes about one page
/// in a turn, so little is read in vain.
const PAGE_REVISIONS: usize = 1000;
const PAGE_BYTES: usize = 512 << 10;

/// The limit of one turn, which takes some tens of milliseconds. It bounds how much memory a turn
/// uses and how long other watchers wait. Unwanted events fill a page too, so each turn does a bounded
/// amount of work for what it delivers or skips.
const TURN_PAGES: usize = 16;
pub(super) const TURN_REVISIONS: i64 = (TURN_PAGES * PAGE_REVISIONS) as i64;

/// Limits on the revisions and events that `route_remaining` handles under the hub's lock (about
/// 0.1 ms of work).
const JOIN_REVISIONS: i64 = 32;
const JOIN_EVENTS: usize = 512;

pub(super) struct Turn<'a> {
    shared: &'a HubShared,
    group: WatcherGroup,
    /// The next revision to read.
    reached: i64,
}

impl<'a> Turn<'a> {
    pub(super) fn new(shared: &'a HubShared, from: i64) -> Turn<'a> {
        Turn {
            shared,
            group: WatcherGroup::default(),
            reached: from,
        }
    }

    pub(super) fn add(&mut self, claim: Claim) {
        self.group.add(claim);
    }

    pub(super) fn len(&self) -> usize {
        self.group.members.len()
    }

    /// Whether any watcher's queue has room.
    pub(super) fn has_room(&self) -> bool {
        let mut members = self.group.members.iter();
        members.any(|member| member.claim.room_bytes > 0)
    }

    /// Reads history up to the published revision or the turn's limits, then releases the watchers.
    pub(super) fn run(mut self) {
        match self.read() {
            // If the store was compacted during the read, the next turn handles that.
            Ok(()) | Err(ReadError::Compacted | ReadError::FutureRevision) => self.settle(),
            Err(ReadError::Storage(error)) => {
                tracing::error!(%error, revision = self.reached, "failed to read history for watchers; their streams end");
                self.end_streams();
            }
        }
    }

    fn read(&mut self) -> Result<(), ReadError> {
        for _ in 0..TURN_PAGES {
            let Some(first_wanted) = self.group.first_wanted() else {
                break;
            };
            self.reached = self.reached.max(first_wanted);

            let state = self.shared.state.lock();
            let published = state.published;
            let recent = state.ring.page(self.reached, PAGE_REVISIONS);
            drop(state);
            if self.reached > published || self.shared.is_stopping() {
                break;
            }

            let log = self.shared.past.log_with(self.reached)?;
            let compacted = log.compacted_revision();
            if self.reached < compacted {
                self.group.stop_compacted(self.reached, compacted);
            } else if let Some(recent) = recent {
                self.route_all(recent.iter().map(AsRef::as_ref), compacted);
            } else if let Some(large) = self.read_page(&*log, published)? {
                return self.route_large(&*log, large);
            }
        }
        Ok(())
    }

    /// Reads one page from the store, and routes its events. If its first revision is too large for
    /// memory, returns that revision instead.
    fn read_page(&mut self, log: &dyn EventLog, published: i64) -> Result<Option<i64>, ReadError> {
        let page = log.page(&EventsRequest {
            from_revision: self.reached,
            max_revisions: PAGE_REVISIONS,
            max_bytes: PAGE_BYTES,
            with_prev: self.group.needs_prev,
            wants: &|key| self.group.wants(key),
        })?;
        let compacted = log.compacted_revision();
        if page.revisions.is_empty() && page.next_revision <= published {
            return Ok(Some(page.next_revision));
        }
        // The store may be ahead of the hub. Stop at the published revision, because a progress
        // response reports that revision and must not follow newer events.
        let all = page.revisions.iter();
        let known = all.take_while(|revision| revision.revision <= published);
        self.route_all(known, compacted);
        if self.group.is_active() {
            self.reached = page.next_revision.min(published + 1);
        }
        Ok(None)
    }

    /// Routes revisions until all watchers have stopped.
    fn route_all<'r>(
        &mut self,
        revisions: impl Iterator<Item = &'r RevisionEvents>,
        compacted: i64,
    ) {
        for revision in revisions {
            if !self.group.is_active() {
                break;
            }
            self.route(revision, compacted);
        }
    }

    fn route(&mut self, revision: &RevisionEvents, compacted: i64) {
        // Events at the compacted revision have lost their previous values (WAT-19, WAT-30).
        let has_prev = revision.revision > compacted;
        // A page from the store lacks no previous value, so `sub` matters only for the ring.
        for (event, sub) in revision.events.iter().zip(0..) {
            let routed = RoutedEvent {
                revision: revision.revision,
                sub,
                kind: event.kind,
                in_memory: Some(event),
                has_prev,
            };
            self.group.route(&event.key, &routed);
        }
        self.group.finish_revision(revision.revision);
        self.reached = revision.revision + 1;
    }

    /// Routes the positions of a revision's events. Each stream reads the events when it sends them.
    fn route_large(&mut self, log: &dyn EventLog, revision: i64) -> Result<(), ReadError> {
        let scanned = log.scan(&EventRun::whole(revision), false, &mut |event| {
            let routed = RoutedEvent {
                revision,
                sub: event.sub,
                kind: event.kind,
                in_memory: None,
                has_prev: true,
            };
            self.group.route(event.key, &routed);
        });
        if scanned.is_err() {
            (0..self.len()).for_each(|position| self.group.stop(position, revision));
        }

        self.group.finish_revision(revision);
        self.reached = revision + 1;
        scanned
    }

    /// Ends all claims. The hub's lock is released after every [`WATCHERS_PER_LOCK`] of them.
    fn settle(&mut self) {
        for from in (0..self.len()).step_by(WATCHERS_PER_LOCK) {
            let positions = from..self.len().min(from + WATCHERS_PER_LOCK);
            for member in &mut self.group.members[positions.clone()] {
                member.collected.copy_out();
            }

            let mut state = self.shared.state.lock();
            self.route_remaining(&state);
            for position in positions {
                self.group.stop(position, self.reached);
                self.release(&mut state, position);
            }
        }

        // Only now is it known whether a queue has room. So a stream's watchers stay together.
        for stream in self.group.stream_numbers() {
            self.shared.state.lock().unpark(stream);
        }
    }

    /// Queues a watcher's events. It then becomes synced, waits for another turn, or is cancelled.
    fn release(&mut self, state: &mut HubState, position: usize) {
        let member = &mut self.group.members[position];
        let claim = &member.claim;
        let Some(watcher) = state.claimed(claim) else {
            return;
        };

        watcher.is_busy = claim.is_busy;

        // The last header has the last revision that was searched for this watcher. etcd reports the
        // store's revision (WAT-25), so a client that resumes there loses events.
        let mut responses = member.collected.responses.drain(..).peekable();
        while let Some(response) = responses.next() {
            let header = match responses.peek() {
                Some(_) => response.last_revision,
                None => claim.next - 1,
            };
            debug_assert!(
                response.last_revision <= header,
                "an event is ahead of its header"
            );
            metrics::DEBUGGING_MVCC_EVENTS_TOTAL.inc_by(response.batch.count() as u64);
            watcher.push_events(response.batch, header, &self.shared.past);
            watcher.last_event = response.last_revision;
        }

        // The watch id can be reused at once, whereas etcd keeps it until the client cancels (WAT-36).
        if member.is_compacted {
            let compact_revision = self.shared.source.compacted_revision();
            let notice = Response::new(watcher.id, 0, Body::Compacted { compact_revision });
            if watcher.queue.offer(notice) {
                state.remove(claim.slot);
                return;
            }
        }
        state.sync_or_park(claim.slot, claim.next);
    }

    /// Adds the remaining published revisions to the responses, so that the watchers can become
    /// synced. This runs under the hub's lock, so it does nothing if too many revisions or events
    /// remain.
    fn route_remaining(&mut self, state: &HubState) {
        if state.published - self.reached >= JOIN_REVISIONS {
            return;
        }
        let page = state.ring.page(self.reached, JOIN_REVISIONS as usize);
        let revisions = page.unwrap_or_default();
        let events: usize = revisions.iter().map(|revision| revision.events.len()).sum();
        if events > JOIN_EVENTS {
            return;
        }
        for revision in revisions {
            self.route(&revision, i64::MIN);
        }
    }

    /// Ends the watchers' streams after a read error, so that their clients reconnect.
    fn end_streams(&self) {
        let mut state = self.shared.state.lock();
        for member in &self.group.members {
            if let Some(watcher) = state.claimed(&member.claim) {
                watcher.queue.end(StreamEnd::HistoryFailed);
            }
        }
    }
}
