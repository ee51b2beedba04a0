//! The responses that wait in one stream's queue, and how the events of a burst share them.
//!
//! etcd's watchers get a burst in few responses, and clients depend on that: the crate h2 closes a
//! connection that has some thousand small frames unread. Two rules give the same result here:
//!
//! - **Once many responses wait, a watcher's events join its last waiting response**, until as many have
//!   been sent without a join.
//! - **After a round of many small responses, the sender pauses.** A *round* ends when the queue is empty.
//!   Without the pause, a fast sender would leave nothing to join.
//!
//! Joined events pass only other watchers' events. They never pass progress, a cancellation or any
//! other kind of response. A joined response has the header of its last part.

use std::collections::VecDeque;
use std::mem;

use bytes::Bytes;
use rustc_hash::FxHashMap;

use super::batch::{MAX_SHARED_BYTES, MAX_SHARED_REVISIONS};
use super::messages::{Body, Response};
use super::unread::EventGaps;

/// With this many responses waiting, etcd's watchers fall behind and get their events together.
pub(super) const BURST_RESPONSES: usize = 128;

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
    burst_responses: usize,
    /// During a burst: the response that each watcher's next events may join, by watch id.
    burst: Option<FxHashMap<i64, OpenResponse>>,
    /// The responses that have been sent since the burst's beginning or its last join.
    sent_since_join: usize,
    round: Round,
}

/// What was added since the queue was last empty.
#[derive(Default)]
struct Round {
    /// The responses with events, including joined ones.
    responses: usize,
    event_bytes: usize,
    has_other_response: bool,
}

/// A watcher's last response. Only other watchers' events follow it. It may have been sent already.
struct OpenResponse {
    number: u64,
    event_bytes: usize,
}

impl WaitingResponses {
    pub(super) fn new(burst_responses: usize) -> WaitingResponses {
        WaitingResponses {
            responses: VecDeque::new(),
            first_number: 0,
            control: 0,
            bytes: 0,
            burst_responses,
            burst: None,
            sent_since_join: 0,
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

    pub(super) fn push(&mut self, queued: QueuedResponse) {
        let events = queued.response.events();
        if events.is_empty() {
            self.round.has_other_response = true;
        } else {
            self.round.responses += 1;
            self.round.event_bytes += total_bytes(events);
        }

        if self.burst.is_none() && self.responses.len() >= self.burst_responses {
            self.begin_burst();
        }
        self.add(queued);
    }

    pub(super) fn pop(&mut self) -> Option<QueuedResponse> {
        let mut queued = self.responses.pop_front()?;
        self.first_number += 1;
        if queued.response.is_control() {
            self.control -= 1;
        } else {
            self.bytes -= queued.response.queued_bytes();
        }

        self.sent_since_join += 1;
        if self.responses.is_empty() {
            queued.precedes_pause = self.end_round();
        }
        Some(queued)
    }

    /// Returns whether the sender should pause. With more bytes, a pause would limit the stream's rate.
    fn end_round(&mut self) -> bool {
        if self.sent_since_join >= self.burst_responses {
            self.burst = None;
        }

        let round = mem::take(&mut self.round);
        round.responses > self.burst_responses && round.event_bytes <= MAX_SHARED_BYTES
    }

    /// The responses that already wait are part of the burst, so they are joined too.
    fn begin_burst(&mut self) {
        let earlier = mem::take(&mut self.responses);
        self.control = 0;
        self.bytes = 0;
        self.sent_since_join = 0;
        self.burst = Some(FxHashMap::default());
        for queued in earlier {
            self.add(queued);
        }
    }

    fn add(&mut self, mut queued: QueuedResponse) {
        if self.join(&mut queued) {
            return;
        }

        let response = &queued.response;
        if let Some(burst) = &mut self.burst {
            if response.events().is_empty() {
                burst.clear();
            } else if queued.gaps.is_some() {
                burst.remove(&response.watch_id);
            } else {
                let open = OpenResponse {
                    number: self.first_number + self.responses.len() as u64,
                    event_bytes: total_bytes(response.events()),
                };
                burst.insert(response.watch_id, open);
            }
        }

        if response.is_control() {
            self.control += 1;
        } else {
            self.bytes += response.queued_bytes();
        }
        self.responses.push_back(queued);
    }

    /// Moves the events of `later` into their watcher's open response, if there is one with room.
    /// Events that must still be read join none, because their size is unknown.
    fn join(&mut self, later: &mut QueuedResponse) -> bool {
        let Some(burst) = &mut self.burst else {
            return false;
        };
        let (Body::Events { events: more, .. }, None) = (&mut later.response.body, &later.gaps)
        else {
            return false;
        };
        let Some(open) = burst.get_mut(&later.response.watch_id) else {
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

        self.sent_since_join = 0;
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
