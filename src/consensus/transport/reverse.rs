//! The fallback route to a peer: the response streams of the calls that the peer has opened.
//!
//! The peer treats messages on these streams like messages on a connection that we have dialed.

use prometheus::IntCounter;
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::Status;

use super::lane::{LaneKind, LaneReceiver};
use crate::proto::peer::RaftFrame;

/// The response stream of one call. Sending an error ends the call.
#[derive(Clone)]
pub(super) struct ReverseStream(pub(super) mpsc::Sender<Result<RaftFrame, Status>>);

/// The peer's latest call for each lane.
#[derive(Default)]
pub(super) struct ReverseStreams {
    fast: Option<ReverseStream>,
    bulk: Option<ReverseStream>,
}

impl ReverseStreams {
    pub(super) fn set(&mut self, kind: LaneKind, way: ReverseStream) {
        match kind {
            LaneKind::Fast => self.fast = Some(way),
            LaneKind::Bulk => self.bulk = Some(way),
        }
    }

    /// Returns both streams if both are open.
    pub(super) fn open(&self) -> Option<(ReverseStream, ReverseStream)> {
        let is_open = |way: &&ReverseStream| !way.0.is_closed();
        let fast = self.fast.as_ref().filter(is_open)?;
        let bulk = self.bulk.as_ref().filter(is_open)?;
        Some((fast.clone(), bulk.clone()))
    }
}

impl ReverseStream {
    /// Sends a lane's messages until the call ends. Dropping the future loses at most the remaining
    /// pieces of a split message.
    pub(super) async fn feed(&self, queue: &mut LaneReceiver, sent_bytes: &IntCounter) {
        loop {
            // Reserve capacity first, so that cancellation cannot lose a dequeued message.
            let Ok(place) = self.0.reserve().await else {
                return;
            };
            let frames = tokio::select! {
                frames = queue.next() => frames,
                () = self.0.closed() => return,
            };
            let Some(frames) = frames else { return };
            let mut place = Some(place);
            for frame in frames {
                sent_bytes.inc_by(frame.encoded_len() as u64);
                match place.take() {
                    Some(place) => place.send(Ok(frame)),
                    None if self.0.send(Ok(frame)).await.is_err() => return,
                    None => {}
                }
            }
        }
    }
}
