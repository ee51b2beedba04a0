//! The limits on what one connection may cost.
//!
//! | the client | the server |
//! |---|---|
//! | resets streams at once, or makes the server reset them | reads more slowly ([`Throttle`]) |
//! | floods with SETTINGS, PRIORITY, WINDOW_UPDATE, empty or unknown frames | reads more slowly |
//! | pings too often | sends GOAWAY `too_many_pings` ([`PingPolicy`]) |
//! | never ends a header block, or resizes the table over and over in one | sends GOAWAY |
//! | sends too many or too large header fields | answers 431 |
//! | sends requests faster than they are answered | makes them wait ([`super::intake`]) |
//! | ignores that, or opens streams without end | refuses streams beyond its [`CallMemory`] |
//! | keeps its windows closed | postpones new calls beyond [`MAX_BACKLOG_BYTES`] |
//! | does not read the socket | stops reading too |
//! | stalls a call whose memory another one needs | resets the stream after [`STALL_LIMIT`] |

use std::time::Duration;

use tokio::time::Instant;

use super::frame::{ErrorCode, MAX_PAYLOAD_BYTES, Violation};

/// Limit on the decoded header fields of one request, as in Go's HTTP/1 server. grpc-go allows 16
/// MB, but metadata stays in memory for the whole call, and real clients send far less.
pub(crate) const MAX_HEADER_BYTES: usize = 1 << 20;

/// Limit on an encoded header block, including its frame headers. Exceeding it ends the connection.
/// It is twice `MAX_HEADER_BYTES`, so that a slightly oversized request gets status 431 and the
/// connection stays open.
pub(super) const MAX_BLOCK_BYTES: usize = 2 * MAX_HEADER_BYTES;

/// The memory of a stream in this server, without that of its service.
pub(super) const STREAM_BYTES: usize = 1 << 10;

/// Limits the memory of a connection's open calls: header fields, data, and `call_bytes` each.
#[derive(Clone, Copy)]
pub(crate) struct CallMemory {
    pub(crate) limit_bytes: usize,
    /// What an idle call takes, in this server and in its service.
    pub(crate) call_bytes: usize,
}

impl CallMemory {
    /// For a service that sets no limit. Enough for 30,000 large requests at once.
    pub(super) const DEFAULT: CallMemory = CallMemory {
        limit_bytes: 256 << 20,
        call_bytes: STREAM_BYTES,
    };

    /// The limit for the data of calls that a client cannot safely retry.
    pub(super) fn hard_limit_bytes(self) -> usize {
        self.limit_bytes + self.limit_bytes / 4
    }
}

/// The connection's receive window. It is refilled as data arrives, even if no call has read the
/// data yet, so that one stream's unread data cannot block the other streams.
pub(in crate::net) const CONNECTION_WINDOW_BYTES: usize = 32 << 20;

/// The stream window between members. It is refilled at half, which must exceed TCP's own window:
/// 6 MB by Linux's default. Otherwise it would slow down replication between regions.
pub(in crate::net) const PEER_WINDOW_BYTES: usize = 16 << 20;

/// The backlog is the data of finished responses that still waits to be sent. New calls are
/// postponed while the backlog is at least this large.
pub(super) const MAX_BACKLOG_BYTES: usize = 32 << 20;
/// Calls that are already running can grow the backlog beyond `MAX_BACKLOG_BYTES`. At this size,
/// the server resets a finished call instead of adding its response to the backlog.
pub(super) const HARD_BACKLOG_BYTES: usize = 256 << 20;
/// One response adds at most this much to the backlog's size. Otherwise a single huge response
/// would postpone all new calls.
pub(super) const MAX_BACKLOG_SHARE_BYTES: usize = 1 << 20;

/// The output buffer takes DATA frames only up to this size, so that it fits in the CPU cache.
pub(super) const OUTPUT_BYTES: usize = 256 << 10;
/// Frames other than DATA are added to the output even if it is full. At this output size the
/// server stops reading from the client, because more input would produce more such frames.
pub(super) const MAX_OUTPUT_BYTES: usize = 1 << 20;

/// After sending this many bytes, a response completes its frame and yields to the connection's
/// other responses.
const TURN_BYTES: usize = 64 << 10;

/// The size of a turn while `waiting` other responses wait for theirs. A keep-alive's response may
/// have to wait for a whole round, so turns shrink to one frame, which is their size in grpc-go.
pub(super) fn turn_bytes(waiting: usize) -> usize {
    (OUTPUT_BYTES / (waiting + 1)).clamp(MAX_PAYLOAD_BYTES, TURN_BYTES)
}

/// After running for this long, a connection's task yields its thread to other tasks.
pub(super) const TIME_SLICE: Duration = Duration::from_micros(500);

/// How long a client may hold memory that another call needs, without reading or sending anything.
pub const STALL_LIMIT: Duration = Duration::from_secs(60);

/// How often the server asks whether the reservation of a stalled response is needed. A read waits
/// at least 5 s for memory, so it gets that reservation in time.
pub(in crate::net) const NEED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The most data in one TLS record (RFC 5246, 6.2.1).
pub(crate) const TLS_RECORD_BYTES: usize = 16 << 10;

/// The limits that differ between ports or connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub max_concurrent_streams: u32,
    /// How much a client may send on a stream before the service reads it. At least 64 KiB.
    pub stream_window_bytes: usize,
    /// The server pings a client that was silent for this long.
    pub ping_interval: Option<Duration>,
    pub ping_timeout: Duration,
    /// The shortest allowed interval between a client's pings (LIM-8). Zero allows any rate.
    pub min_ping_interval: Duration,
    /// How long open calls may keep running after shutdown begins.
    pub drain_limit: Duration,
    /// After this many TLS records, the client is asked to reconnect. Open calls continue.
    pub max_records: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_concurrent_streams: u32::MAX,
            stream_window_bytes: 128 << 10,
            ping_interval: None,
            ping_timeout: Duration::from_secs(20),
            min_ping_interval: Duration::from_secs(5),
            drain_limit: Duration::from_secs(5),
            max_records: u64::MAX,
        }
    }
}

/// Limits the rate of frames that do no useful work for a call. The server reads more slowly
/// instead of disconnecting, because ordinary clients also send bursts of such frames, for example
/// when they cancel all calls.
///
/// Each such frame adds its cost, a duration, to a debt. The debt shrinks by one second per second.
/// Reading pauses while the debt exceeds [`Self::BURST`].
pub(super) struct Throttle {
    paid_at: Instant,
}

impl Throttle {
    /// The cost of a frame that is read and dropped. It allows 100,000 such frames a second.
    pub(super) const CHEAP: Duration = Duration::from_micros(10);
    /// The cost of a frame that needs a reply or wastes a stream. It allows 10,000 a second.
    pub(super) const COSTLY: Duration = Duration::from_micros(100);
    const BURST: Duration = Duration::from_secs(1);

    pub(super) fn new(now: Instant) -> Throttle {
        Throttle { paid_at: now }
    }

    pub(super) fn charge(&mut self, cost: Duration, now: Instant) {
        self.paid_at = self.paid_at.max(now) + cost;
    }

    pub(super) fn paused_until(&self, now: Instant) -> Option<Instant> {
        (self.paid_at > now + Self::BURST).then(|| self.paid_at - Self::BURST)
    }
}

/// grpc-go's rule for a client's pings (LIM-8). A ping that comes too soon is a strike, and
/// the third strike ends the connection. Any response data clears the strikes.
#[derive(Default)]
pub(super) struct PingPolicy {
    strikes: u32,
    last_ping: Option<Instant>,
}

impl PingPolicy {
    /// The minimum interval between pings while no call is open.
    pub(super) const IDLE_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);

    pub(super) fn check(
        &mut self,
        now: Instant,
        min_interval: Duration,
        has_responded: bool,
    ) -> Result<(), Violation> {
        let last_ping = self.last_ping.replace(now);
        if has_responded {
            self.strikes = 0;
        } else if last_ping.is_some_and(|last| now - last < min_interval) {
            self.strikes += 1;
        }
        if self.strikes > 2 {
            // Client libraries look for this text and lower their ping rate.
            return Err(ErrorCode::EnhanceYourCalm.because("too_many_pings"));
        }
        Ok(())
    }
}
