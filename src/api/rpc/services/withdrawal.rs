//! Lets work outlive its caller, without starting anything new in the caller's name.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::cluster::consensus::{Consensus, ProposalBatch};

/// Runs `work` to its end. Once `caller_left` is cancelled, each of its commands that raft does not
/// have yet is withdrawn, and fails.
pub(super) async fn withdraw_after<F: Future>(
    consensus: Consensus,
    caller_left: CancellationToken,
    work: F,
) -> F::Output {
    let mut work = pin!(work);
    if let Some(output) = caller_left.run_until_cancelled(work.as_mut()).await {
        return output;
    }
    let mut batch = ProposalBatch::new(consensus);
    let mut timer = pin!(sleep_until(Instant::now()));
    poll_fn(|cx| {
        let mut polled = Poll::Pending;
        let timeout = batch.redirect(Instant::now(), || polled = work.as_mut().poll(cx));
        batch.flush();
        // Inside a batch, the work has no timer of its own.
        if let Some(timeout) = timeout {
            timer.as_mut().reset(timeout);
            if timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        polled
    })
    .await
}
