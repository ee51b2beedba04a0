//! The HTTP/2 protocol of one connection: handles each of the client's frames, but does no I/O.
//!
//! A session takes input bytes and the current time, and produces output bytes. It works in
//! *passes*: each pass handles frames and then runs calls. Tests and the fuzzer drive a session
//! directly.

use std::time::Duration;

use tokio::time::Instant;

use super::calls::Calls;
use super::frame::{self, ErrorCode, Frame, PREFACE, Violation, read_u31, read_u32};
use super::head::Head;
use super::hpack::{BLOCK_TOO_LARGE, HeaderDecoder};
use super::limits::{
    CONNECTION_WINDOW_BYTES, Limits, MAX_BLOCK_BYTES, MAX_HEADER_BYTES, MAX_OUTPUT_BYTES,
    PingPolicy, STREAM_BYTES, Throttle,
};
use super::service::{End, Service};
use super::stream::ResponsePhase;

/// Limit on the decoded size of all new requests in one pass: about 400 ordinary calls. A limit on
/// input bytes would not be enough, because a few bytes can decode to a large header block.
const PASS_HEAD_BYTES: usize = 512 << 10;

/// A header block above this size counts against the rate limit: `Throttle::COSTLY` for each KiB.
const FREE_BLOCK_BYTES: usize = 64 << 10;

/// The payload of the ping that follows the first GOAWAY.
const DRAIN_PING: &[u8; 8] = b"draining";

pub struct Session<S: Service> {
    pub(super) calls: Calls<S>,
    pub(super) limits: Limits,
    expected: Expected,
    decoder: HeaderDecoder,
    head: Head,
    pass_head_bytes: usize,
    last_id: u32,
    initial_send_window: i64,
    /// Bytes received since the connection's window was last refilled.
    used_window_bytes: usize,
    throttle: Throttle,
    pings: PingPolicy,
    drain: Drain,
    /// The time at which the current pass began.
    now: Instant,
}

enum Expected {
    Preface,
    Settings,
    AnyFrame,
    Continuation(BlockStart, Vec<u8>),
}

/// The details of a HEADERS frame that are needed once its header block is complete.
#[derive(Clone, Copy)]
struct BlockStart {
    id: u32,
    ends_stream: bool,
    depends_on_itself: bool,
    /// The total size of the block's frames so far.
    wire_bytes: usize,
}

/// The steps of a graceful stop (RFC 9113, 6.8).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Drain {
    No,
    /// Calls that the client sent before it saw GOAWAY are still accepted.
    Announced,
    After {
        last_id: u32,
    },
}

impl<S: Service> Session<S> {
    pub fn new(service: S, limits: Limits, now: Instant) -> Session<S> {
        let mut calls = Calls::new(service, limits.stream_window_bytes, now);
        let mut settings = Vec::new();
        for (name, value) in [
            (frame::MAX_CONCURRENT_STREAMS, limits.max_concurrent_streams),
            (
                frame::INITIAL_WINDOW_SIZE,
                limits.stream_window_bytes as u32,
            ),
            (frame::MAX_HEADER_LIST_SIZE, MAX_HEADER_BYTES as u32),
        ] {
            // `u32::MAX` means no limit. That is the protocol's default, so it is not sent.
            if value != u32::MAX {
                settings.extend(name.to_be_bytes());
                settings.extend(value.to_be_bytes());
            }
        }
        calls.output.frame(frame::SETTINGS, 0, 0, &settings);
        let increment = CONNECTION_WINDOW_BYTES - frame::DEFAULT_WINDOW as usize;
        calls.output.window_update(0, increment);
        Session {
            calls,
            limits,
            expected: Expected::Preface,
            decoder: HeaderDecoder::default(),
            head: Head::default(),
            pass_head_bytes: 0,
            last_id: 0,
            initial_send_window: frame::DEFAULT_WINDOW,
            used_window_bytes: 0,
            throttle: Throttle::new(now),
            pings: PingPolicy::default(),
            drain: Drain::No,
            now,
        }
    }

    /// Handles frames from the start of `input` and runs calls. Returns the number of bytes used.
    ///
    /// # Errors
    /// If the connection must be closed. The output then ends with GOAWAY.
    pub fn pass(&mut self, input: &[u8], clock: impl Fn() -> Instant) -> Result<usize, Violation> {
        self.now = clock();
        let takes_input = self.takes_input(self.now);
        // The session accepts input only when no call is ready. So let the queue of ready calls run
        // empty before adding newly woken calls. Otherwise calls that are woken constantly could
        // block input forever.
        if !self.calls.has_ready() {
            self.calls.collect_news(self.now);
        }
        let mut rest = input;
        if takes_input && let Err(violation) = self.receive(&mut rest) {
            self.go_away(violation.code, violation.reason);
            return Err(violation);
        }
        self.adapt_intake();
        self.calls.run_pass(clock);
        self.adapt_intake();
        Ok(input.len() - rest.len())
    }

    /// Whether another pass would make progress even if no waker or timer fires.
    pub fn has_work(&self, input: &[u8]) -> bool {
        let has_frame = match self.expected {
            Expected::Preface => input.len() >= PREFACE.len(),
            _ => !matches!(Frame::read(input), Ok(None)),
        };
        self.calls.has_work() || (has_frame && self.takes_input(self.now))
    }

    /// The time at which the next pass must run, even without input or a wake.
    pub fn next_timer(&self) -> Option<Instant> {
        let resume = self.throttle.paused_until(self.now);
        resume.into_iter().chain(self.calls.next_timer()).min()
    }

    pub fn output(&self) -> &[u8] {
        self.calls.output.unwritten()
    }

    pub fn advance_output(&mut self, len: usize) {
        self.calls.output.advance(len);
    }

    /// Asks the client to start no more calls.
    pub fn begin_drain(&mut self) {
        if self.drain == Drain::No {
            self.drain = Drain::Announced;
            let output = &mut self.calls.output;
            output.go_away(frame::MAX_STREAM_ID, ErrorCode::NoError, "graceful_stop");
            output.frame(frame::PING, 0, 0, DRAIN_PING);
        }
    }

    /// Whether a graceful stop is complete: new calls are refused, and all calls have ended.
    pub fn is_drained(&self) -> bool {
        !self.takes_calls() && self.calls.count() == 0
    }

    pub(super) fn takes_calls(&self) -> bool {
        !matches!(self.drain, Drain::After { .. })
    }

    /// Completes the drain that `begin_drain` announced. New calls are refused from here on.
    pub(super) fn refuse_new_calls(&mut self) {
        if self.drain == Drain::Announced {
            self.go_away(ErrorCode::NoError, "graceful_stop");
        }
    }

    pub(super) fn takes_input(&self, now: Instant) -> bool {
        !self.calls.has_ready()
            && self.output().len() < MAX_OUTPUT_BYTES
            && self.throttle.paused_until(now).is_none()
    }

    /// Frees the buffers of an idle connection.
    pub(super) fn shrink(&mut self) {
        self.head = Head::default();
        self.calls.shrink();
    }

    /// Announces the stream window if the memory of requests has changed it.
    fn adapt_intake(&mut self) {
        if let Some(window_bytes) = self.calls.adapt_intake() {
            self.charge_for_all_streams();
            let mut setting = frame::INITIAL_WINDOW_SIZE.to_be_bytes().to_vec();
            setting.extend((window_bytes as u32).to_be_bytes());
            self.calls.output.frame(frame::SETTINGS, 0, 0, &setting);
        }
    }

    fn go_away(&mut self, code: ErrorCode, reason: &str) {
        // A second GOAWAY must not carry a higher last stream id than the first.
        let last_id = match self.drain {
            Drain::After { last_id } => last_id,
            _ => self.last_id,
        };
        self.drain = Drain::After { last_id };
        self.calls.output.go_away(last_id, code, reason);
    }

    fn receive(&mut self, input: &mut &[u8]) -> Result<(), Violation> {
        if let Expected::Preface = self.expected {
            match input.strip_prefix(PREFACE) {
                Some(rest) => *input = rest,
                None if PREFACE.starts_with(input) => return Ok(()),
                None => return Err(ErrorCode::Protocol.because("invalid connection preface")),
            }
            self.expected = Expected::Settings;
        }
        self.pass_head_bytes = 0;
        while self.pass_head_bytes < PASS_HEAD_BYTES
            && let Some(frame) = Frame::read(input)?
        {
            *input = &input[frame::HEADER_BYTES + frame.payload.len()..];
            match std::mem::replace(&mut self.expected, Expected::AnyFrame) {
                Expected::Continuation(start, block) => {
                    self.on_continuation(frame, start, block)?;
                }
                Expected::Settings if frame.kind != frame::SETTINGS => {
                    return Err(ErrorCode::Protocol.because("the first frame must be SETTINGS"));
                }
                _ => self.on_frame(frame)?,
            }
        }
        Ok(())
    }

    fn on_frame(&mut self, frame: Frame<'_>) -> Result<(), Violation> {
        let is_unopened = frame.id > self.last_id || (frame.id != 0 && frame.id.is_multiple_of(2));
        match frame.kind {
            // gRPC's C core cancels calls whose headers it has not written yet (grpc issue 19655).
            // RFC 9113 calls for GOAWAY, but grpc-go ignores the frame.
            frame::RST_STREAM if is_unopened && !frame.id.is_multiple_of(2) => {
                self.charge(Throttle::COSTLY);
            }
            frame::DATA | frame::RST_STREAM | frame::WINDOW_UPDATE if is_unopened => {
                return Err(ErrorCode::Protocol.because("the stream was never opened"));
            }
            frame::PUSH_PROMISE | frame::CONTINUATION => {
                return Err(ErrorCode::Protocol.because("unexpected frame type"));
            }
            frame::PRIORITY if read_u31(frame.payload) == frame.id => {
                return Err(ErrorCode::Protocol.because("a stream depends on itself"));
            }
            frame::HEADERS => self.on_headers(frame)?,
            frame::DATA => self.on_data(frame)?,
            frame::WINDOW_UPDATE => self.on_window_update(frame)?,
            frame::RST_STREAM => self.on_reset(frame.id),
            frame::SETTINGS if !frame.has(frame::ACK) => self.on_settings(frame.payload)?,
            frame::PING => self.on_ping(frame)?,
            // Other frames are ignored, including GOAWAY: the client closes the connection when
            // its calls have ended.
            _ => self.charge(Throttle::CHEAP),
        }
        Ok(())
    }

    fn on_headers(&mut self, frame: Frame<'_>) -> Result<(), Violation> {
        let priority_bytes = if frame.has(frame::HAS_PRIORITY) { 5 } else { 0 };
        let Some((priority, block)) = frame.unpadded()?.split_at_checked(priority_bytes) else {
            return Err(ErrorCode::FrameSize.because("HEADERS is too short for its priority"));
        };
        let start = BlockStart {
            id: frame.id,
            ends_stream: frame.has(frame::END_STREAM),
            depends_on_itself: !priority.is_empty() && read_u31(priority) == frame.id,
            wire_bytes: frame.payload.len(),
        };
        if frame.has(frame::END_HEADERS) {
            return self.on_block(start, block);
        }
        self.expected = Expected::Continuation(start, block.to_vec());
        Ok(())
    }

    fn on_continuation(
        &mut self,
        frame: Frame<'_>,
        mut start: BlockStart,
        mut block: Vec<u8>,
    ) -> Result<(), Violation> {
        if frame.kind != frame::CONTINUATION || frame.id != start.id {
            return Err(ErrorCode::Protocol.because("a header block was interrupted"));
        }
        start.wire_bytes += frame::HEADER_BYTES + frame.payload.len();
        if start.wire_bytes > MAX_BLOCK_BYTES {
            return Err(BLOCK_TOO_LARGE);
        }
        self.charge(Throttle::CHEAP);
        block.extend_from_slice(frame.payload);
        if frame.has(frame::END_HEADERS) {
            return self.on_block(start, &block);
        }
        self.expected = Expected::Continuation(start, block);
        Ok(())
    }

    fn on_block(&mut self, start: BlockStart, block: &[u8]) -> Result<(), Violation> {
        // Decode first, because even a refused block must update the decoder's table.
        self.decoder.decode(block, &mut self.head)?;
        let size_bytes = self.head.size_bytes.max(start.wire_bytes);
        self.pass_head_bytes += size_bytes + STREAM_BYTES;
        if size_bytes > FREE_BLOCK_BYTES {
            self.charge(Throttle::COSTLY * (size_bytes >> 10) as u32);
        }
        let id = start.id;
        let result = if id > self.last_id && !id.is_multiple_of(2) {
            self.last_id = id;
            self.on_request(start)
        } else {
            let is_trailers = start.ends_stream && self.head.is_valid_trailers();
            match self.calls.stream(id) {
                Some(stream) if stream.is_request_complete => Err(ErrorCode::StreamClosed),
                Some(_) if is_trailers => self.calls.receive(id, &[], 0, true),
                Some(_) => Err(ErrorCode::Protocol),
                None if self.calls.was_reset(id) => Err(ErrorCode::StreamClosed),
                None => {
                    return Err(ErrorCode::Protocol.because("stream ids must be odd and increase"));
                }
            }
        };
        self.reset_on_error(id, result);
        Ok(())
    }

    fn on_request(&mut self, start: BlockStart) -> Result<(), ErrorCode> {
        if !self.takes_calls() {
            return Err(ErrorCode::RefusedStream);
        }
        if self.calls.count() >= self.limits.max_concurrent_streams as usize {
            let reason = "the connection has too many concurrent streams";
            self.calls.service.report_limit(reason);
            return Err(ErrorCode::RefusedStream);
        }
        if self.head.size_bytes > MAX_HEADER_BYTES {
            let reason = "the request's header fields exceed 1 MiB";
            self.calls.service.report_limit(reason);
            let output = &mut self.calls.output;
            output.headers(start.id, frame::END_STREAM, Some(431), [("", ""); 0]);
            return if start.ends_stream {
                Ok(())
            } else {
                Err(ErrorCode::NoError)
            };
        }
        if !self.head.is_valid_request() || start.depends_on_itself {
            return Err(ErrorCode::Protocol);
        }
        self.calls
            .open(start.id, &self.head, self.initial_send_window, self.now)?;
        if start.ends_stream {
            self.calls.receive(start.id, &[], 0, true)?;
        }
        Ok(())
    }

    fn on_data(&mut self, frame: Frame<'_>) -> Result<(), Violation> {
        let (data, is_last) = (frame.unpadded()?, frame.has(frame::END_STREAM));
        self.used_window_bytes += frame.payload.len();
        if self.used_window_bytes >= CONNECTION_WINDOW_BYTES / 4 {
            let increment = std::mem::take(&mut self.used_window_bytes);
            self.calls.output.window_update(0, increment);
        }
        if data.is_empty() && self.calls.stream(frame.id).is_none() {
            // Not an error: the call may have ended before its last, empty DATA frame arrived.
            self.charge(Throttle::CHEAP);
            return Ok(());
        }
        if data.is_empty() && !is_last {
            self.charge(Throttle::CHEAP);
        }
        let result = self
            .calls
            .receive(frame.id, data, frame.payload.len(), is_last);
        self.reset_on_error(frame.id, result);
        Ok(())
    }

    fn on_window_update(&mut self, frame: Frame<'_>) -> Result<(), Violation> {
        self.charge(Throttle::CHEAP);
        match (frame.id, i64::from(read_u31(frame.payload))) {
            (0, 0) => return Err(ErrorCode::Protocol.because("a window increment is zero")),
            (0, increment) if self.calls.output.window + increment > frame::MAX_WINDOW => {
                return Err(ErrorCode::FlowControl.because("the window exceeds 2^31 - 1"));
            }
            (0, increment) => self.calls.output.window += increment,
            (id, 0) => self.reset_on_error(id, Err(ErrorCode::Protocol)),
            (id, increment) => {
                let result = self.calls.widen_window(id, increment);
                self.reset_on_error(id, result);
            }
        }
        Ok(())
    }

    fn on_reset(&mut self, id: u32) {
        self.charge(match self.calls.stream(id).map(|stream| &stream.phase) {
            Some(ResponsePhase::Headers) => Throttle::COSTLY,
            _ => Throttle::CHEAP,
        });
        self.calls.close(id, End::Cancelled);
    }

    fn on_settings(&mut self, settings: &[u8]) -> Result<(), Violation> {
        self.charge(Throttle::COSTLY);
        let old_window = self.initial_send_window;
        for setting in settings.chunks_exact(6) {
            match (
                u16::from_be_bytes([setting[0], setting[1]]),
                read_u32(&setting[2..]),
            ) {
                (frame::ENABLE_PUSH, 2..) | (frame::MAX_FRAME_SIZE, ..0x4000 | 0x100_0000..) => {
                    return Err(ErrorCode::Protocol.because("a setting is out of range"));
                }
                (frame::INITIAL_WINDOW_SIZE, 0x8000_0000..) => {
                    return Err(ErrorCode::FlowControl.because("the window exceeds 2^31 - 1"));
                }
                (frame::INITIAL_WINDOW_SIZE, size) => self.initial_send_window = size.into(),
                (frame::HEADER_TABLE_SIZE, size) => {
                    self.calls.output.encoder.set_table_size(size as usize);
                }
                _ => {}
            }
        }
        if self.initial_send_window != old_window {
            self.charge_for_all_streams();
            // Handle no more input in this pass.
            self.pass_head_bytes = PASS_HEAD_BYTES;
            self.calls
                .change_all_windows(self.initial_send_window - old_window)?;
        }
        self.calls.output.frame(frame::SETTINGS, frame::ACK, 0, &[]);
        Ok(())
    }

    fn on_ping(&mut self, frame: Frame<'_>) -> Result<(), Violation> {
        if frame.has(frame::ACK) {
            if frame.payload == DRAIN_PING {
                self.refuse_new_calls();
            }
            self.charge(Throttle::CHEAP);
            return Ok(());
        }
        self.calls
            .output
            .frame(frame::PING, frame::ACK, 0, frame.payload);
        // gRPC clients ping after a response to estimate bandwidth. Such pings are not throttled.
        let has_responded = std::mem::take(&mut self.calls.output.has_responded);
        if !has_responded {
            self.charge(Throttle::COSTLY);
        }
        let min_interval = match self.limits.min_ping_interval {
            interval if interval.is_zero() || self.calls.count() > 0 => interval,
            _ => PingPolicy::IDLE_INTERVAL,
        };
        self.pings.check(self.now, min_interval, has_responded)
    }

    /// Resets the stream if `result` is an error. The connection stays open.
    fn reset_on_error(&mut self, id: u32, result: Result<(), ErrorCode>) {
        if let Err(code) = result {
            self.charge(Throttle::COSTLY);
            if !self.calls.was_reset(id) {
                self.calls.reset(id, code, End::Cancelled);
            }
        }
    }

    /// Charges for a new window size, which must be applied to every stream.
    fn charge_for_all_streams(&mut self) {
        self.charge(Throttle::CHEAP * (self.calls.count() / 4) as u32);
    }

    fn charge(&mut self, cost: Duration) {
        self.throttle.charge(cost, self.now);
    }
}
