//! Lets the fast lane's messages share frames while the connection is busy.
//!
//! HTTP/2 sends one frame of each call in turn. A full link would thus carry only one heartbeat for
//! each 16 KB of appends, and the others would queue up for many seconds. So the fast lane's call
//! hands over a chunk only once the connection has written the earlier ones. Meanwhile the messages
//! wait in their lane, and then leave together.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;

/// With only one, the connection would have to wake the call's task after each message.
const MAX_UNSENT_CHUNKS: usize = 2;

/// The connection drops a chunk when it has written it, which returns the permit.
struct UnsentChunk {
    data: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for UnsentChunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Reads `body` only while fewer than [`MAX_UNSENT_CHUNKS`] of its chunks wait in the connection.
pub(super) fn limit_unsent_chunks(body: Body) -> Body {
    let permits = Arc::new(Semaphore::new(MAX_UNSENT_CHUNKS));
    let frames = stream::unfold((body, permits), |(mut body, permits)| async move {
        let permit = permits.clone().acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");

        let frame = body.frame().await?;
        let frame = frame.map(|frame| frame.map_data(|data| with_permit(data, permit)));
        Some((frame, (body, permits)))
    });
    Body::new(StreamBody::new(frames))
}

fn with_permit(data: Bytes, permit: OwnedSemaphorePermit) -> Bytes {
    Bytes::from_owner(UnsentChunk {
        data,
        _permit: permit,
    })
}
