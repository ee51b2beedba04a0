//! Converts one message from or to JSON, and picks the thread for it.
//!
//! Short messages are converted on the calling thread. Long ones go to the blocking pool, so that
//! the serving threads stay free for other clients.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tonic::{Result, Status};

use super::methods::GatewayMethod;
use super::{json, writer};
use crate::limits::tasks;
use crate::proto::codec::{MAX_MESSAGE_BYTES, too_large};
use crate::proto::prefix::{self, PREFIX_BYTES};

/// Converting a message of at least this size can take more than a millisecond or two.
const LONG_REQUEST_BYTES: usize = 64 << 10;
const LONG_RESPONSE_BYTES: usize = 256 << 10;

/// Converts a JSON request to protobuf, preceded by gRPC's message prefix. A long request waits for
/// one of `permits`. Also returns the mistakes in the request.
pub(super) async fn from_json(
    method: &'static GatewayMethod,
    text: Bytes,
    permits: &Arc<Semaphore>,
) -> Result<(Bytes, Vec<String>)> {
    let is_long = text.len() >= LONG_REQUEST_BYTES;
    let permit = if is_long {
        Arc::clone(permits).acquire_owned().await.ok()
    } else {
        None
    };
    let read = move || {
        // Hold the permit inside the closure, which keeps running if the client disconnects.
        let _permit = permit;
        let mut encoded = Vec::with_capacity(PREFIX_BYTES + text.len());
        encoded.resize(PREFIX_BYTES, 0);
        let mistakes = json::read(&method.input, &text, &mut encoded)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (start, message) = encoded.split_at_mut(PREFIX_BYTES);
        if message.len() > MAX_MESSAGE_BYTES {
            return Err(too_large(message.len()));
        }
        start.copy_from_slice(&prefix::encode(false, message.len()));
        Ok((encoded.into(), mistakes))
    };
    run(is_long, read).await
}

/// Converts a response to JSON. A stream's message is wrapped in `result` and ends with a newline.
pub(super) async fn to_json(method: &'static GatewayMethod, message: Bytes) -> Result<Bytes> {
    let is_long = message.len() >= LONG_RESPONSE_BYTES;
    let (before, after) = if method.is_server_streaming {
        (r#"{"result":"#, "}\n")
    } else {
        ("", "")
    };
    let write = move || {
        // Base64 adds a third to the size, and field names add about another third.
        let mut text = Vec::with_capacity(before.len() + 2 * message.len() + 64);
        text.extend_from_slice(before.as_bytes());
        writer::write(&method.output, &message, writer::Style::Gateway, &mut text)
            .map_err(|error| Status::internal(error.to_string()))?;
        text.extend_from_slice(after.as_bytes());
        Ok(text.into())
    };
    run(is_long, write).await
}

async fn run<T: Send + 'static>(
    is_long: bool,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    if !is_long {
        return work();
    }
    let outcome = tasks::spawn_blocking(work).await;
    outcome.map_err(|error| Status::internal(error.to_string()))?
}
