//! Ends a task whose client has stopped reading a large response.
//!
//! hyper does not poll a body while the client reads nothing, so a timer inside the body
//! never fires. The timer is around the task that sends it instead: one stream of HTTP/2,
//! or the whole connection of HTTP/1. Dropping that task resets the stream or closes the
//! connection, and frees the body along with hyper's buffers.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};

use tokio::time::{Instant, Sleep, sleep_until};
use tracing::info;

tokio::task_local! {
    static EXPIRY: Cell<Option<Instant>>;
}

/// Sets when the enclosing [`until_expired`] ends. `None`: never.
pub(super) fn set(expiry: Option<Instant>) {
    // Fails when a body is dropped after its task has ended, and then there is no timer.
    let _ = EXPIRY.try_with(|current| current.set(expiry));
}

/// Runs `task` until it ends or the time that it has [`set`] passes. A task that sets
/// no time needs no timer.
pub(super) async fn until_expired<F: Future>(task: F) -> Option<F::Output> {
    let mut task = pin!(task);
    let mut timer: Option<Pin<Box<Sleep>>> = None;
    let running = poll_fn(|cx| {
        if let Poll::Ready(output) = task.as_mut().poll(cx) {
            return Poll::Ready(Some(output));
        }
        let Some(expiry) = EXPIRY.with(Cell::get) else {
            return Poll::Pending;
        };
        let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(expiry)));
        if timer.deadline() != expiry {
            timer.as_mut().reset(expiry);
        }
        ready!(timer.as_mut().poll(cx));
        info!("dropped a large response that its client did not read in time");
        Poll::Ready(None)
    });
    EXPIRY.scope(Cell::new(None), running).await
}

/// Runs each stream of HTTP/2 under [`until_expired`].
#[derive(Clone)]
pub(super) struct ExpiringExecutor;

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for ExpiringExecutor {
    fn execute(&self, stream: F) {
        tokio::spawn(until_expired(stream));
    }
}
