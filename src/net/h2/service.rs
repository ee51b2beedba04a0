//! The interface between a connection and the code that answers its calls.

use std::sync::Arc;
use std::task::Context;

use super::head::Head;
use super::intake::RequestBudget;
use super::stream::Stream;

/// Answers the calls of one connection. All methods run in the connection's task and must
/// return quickly. Tokio's cooperative budget is off there. A panic in `open`, `poll` or `close`
/// ends only that call.
pub trait Service {
    type Call;

    /// Starts a call. Leave costly work to [`Service::poll`], which is skipped if the
    /// client cancels at once.
    fn open(&mut self, head: &Head, stream: &mut Stream<'_>) -> Self::Call;

    /// Advances a call until its response is finished or reset. Runs after `open`, when
    /// request bytes arrive, when the waker is used, at [`Stream::wake_at`], and when the
    /// stream is writable again.
    fn poll(&mut self, call: &mut Self::Call, stream: &mut Stream<'_>, cx: &mut Context<'_>);

    /// Runs once for every call, at its end.
    fn close(&mut self, _call: Self::Call, _end: End) {}

    /// Runs at the end of a *pass*: one round in which the connection reads, polls its calls and
    /// writes. A pass reads all its input before it polls the first call, so no request arrives
    /// between its polls.
    fn end_pass(&mut self) {}

    /// Runs when the connection has refused or reset a call because of a limit.
    fn report_limit(&mut self, _reason: &'static str) {}

    /// The budget that this connection's request data shares with other connections.
    fn request_budget(&self) -> Option<Arc<RequestBudget>> {
        None
    }
}

/// Why a call ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The whole response is in the output buffer, or the service has reset the stream.
    Finished,
    /// [`Service::poll`] has panicked.
    Panicked,
    /// The client reset the stream, or violated the protocol on that stream.
    Cancelled,
    /// The deadline from [`Stream::set_deadline`] has passed.
    Deadline,
    /// The client stopped reading the response, or stopped sending in the middle of a message, and
    /// another call needed the memory.
    Stalled,
    Disconnected,
}
