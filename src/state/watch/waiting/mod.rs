//! The responses that wait in one stream's queue, and how events join them.
//!
//! In a [flood], a watcher's events join its last waiting response. A *round* lasts from
//! the first response in an empty queue until the queue is empty again.
//!
//! Joined events pass only other watchers' events. They never pass progress, a cancellation or any
//! other kind of response. A joined response has the header of its last part.

mod flood;

use std::collections::VecDeque;
use std::mem;
use std::time::Instant;

use bytes::Bytes;
use rustc_hash::FxHashMap;

use super::batch::{MAX_SHARED_BYTES, MAX_SHARED_REVISIONS};
use super::messages::{Body, Response};
use super::unread::EventGaps;
use flood::Flood;
pub(crate) use flood::{FLOOD_PAUSE, FLOOD_RESPONSES};

pub(super) struct QueuedResponse {
    pub(super) response: Response,
    /// Set if some of its events must be read from the store.
    pub(super) gaps: Option<Box<EventGaps>>,
    /// Whether the sender should pause after this response. It is set when the response is removed.
    pub(super) precedes_pause: bool,
}

pub(super) struct WaitingResponses {
    responses: VecDeque<QueuedResponse>,
    /// Responses are numbered in their order. This is the number of the first in `responses`.
    first_number: u64,
    /// The number of control responses in `responses`.
    control: usize,
    /// The total size of the other responses.
    bytes: usize,
    flood: Flood,
    round: Round,
}

/// What was added since the queue was last empty.
#[derive(Default)]
struct Round {
    /// The responses with events that were queued.
    queued: usize,
    /// The responses whose events have joined one of those.
    joined: usize,
    /// In a flood: the response that each watcher's next events may join, by watch id.
    open: FxHashMap<i64, OpenResponse>,
    event_bytes: usize,
    has_other_response: bool,
}

/// A watcher's last response. Only other watchers' events follow it. It may have been sent already.
struct OpenResponse {
    number: u64,
    event_bytes: usize,
}

impl WaitingResponses {
    pub(super) fn new(flood_responses: u32) -> WaitingResponses {
        WaitingResponses {
            responses: VecDeque::new(),
            first_number: 0,
            control: 0,
            bytes: 0,
            flood: Flood::new(flood_responses, Instant::now()),
            round: Round::default(),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &QueuedResponse> {
        self.responses.iter()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.responses.is_empty()
    }

    /// No event may pass a response of another kind, so that response has nothing to wait for.
    pub(super) fn ends_pause(&self) -> bool {
        self.round.has_other_response
    }

    pub(super) fn control_responses(&self) -> usize {
        self.control
    }

    /// The number of the responses that count against the queue's limits.
    pub(super) fn limited_responses(&self) -> usize {
        self.responses.len() - self.control
    }

    /// The total size of the responses that count against the queue's limits.
    pub(super) fn limited_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, mut queued: QueuedResponse) {
        // Time passes only between rounds. So the responses for a slow client add up to a flood,
        // and no flood ends while a response is open.
        if self.responses.is_empty() {
            self.flood.advance_to(Instant::now());
        }

        let events = queued.response.events();
        if events.is_empty() {
            self.round.has_other_response = true;
            self.round.open.clear();
        } else {
            self.flood.count_response();
            self.round.event_bytes += total_bytes(events);
            if self.join(&mut queued) {
                self.round.joined += 1;
                return;
            }
            self.round.queued += 1;
            self.open(&queued);
        }

        if queued.response.is_control() {
            self.control += 1;
        } else {
            self.bytes += queued.response.queued_bytes();
        }
        self.responses.push_back(queued);
    }

    pub(super) fn pop(&mut self) -> Option<QueuedResponse> {
        let mut queued = self.responses.pop_front()?;
        self.first_number += 1;
        if queued.response.is_control() {
            self.control -= 1;
        } else {
            self.bytes -= queued.response.queued_bytes();
        }

        if self.responses.is_empty() {
            queued.precedes_pause = self.end_round();
        }
        Some(queued)
    }

    /// Returns whether the sender should pause. With more bytes, a pause would limit the stream's rate.
    fn end_round(&mut self) -> bool {
        let round = mem::take(&mut self.round);
        self.flood.pauses_after(round.queued, round.joined) && round.event_bytes <= MAX_SHARED_BYTES
    }

    /// In a flood, lets its watcher's next events join `next`, which is about to be queued.
    fn open(&mut self, next: &QueuedResponse) {
        let watch_id = next.response.watch_id;
        if next.gaps.is_some() {
            self.round.open.remove(&watch_id);
        } else if self.flood.is_on() {
            let open = OpenResponse {
                number: self.first_number + self.responses.len() as u64,
                event_bytes: total_bytes(next.response.events()),
            };
            self.round.open.insert(watch_id, open);
        }
    }

    /// Moves the events of `later` into their watcher's open response, if there is one with room.
    /// Events that must still be read join none, because their size is unknown.
    fn join(&mut self, later: &mut QueuedResponse) -> bool {
        let (Body::Events { events: more, .. }, None) = (&mut later.response.body, &later.gaps)
        else {
            return false;
        };
        let Some(open) = self.round.open.get_mut(&later.response.watch_id) else {
            return false;
        };
        let Some(position) = open.number.checked_sub(self.first_number) else {
            return false;
        };
        let earlier = &mut self.responses[position as usize].response;
        let Body::Events { events, .. } = &mut earlier.body else {
            unreachable!("only responses with events are open");
        };

        // Counting events limits the revisions too.
        let joined_bytes = open.event_bytes + total_bytes(more);
        if joined_bytes > MAX_SHARED_BYTES || events.len() + more.len() > MAX_SHARED_REVISIONS {
            return false;
        }

        open.event_bytes = joined_bytes;
        self.bytes += Response::queued_bytes_of(more);
        events.append(more);
        earlier.revision = later.response.revision;
        true
    }
}

fn total_bytes(events: &[Bytes]) -> usize {
    events.iter().map(Bytes::len).sum()
}
