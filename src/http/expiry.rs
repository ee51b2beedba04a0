//! Ends a task whose client has stopped reading a large response.
//!
//! hyper does not poll a body while the client reads nothing, so a timer inside the body
//! never fires. The timer is around the task that sends it instead: one stream of HTTP/2,
//! or the whole connection of HTTP/1. Dropping that task resets the stream or closes the
//! connection, and frees the body along with hyper's buffers.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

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
pub(super) fn until_expired<F: Future>(task: F) -> impl Future<Output = Option<F::Output>> {
    EXPIRY.scope(Cell::new(None), Expiring { task, timer: None })
}

pin_project_lite::pin_project! {
    /// An `async fn` would reserve room for the task twice, in every call.
    struct Expiring<F> {
        #[pin]
        task: F,
        timer: Option<Pin<Box<Sleep>>>,
    }
}

impl<F: Future> Future for Expiring<F> {
    type Output = Option<F::Output>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(output) = this.task.poll(cx) {
            return Poll::Ready(Some(output));
        }
        let Some(expiry) = EXPIRY.with(Cell::get) else {
            return Poll::Pending;
        };
        let timer = this
            .timer
            .get_or_insert_with(|| Box::pin(sleep_until(expiry)));
        if timer.deadline() != expiry {
            timer.as_mut().reset(expiry);
        }
        ready!(timer.as_mut().poll(cx));
        info!("dropped a large response that its client did not read in time");
        Poll::Ready(None)
    }
}

/// Runs each stream of HTTP/2 under [`until_expired`].
#[derive(Clone)]
pub(super) struct ExpiringExecutor;

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for ExpiringExecutor {
    fn execute(&self, stream: F) {
        tokio::spawn(until_expired(stream));
    }
}
