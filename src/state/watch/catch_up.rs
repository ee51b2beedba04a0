//! The catch-up thread, which delivers past events to watchers that are behind.
//!
//! It works in *turns*. A turn claims a group of waiting watchers whose next revisions are close
//! together. It reads history once for the group, from the ring (recent revisions in memory) or
//! else from the store. Each watcher's events are queued in responses of whole revisions (WAT-25).
//! A turn leaves its watchers at the same revision, so later turns can serve them together. Ten
//! thousand watchers that resume at different revisions after a restart need only a few passes over
//! the history.
//!
//! Every second turn serves the watchers that have nearly caught up. The other turns cycle through
//! all waiting watchers, starting with the one furthest behind. So neither kind of watcher starves
//! the other.
//!
//! Once a watcher has every published revision, it becomes *synced*: it gets new events directly
//! from the hub. This switch happens under the hub's lock. With a busy writer a watcher might never
//! catch up, so the last few revisions are read from the ring under that same lock.

use bytes::Bytes;

use super::messages::{Body, Response, StreamEnd};
use super::ranges::WatcherIndex;
use super::shared::{HubShared, WATCHERS_PER_LOCK};
use super::state::HubState;
use super::watcher::{Claim, Phase};
use crate::metrics;
use crate::state::mvcc::{Event, EventsRequest, ReadError, RevisionEvents};

/// Limits of one page of history, which is read without a lock.
const PAGE_REVISIONS: usize = 1000;
const PAGE_BYTES: usize = 1 << 20;

/// Limits of one turn, which takes some tens of milliseconds. They bound how much memory a turn
/// uses and how long other watchers wait.
const TURN_REVISIONS: i64 = 16_000;
const TURN_BYTES: usize = 16 << 20;

/// Limit on watchers in one turn. Further watchers need another turn over the same history.
const TURN_WATCHERS: usize = 8192;

/// Limits of one response. The limit on revisions is the same as in etcd. The size stays well below
/// 4 MB, the default message limit of gRPC clients.
const RESPONSE_REVISIONS: usize = 1000;
const RESPONSE_BYTES: usize = 1 << 20;

/// If a response is smaller than this, its events are copied out of their page of history.
/// Otherwise one queued event could keep a whole page in memory.
const COPIED_BELOW_BYTES: usize = PAGE_BYTES / 4;

/// Limits on the revisions and events that `route_remaining` handles under the hub's lock (about
/// 0.1 ms of work).
const JOIN_REVISIONS: i64 = 32;
const JOIN_EVENTS: usize = 512;

/// Runs turns until the hub is dropped.
pub(super) fn run(shared: &HubShared) {
    let mut scheduler = CatchUpScheduler::default();
    while shared.wait_for_work() {
        scheduler.turn(shared);
    }
}

/// Chooses the watchers for each turn.
#[derive(Default)]
pub struct CatchUpScheduler {
    turns: u64,
    /// The revision at which the current cycle through the waiting watchers continues.
    position: i64,
    /// The revision at which this cycle ends. The next cycle starts with the watcher furthest
    /// behind. `end` is fixed when a cycle begins, because new writes and slow readers could
    /// otherwise keep the cycle going forever.
    end: i64,
}

impl CatchUpScheduler {
    /// Runs one turn. Returns false if no watcher was queued.
    pub(super) fn turn(&mut self, shared: &HubShared) -> bool {
        let Some(group) = self.claim(shared) else {
            return false;
        };
        group.read(shared);
        true
    }

    /// Moves `position` past the next waiting watcher, and returns the revision that this watcher
    /// needs next.
    fn advance(&mut self, state: &HubState) -> Option<i64> {
        let mut from = state.queued_from(self.position)?;
        if !(self.position..self.end).contains(&from) {
            from = state.queued_from(0)?;
            self.end = state.published - TURN_REVISIONS;
        }
        self.position = from + 1;
        Some(from)
    }

    fn claim(&mut self, shared: &HubShared) -> Option<CatchUpGroup> {
        self.turns += 1;
        let is_for_the_nearest = self.turns.is_multiple_of(2);
        let mut state = shared.state.lock();
        let from = if is_for_the_nearest {
            state.queued_from(state.published - TURN_REVISIONS)?
        } else {
            self.advance(&state)?
        };
        let to = from.saturating_add(TURN_REVISIONS - 1);
        let mut group = CatchUpGroup {
            reached: from,
            ..CatchUpGroup::default()
        };
        loop {
            let claims = state.claim(from, to, WATCHERS_PER_LOCK);
            drop(state);
            let is_last = claims.len() < WATCHERS_PER_LOCK;
            claims.into_iter().for_each(|claim| group.add(claim));
            if is_last || group.members.len() >= TURN_WATCHERS {
                return Some(group);
            }
            state = shared.state.lock();
        }
    }
}

/// The watchers of one turn.
#[derive(Default)]
struct CatchUpGroup {
    members: Vec<ClaimedWatcher>,
    /// Maps keys to indexes into `members`.
    ranges: WatcherIndex,
    /// The next revision to read.
    reached: i64,
    /// Whether any watcher in the group wants previous values.
    needs_prev: bool,
    /// Indexes of the watchers that got an event of the current revision. The buffer is reused.
    touched: Vec<u32>,
}

/// One watcher of a turn, and the response that is being collected for it.
struct ClaimedWatcher {
    /// `claim.next` advances with each response that is queued.
    claim: Claim,
    response: PartialResponse,
    /// True until the turn releases its claim on this watcher.
    is_active: bool,
}

#[derive(Default)]
struct PartialResponse {
    events: Vec<Bytes>,
    bytes: usize,
    revisions: usize,
    /// The first and the last revision of `events`.
    first: i64,
    last: i64,
}

impl CatchUpGroup {
    fn add(&mut self, claim: Claim) {
        let position = u32::try_from(self.members.len()).expect("a group is small");
        self.ranges.insert(&claim.range, position);
        self.needs_prev |= claim.prev_kv;
        self.members.push(ClaimedWatcher {
            claim,
            response: PartialResponse::default(),
            is_active: true,
        });
    }

    /// Reads history up to the published revision or the turn's limits, then releases the watchers.
    fn read(mut self, shared: &HubShared) {
        let stop_at = self.reached.saturating_add(TURN_REVISIONS);
        let mut budget = TURN_BYTES;
        loop {
            let compacted = shared.history.compacted_revision();
            if self.reached < compacted {
                self.drop_compacted(shared, compacted);
                break;
            }
            match self.read_page(shared, compacted) {
                Ok(Some(bytes)) => budget = budget.saturating_sub(bytes),
                // If the store was compacted after the check above, the next turn handles that.
                Ok(None) | Err(ReadError::Compacted | ReadError::FutureRevision) => break,
                Err(ReadError::Storage(error)) => {
                    tracing::error!(%error, revision = self.reached, "failed to read history for watchers; their streams end");
                    self.end_streams(shared);
                    return;
                }
            }
            if budget == 0 || self.reached >= stop_at || shared.is_stopping() {
                break;
            }
        }
        self.settle(shared);
    }

    /// Reads one page, and adds its events to the matching watchers' responses. Returns the page's
    /// size, or `None` at the end of history.
    fn read_page(
        &mut self,
        shared: &HubShared,
        compacted: i64,
    ) -> Result<Option<usize>, ReadError> {
        let before = self.reached;
        let mut bytes = 0;
        let (published, recent) = {
            let state = shared.state.lock();
            if self.reached > state.published {
                return Ok(None);
            }
            let page = state
                .ring
                .page(self.reached, PAGE_REVISIONS, self.needs_prev);
            (state.published, page)
        };
        if let Some(revisions) = recent {
            for revision in revisions {
                bytes += self.route_and_flush(shared, &revision, compacted);
                self.reached = revision.revision + 1;
            }
        } else {
            let page = shared.history.events(&EventsRequest {
                from_revision: self.reached,
                max_revisions: PAGE_REVISIONS,
                max_bytes: PAGE_BYTES,
                with_prev: self.needs_prev,
                wants: &|key| {
                    let mut is_wanted = false;
                    self.ranges.visit(key, |_| is_wanted = true);
                    is_wanted
                },
            })?;
            // The store may be ahead of the hub. Stop at the published revision, because a progress
            // response reports that revision and must not follow newer events.
            let known = page.revisions.iter();
            for revision in known.take_while(|revision| revision.revision <= published) {
                bytes += self.route_and_flush(shared, revision, compacted);
            }
            self.reached = page.next_revision.min(published + 1);
        }
        debug_assert!(self.reached > before, "the page is empty");
        Ok((self.reached > before).then_some(bytes))
    }

    /// Calls `route` for a revision, then queues each response that has become full. Returns the
    /// revision's size.
    fn route_and_flush(
        &mut self,
        shared: &HubShared,
        revision: &RevisionEvents,
        compacted: i64,
    ) -> usize {
        self.route(revision, compacted);
        for position in &self.touched {
            let member = &mut self.members[*position as usize];
            let response = &member.response;
            if response.revisions >= RESPONSE_REVISIONS || response.bytes >= RESPONSE_BYTES {
                member.copy_out();
                member.flush(&mut shared.state.lock(), revision.revision);
            }
        }
        revision
            .events
            .iter()
            .map(|event| event.encoded.len())
            .sum()
    }

    /// Adds each event of a revision to the responses of the matching watchers, and lists those
    /// watchers in `touched`.
    fn route(&mut self, revision: &RevisionEvents, compacted: i64) {
        // Events at the compacted revision have lost their previous values (WAT-19, WAT-30).
        let has_prev = revision.revision > compacted;
        self.touched.clear();
        for event in &revision.events {
            self.ranges.visit(&event.key, |position| {
                if self.members[position as usize].add(revision.revision, event, has_prev) {
                    self.touched.push(position);
                }
            });
        }
    }

    /// Cancels the watchers whose next revision has been compacted (WAT-34, WAT-35).
    fn drop_compacted(&mut self, shared: &HubShared, compacted: i64) {
        let reached = self.reached;
        let is_dropped = |member: &&mut ClaimedWatcher| member.claim.next.max(reached) < compacted;
        for members in self.members.chunks_mut(WATCHERS_PER_LOCK) {
            let dropped = members.iter_mut().filter(is_dropped);
            dropped.for_each(ClaimedWatcher::copy_out);
            let mut state = shared.state.lock();
            for member in members.iter_mut().filter(is_dropped) {
                member.flush(&mut state, reached - 1);
                member.drop_compacted(&mut state, compacted, reached);
            }
        }
    }

    /// Queues the collected events and ends the claims. Each watcher becomes synced or waits for
    /// another turn.
    fn settle(&mut self, shared: &HubShared) {
        for from in (0..self.members.len()).step_by(WATCHERS_PER_LOCK) {
            let to = self.members.len().min(from + WATCHERS_PER_LOCK);
            self.members[from..to]
                .iter_mut()
                .for_each(ClaimedWatcher::copy_out);
            let mut state = shared.state.lock();
            self.route_remaining(shared, &state);
            for member in &mut self.members[from..to] {
                member.flush(&mut state, self.reached - 1);
                if std::mem::take(&mut member.is_active) && state.claimed(&member.claim).is_some() {
                    state.resume_at(member.claim.slot, member.claim.next.max(self.reached));
                }
            }
        }
    }

    /// Adds the remaining published revisions to the responses, so that the watchers can become
    /// synced. This runs under the hub's lock, so it does nothing if too many revisions or events
    /// remain.
    fn route_remaining(&mut self, shared: &HubShared, state: &HubState) {
        if state.published - self.reached >= JOIN_REVISIONS {
            return;
        }
        let page = state
            .ring
            .page(self.reached, JOIN_REVISIONS as usize, self.needs_prev);
        let revisions = page.unwrap_or_default();
        let events: usize = revisions.iter().map(|revision| revision.events.len()).sum();
        if events > JOIN_EVENTS {
            return;
        }
        let compacted = shared.history.compacted_revision();
        for revision in revisions {
            self.route(&revision, compacted);
            self.reached = revision.revision + 1;
        }
    }

    /// Ends the watchers' streams after a read error, so that their clients reconnect.
    fn end_streams(&mut self, shared: &HubShared) {
        let mut state = shared.state.lock();
        for member in &self.members {
            if let Some(watcher) = state.claimed(&member.claim) {
                watcher.queue.end(StreamEnd::HistoryFailed);
            }
        }
    }
}

impl ClaimedWatcher {
    /// Adds an event if the watcher wants it and has not got it yet.
    fn add(&mut self, revision: i64, event: &Event, has_prev: bool) -> bool {
        let (claim, response) = (&self.claim, &mut self.response);
        if !self.is_active || revision < claim.next {
            return false;
        }
        let Some(encoded) = claim.filters.select(event, claim.prev_kv && has_prev) else {
            return false;
        };
        if response.events.is_empty() {
            response.first = revision;
        }
        if response.last != revision {
            response.revisions += 1;
            response.last = revision;
        }
        response.bytes += encoded.len();
        response.events.push(encoded);
        true
    }

    /// Copies a small response's events, so that their pages can be freed. Call this before taking
    /// the hub's lock, because copying takes time.
    fn copy_out(&mut self) {
        let events = &mut self.response.events;
        if !events.is_empty() && self.response.bytes < COPIED_BELOW_BYTES {
            let mut copy = Bytes::from(events.concat());
            *events = events.iter().map(|old| copy.split_to(old.len())).collect();
        }
    }

    /// Queues the collected events as one response. If the queue is full, drops the events and
    /// parks the watcher. The events are read again once the queue has room.
    ///
    /// `served` is the last revision that was searched for this watcher, and goes into the header.
    /// etcd reports the store's revision (WAT-25), so a client that resumes there loses events.
    fn flush(&mut self, state: &mut HubState, served: i64) {
        let response = std::mem::take(&mut self.response);
        let count = response.events.len() as u64;
        if count == 0 {
            return;
        }
        let Some(watcher) = state.claimed(&self.claim) else {
            self.is_active = false;
            return;
        };
        debug_assert!(response.last <= served, "an event is ahead of its header");
        if watcher.offer_events(response.events, served) {
            self.claim.next = response.last + 1;
            // Update `watcher.next` at once. If the watcher is suspended, the claim ends, and the
            // watcher later resumes from that revision.
            watcher.next = self.claim.next;
            metrics::DEBUGGING_MVCC_EVENTS_TOTAL.inc_by(count);
        } else {
            state.set_phase(self.claim.slot, Phase::Parked, response.first);
            self.is_active = false;
        }
    }

    /// Sends a `Compacted` response and removes the watcher. The watch id can be reused at once,
    /// whereas etcd keeps it until the client cancels the watcher (WAT-36).
    fn drop_compacted(&mut self, state: &mut HubState, compact_revision: i64, reached: i64) {
        let was_active = std::mem::take(&mut self.is_active);
        let Some(watcher) = state.claimed(&self.claim).filter(|_| was_active) else {
            return;
        };
        let response = Response::new(watcher.id, 0, Body::Compacted { compact_revision });
        if watcher.queue.offer(response) {
            state.remove(self.claim.slot);
        } else {
            state.set_phase(self.claim.slot, Phase::Parked, self.claim.next.max(reached));
        }
    }
}
