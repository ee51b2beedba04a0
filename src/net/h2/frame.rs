//! Frame headers, error codes and the other constants of RFC 9113.

/// The first bytes that a client sends.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(super) const HEADER_BYTES: usize = 9;
/// The protocol's default maximum frame size, which this server uses in both directions.
pub(super) const MAX_PAYLOAD_BYTES: usize = 16 << 10;
pub(super) const DEFAULT_WINDOW: i64 = 65_535;
pub(super) const MAX_WINDOW: i64 = i32::MAX as i64;
pub(super) const MAX_STREAM_ID: u32 = i32::MAX as u32;

// Frame types.
pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const PRIORITY: u8 = 2;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PUSH_PROMISE: u8 = 5;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

// Flags.
pub(super) const ACK: u8 = 0x01;
pub(super) const END_STREAM: u8 = 0x01;
pub(super) const END_HEADERS: u8 = 0x04;
pub(super) const PADDED: u8 = 0x08;
pub(super) const HAS_PRIORITY: u8 = 0x20;

// Settings.
pub(super) const HEADER_TABLE_SIZE: u16 = 1;
pub(super) const ENABLE_PUSH: u16 = 2;
pub(super) const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(super) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(super) const MAX_FRAME_SIZE: u16 = 5;
pub(super) const MAX_HEADER_LIST_SIZE: u16 = 6;

/// The code in RST_STREAM and GOAWAY.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCode {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

impl ErrorCode {
    pub(super) const fn because(self, reason: &'static str) -> Violation {
        Violation { code: self, reason }
    }
}

/// A protocol error that ends the connection. GOAWAY tells the client the code and the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Violation {
    pub code: ErrorCode,
    pub reason: &'static str,
}

/// A received frame. Its payload is borrowed from the input buffer.
#[derive(Clone, Copy)]
pub(super) struct Frame<'a> {
    pub(super) kind: u8,
    flags: u8,
    pub(super) id: u32,
    pub(super) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Parses the first frame of `input`, or returns `None` if it is incomplete. Fails if the
    /// length or the stream id is invalid for the frame's type.
    pub(super) fn read(input: &'a [u8]) -> Result<Option<Frame<'a>>, Violation> {
        let Some((header, rest)) = input.split_at_checked(HEADER_BYTES) else {
            return Ok(None);
        };
        let len = (read_u32(header) >> 8) as usize;
        let (kind, flags, id) = (header[3], header[4], read_u31(&header[5..]));
        let (fits_len, fits_id) = match kind {
            DATA | HEADERS | CONTINUATION => (true, id != 0),
            PRIORITY => (len == 5, id != 0),
            RST_STREAM => (len == 4, id != 0),
            SETTINGS if flags & ACK != 0 => (len == 0, id == 0),
            SETTINGS => (len.is_multiple_of(6), id == 0),
            PING => (len == 8, id == 0),
            GOAWAY => (len >= 8, id == 0),
            WINDOW_UPDATE => (len == 4, true),
            _ => (true, true),
        };
        if !fits_len || len > MAX_PAYLOAD_BYTES {
            return Err(ErrorCode::FrameSize.because("invalid frame length"));
        }
        if !fits_id {
            return Err(ErrorCode::Protocol.because("invalid stream id for this frame type"));
        }
        Ok(rest.get(..len).map(|payload| Frame {
            kind,
            flags,
            id,
            payload,
        }))
    }

    pub(super) fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    pub(super) fn unpadded(&self) -> Result<&'a [u8], Violation> {
        match self.payload {
            payload if !self.has(PADDED) => Ok(payload),
            [padding, rest @ ..] if usize::from(*padding) <= rest.len() => {
                Ok(&rest[..rest.len() - usize::from(*padding)])
            }
            _ => Err(ErrorCode::Protocol.because("padding is longer than its frame")),
        }
    }
}

pub(super) fn header(len: usize, kind: u8, flags: u8, id: u32) -> [u8; HEADER_BYTES] {
    debug_assert!(len <= MAX_PAYLOAD_BYTES);
    let [a, b, c, d] = id.to_be_bytes();
    [0, (len >> 8) as u8, len as u8, kind, flags, a, b, c, d]
}

pub(super) fn read_u32(bytes: &[u8]) -> u32 {
    u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

/// Stream ids and window increments have a reserved top bit.
pub(super) fn read_u31(bytes: &[u8]) -> u32 {
    read_u32(bytes) & (u32::MAX >> 1)
}
