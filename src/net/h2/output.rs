//! Buffers outgoing frames until the socket accepts them, and tracks the connection's send window.

use tokio::time::Instant;

use super::frame::{self, ErrorCode, HEADER_BYTES, MAX_PAYLOAD_BYTES};
use super::hpack::HeaderEncoder;
use super::limits::OUTPUT_BYTES;

pub(super) struct Output {
    buffer: Vec<u8>,
    written: usize,
    /// The stream id and offset of the last frame, if it is a DATA frame that can still grow.
    last_data: Option<(u32, usize)>,
    pub(super) window: i64,
    /// When data was last appended. If the window is closed, it has been closed since then.
    pub(super) last_data_at: Option<Instant>,
    pub(super) encoder: HeaderEncoder,
    /// Whether HEADERS or DATA were sent since the client's last ping.
    pub(super) has_responded: bool,
}

impl Output {
    pub(super) fn new() -> Output {
        Output {
            buffer: Vec::new(),
            written: 0,
            last_data: None,
            window: frame::DEFAULT_WINDOW,
            last_data_at: None,
            encoder: HeaderEncoder::default(),
            has_responded: false,
        }
    }

    pub(super) fn unwritten(&self) -> &[u8] {
        &self.buffer[self.written..]
    }

    pub(super) fn advance(&mut self, len: usize) {
        self.last_data = None;
        self.written += len;
        if self.written >= self.buffer.len().min(OUTPUT_BYTES) {
            self.buffer.drain(..std::mem::take(&mut self.written));
        }
    }

    pub(super) fn shrink(&mut self) {
        self.buffer.shrink_to_fit();
    }

    pub(super) fn is_full(&self) -> bool {
        self.buffer.len() >= OUTPUT_BYTES
    }

    pub(super) fn takes_data(&self) -> bool {
        self.window > 0 && !self.is_full()
    }

    pub(super) fn frame(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        self.last_data = None;
        self.buffer
            .extend(frame::header(payload.len(), kind, flags, id));
        self.buffer.extend_from_slice(payload);
    }

    pub(super) fn reset(&mut self, id: u32, code: ErrorCode) {
        self.frame(frame::RST_STREAM, 0, id, &(code as u32).to_be_bytes());
    }

    pub(super) fn window_update(&mut self, id: u32, increment: usize) {
        self.frame(
            frame::WINDOW_UPDATE,
            0,
            id,
            &(increment as u32).to_be_bytes(),
        );
    }

    pub(super) fn go_away(&mut self, last_id: u32, code: ErrorCode, reason: &str) {
        let numbers = [last_id, code as u32].map(u32::to_be_bytes);
        let payload = [numbers.as_flattened(), reason.as_bytes()].concat();
        self.frame(frame::GOAWAY, 0, 0, &payload);
    }

    /// Makes the next data begin a frame.
    pub(super) fn close_data_frame(&mut self) {
        self.last_data = None;
    }

    /// Appends data, which must fit the send windows. Consecutive pieces of a stream share a frame.
    pub(super) fn data(&mut self, id: u32, mut data: &[u8], now: Instant) {
        self.last_data_at = Some(now);
        self.window -= data.len() as i64;
        while !data.is_empty() {
            let start = match self.last_data {
                Some((last_id, start)) if last_id == id => start,
                _ => self.begin_response_frame(),
            };
            let room = MAX_PAYLOAD_BYTES - self.payload_len(start);
            let (piece, rest) = data.split_at(data.len().min(room));
            self.buffer.extend_from_slice(piece);
            self.fill_header(start, frame::DATA, 0, id);
            self.last_data = (piece.len() < room).then_some((id, start));
            data = rest;
        }
    }

    /// Ends a response that has no trailers.
    pub(super) fn end_data(&mut self, id: u32) {
        let start = match self.last_data.take() {
            Some((last_id, start)) if last_id == id => start,
            _ => self.begin_response_frame(),
        };
        self.fill_header(start, frame::DATA, frame::END_STREAM, id);
    }

    pub(super) fn headers(
        &mut self,
        id: u32,
        flags: u8,
        status: Option<u16>,
        fields: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) {
        let start = self.begin_response_frame();
        self.encoder.begin(status, &mut self.buffer);
        for (name, value) in fields {
            self.encoder
                .encode(name.as_ref(), value.as_ref(), &mut self.buffer);
        }
        if self.payload_len(start) <= MAX_PAYLOAD_BYTES {
            return self.fill_header(start, frame::HEADERS, flags | frame::END_HEADERS, id);
        }
        let rest = self
            .buffer
            .split_off(start + HEADER_BYTES + MAX_PAYLOAD_BYTES);
        self.fill_header(start, frame::HEADERS, flags, id);
        let mut pieces = rest.chunks(MAX_PAYLOAD_BYTES).peekable();
        while let Some(piece) = pieces.next() {
            let flags = pieces.peek().map_or(frame::END_HEADERS, |_| 0);
            self.frame(frame::CONTINUATION, flags, id, piece);
        }
    }

    /// Leaves room for a frame header and returns its offset.
    fn begin_response_frame(&mut self) -> usize {
        self.last_data = None;
        self.has_responded = true;
        self.buffer.extend([0; HEADER_BYTES]);
        self.buffer.len() - HEADER_BYTES
    }

    fn payload_len(&self, start: usize) -> usize {
        self.buffer.len() - start - HEADER_BYTES
    }

    fn fill_header(&mut self, start: usize, kind: u8, flags: u8, id: u32) {
        let header = frame::header(self.payload_len(start), kind, flags, id);
        self.buffer[start..start + HEADER_BYTES].copy_from_slice(&header);
    }
}
