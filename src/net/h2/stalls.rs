//! Decides when a call that its client holds up is reset.
//!
//! A call *stalls* only because of the client, and never while it waits for other calls:
//!
//! - A response stalls if its window stays closed, or if the connection accepts no data at all.
//! - A half-received message stalls if no such message of the connection makes progress.
//!
//! A stalled call is reset only if another call needs its memory. Otherwise it stays open for any
//! time, as in etcd: the client may be busy, or stopped in a debugger.

use tokio::time::Instant;

use super::limits::{NEED_CHECK_INTERVAL, STALL_LIMIT};
use super::output::Output;
use super::stream::{ResponsePhase, StreamState};

pub(in crate::net) const RESPONSE_STALLED: &str =
    "the client has stopped reading a response that holds memory which other calls need";
const REQUEST_STALLED: &str =
    "the client has stopped sending in the middle of a message, and other calls need its memory";

/// Which of a connection's memory other calls are waiting for.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    pub(super) for_responses: bool,
    pub(super) for_requests: bool,
}

/// The call must be reset if `at` has passed. Otherwise it must be checked again then.
pub(super) struct Stall {
    pub(super) at: Instant,
    pub(super) reason: &'static str,
}

pub(super) fn of_response(
    stream: &mut StreamState,
    is_writable: bool,
    output: &Output,
    demand: Demand,
    now: Instant,
) -> Option<Stall> {
    let is_finished = matches!(stream.phase, ResponsePhase::Draining(_));
    if is_writable || (stream.stall_limit.is_none() && !is_finished) {
        stream.blocked_since = None;
        return None;
    }
    let mut since = *stream.blocked_since.get_or_insert(now);
    if stream.send_window > 0 {
        // The response waits for the connection, which other responses may be using.
        since = since.max(output.last_data_at.unwrap_or(since));
    }
    let mut at = since + stream.stall_limit.unwrap_or(STALL_LIMIT);
    let postpones_calls = is_finished && demand.for_responses;
    if at <= now && !postpones_calls {
        match &stream.memory {
            Some(memory) if !memory.is_needed() => at = now + NEED_CHECK_INTERVAL,
            None if stream.stall_limit.is_none() => at = now + STALL_LIMIT,
            _ => {}
        }
    }
    Some(Stall {
        at,
        reason: RESPONSE_STALLED,
    })
}

/// The client chooses which message to continue, so all of them share the clock `last_upload`.
pub(super) fn of_upload(
    stream: &mut StreamState,
    awaits_grant: bool,
    last_upload: &mut Instant,
    demand: Demand,
    now: Instant,
) -> Option<Stall> {
    let is_awaited = stream.wanted_bytes > stream.received.len() && !awaits_grant;
    if is_awaited && !stream.is_upload_idle {
        *last_upload = now;
    }
    stream.is_upload_idle = is_awaited;
    if !is_awaited {
        return None;
    }
    let mut at = *last_upload + STALL_LIMIT;
    if at <= now && !demand.for_requests {
        at = now + STALL_LIMIT;
    }
    Some(Stall {
        at,
        reason: REQUEST_STALLED,
    })
}
