//! Sends messages over the response streams of the calls that a peer has opened.
//!
//! With gRPC this is the fallback route, and the peer handles the messages as if
//! they came over a connection that we dialed. In etcd's protocol it is the usual route.
//! Each peer has two outgoing queues, called lanes, and each lane has its own stream.

use prometheus::IntCounter;
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::Status;

use super::etcd::EtcdStream;
use super::lane::{LaneKind, LaneReceiver};
use crate::proto::peer::RaftFrame;

/// Sending an error ends the call.
type FrameSender = mpsc::Sender<Result<RaftFrame, Status>>;

/// The response stream of one call.
#[derive(Clone)]
pub(super) enum ReverseStream {
    Grpc(FrameSender),
    Etcd(EtcdStream),
}

/// The peer's latest call for each lane.
#[derive(Default)]
pub(super) struct ReverseStreams {
    fast: Option<ReverseStream>,
    bulk: Option<ReverseStream>,
}

impl ReverseStreams {
    pub(super) fn set(&mut self, kind: LaneKind, way: ReverseStream) {
        let before = match kind {
            LaneKind::Fast => self.fast.replace(way),
            LaneKind::Bulk => self.bulk.replace(way),
        };
        // Close the previous stream: etcd opens a new one only after it has given up on the old.
        if let Some(ReverseStream::Etcd(before)) = before {
            before.close();
        }
    }

    /// Returns a lane's stream if it is open.
    pub(super) fn of_lane(&self, kind: LaneKind) -> Option<ReverseStream> {
        let way = match kind {
            LaneKind::Fast => &self.fast,
            LaneKind::Bulk => &self.bulk,
        };
        way.clone().filter(|way| match way {
            ReverseStream::Grpc(frames) => !frames.is_closed(),
            ReverseStream::Etcd(stream) => !stream.is_closed(),
        })
    }

    /// Whether etcd has opened the latest stream for appends.
    pub(super) fn are_of_etcd(&self) -> bool {
        matches!(&self.bulk, Some(ReverseStream::Etcd(stream)) if stream.is_of_etcd)
    }

    /// Returns both streams if both are open.
    pub(super) fn open(&self) -> Option<(ReverseStream, ReverseStream)> {
        self.of_lane(LaneKind::Fast)
            .zip(self.of_lane(LaneKind::Bulk))
    }
}

impl ReverseStream {
    /// Sends a lane's messages until the call ends. Dropping the future loses at most the remaining
    /// pieces of a split message.
    pub(super) async fn feed(&self, queue: &mut LaneReceiver, sent_bytes: &IntCounter) {
        match self {
            ReverseStream::Grpc(call) => feed_call(call, queue, sent_bytes).await,
            ReverseStream::Etcd(stream) => stream.feed(queue, sent_bytes).await,
        }
    }
}

async fn feed_call(call: &FrameSender, queue: &mut LaneReceiver, sent_bytes: &IntCounter) {
    loop {
        // Reserve capacity first, so that cancellation cannot lose a dequeued message.
        let Ok(place) = call.reserve().await else {
            return;
        };
        let frames = tokio::select! {
            frames = queue.next() => frames,
            () = call.closed() => return,
        };
        let Some(frames) = frames else { return };
        let mut place = Some(place);
        for frame in frames {
            sent_bytes.inc_by(frame.encoded_len() as u64);
            match place.take() {
                Some(place) => place.send(Ok(frame)),
                None if call.send(Ok(frame)).await.is_err() => return,
                None => {}
            }
        }
    }
}
