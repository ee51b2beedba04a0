//! One turn of the catch-up thread: it reads history once for a group of watchers.
//!
//! The events come from the ring (recent revisions in memory) or else from the store. Each watcher's
//! events are queued in responses of whole revisions (WAT-25). The [`group`] bounds what is
//! collected meanwhile.
//!
//! Once a watcher has every published revision, it becomes *synced*: it gets new events directly
//! from the hub. This switch happens under the hub's lock. With a busy writer a watcher might never
//! catch up, so the last few revisions are read from the ring under that same lock.

mod group;

use super::messages::{Body, Response, StreamEnd};
use super::past::EventLog;
use super::shared::{HubShared, WATCHERS_PER_LOCK};
use super::state::HubState;
use super::watcher::Claim;
use crate::metrics;
use crate::state::mvcc::{EventRun, EventsRequest, ReadError, RevisionEvents};
use group::{RoutedEvent, WatcherGroup};

/// Limits of one page of history, which is read without a lock.
const PAGE_REVISIONS: usize = 1000;
const PAGE_BYTES: usize = 1 << 20;

/// Limits of one turn, which takes some tens of milliseconds. They bound how much memory a turn
/// uses and how long other watchers wait.
pub(super) const TURN_REVISIONS: i64 = 16_000;
const TURN_BYTES: usize = 16 << 20;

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
            group: WatcherGroup::new(shared.queue_bytes),
            reached: from,
        }
    }

    pub(super) fn add(&mut self, claim: Claim) {
        self.group.add(claim);
    }

    pub(super) fn len(&self) -> usize {
        self.group.members.len()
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
        let stop_at = self.reached.saturating_add(TURN_REVISIONS);
        let mut bytes = 0;
        self.drop_compacted(i64::MIN);
        while self.group.is_active()
            && bytes < TURN_BYTES
            && self.reached < stop_at
            && !self.shared.is_stopping()
        {
            let state = self.shared.state.lock();
            let published = state.published;
            let recent = state.ring.page(self.reached, PAGE_REVISIONS);
            drop(state);
            if self.reached > published {
                break;
            }
            let log = self.shared.past.log_with(self.reached)?;
            let compacted = log.compacted_revision();
            if self.reached < compacted {
                self.drop_compacted(compacted);
                break;
            }
            bytes += match recent {
                Some(recent) => self.route_all(recent.iter().map(AsRef::as_ref), compacted),
                None => self.read_page(&*log, published)?,
            };
        }
        Ok(())
    }

    /// Reads one page from the store, and routes its events. Returns their size.
    fn read_page(&mut self, log: &dyn EventLog, published: i64) -> Result<usize, ReadError> {
        let page = log.page(&EventsRequest {
            from_revision: self.reached,
            max_revisions: PAGE_REVISIONS,
            max_bytes: PAGE_BYTES,
            with_prev: self.group.needs_prev,
            wants: &|key| self.group.wants(key),
        })?;
        let compacted = log.compacted_revision();
        if page.revisions.is_empty() && page.next_revision <= published {
            self.route_large(log, page.next_revision)?;
            return Ok(TURN_BYTES);
        }
        // The store may be ahead of the hub. Stop at the published revision, because a progress
        // response reports that revision and must not follow newer events.
        let all = page.revisions.iter();
        let known = all.take_while(|revision| revision.revision <= published);
        let bytes = self.route_all(known, compacted);
        if self.group.is_active() {
            self.reached = page.next_revision.min(published + 1);
        }
        Ok(bytes)
    }

    /// Routes revisions, and queues each response that becomes full. Returns their size.
    fn route_all<'r>(
        &mut self,
        revisions: impl Iterator<Item = &'r RevisionEvents>,
        compacted: i64,
    ) -> usize {
        let mut bytes = 0;
        for revision in revisions {
            if !self.group.is_active() {
                break;
            }
            self.route(revision, compacted);
            bytes += revision
                .events
                .iter()
                .map(|event| event.encoded.len())
                .sum::<usize>();
            for position in self.group.take_full() {
                self.group.copy_out(position);
                self.flush(&mut self.shared.state.lock(), position);
            }
        }
        bytes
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
        self.reached = revision.revision + 1;
    }

    /// Routes the positions of a revision's events. Each stream reads the events when it sends them.
    fn route_large(&mut self, log: &dyn EventLog, revision: i64) -> Result<(), ReadError> {
        // Such a revision gets responses of its own, so a failure to send it costs no earlier ones.
        self.flush_all();
        let run = EventRun::whole(revision);
        let scanned = self.shared.past.scan(log, &run, false, &mut |event| {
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
            (0..self.len()).for_each(|position| self.group.put_back(position, revision));
        }
        self.reached = revision + 1;
        scanned
    }

    /// Queues a watcher's collected events as one response. If the queue is full, puts the watcher
    /// back. The events are read again once the queue has room.
    ///
    /// The header has the last revision that was searched for this watcher. etcd reports the store's
    /// revision (WAT-25), so a client that resumes there loses events.
    fn flush(&mut self, state: &mut HubState, position: usize) {
        let Some(response) = self.group.take_response(position) else {
            return;
        };
        let served = self.reached - 1;
        debug_assert!(response.last <= served, "an event is ahead of its header");
        let claim = &mut self.group.members[position].claim;
        if let Some(watcher) = state.claimed(claim)
            && watcher.offer_events(response.batch, served, &self.shared.past)
        {
            watcher.last_event = response.last;
            claim.next = response.last + 1;
            // Update `watcher.next` at once. If the watcher is suspended, the claim ends, and the
            // watcher later resumes from that revision.
            watcher.next = claim.next;
            metrics::DEBUGGING_MVCC_EVENTS_TOTAL.inc_by(response.events);
        } else {
            self.group.put_back(position, response.first);
        }
    }

    fn flush_all(&mut self) {
        self.for_each_member(Turn::flush);
    }

    /// Cancels the watchers whose next revision is below `compacted`, or was compacted before they
    /// were created (WAT-34, WAT-35). The watch id can be reused at once, whereas etcd keeps it
    /// until the client cancels the watcher (WAT-36).
    fn drop_compacted(&mut self, compacted: i64) {
        self.for_each_member(|turn, state, position| {
            let claim = &turn.group.members[position].claim;
            let next = claim.next.max(turn.reached);
            if next >= compacted.max(claim.compacted_revision) {
                return;
            }
            turn.flush(state, position);
            let member = &turn.group.members[position];
            let compact_revision = turn.shared.history.compacted_revision();
            if member.is_active
                && let Some(watcher) = state.claimed(&member.claim)
            {
                let response = Response::new(watcher.id, 0, Body::Compacted { compact_revision });
                if watcher.queue.offer(response) {
                    state.remove(member.claim.slot);
                }
            }
            turn.group.put_back(position, next);
        });
    }

    /// Queues the collected events and ends the claims. Each watcher becomes synced or waits for
    /// another turn.
    fn settle(&mut self) {
        let mut state = self.shared.state.lock();
        for (stream, share) in self.group.streams() {
            state.fit_window(stream, share.active, share.put_back);
        }
        drop(state);
        self.for_each_member(|turn, state, position| {
            if position.is_multiple_of(WATCHERS_PER_LOCK) {
                turn.route_remaining(state);
            }
            turn.flush(state, position);
            turn.group.put_back(position, turn.reached);
            let member = &turn.group.members[position];
            if state.claimed(&member.claim).is_some() {
                state.resume_at(member.claim.slot, member.claim.next);
            }
        });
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

    /// Calls `visit` with each member's position, under the hub's lock. The lock is released after
    /// every [`WATCHERS_PER_LOCK`] members.
    fn for_each_member(&mut self, mut visit: impl FnMut(&mut Self, &mut HubState, usize)) {
        let shared = self.shared;
        for from in (0..self.len()).step_by(WATCHERS_PER_LOCK) {
            let positions = from..self.len().min(from + WATCHERS_PER_LOCK);
            for position in positions.clone() {
                self.group.copy_out(position);
            }
            let mut state = shared.state.lock();
            for position in positions {
                visit(self, &mut state, position);
            }
        }
    }
}
