//! On which thread JSON is read and written.
//!
//! Short messages are converted in place. Long ones go to the pool for blocking
//! work, so that the threads that serve calls stay free for other clients.

use std::num::NonZero;
use std::sync::LazyLock;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::failure::Failure;
use super::methods::Method;
use super::{json, writer};

/// From these sizes on, a conversion can take more than a millisecond or two.
const LONG_REQUEST_BYTES: usize = 64 << 10;
const LONG_ANSWER_BYTES: usize = 256 << 10;

/// Long requests are read before any token is checked, so one for each processor at
/// most. Answers need no such limit: the services bound how many there are.
static READERS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, NonZero::get)));

/// A request from its JSON, framed for gRPC.
pub(super) async fn request(method: &'static Method, text: Bytes) -> Result<Bytes, Failure> {
    let is_long = text.len() >= LONG_REQUEST_BYTES;
    let turn = if is_long {
        READERS.acquire().await.ok()
    } else {
        None
    };
    let read = move || {
        // Held by the work, which goes on if the client leaves.
        let _turn = turn;
        json::read(&method.input, &text).map_err(|error| Failure::invalid(error.to_string()))
    };
    run(is_long, read).await
}

/// An answer as JSON, between `before` and `after`.
pub(super) async fn answer(
    method: &'static Method,
    message: Bytes,
    before: &'static str,
    after: &'static str,
) -> Result<Bytes, Failure> {
    let is_long = message.len() >= LONG_ANSWER_BYTES;
    let write = move || {
        // Its bytes in base64 are a third more, its names about as much again.
        let mut text = Vec::with_capacity(before.len() + 2 * message.len() + 64);
        text.extend_from_slice(before.as_bytes());
        writer::write(&method.output, &message, &mut text)
            .map_err(|error| Failure::internal(error.to_string()))?;
        text.extend_from_slice(after.as_bytes());
        Ok(text.into())
    };
    run(is_long, write).await
}

async fn run(
    is_long: bool,
    work: impl FnOnce() -> Result<Bytes, Failure> + Send + 'static,
) -> Result<Bytes, Failure> {
    if !is_long {
        return work();
    }
    let outcome = tokio::task::spawn_blocking(work).await;
    outcome.map_err(|error| Failure::internal(error.to_string()))?
}
