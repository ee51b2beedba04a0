//! One connection to a peer in etcd's protocol: reads the peer's two streams, and sends it our
//! messages. There is one stream for each *lane* (queue of outgoing messages), fast and bulk.
//!
//! The session ends when a stream breaks or stays silent, and the peer is then dialed again.
//!
//! etcd opens and serves streams only for the members in its member list. While that list lacks
//! this member, both sides send their messages as POSTs.

use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use prost::Message as _;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tracing::debug;

use super::codec::{self, StreamDecoder};
use super::link::{full, refusal_text};
use super::releases::TooOld;
use super::{BodyReader, EtcdLink, SILENCE_LIMIT, header};
use crate::cluster::peers::transport::delivery::Delivery;
use crate::cluster::peers::transport::disconnect::{DialFailure, Disconnect};
use crate::cluster::peers::transport::lane::{LaneKind, LaneReceiver};
use crate::cluster::peers::transport::remote::Remote;
use crate::cluster::peers::transport::{LocalMember, PeerGroup};
use crate::net::Url;
use crate::proto::peer::RaftMessage;

/// The pause before asking again for a stream that etcd has refused. etcd uses the same pause.
const STREAM_RETRY: Duration = Duration::from_millis(100);

pub(in crate::cluster::peers::transport) struct EtcdSession {
    local: Arc<LocalMember>,
    to: u64,
    link: Arc<EtcdLink>,
    /// The stream of the fast lane, if the peer has accepted it.
    first: Option<BodyReader>,
}

impl EtcdSession {
    /// Connects, and finds out whether the peer runs stele or etcd.
    pub(in crate::cluster::peers::transport) async fn probe(
        local: &Arc<LocalMember>,
        to: u64,
        url: &Url,
    ) -> Result<EtcdSession, DialFailure> {
        let link = Arc::new(EtcdLink::new(local, to, url.clone()));
        link.connect().await?;
        let probed = timeout(2 * local.settings.election_timeout, link.probe()).await;
        let silent = |_| DialFailure::Final(Disconnect::Failed("a probe timed out".to_owned()));
        probed
            .map_err(silent)?
            .map_err(|status| DialFailure::Protocol(status.into()))?;
        Ok(EtcdSession {
            local: local.clone(),
            to,
            link,
            first: None,
        })
    }

    /// Checks that the peer and this member accept each other. Nothing may be sent before.
    pub(in crate::cluster::peers::transport) async fn open(
        mut self,
    ) -> Result<EtcdSession, Disconnect> {
        self.first = open_stream(&self.local, self.to, &self.link, LaneKind::Fast).await?;
        Ok(self)
    }

    /// Checks that the URL leads to the peer, and not to another member or cluster. The probe
    /// cannot tell, because every member answers it alike.
    ///
    /// Only a request for a stream has its receiver checked, but a new stream would replace the
    /// working one. So this asks for the peer's stream to itself. The peer does not find that
    /// stream, for which etcd logs a warning. Another member refuses the request as misaddressed,
    /// unless it runs etcd and has not heard of the peer yet.
    pub(in crate::cluster::peers::transport) async fn check_identity(
        self,
    ) -> Result<(), Disconnect> {
        let mut request = stream_request(&self.link, LaneKind::Fast, self.to);
        // etcd would take these URLs for those of the stream's reader.
        request.headers_mut().remove(header::PEER_URLS);
        let response = ask_for_stream(&self.link, request).await?;
        let cluster_id = header::id(response.headers(), header::CLUSTER_ID);
        if response.status() == StatusCode::NOT_FOUND
            && cluster_id == Some(self.local.settings.cluster_id)
        {
            return Ok(());
        }
        Err(Disconnect::Failed(refusal_text(response).await))
    }

    pub(in crate::cluster::peers::transport) fn link(&self) -> Arc<EtcdLink> {
        self.link.clone()
    }

    /// Exchanges messages until the connection fails.
    pub(in crate::cluster::peers::transport) async fn run(
        mut self,
        group: &Weak<PeerGroup>,
        remote: &Remote,
        fast: &mut LaneReceiver,
        bulk: &mut LaneReceiver,
    ) -> Disconnect {
        let first = self.first.take();
        let (local, to, link) = (&*self.local, self.to, &*self.link);
        let read = async |kind, mut opened: Option<BodyReader>| loop {
            match opened {
                Some(body) => {
                    let reading = deliver(StreamDecoder::new(kind, body), group.clone(), to);
                    return remote.run_detached(reading).await.into();
                }
                None => {
                    opened = match open_stream(local, to, link, kind).await {
                        Ok(opened) => opened,
                        Err(ended) => return ended,
                    }
                }
            }
            if opened.is_none() {
                sleep(STREAM_RETRY).await;
            }
        };
        tokio::select! {
            ended = read(LaneKind::Fast, first) => ended,
            ended = read(LaneKind::Bulk, None) => ended,
            ended = send(link, LaneKind::Fast, fast, remote) => ended,
            ended = send(link, LaneKind::Bulk, bulk, remote) => ended,
        }
    }
}

/// Asks member `to` for a stream. Returns `None` if it does not know this member yet.
async fn open_stream(
    local: &LocalMember,
    to: u64,
    link: &EtcdLink,
    kind: LaneKind,
) -> Result<Option<BodyReader>, Disconnect> {
    let request = stream_request(link, kind, local.settings.member_id);
    let response = ask_for_stream(link, request).await?;
    let admit = || {
        let admitted = local.releases.admit(to, response.headers());
        admitted.map_err(|TooOld| Disconnect::TooOld)
    };
    match response.status() {
        StatusCode::OK => admit().map(|()| Some(response.into_body())),
        StatusCode::NOT_FOUND => admit().map(|()| None),
        StatusCode::GONE => Err(Disconnect::Removed),
        _ => match header::id(response.headers(), header::CLUSTER_ID) {
            Some(theirs) if theirs != local.settings.cluster_id => {
                Err(Disconnect::OtherCluster(format!("{theirs:x}")))
            }
            _ => Err(Disconnect::Failed(refusal_text(response).await)),
        },
    }
}

/// A request for the stream of the messages to member `reader`.
fn stream_request(link: &EtcdLink, kind: LaneKind, reader: u64) -> Request<Body> {
    let path = format!("/raft/stream/{}/{reader:x}", codec::stream_name(kind));
    link.request(Method::GET, &path, Body::empty())
}

async fn ask_for_stream(
    link: &EtcdLink,
    request: Request<Body>,
) -> Result<Response<BodyReader>, Disconnect> {
    match timeout(SILENCE_LIMIT, link.open(request)).await {
        Ok(response) => Ok(response?),
        Err(_) => Err(Disconnect::Failed(
            "timed out opening a raft stream".to_owned(),
        )),
    }
}

/// Delivers a stream's messages until it ends. The peer ends it when we open the next one.
async fn deliver(mut stream: StreamDecoder, group: Weak<PeerGroup>, from: u64) -> Status {
    let mut delivery = None;
    loop {
        let message = stream.next().await;
        let Some(group) = group.upgrade() else {
            return Status::unavailable("the member is stopping");
        };
        let delivery = delivery.get_or_insert_with(|| Delivery::new(&group, from));
        if let Err(status) = message.and_then(|message| delivery.take_message(&group, message)) {
            group.count_failure(from);
            return status;
        }
    }
}

/// Sends a lane's messages over the stream that the peer has opened, or else as POSTs.
async fn send(
    link: &EtcdLink,
    kind: LaneKind,
    queue: &mut LaneReceiver,
    remote: &Remote,
) -> Disconnect {
    let mut streams = remote.reverse_streams.subscribe();
    loop {
        let stream = streams.borrow_and_update().of_lane(kind);
        if let Some(stream) = stream {
            stream.feed(queue, &remote.metrics.sent_bytes).await;
            // The last messages on that stream may not have arrived.
            remote.report_dropped();
            continue;
        }
        let messages = tokio::select! {
            // This cannot fail, because `remote` owns the sender.
            _ = streams.changed() => continue,
            messages = queue.next_messages() => messages,
        };
        let Some(messages) = messages else {
            return Disconnect::Failed("this member has stopped sending to the peer".to_owned());
        };
        for message in messages {
            if let Err(ended) = post(link, &message, remote).await {
                return ended;
            }
        }
    }
}

/// Sends one message. Each POST waits for the previous one, so the lane keeps its order.
async fn post(link: &EtcdLink, message: &RaftMessage, remote: &Remote) -> Result<(), Disconnect> {
    let encoded = message.encode_to_vec();
    remote.metrics.sent_bytes.inc_by(encoded.len() as u64);
    let posting = link.call(link.request(Method::POST, "/raft", full(encoded)));
    // Limit the wait, because etcd does not answer a proposal while it has no leader.
    let status = match timeout(SILENCE_LIMIT, posting).await {
        Ok(response) => response?.status(),
        Err(_) => StatusCode::REQUEST_TIMEOUT,
    };
    match status {
        StatusCode::NO_CONTENT => {}
        StatusCode::FORBIDDEN => return Err(Disconnect::Removed),
        _ => {
            debug!(member = remote.id, %status, "failed to send a raft message");
            remote.report_dropped();
        }
    }
    Ok(())
}
