//! A stream that a peer has opened in etcd's protocol. We write our messages to its response.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use prometheus::IntCounter;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use super::{SILENCE_LIMIT, codec};
use crate::cluster::peers::transport::lane::{LaneKind, LaneReceiver};

/// A third of `SILENCE_LIMIT`, as in etcd, so the reader can miss two heartbeats before it gives
/// up.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(SILENCE_LIMIT.as_millis() as u64 / 3);

/// The sending end of a stream. Clones write to the same stream.
#[derive(Clone)]
pub(in crate::cluster::peers::transport) struct EtcdStream {
    kind: LaneKind,
    /// False if the peer runs stele, and only uses etcd's protocol.
    pub(in crate::cluster::peers::transport) is_of_etcd: bool,
    chunks: mpsc::Sender<Bytes>,
    closed: CancellationToken,
}

impl EtcdStream {
    /// Returns a stream and the response body that it writes to. The body sends heartbeats by
    /// itself, and ends when `closing` is cancelled.
    pub(super) fn open(
        kind: LaneKind,
        is_of_etcd: bool,
        closing: &CancellationToken,
    ) -> (EtcdStream, Body) {
        // Buffer one chunk while another is being sent.
        let (chunks, receiver) = mpsc::channel(1);
        let closed = closing.child_token();
        let mut heartbeats = interval(HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The guard closes the stream when the connection drops the body.
        let state = (receiver, heartbeats, closed.clone().drop_guard());
        let frames = futures_util::stream::unfold(
            (state, closed.clone()),
            move |(mut state, closed)| async move {
                let (receiver, heartbeats, _guard) = &mut state;
                // The order matters: a chunk that has left its lane is sent before the stream ends.
                let chunk = tokio::select! {
                    biased;
                    chunk = receiver.recv() => chunk?,
                    _ = heartbeats.tick() => codec::heartbeat(kind),
                    () = closed.cancelled() => return None,
                };
                Some((Ok::<_, Infallible>(Frame::data(chunk)), (state, closed)))
            },
        );
        (
            EtcdStream {
                kind,
                is_of_etcd,
                chunks,
                closed,
            },
            Body::new(StreamBody::new(frames)),
        )
    }

    pub(in crate::cluster::peers::transport) fn close(&self) {
        self.closed.cancel();
    }

    pub(in crate::cluster::peers::transport) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    /// Sends the messages from `queue` until the stream is closed. Cancel safe.
    pub(in crate::cluster::peers::transport) async fn feed(
        &self,
        queue: &mut LaneReceiver,
        sent_bytes: &IntCounter,
    ) {
        let feeding = async {
            while let Ok(place) = self.chunks.reserve().await
                && let Some(messages) = queue.next_messages().await
            {
                let chunk = codec::encode(self.kind, &messages);
                sent_bytes.inc_by(chunk.len() as u64);
                place.send(chunk);
            }
        };
        self.closed.run_until_cancelled(feeding).await;
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    /// The peer opens a new stream while a forwarded proposal waits in the old one.
    #[tokio::test]
    async fn a_chunk_that_was_taken_is_sent_before_the_stream_ends() {
        // An unordered `select!` would pick its branch at random.
        for _ in 0..100 {
            let (stream, body) = EtcdStream::open(LaneKind::Bulk, true, &CancellationToken::new());
            stream.chunks.send("proposal".into()).await.unwrap();
            stream.close();

            let sent = body.collect().await.unwrap().to_bytes();
            assert!(sent.starts_with(b"proposal"), "{sent:?}");
        }
    }
}
