//! The task that connects to one peer and sends the messages in its two *lanes* (queues): the fast
//! lane for heartbeats and votes, and the bulk lane for appends and proposals.
//!
//! Messages normally go over our own connection (`dialing`), with one gRPC call per lane. Dialing
//! fails if we have no working URL for the peer, or if it refuses our source address. Messages then
//! go back over the calls that the peer has opened (`reverse`). In etcd's protocol,
//! `etcd/session` handles the connection.
//!
//! **The bulk lane leaves a working route only when the peer has acknowledged all its entries.**
//! Later appends would overtake those on the old route. The peer would reject them, and raft would
//! send everything again. Only the wait for a better connection of our own has a time limit.
//!
//! If neither side has a connection to the other, messages are dropped: they would go stale, and
//! raft resends the important ones. Messages in flight on a broken connection are never resent, so
//! none arrives twice.

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::StreamBody;
use prometheus::IntCounter;
use prost::Message as _;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Request, Status};
use tower::ServiceExt as _;

use super::delivery::take_all;
use super::dialing::{Dialing, PeerConnection, drive};
use super::disconnect::Disconnect;
use super::lane::{LaneKind, LaneReceiver, MAX_FRAME_BYTES, lane};
use super::remote::{OwnLink, PeerLink, Remote};
use super::reverse::ReverseStream;
use super::{PeerGroup, handshake};
use crate::limits::tasks;
use crate::net::Url;
use crate::proto::peer::RaftFrame;
use crate::proto::peer::peer_client::PeerClient;
use crate::proto::prefix::{self, PREFIX_BYTES};

/// How long a better connection waits for the acknowledgements. They may never be complete under steady
/// writes, or after a change of the leader, and an operator may want to retire the old URL.
const MAX_REPLACEMENT_DELAY: Duration = Duration::from_secs(if cfg!(test) { 5 } else { 30 });

/// Starts the task, which runs until the peer is closed. The task holds only a weak reference to
/// `group`.
pub(super) fn start(group: &Arc<PeerGroup>, id: u64, urls: Vec<Url>) -> Arc<Remote> {
    let local = &group.local;
    let (fast, fast_queue) = lane();
    let (bulk, bulk_queue) = lane();
    let remote = Arc::new(Remote::new(local, id, urls, [fast, bulk]));
    let dialing = Dialing::new(local.clone(), remote.clone());
    let (group, peer) = (Arc::downgrade(group), remote.clone());
    tasks::spawn_on(&local.runtime, async move {
        let mut lanes = [fast_queue, bulk_queue];
        let sending = keep_sending(&group, &peer, dialing, &mut lanes);
        peer.closing.run_until_cancelled(sending).await;
        peer.set_lost(&mut lanes);
        peer.metrics.dial_failing.set(0);
    });
    remote
}

async fn keep_sending(
    group: &Weak<PeerGroup>,
    remote: &Remote,
    mut dialing: Dialing,
    lanes: &mut [LaneReceiver; 2],
) -> Infallible {
    let mut replacement = None;
    loop {
        let mut old_way = None;
        let (url, connection) = match replacement.take() {
            Some(better) => better,
            None => {
                let dialed = tokio::select! {
                    dialed = dialing.connect() => dialed,
                    never = send_back(remote, lanes) => match never {},
                };
                old_way = remote.reverse_streams.borrow().of_lane(LaneKind::Bulk);
                dialed
            }
        };
        dialing.established(&url, &connection);
        let began = Instant::now();
        let own = match &connection {
            PeerConnection::Stele { fast, .. } => OwnLink::Stele(fast.link.clone()),
            PeerConnection::Etcd(session) => OwnLink::Etcd(session.link()),
        };
        remote.set_live(Some((url.clone(), own.clone())));

        let replacing = async {
            let better = dialing.replacement(&url, &own).await;
            // After the timeout, raft sends the unacknowledged entries again.
            let _ = timeout(MAX_REPLACEMENT_DELAY, remote.bulk.all_acknowledged()).await;
            better
        };
        let ended = tokio::select! {
            ended = send_over(connection, old_way, lanes, group, remote) => ended,
            status = dialing.keep_pinging(&url, &own) => status.into(),
            // The peer stays reachable, and its queued messages take the new connection.
            better = replacing => {
                replacement = Some(better);
                continue;
            }
        };
        remote.set_lost(lanes);
        dialing.ended(&url, ended, began.elapsed());
    }
}

/// Sends messages over our own connection until it fails. `old_way` is the peer's call on which
/// appends may have gone back so far.
async fn send_over(
    connection: PeerConnection,
    old_way: Option<ReverseStream>,
    [fast_queue, bulk_queue]: &mut [LaneReceiver; 2],
    group: &Weak<PeerGroup>,
    remote: &Remote,
) -> Disconnect {
    let (mut fast, mut bulk) = match connection {
        PeerConnection::Stele { fast, bulk } => (fast, bulk),
        // This protocol stays on the peer's streams for as long as they are open.
        PeerConnection::Etcd(session) => {
            return session.run(group, remote, fast_queue, bulk_queue).await;
        }
    };
    let sending_fast = send_lane(&fast.link, LaneKind::Fast, fast_queue, group, remote);
    let sending_bulk = async {
        if let Some(way) = old_way {
            tokio::select! {
                biased;
                () = remote.bulk.all_acknowledged() => {}
                // The last messages on that call may not have arrived.
                () = way.feed(bulk_queue, &remote.metrics.sent_bytes) => remote.report_dropped(),
            }
        }
        send_lane(&bulk.link, LaneKind::Bulk, bulk_queue, group, remote).await
    };
    tokio::select! {
        ended = drive(&mut fast.driver) => ended,
        ended = drive(&mut bulk.driver) => ended,
        status = sending_fast => status.into(),
        status = sending_bulk => status.into(),
    }
}

/// Sends messages over the calls that the peer has opened, whenever there are such calls.
async fn send_back(remote: &Remote, lanes: &mut [LaneReceiver; 2]) -> Infallible {
    let mut ways = remote.reverse_streams.subscribe();
    loop {
        // Require both lanes. With heartbeats alone, a follower would look healthy but get no
        // entries.
        let Some((fast_way, bulk_way)) = ways.borrow_and_update().open() else {
            // This cannot fail, because `remote` owns the sender.
            let _ = ways.changed().await;
            continue;
        };
        remote.set_live(None);
        let sent_bytes = &remote.metrics.sent_bytes;
        let [fast, bulk] = lanes;
        tokio::select! {
            () = fast_way.feed(fast, sent_bytes) => {}
            () = bulk_way.feed(bulk, sent_bytes) => {}
        }
        remote.set_lost(lanes);
    }
}

/// Opens a lane's call, sends its messages, and returns why the call ended. A peer that cannot dial
/// us sends its messages back over this call, and they are delivered here too.
///
/// Dropping the future returns the lane to its owner. The call continues until the peer has read
/// the messages in flight.
async fn send_lane(
    link: &PeerLink,
    kind: LaneKind,
    queue: &mut LaneReceiver,
    group: &Weak<PeerGroup>,
    remote: &Remote,
) -> Status {
    // The request's body reads the lane itself, so a message does not wake this task.
    let (_loan, frames) = queue.lend();
    let sent_bytes = remote.metrics.sent_bytes.clone();
    let chunks = frames.map(move |frame| Ok::<_, Infallible>(encode(&frame, &sent_bytes)));
    let mut body = Some(Body::new(StreamBody::new(chunks)));

    // tonic makes the call, but its encoder takes twice the instructions for a small message.
    let link = link.clone().map_request(move |call: http::Request<Body>| {
        call.map(|_empty| body.take().expect("this client makes one call"))
    });
    let mut request = Request::new(stream::empty());
    handshake::set_lane(request.metadata_mut(), kind);
    let mut client = PeerClient::new(link).max_decoding_message_size(MAX_FRAME_BYTES);
    let group = group.clone();
    let peer_id = remote.id;
    let calling = async move {
        match client.raft(request).await {
            Ok(answers) => take_all(&group, peer_id, answers.into_inner()).await,
            Err(status) => status,
        }
    };
    remote.run_detached(calling).await
}

/// Encodes an uncompressed gRPC message.
fn encode(frame: &RaftFrame, sent_bytes: &IntCounter) -> Frame<Bytes> {
    let length = frame.encoded_len();
    sent_bytes.inc_by(length as u64);

    let mut chunk = Vec::with_capacity(PREFIX_BYTES + length);
    chunk.extend_from_slice(&prefix::encode(false, length));
    frame.encode_raw(&mut chunk);
    Frame::data(chunk.into())
}
