//! One request and its response, as a service sees them.
//!
//! Sending never fails and never waits. Data that does not fit the client's windows is
//! queued, so a long response must produce more only while [`Stream::is_flushed`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use tokio::time::Instant;

use super::frame::{END_STREAM, ErrorCode, MAX_PAYLOAD_BYTES, MAX_WINDOW};
use super::intake::Intake;
use super::output::Output;

/// The memory that a response holds while it is sent.
pub(crate) trait HeldMemory: Send + Sync {
    /// Whether the response must be dropped if its client has stalled.
    fn is_needed(&self) -> bool;
}

/// A service's handle to a stream, valid for one turn (one poll) of its call.
pub struct Stream<'a> {
    state: &'a mut StreamState,
    output: &'a mut Output,
    now: Instant,
    /// The number of bytes that may still be sent in this turn. The last frame may exceed it.
    turn_bytes: usize,
}

#[derive(Default)]
pub(super) struct StreamState {
    pub(super) id: u32,

    pub(super) received: BytesMut,
    pub(super) receive_window: usize,
    /// The number of bytes that the service needs in `received` before it can continue.
    pub(super) wanted_bytes: usize,
    has_taken: bool,
    /// The size of taken data that the service still has in memory.
    pub(super) kept_bytes: usize,
    /// Whether the wait for the rest of a message has begun, and nothing has arrived since.
    pub(super) is_upload_idle: bool,
    /// The part of `content-length` that has not arrived.
    pub(super) missing_bytes: Option<usize>,
    pub(super) is_request_complete: bool,

    pub(super) phase: ResponsePhase,
    /// Can become negative if the client lowers its initial window size.
    pub(super) send_window: i64,
    /// Unsent data.
    queue: VecDeque<Piece>,
    pub(super) queued_bytes: usize,
    /// Whether the stream is waiting for room in the connection's window or output buffer.
    pub(super) awaits_turn: bool,

    pub(super) deadline: Option<Instant>,
    pub(super) wake_at: Option<Instant>,
    pub(super) stall_limit: Option<Duration>,
    /// If set, `stall_limit` applies only while this memory is needed.
    pub(super) memory: Option<Arc<dyn HeldMemory>>,
    /// Since when the stream has been unable to send.
    pub(super) blocked_since: Option<Instant>,
}

struct Piece {
    data: Bytes,
    /// Whether the data must not share a frame with the data before it.
    begins_frame: bool,
}

#[derive(Default)]
pub(super) enum ResponsePhase {
    #[default]
    Headers,
    Body,
    /// The service has finished. Holds the trailers, which are sent after the queued data.
    Draining(Vec<(Vec<u8>, Vec<u8>)>),
    Sent,
    Reset(ErrorCode),
}

impl<'a> Stream<'a> {
    pub(super) fn new(
        state: &'a mut StreamState,
        output: &'a mut Output,
        turn_bytes: usize,
        now: Instant,
    ) -> Self {
        Stream {
            turn_bytes: if state.awaits_turn { 0 } else { turn_bytes },
            state,
            output,
            now,
        }
    }

    /// The time at which this turn began. This is cheaper than reading the clock.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// The request bytes that have not been taken.
    pub fn received(&self) -> &[u8] {
        &self.state.received
    }

    pub fn is_request_complete(&self) -> bool {
        self.state.is_request_complete
    }

    /// Takes the first `len` received bytes without copying, and lets the client send more.
    pub fn take(&mut self, len: usize) -> Bytes {
        self.state.wanted_bytes = 0;
        self.state.has_taken = true;
        if len == self.state.received.len() {
            return std::mem::take(&mut self.state.received).freeze();
        }
        self.state.received.split_to(len).freeze()
    }

    /// Declares that the service cannot continue until `len` request bytes have arrived. The
    /// receive window is widened to fit them, and the stream is reset if the client stalls partway.
    /// The caller must limit `len`.
    pub fn want(&mut self, len: usize) {
        self.state.wanted_bytes = len;
    }

    /// Declares that the service has `len` bytes of taken data in memory. They count against the
    /// connection's limits until the next use of this method. Other large requests may wait for
    /// them, so the call must not wait for another call meanwhile.
    pub fn keep(&mut self, len: usize) {
        self.state.kept_bytes = len;
    }

    pub fn has_sent_headers(&self) -> bool {
        !matches!(self.state.phase, ResponsePhase::Headers)
    }

    /// Whether the response was finished or reset. Later sends are ignored.
    pub fn is_finished(&self) -> bool {
        !matches!(
            self.state.phase,
            ResponsePhase::Headers | ResponsePhase::Body
        )
    }

    /// Sends the response headers, unless they were already sent. Names must be lowercase.
    pub fn send_headers(
        &mut self,
        status: u16,
        fields: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) {
        if !self.has_sent_headers() {
            self.output.headers(self.state.id, 0, Some(status), fields);
            self.state.phase = ResponsePhase::Body;
        }
    }

    /// Sends a whole response that has no body.
    pub fn send_headers_only(
        &mut self,
        status: u16,
        fields: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) {
        debug_assert!(!self.has_sent_headers(), "a stream has one response");
        self.output
            .headers(self.state.id, END_STREAM, Some(status), fields);
        self.state.phase = ResponsePhase::Sent;
    }

    /// Whether more data can be sent without queueing. If not, the call is polled again when the
    /// stream becomes writable.
    pub fn is_writable(&self) -> bool {
        self.is_flushed() && self.room() > 0
    }

    /// Whether all data sent so far has left the stream's queue. If not, the call is polled again
    /// when it has. Trailers need no window, so a response can end as soon as this is true.
    pub fn is_flushed(&self) -> bool {
        self.state.queued_bytes == 0
    }

    /// Sends as much of the data as fits, and queues the rest without copying it.
    pub fn send_bytes(&mut self, data: Bytes) {
        self.send(Piece {
            data,
            begins_frame: false,
        });
    }

    /// Like [`Stream::send_bytes`], but the data begins a DATA frame. Only the client's windows and
    /// the size of a frame can split it.
    pub(crate) fn send_in_new_frame(&mut self, data: Bytes) {
        self.send(Piece {
            data,
            begins_frame: true,
        });
    }

    /// Ends the response after the data sent so far. `trailers` may be empty.
    pub fn finish(
        &mut self,
        trailers: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) {
        debug_assert!(self.has_sent_headers(), "headers come before trailers");
        if self.is_finished() {
            return;
        }
        let mut trailers = trailers.into_iter().peekable();
        self.state.phase = ResponsePhase::Sent;
        if self.state.queued_bytes > 0 {
            let owned = trailers.map(|(name, value)| (name.as_ref().into(), value.as_ref().into()));
            self.state.phase = ResponsePhase::Draining(owned.collect());
        } else if trailers.peek().is_some() {
            self.output
                .headers(self.state.id, END_STREAM, None, trailers);
        } else {
            self.output.end_data(self.state.id);
        }
    }

    /// Ends the stream at once and drops the queued data.
    pub fn reset(&mut self, code: ErrorCode) {
        self.state.phase = ResponsePhase::Reset(code);
    }

    /// Resets the stream with CANCEL at this time, as grpc-go does.
    pub fn set_deadline(&mut self, deadline: Instant) {
        self.state.deadline = Some(deadline);
    }

    /// Schedules one poll of the call at `time`. If called repeatedly, the earliest time wins. This
    /// is cheaper than a Tokio timer.
    pub fn wake_at(&mut self, time: Instant) {
        self.state.wake_at = Some(self.state.wake_at.map_or(time, |other| other.min(time)));
    }

    /// Resets the stream if the client accepts none of the response for `limit`. By default only a
    /// finished response is reset, and only while new calls of the connection wait for its memory.
    pub fn set_stall_limit(&mut self, limit: Duration) {
        self.state.stall_limit = Some(limit);
    }

    /// Keeps `memory` until the stream closes. The stall limit applies only while it is needed.
    pub(crate) fn hold(&mut self, memory: Arc<dyn HeldMemory>) {
        self.state.memory = Some(memory);
    }

    /// Sends as much queued data as fits, then the trailers if they are due.
    pub(super) fn send_queued(&mut self) {
        if self.state.queued_bytes == 0 || self.room() == 0 {
            return;
        }
        while let Some(mut piece) = self.state.queue.pop_front() {
            self.state.queued_bytes -= self.send_what_fits(&mut piece);
            if !piece.data.is_empty() {
                return self.state.queue.push_front(piece);
            }
        }
        // A burst of small messages must not leave a large queue with an idle stream.
        self.state.queue.shrink_to_fit();

        if let ResponsePhase::Draining(trailers) = &mut self.state.phase {
            let trailers = std::mem::take(trailers);
            self.state.phase = ResponsePhase::Body;
            self.finish(trailers);
        }
    }

    fn send(&mut self, mut piece: Piece) {
        debug_assert!(self.has_sent_headers(), "headers come before data");
        if self.is_finished() {
            return;
        }

        if self.state.queued_bytes == 0 {
            self.send_what_fits(&mut piece);
        }
        if !piece.data.is_empty() {
            self.state.queued_bytes += piece.data.len();
            self.state.queue.push_back(piece);
        }
    }

    /// Removes the sent bytes from `piece`, and returns their number.
    fn send_what_fits(&mut self, piece: &mut Piece) -> usize {
        let len = piece.data.len().min(self.room());
        if len == 0 {
            return 0;
        }

        if std::mem::take(&mut piece.begins_frame) {
            self.output.close_data_frame();
        }
        self.output
            .data(self.state.id, &piece.data[..len], self.now);
        piece.data.advance(len);

        self.state.send_window -= len as i64;
        self.state.blocked_since = None;
        self.turn_bytes = self.turn_bytes.saturating_sub(len);
        len
    }

    fn room(&self) -> usize {
        if self.output.is_full() {
            return 0;
        }

        // A turn has whole frames, so that its end never splits a small message.
        let turn_bytes = self.turn_bytes.next_multiple_of(MAX_PAYLOAD_BYTES);
        let window = self.state.send_window.min(self.output.window);
        turn_bytes.min(window.max(0) as usize)
    }
}

impl StreamState {
    /// The request data that is in memory.
    pub(super) fn data_bytes(&self) -> usize {
        self.received.len() + self.kept_bytes
    }

    /// Whether the service is still waiting for its first message. Such a call has had no effect.
    pub(super) fn is_untouched(&self) -> bool {
        self.wanted_bytes > 0 && !self.has_taken && matches!(self.phase, ResponsePhase::Headers)
    }

    /// How much the client may send without a grant. Once the service has taken data, the stream
    /// keeps the full window, so that keep-alives and watch requests never wait for other calls.
    pub(super) fn window_bytes(&self, intake: &Intake) -> usize {
        match self.has_taken {
            true => intake.full_window_bytes,
            false => intake.window_bytes,
        }
    }

    pub(super) fn receive(
        &mut self,
        data: &[u8],
        padded_len: usize,
        is_last: bool,
    ) -> Result<(), ErrorCode> {
        if self.is_request_complete {
            return Err(ErrorCode::StreamClosed);
        }
        let window = self.receive_window.checked_sub(padded_len);
        self.receive_window = window.ok_or(ErrorCode::FlowControl)?;
        if let Some(missing) = &mut self.missing_bytes {
            let rest = missing.checked_sub(data.len());
            *missing = rest
                .filter(|rest| *rest == 0 || !is_last)
                .ok_or(ErrorCode::Protocol)?;
        }
        self.is_upload_idle &= data.is_empty();
        self.received.extend_from_slice(data);
        self.is_request_complete = is_last;
        Ok(())
    }

    /// Lets the client fill `received` up to the stream window, or up to the grant of the wanted
    /// message. To save frames, the window is refilled only when half of it is used, or when it is
    /// too small for `wanted_bytes`.
    pub(super) fn refill_window(&mut self, intake: &Intake, granted: usize, output: &mut Output) {
        if self.is_request_complete {
            return;
        }
        let withheld = intake.withheld_bytes() as i64;
        let target = self
            .window_bytes(intake)
            .max(granted.min(self.wanted_bytes)) as i64;
        // The window as the client sees it. Announcing a narrow window can make it negative.
        let window = self.receive_window as i64 - withheld;
        let allowed = self.received.len() as i64 + window;
        let increment = target.min(MAX_WINDOW - withheld) - allowed;
        if increment > 0 && (increment > window || self.wanted_bytes as i64 > allowed) {
            self.receive_window += increment as usize;
            output.window_update(self.id, increment as usize);
        }
    }
}
