//! An HTTP/2 server for many small calls (RFC 9113). It knows neither gRPC nor etcd.
//!
//! A connection is one task, and its calls are values inside that task. The task works in *passes*:
//! it reads the socket, handles all complete frames, polls every call that is ready, and writes all
//! responses at once.
//!
//! ```text
//! connection   the task: socket, timer, stop
//! session      the protocol without I/O: what each frame of the client means
//! calls        the open calls: which one runs next, their memory and their timers
//! intake       slows down a client whose requests use too much memory
//! stalls       when a call that its client holds up is reset
//! stream       one request and its response, with flow control
//! output       the frames that wait for the socket
//! service      the trait that answers calls; exchange adapts tower services to it
//! limits       everything that bounds a client
//! ```

mod calls;
mod connection;
mod exchange;
mod frame;
mod head;
mod hpack;
mod huffman;
mod intake;
mod limits;
mod output;
mod service;
mod session;
mod stalls;
mod stream;
mod wakes;

pub use connection::{ConnectionError, serve};
pub use exchange::Exchange;
pub(crate) use exchange::ResponseTimers;
pub use frame::{ErrorCode, PREFACE, Violation};
pub use head::Head;
pub use hpack::HeaderDecoder;
pub use intake::RequestBudget;
pub(crate) use limits::CallMemory;
pub(super) use limits::{CONNECTION_WINDOW_BYTES, NEED_CHECK_INTERVAL, PEER_WINDOW_BYTES};
pub use limits::{Limits, STALL_LIMIT};
pub(crate) use limits::{MAX_HEADER_BYTES, TLS_RECORD_BYTES};
pub use service::{End, Service};
pub use session::Session;
pub(super) use stalls::RESPONSE_STALLED;
pub(crate) use stream::HeldMemory;
pub use stream::Stream;
