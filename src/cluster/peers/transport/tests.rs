//! Tests of the transport over loopback, Unix sockets, TLS and a proxy that can stall.
//!
//! Each peer has two outgoing queues, or *lanes*. Appends and proposals use the bulk lane, and
//! time-critical messages such as heartbeats use the fast lane.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use axum::extract::Path;
use axum::response::IntoResponse as _;
use futures_util::future::join_all;
use futures_util::{FutureExt as _, StreamExt as _};
use http::HeaderMap;
use prost::Message as _;
use protobuf::Message as _;
use raft::eraftpb::MessageType::*;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair as RcgenKey,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::IntervalStream;
use tonic::{Code, Status};

use super::remote::OwnLink;
use super::*;
use crate::cluster::consensus::DriveEvent;
use crate::cluster::consensus::tests::fixture::{
    NoSnapshots, member_of, message, until, wait_for, with_entry,
};
use crate::cluster::consensus::{Events, inbox};
use crate::net::listener::{self, Listener, PortServices, SocketOptions};
use crate::net::tls::{self, ClientAuth, KeyPair, Trust, Version};
use crate::proto::etcdserverpb::{
    HashKvResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, Member,
};
use crate::proto::peer::{PingRequest, RaftFrame, RaftMessage, VersionResponse};

const CLUSTER: u64 = 0xc1;

const LOOPBACK: &str = "http://127.0.0.1:0";

/// A mock that puts its member id into its responses.
struct Calls {
    member_id: u64,
}

#[tonic::async_trait]
impl PeerCalls for Calls {
    async fn require_root(&self, _: Option<&[u8]>) -> Result<(), Status> {
        Ok(())
    }

    async fn hash_of_keys(&self, revision: i64) -> Result<HashKvResponse, Status> {
        self.hash_kv(revision).await
    }

    async fn hash_in_background(&self, revision: i64) -> Result<HashKvResponse, Status> {
        self.hash_of_keys(revision).await
    }

    async fn lease_keep_alive(&self, id: i64) -> Result<i64, Status> {
        match id {
            0 => Err(Status::not_found("etcdserver: requested lease not found")),
            id => Ok(id + 1),
        }
    }

    async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        Ok(LeaseTimeToLiveResponse {
            id: request.id,
            // Exceeds tonic's default message limit.
            keys: vec![vec![b'k'; 1 << 20].into(); 5],
            ..LeaseTimeToLiveResponse::default()
        })
    }

    async fn member_promote(&self, id: u64) -> Result<Vec<Member>, Status> {
        Ok(vec![member_of(id)])
    }

    async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Status> {
        Ok(HashKvResponse {
            hash: self.member_id as u32,
            hash_revision: revision,
            ..HashKvResponse::default()
        })
    }

    fn applied_index(&self) -> u64 {
        0
    }

    fn is_downgrading(&self) -> bool {
        false
    }

    fn version(&self) -> VersionResponse {
        VersionResponse {
            server: "3.7.3".to_owned(),
            cluster: "3.7.0".to_owned(),
        }
    }
}

/// A member's transport and listener, without raft.
struct Endpoint {
    transport: PeerTransport,
    events: Events,
    url: String,
    shutdown: CancellationToken,
    serving: JoinHandle<()>,
}

fn settings(id: u64) -> TransportSettings {
    TransportSettings {
        cluster_id: CLUSTER,
        member_id: id,
        peer_urls: Vec::new(),
        election_timeout: Duration::from_secs(2),
        tls: None,
        local_address: None,
    }
}

fn start(id: u64) -> Endpoint {
    Endpoint::start(settings(id), LOOPBACK, None)
}

fn bind(url: &str) -> (Listener, String) {
    let url: Url = url.parse().unwrap();
    let socket = Listener::bind(&url, &SocketOptions::default()).unwrap();
    let url = match socket.local_addr() {
        Some(address) if url.scheme().is_tls() => format!("https://localhost:{}", address.port()),
        Some(address) => format!("http://{address}"),
        None => url.to_string(),
    };
    (socket, url)
}

fn serve(
    peers: &Peers,
    socket: Listener,
    tls: Option<tls::ServerTls>,
    shutdown: &CancellationToken,
) -> JoinHandle<()> {
    let member_id = peers.group.local.settings.member_id;
    let (grpc, for_etcd) = peers.routes(Arc::new(Calls { member_id }), Arc::new(NoSnapshots));
    let members = format!(r#"[{{"id":{member_id}}}]"#);
    let members = async || ([("x-etcd-cluster-id", format!("{CLUSTER:x}"))], members);
    let for_etcd = tower::ServiceExt::map_request(for_etcd, |request: axum::extract::Request| {
        request.map(tonic::body::Body::new)
    });
    let routes = axum::Router::new()
        .route("/members", axum::routing::get(members))
        .fallback_service(for_etcd);
    tokio::spawn(listener::serve(
        vec![socket],
        PortServices::new(grpc.into_axum_router(), routes),
        tls,
        listener::PortSettings::for_peers(Duration::from_secs(2)),
        shutdown.clone(),
    ))
}

/// Reserves a port that refuses connections for as long as the returned socket exists.
fn closed_port() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    (socket, url)
}

fn peer(id: u64, url: &str) -> Peer {
    let urls = vec![url.to_owned()];
    Peer { id, urls }
}

impl Endpoint {
    fn start(mut settings: TransportSettings, url: &str, tls: Option<tls::ServerTls>) -> Endpoint {
        let (socket, url) = bind(url);
        settings.peer_urls = vec![url.clone()];
        let (inbox, events) = inbox();
        let transport =
            PeerTransport::new(settings, inbox, Box::new(NoSnapshots), Handle::current());
        let shutdown = CancellationToken::new();
        let serving = serve(&transport.peers(), socket, tls, &shutdown);
        Endpoint {
            transport,
            events,
            url,
            shutdown,
            serving,
        }
    }

    async fn stop(&mut self) {
        self.transport.peers().close();
        self.shutdown.cancel();
        (&mut self.serving).await.unwrap();
    }

    fn peer(&self) -> Peer {
        peer(self.transport.group.local.settings.member_id, &self.url)
    }

    /// Makes `peer` the only peer, and waits for a connection to it.
    async fn connect(&mut self, peer: Peer) {
        let id = peer.id;
        self.transport.set_peers(&[peer], &[]);
        self.connected(id).await;
    }

    fn send(&mut self, message: Message) {
        self.transport.send(vec![message]);
    }

    /// Waits for the next message and skips other events.
    async fn receive(&self) -> Message {
        wait_for("a message", || match self.events.next() {
            Some(DriveEvent::Received(received)) => Some(received.take()),
            _ => None,
        })
        .await
    }

    /// Sends a message to `other`, and checks that no other message arrives before it.
    async fn assert_reaches(&mut self, other: &Endpoint) {
        let sent = append(self.peer().id, other.peer().id, 77, 10);
        self.send(sent.clone());
        assert_eq!(other.receive().await, sent);
    }

    /// Receives appends and heartbeats. The indexes of each kind must count up from 0.
    async fn receive_in_order(&self, appends: u64, heartbeats: u64) {
        let mut next = [0, 0];
        while next != [appends, heartbeats] {
            let message = self.receive().await;
            let lane = usize::from(message.msg_type == MsgHeartbeat);
            assert_eq!(message.index, next[lane], "{:?}", message.msg_type);
            next[lane] += 1;
        }
    }

    async fn told_unreachable(&self, id: u64) {
        let is_report = |event| matches!(event, DriveEvent::Unreachable(peer) if peer == id);
        let is_told = || self.events.next().is_some_and(is_report);
        until("a report of an unreachable peer", is_told).await;
    }

    /// Whether this endpoint has its own connection to the peer.
    fn has_connection(&self, id: u64) -> bool {
        let remote = self.transport.group.remote(id);
        remote.is_some_and(|remote| remote.link().is_some())
    }

    async fn connected(&self, id: u64) {
        until("a connection", || self.has_connection(id)).await;
    }

    /// Whether the peer is reachable over its connection or ours.
    fn has_route(&self, id: u64) -> bool {
        self.transport.peers().connected_for(id).is_some()
    }
}

/// Starts two members that are connected to each other.
async fn pair() -> (Endpoint, Endpoint) {
    let (mut one, mut two) = (start(1), start(2));
    one.connect(two.peer()).await;
    two.connect(one.peer()).await;
    (one, two)
}

/// Connects two new members, with the ids 1 and `id`, through a proxy.
async fn proxied_pair(id: u64, election_timeout: Duration) -> (Endpoint, Endpoint, Proxy) {
    let mut settings = settings(1);
    settings.election_timeout = election_timeout;
    let (mut one, other) = (Endpoint::start(settings, LOOPBACK, None), start(id));
    let proxy = Proxy::start(&other.url).await;
    one.connect(peer(id, &proxy.url)).await;
    (one, other, proxy)
}

/// An append with one entry of the given size.
fn append(from: u64, to: u64, index: u64, bytes: usize) -> Message {
    let data = vec![index as u8; bytes];
    with_entry(message(MsgAppend, from, to, index), data)
}

#[tokio::test]
async fn messages_of_a_lane_arrive_once_and_in_order() {
    let (mut one, two) = pair().await;
    // All these messages fit in the inbox.
    for index in 0..2000 {
        let beat = message(MsgHeartbeat, 1, 2, index);
        one.transport.send(vec![append(1, 2, index, 100), beat]);
    }
    two.receive_in_order(2000, 2000).await;
}

#[tokio::test]
async fn a_connection_measures_its_round_trip() {
    // All tests share the metrics, and no other has this id.
    let mut one = start(1);
    let other = start(0x7e57);
    one.connect(other.peer()).await;
    let round_trips =
        crate::metrics::NETWORK_PEER_ROUND_TRIP_TIME_SECONDS.with_label_values(&["7e57"]);
    until("a measurement", || round_trips.get_sample_count() > 0).await;
}

#[tokio::test]
async fn a_message_larger_than_any_frame_arrives_whole() {
    let (mut one, two) = pair().await;
    // The third message is just small enough not to be split.
    let sizes = [(1, 10), (2, 9 << 20), (3, (2 << 20) - 100), (4, 10)];
    let messages = sizes.map(|(index, bytes)| append(1, 2, index, bytes));
    one.transport.send(messages.to_vec());
    for sent in messages {
        assert!(two.receive().await == sent, "message {}", sent.index);
    }
}

#[tokio::test]
async fn a_forwarded_proposal_or_read_keeps_its_original_sender() {
    let (mut one, mut two) = pair().await;
    let three = start(3);
    two.transport.set_peers(&[one.peer(), three.peer()], &[]);
    for kind in [MsgPropose, MsgReadIndex] {
        one.send(with_entry(message(kind, 3, 2, 0), "x"));
        let heard = two.receive().await;
        assert_eq!((heard.msg_type, heard.from), (kind, 3));
    }
    // Member 4 is unknown. Its message is dropped, but the connection stays open.
    one.send(with_entry(message(MsgPropose, 4, 2, 7), "x"));
    one.send(with_entry(message(MsgPropose, 3, 2, 8), "x"));
    assert_eq!(two.receive().await.index, 8);
    // Other message types must not be forwarded.
    one.send(message(MsgAppendResponse, 3, 2, 9));
    one.told_unreachable(2).await;
}

/// Dialing fails if the peer refuses our address, or if we have the wrong URL for it.
#[tokio::test]
async fn a_peer_that_cannot_be_dialed_is_answered_over_its_own_calls() {
    let (mut one, mut two) = (start(1), start(2));
    let (_socket, closed) = closed_port();
    one.transport.set_peers(&[peer(2, &closed)], &[]);
    two.transport.set_peers(&[one.peer()], &[]);
    until("a route", || one.has_route(2)).await;
    for index in 0..500 {
        one.send(message(MsgHeartbeat, 1, 2, index));
        one.send(append(1, 2, index, 1000));
    }
    one.send(append(1, 2, 500, 9 << 20));
    two.receive_in_order(501, 500).await;
    two.send(message(MsgHeartbeatResponse, 2, 1, 7));
    assert_eq!(one.receive().await.index, 7);
    // The peer restarts.
    two.stop().await;
    until("the loss of the route", || !one.has_route(2)).await;
    let mut two = start(2);
    two.transport.set_peers(&[one.peer()], &[]);
    until("a route", || one.has_route(2)).await;
    one.assert_reaches(&two).await;
    // With the right URL, the peer is dialed directly.
    one.connect(two.peer()).await;
    one.assert_reaches(&two).await;
}

#[tokio::test]
async fn a_restarted_member_is_dialed_again() {
    let (mut one, mut old) = pair().await;
    old.stop().await;
    one.told_unreachable(2).await;
    until("the loss of the route", || !one.has_route(2)).await;
    one.send(append(1, 2, 1, 10));
    one.told_unreachable(2).await;

    let two = Endpoint::start(settings(2), &old.url, None);
    one.connected(2).await;
    // The message sent while member 2 was down reaches neither its old endpoint nor its new one.
    one.assert_reaches(&two).await;
    let mut events = std::iter::from_fn(|| old.events.next());
    assert!(events.all(|event| !matches!(event, DriveEvent::Received(_))));
}

#[tokio::test]
async fn another_cluster_and_another_member_are_refused() {
    let two = start(2);
    let other_cluster =
        "cluster ID mismatch: the caller is in cluster c2, and this member is in cluster c1";
    let other_member = "member ID mismatch: the call is for member 3, but this is member 2";
    for (cluster_id, to, reason) in [(0xc2, 2, other_cluster), (CLUSTER, 3, other_member)] {
        let mut settings = settings(1);
        settings.cluster_id = cluster_id;
        let mut one = Endpoint::start(settings, LOOPBACK, None);
        one.transport.set_peers(&[peer(to, &two.url)], &[]);
        assert_eq!(refusal(&one, to).await.message(), reason);
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(!one.has_route(to));
        one.send(append(1, to, 1, 10));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(two.events.next().is_none());
}

/// Calls the member with id `to` on a new connection and returns the refusal.
async fn refusal(from: &Endpoint, to: u64) -> Status {
    let mut client = from.transport.peers().snapshot_client(to).await.unwrap();
    let frames = tokio_stream::iter([RaftFrame::default()]);
    let raft = client.raft(frames).await.unwrap_err();
    let ping = client.ping(PingRequest {}).await.unwrap_err();
    assert_eq!(raft.code(), Code::FailedPrecondition);
    assert_eq!(raft.message(), ping.message());
    ping
}

#[tokio::test]
async fn a_removed_member_is_told_so() {
    let (mut one, mut two) = pair().await;
    let peers = one.transport.peers();
    two.transport.set_peers(&[], &[1]);
    // The member learns of its removal as soon as it sends a message.
    let is_told = || {
        one.send(message(MsgRequestPreVote, 1, 2, 1));
        peers.removed().now_or_never()
    };
    wait_for("the removal", is_told).await;
    let told = refusal(&one, 2).await;
    assert_eq!(told.message(), "member 1 has been removed from the cluster");
}

/// All members have been replaced, and one starts on its old data.
#[tokio::test]
async fn a_removed_member_is_told_so_by_a_peer_with_a_new_id() {
    let mut one = start(1);
    let mut successor = start(5);
    successor.transport.set_peers(&[], &[1, 2]);
    one.transport.set_peers(&[peer(2, &successor.url)], &[]);
    let peers = one.transport.peers();
    let is_told = || {
        one.send(message(MsgRequestPreVote, 1, 2, 1));
        peers.removed().now_or_never()
    };
    wait_for("the removal", is_told).await;
}

/// A restore can repeat the first ids of a cluster that still runs, and that has no history id.
#[tokio::test]
async fn a_restored_member_is_not_removed_by_a_peer_without_a_history_id() {
    // The peer has kept its first id, or has been replaced too.
    for old_id in [2, 5] {
        let mut restored = start(1);
        restored.transport.set_history_id(7.into());
        let mut old = start(old_id);
        old.transport.set_peers(&[], &[1]);
        restored.transport.set_peers(&[peer(2, &old.url)], &[]);
        let told = refusal(&restored, 2).await;
        let reason = "member 1 has another history than this member, in which it was removed";
        assert_eq!(told.message(), reason);
    }
}

/// A member that replays etcd's log has old member lists, which may lack its leader.
#[tokio::test]
async fn a_peer_that_is_missing_from_the_list_is_not_taken_for_removed() {
    let (mut one, mut two) = pair().await;
    two.transport.set_peers(&[], &[7]);
    one.assert_reaches(&two).await;
    two.assert_reaches(&one).await;
}

/// These requests imitate etcd's. The tests in `tests/mixed` use a real etcd.
#[tokio::test]
async fn etcds_requests_get_etcds_answers() {
    let mut two = start(2);
    two.transport.set_peers(&[], &[5]);
    let address = two.url.strip_prefix("http://").unwrap().to_owned();
    let ask = async |request: &str, headers: &str, body: &[u8]| {
        let mut stream = TcpStream::connect(&address).await.unwrap();
        let head = format!(
            "{request} HTTP/1.1\r\nconnection: close\r\ncontent-length: {}\r\n{headers}\r\n",
            body.len()
        );
        stream
            .write_all(&[head.as_bytes(), body].concat())
            .await
            .unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.unwrap();
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        format!("{} {}", &head[9..12], body.trim_end())
    };
    let of_cluster = "X-Etcd-Cluster-ID: c1\r\n";
    let (from_one, from_removed) = (
        "X-Etcd-Cluster-ID: c1\r\nX-Server-From: 1\r\n",
        "X-Etcd-Cluster-ID: c1\r\nX-Server-From: 5\r\n",
    );
    let heartbeat = wire::to_wire(message(MsgHeartbeat, 1, 2, 0)).encode_to_vec();
    let misdirected = wire::to_wire(message(MsgHeartbeat, 1, 3, 0)).encode_to_vec();
    let too_old = "X-Etcd-Cluster-ID: c1\r\nX-Server-From: 1\r\nX-Server-Version: 3.4.23\r\n";
    let incompatible = "412 incompatible version";
    let cases: [(&str, &str, &[u8], &str); 18] = [
        ("GET /raft/stream/message/1", too_old, b"", incompatible),
        ("POST /raft", too_old, &heartbeat, incompatible),
        ("POST /raft/snapshot", too_old, b"", incompatible),
        (
            "POST /stele/stele.peer.Peer/Raft",
            "",
            b"",
            "404 404 page not found",
        ),
        (
            "GET /raft/stream/message/1",
            "X-Etcd-Cluster-ID: c2\r\n",
            b"",
            "412 cluster ID mismatch",
        ),
        (
            "GET /raft/stream/message/1",
            "X-Etcd-Cluster-ID: c1\r\nX-Raft-To: 3\r\n",
            b"",
            "412 to field mismatch",
        ),
        (
            "GET /raft/stream/message/1",
            of_cluster,
            b"",
            "404 error sender not found",
        ),
        (
            "GET /raft/stream/msgapp/5",
            of_cluster,
            b"",
            "410 removed member",
        ),
        (
            "GET /raft/stream/other/1",
            of_cluster,
            b"",
            "404 404 page not found",
        ),
        ("GET /raft", from_one, b"", "405 Method Not Allowed"),
        ("POST /raft", from_removed, &heartbeat, "403 removed member"),
        (
            "POST /raft",
            from_one,
            &misdirected,
            "400 unexpected raft message from 1 to 3 on the stream from 1 to 2",
        ),
        ("POST /raft", from_one, &heartbeat, "204 "),
        ("POST /leases", "", &[8, 64], "200 \x10@\x18A"),
        (
            "POST /members/promote/x",
            "",
            b"",
            "404 member x not found in cluster",
        ),
        (
            "GET /members/hashkv",
            "",
            br#"{"revision":30}"#,
            r#"200 {"header":{"revision":0},"hash":2,"compact_revision":0,"hash_revision":30}"#,
        ),
        (
            "GET /members/hashkv",
            "",
            b"30",
            "400 error unmarshalling request",
        ),
        ("GET /downgrade/enabled", "", b"", "200 false"),
    ];
    for (request, headers, body, expected) in cases {
        assert_eq!(
            ask(request, headers, body).await,
            expected,
            "{request} {headers}"
        );
    }
    assert_eq!(two.receive().await.msg_type, MsgHeartbeat);
}

/// A mock of etcd that counts the POSTs it gets. It knows this member only if `is_known`.
async fn mock_etcd(release: &'static str, is_known: bool) -> (String, Arc<[AtomicUsize; 2]>) {
    use axum::routing::{get, post};
    let counts = Arc::new([0, 0].map(AtomicUsize::new));
    let (streams, posts) = (counts.clone(), counts.clone());
    let stream = async move |Path((_kind, reader)): Path<(String, String)>| {
        if reader == "2" {
            let cluster = [("x-etcd-cluster-id", format!("{CLUSTER:x}"))];
            return (http::StatusCode::NOT_FOUND, cluster).into_response();
        }
        streams[0].fetch_add(1, Ordering::Relaxed);
        let status = [http::StatusCode::NOT_FOUND, http::StatusCode::OK][usize::from(is_known)];
        let body = stream_item(message(MsgHeartbeat, 2, 1, 0));
        (status, [("x-server-version", release)], body).into_response()
    };
    let take = async move || {
        posts[1].fetch_add(1, Ordering::Relaxed);
        http::StatusCode::NO_CONTENT
    };
    let routes = axum::Router::new()
        .route("/raft/stream/{kind}/{id}", get(stream))
        .route("/raft", post(take));
    (serve_like_etcd(routes, HeaderMap::new()), counts)
}

/// Serves `routes` and etcd's probe, and returns the URL.
fn serve_like_etcd(routes: axum::Router, probe_headers: HeaderMap) -> String {
    let probe = async || (probe_headers, r#"{"OK":true,"Now":"2026-01-01T00:00:00Z"}"#);
    let routes = routes.route("/raft/probing", axum::routing::get(probe));
    let (socket, url) = bind(LOOPBACK);
    tokio::spawn(listener::serve(
        vec![socket],
        PortServices::from_router(routes),
        None,
        listener::PortSettings::for_peers(Duration::from_secs(2)),
        CancellationToken::new(),
    ));
    url
}

/// Encodes a message for etcd's stream `message`.
fn stream_item(message: Message) -> Vec<u8> {
    let encoded = wire::to_wire(message).encode_to_vec();
    [&(encoded.len() as u64).to_be_bytes()[..], &encoded].concat()
}

/// A mock of a follower that keeps forwarding proposals with the given index, in etcd's protocol.
fn forwarding_follower(index: Arc<AtomicU64>, probe_headers: HeaderMap) -> String {
    const HEARTBEAT: u8 = 0;
    let stream = async move |Path((kind, _caller)): Path<(String, String)>| {
        let items = IntervalStream::new(tokio::time::interval(Duration::from_millis(10)));
        let items = items.map(move |_| {
            if kind == "msgapp" {
                return Ok::<_, Status>(vec![HEARTBEAT]);
            }
            let index = index.load(Ordering::Relaxed);
            let proposal = with_entry(message(MsgPropose, 2, 1, index), "x");
            Ok(stream_item(proposal))
        });
        let body = axum::body::Body::from_stream(items);
        ([("x-server-version", "3.7.5")], body)
    };
    let routes = axum::Router::new().route("/raft/stream/{kind}/{id}", axum::routing::get(stream));
    serve_like_etcd(routes, probe_headers)
}

/// A follower that runs etcd is forwarding puts when its URL is updated. A new stream would make it
/// drop those that it has queued.
#[tokio::test]
async fn requests_go_to_etcds_new_url_but_its_streams_stay() {
    let old_url = forwarding_follower(Arc::default(), HeaderMap::new());
    let mut one = start(1);
    one.connect(peer(2, &old_url)).await;
    assert_eq!(one.receive().await.msg_type, MsgPropose);

    let (new_url, counts) = mock_etcd("3.7.5", false).await;
    let [streams, posts] = &*counts;
    one.transport.set_peers(&[peer(2, &new_url)], &[]);
    until("a POST to the new URL", || {
        one.send(message(MsgHeartbeat, 1, 2, 0));
        posts.load(Ordering::Relaxed) > 0
    })
    .await;
    assert_eq!(streams.load(Ordering::Relaxed), 0);
}

/// An operator lists URLs that lead to another member, another cluster and a web server.
#[tokio::test]
async fn requests_move_only_to_a_url_of_the_right_member() {
    let old_url = forwarding_follower(Arc::default(), HeaderMap::new());
    let mut one = start(1);
    one.connect(peer(2, &old_url)).await;
    let link = one.transport.peers().etcd_link(2).unwrap();

    let other_member = start(3);
    let mut of_other_cluster = settings(2);
    of_other_cluster.cluster_id += 1;
    let other_cluster = Endpoint::start(of_other_cluster, LOOPBACK, None);
    let web_server = serve_like_etcd(axum::Router::new(), HeaderMap::new());
    let two = start(2);
    let urls = [&other_member.url, &other_cluster.url, &web_server, &two.url];
    let urls = urls.map(String::clone).to_vec();
    one.transport.set_peers(&[Peer { id: 2, urls }], &[]);

    until("a move", || link.url() != old_url.parse().unwrap()).await;
    assert_eq!(link.url(), two.url.parse().unwrap());
}

/// The proxy at a member's first new URL hangs after it has worked. The second URL is a mistake.
#[tokio::test]
async fn requests_leave_a_new_url_that_hangs_for_another_of_the_member() {
    let old_url = forwarding_follower(Arc::default(), HeaderMap::new());
    let mut one = start(1);
    one.connect(peer(2, &old_url)).await;
    let link = one.transport.peers().etcd_link(2).unwrap();
    let (direct, _) = mock_etcd("3.7.5", false).await;
    let proxy = Proxy::start(&direct).await;
    let other_member = start(3);
    let urls = vec![proxy.url.clone(), other_member.url.clone(), direct.clone()];
    one.transport.set_peers(&[Peer { id: 2, urls }], &[]);
    let first: Url = proxy.url.parse().unwrap();
    until("the first URL", || link.url() == first).await;

    proxy.stall_after(0);
    until("another URL", || link.url() != first).await;
    assert_eq!(link.url(), direct.parse().unwrap());
}

/// A mock of etcd behind a proxy that sends the header `Connection: {connection}`. Its cluster has
/// only lease 5, and must not be asked to promote a learner.
fn leader_of_cluster(cluster_id: Arc<AtomicU64>, connection: &'static str) -> String {
    use axum::routing::{get, post};
    let members = async move || {
        let cluster_id = format!("{:x}", cluster_id.load(Ordering::Relaxed));
        ([("x-etcd-cluster-id", cluster_id)], "[]")
    };
    let renew = async move |request: bytes::Bytes| {
        let LeaseKeepAliveRequest { id } = prost::Message::decode(request).unwrap();
        if id != 5 {
            return http::StatusCode::NOT_FOUND.into_response();
        }
        let response = LeaseKeepAliveResponse {
            header: None,
            id,
            ttl: 60,
        };
        ([("connection", connection)], response.encode_to_vec()).into_response()
    };
    let no_stream = async || (http::StatusCode::NOT_FOUND, [("x-server-version", "3.7.5")]);
    let version = async || r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0"}"#;
    let promote = async || -> () { panic!("a promotion has arrived") };
    let routes = axum::Router::new()
        .route("/raft/stream/{kind}/{id}", get(no_stream))
        .route("/version", get(version))
        .route("/members/promote/{id}", post(promote))
        .route("/members", get(members))
        .route("/leases", post(renew));
    serve_like_etcd(routes, HeaderMap::new())
}

/// The proxy at the leader's URL is pointed at a restored copy of the cluster, and back again. The
/// copy must neither end a lease that it lacks, nor seem to renew one that it has.
#[tokio::test]
async fn answers_of_another_cluster_at_the_leaders_url_do_not_count() {
    for connection in ["keep-alive", "close"] {
        let cluster_id = Arc::new(AtomicU64::new(CLUSTER));
        let url = leader_of_cluster(cluster_id.clone(), connection);
        let mut one = start(1);
        one.connect(peer(2, &url)).await;
        let peers = one.transport.peers();
        assert_eq!(peers.renew_leases(2, &[5, 6]).await.unwrap(), [60, 0]);

        cluster_id.store(CLUSTER + 1, Ordering::Relaxed);
        let question = LeaseTimeToLiveRequest { id: 6, keys: false };
        for refused in [
            peers.lease_keep_alive(2, 5).await.unwrap_err(),
            peers.lease_keep_alive(2, 6).await.unwrap_err(),
            peers.lease_time_to_live(2, question).await.unwrap_err(),
            peers.member_promote(2, 3, None).await.unwrap_err(),
        ] {
            assert_eq!(refused.code(), Code::Unavailable);
            assert!(refused.message().ends_with("to this cluster"), "{refused}");
        }

        cluster_id.store(CLUSTER, Ordering::Relaxed);
        assert_eq!(peers.renew_leases(2, &[5, 6]).await.unwrap(), [60, 0]);
    }
}

/// A member that starts must not take a running cluster for silent, and found a second one.
#[tokio::test]
async fn a_member_without_a_cluster_gets_the_answers_of_any() {
    let inquiry = PeerInquiry::new(None, None);
    let url = leader_of_cluster(Arc::new(AtomicU64::new(CLUSTER)), "keep-alive");
    assert_eq!(inquiry.release(&url).await.unwrap(), "3.7.5");
    let two = start(2);
    assert_eq!(inquiry.hash_kv(&two.url, 4).await.unwrap().hash, 2);
}

/// A follower that runs stele is forwarding puts when it gets a URL without its HTTP/1.1 proxy.
#[tokio::test]
async fn proposals_on_a_stream_still_arrive_after_the_change_to_grpc() {
    let index = Arc::new(AtomicU64::new(0));
    let mut of_stele = HeaderMap::new();
    of_stele.insert("x-stele-peer-version", handshake::VERSION.into());
    let old_url = forwarding_follower(index.clone(), of_stele);
    let mut one = start(1);
    one.connect(peer(2, &old_url)).await;
    assert_eq!(one.receive().await.index, 0);

    let two = start(2);
    one.transport.set_peers(&[two.peer()], &[]);
    let remote = one.transport.group.remote(2).unwrap();
    until("gRPC", || matches!(remote.link(), Some(OwnLink::Stele(_)))).await;

    index.store(1, Ordering::Relaxed);
    while one.receive().await.index != 1 {}
}

#[tokio::test]
async fn etcd_below_3_5_is_neither_sent_to_nor_heard() {
    for (release, is_known) in [("3.4.23", true), ("3.4.23", false), ("3.5.0", false)] {
        let (url, counts) = mock_etcd(release, is_known).await;
        let [streams, posts] = &*counts;
        let mut one = start(1);
        one.transport.set_peers(&[peer(2, &url)], &[]);
        until("a stream", || streams.load(Ordering::Relaxed) > 0).await;
        if release == "3.5.0" {
            one.connected(2).await;
            assert!(one.transport.peers().etcd_link(2).is_some());
            one.send(append(1, 2, 1, 10));
            until("a POST", || posts.load(Ordering::Relaxed) > 0).await;
            continue;
        }
        for _ in 0..20 {
            one.send(append(1, 2, 1, 10));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(posts.load(Ordering::Relaxed), 0);
        let mut events = std::iter::from_fn(|| one.events.next());
        assert!(events.all(|event| !matches!(event, DriveEvent::Received(_))));
    }
}

#[tokio::test]
async fn a_leader_that_is_not_known_yet_is_heard_and_answered() {
    let (mut one, mut behind) = (start(1), start(2));
    behind.transport.set_peers(&[], &[]);
    one.connect(behind.peer()).await;
    one.assert_reaches(&behind).await;
    behind.connected(1).await;
    behind.send(message(MsgAppendResponse, 2, 1, 2));
    assert_eq!(one.receive().await.msg_type, MsgAppendResponse);
}

#[tokio::test]
async fn a_peer_that_does_not_read_costs_bounded_memory() {
    // The counter is global, so no other test may use member 9.
    let failures = crate::metrics::NETWORK_PEER_SENT_FAILURES_TOTAL.with_label_values(&["9"]);
    // The long election timeout keeps the connection open.
    let (mut one, two, proxy) = proxied_pair(9, Duration::from_secs(600)).await;
    proxy.stall_after(0);
    for index in 0..200 {
        one.send(append(1, 9, index, 1 << 20));
        tokio::task::yield_now().await;
    }
    let taken = 200 - failures.get();
    // The bulk lane holds 64 MB. Any further data is in socket buffers and in frames being sent.
    assert!((60..=80).contains(&taken), "{taken} MB were taken");
    one.told_unreachable(9).await;
    // The fast lane still accepts messages.
    one.transport
        .send(vec![message(MsgHeartbeat, 1, 9, 0); 1000]);
    assert_eq!(failures.get(), 200 - taken);

    proxy.resume();
    for _ in 0..taken + 1000 {
        two.receive().await;
    }
}

#[tokio::test]
async fn a_heartbeat_overtakes_appends() {
    let (mut one, two) = pair().await;
    let bulk = 60;
    let appends = (0..bulk).map(|index| append(1, 2, index, 1 << 20));
    one.transport.send(appends.collect());
    one.send(message(MsgHeartbeat, 1, 2, 0));
    let mut appends_before = 0;
    while two.receive().await.msg_type == MsgAppend {
        appends_before += 1;
    }
    assert!(appends_before < bulk / 2, "behind {appends_before} MB");
}

/// A leader sends a heartbeat for each round of reads, also to a follower whose link is full.
#[tokio::test]
async fn heartbeats_do_not_wait_for_a_socket_that_is_full_of_appends() {
    let (mut one, two, proxy) = proxied_pair(2, Duration::from_secs(600)).await;
    proxy.stall_after(1 << 20);
    let appends = 20;
    let heartbeats = 3000;
    for index in 0..appends {
        one.send(append(1, 2, index, 2 << 20));
    }
    until("a full socket", || proxy.has_stalled()).await;

    for index in 0..heartbeats {
        one.send(message(MsgHeartbeat, 1, 2, index));
        tokio::task::yield_now().await;
    }
    two.receive_in_order(0, heartbeats).await;

    proxy.resume();
    two.receive_in_order(appends, 0).await;
}

/// A follower returns on a thin link. It reaches the leader first, and its backlog is on its way when
/// the leader's own dial succeeds.
#[tokio::test]
async fn appends_change_their_route_only_when_the_earlier_ones_are_acknowledged() {
    let mut leader = start(1);
    let mut follower = start(2);
    let (_socket, closed) = closed_port();
    leader.transport.set_peers(&[peer(2, &closed)], &[]);
    let thin_link = Proxy::start(&leader.url).await;
    follower.connect(peer(1, &thin_link.url)).await;
    until("a route", || leader.has_route(2)).await;
    thin_link.stall_after(64 << 10);
    leader.send(append(1, 2, 0, 1 << 20));
    until("a full link", || thin_link.has_stalled()).await;

    leader.connect(follower.peer()).await;
    leader.send(append(1, 2, 1, 10));
    leader.send(message(MsgHeartbeat, 1, 2, 0));
    follower.receive_in_order(0, 1).await;
    thin_link.resume();
    follower.receive_in_order(2, 0).await;

    follower.send(message(MsgAppendResponse, 2, 1, 2));
    assert_eq!(leader.receive().await.msg_type, MsgAppendResponse);
    let calls = &follower.transport.group.remote(1).unwrap().reverse_streams;
    until("the leader's own calls", || calls.borrow().open().is_some()).await;
    thin_link.stall_after(0);
    leader.assert_reaches(&follower).await;
}

#[tokio::test]
async fn a_new_url_is_used_only_when_the_appends_to_the_old_one_are_acknowledged() {
    let (mut one, mut two, proxy) = proxied_pair(2, Duration::from_secs(600)).await;
    proxy.stall_after(64 << 10);
    one.send(append(1, 2, 0, 1 << 20));
    until("a full link", || proxy.has_stalled()).await;
    let (socket, url) = bind(LOOPBACK);
    serve(&two.transport.peers(), socket, None, &two.shutdown);
    one.transport.set_peers(&[peer(2, &url)], &[]);
    // Lets the dial succeed.
    tokio::time::sleep(Duration::from_millis(300)).await;

    one.send(append(1, 2, 1, 10));
    proxy.resume();
    two.receive_in_order(2, 0).await;

    two.connected(1).await;
    two.send(message(MsgAppendResponse, 2, 1, 2));
    let remote = one.transport.group.remote(2).unwrap();
    until("the new URL", || remote.url_in_use() == url.parse().ok()).await;
}

/// A follower is forwarding a large put over a thin link when the leader's URL is updated.
#[tokio::test]
async fn a_proposal_on_its_way_to_the_old_url_still_arrives() {
    let (mut one, two, proxy) = proxied_pair(2, Duration::from_secs(600)).await;
    proxy.stall_after(64 << 10);
    let proposal = with_entry(message(MsgPropose, 1, 2, 0), vec![7; 40 << 20]);
    one.send(proposal.clone());
    until("a full link", || proxy.has_stalled()).await;

    let (socket, url) = bind(LOOPBACK);
    serve(&two.transport.peers(), socket, None, &two.shutdown);
    one.transport.set_peers(&[peer(2, &url)], &[]);
    let remote = one.transport.group.remote(2).unwrap();
    until("the new URL", || remote.url_in_use() == url.parse().ok()).await;

    proxy.resume();
    assert!(two.receive().await == proposal);
}

/// The acknowledgement has gone to a new leader.
#[tokio::test]
async fn a_new_url_is_used_even_if_an_append_is_never_acknowledged() {
    let mut one = start(1);
    let mut two = start(2);
    let way_back = Proxy::start(&one.url).await;
    one.connect(two.peer()).await;
    two.connect(peer(1, &way_back.url)).await;
    one.assert_reaches(&two).await;
    let (socket, url) = bind(LOOPBACK);
    serve(&two.transport.peers(), socket, None, &two.shutdown);

    one.transport.set_peers(&[peer(2, &url)], &[]);
    let remote = one.transport.group.remote(2).unwrap();
    until("the new URL", || remote.url_in_use() == url.parse().ok()).await;

    // The next append takes the new connection, and not the peer's.
    way_back.stall_after(0);
    one.assert_reaches(&two).await;
}

#[tokio::test]
async fn a_silent_partition_fails_calls_and_is_reported_but_not_too_early() {
    let (one, _two, proxy) = proxied_pair(2, Duration::from_millis(400)).await;
    proxy.stall_after(0);
    let (began, peers) = (Instant::now(), one.transport.peers());
    // The connection breaks during the first call.
    for _ in 0..2 {
        let broken = tokio::time::timeout(Duration::from_secs(60), peers.version(2)).await;
        let broken = broken.unwrap().unwrap_err();
        assert_eq!(broken.code(), Code::Unavailable, "{broken}");
    }
    until("a disconnect", || !one.has_connection(2)).await;
    // The connection must survive more than an election timeout of silence, because a ping can take
    // that long on a slow link.
    assert!(began.elapsed() > Duration::from_secs(2));
    one.told_unreachable(2).await;
    proxy.resume();
    one.connected(2).await;
}

/// A firewall forgets only the connection of the appends. Heartbeats still arrive, so the follower
/// looks healthy, but it gets no entries.
#[tokio::test]
async fn a_silent_loss_of_only_the_appends_connection_is_reported_and_repaired() {
    let (mut one, two, proxy) = proxied_pair(2, Duration::from_millis(400)).await;
    proxy.stall_after(1 << 20);
    one.send(append(1, 2, 0, 2 << 20));
    until("a lost connection", || proxy.has_stalled()).await;
    one.send(message(MsgHeartbeat, 1, 2, 0));
    two.receive_in_order(0, 1).await;

    one.told_unreachable(2).await;
    one.connected(2).await;
    one.send(append(1, 2, 1, 100));
    assert_eq!(two.receive().await.index, 1);
}

#[tokio::test]
async fn a_peer_is_dialed_again_only_if_the_url_in_use_is_removed() {
    let (mut one, two) = pair().await;
    let (socket, url) = bind("http://127.0.0.1:0");
    serve(&two.transport.peers(), socket, None, &two.shutdown);
    let remote = one.transport.group.remote(2).unwrap();
    let since = remote.connected_since();
    let urls = vec![url.clone(), two.url.clone()];
    one.transport.set_peers(&[Peer { id: 2, urls }], &[]);
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(remote.url_in_use(), two.url.parse().ok());

    one.transport.set_peers(&[peer(2, &url)], &[]);
    until("a new connection", || {
        remote.url_in_use() == url.parse().ok()
    })
    .await;
    assert_eq!(remote.connected_since(), since, "reachable all the time");
    one.assert_reaches(&two).await;
}

#[tokio::test]
async fn a_connection_stays_while_the_new_url_does_not_answer() {
    let (mut one, two) = pair().await;
    let wrong = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", wrong.local_addr().unwrap());
    one.transport.set_peers(&[peer(2, &url)], &[]);
    // One round of dialing tries both protocols, so the third connection follows a failed round.
    for _ in 0..3 {
        drop(wrong.accept().await.unwrap());
    }
    assert!(one.has_connection(2));
    one.assert_reaches(&two).await;
    let mut for_snapshots = one.transport.peers().snapshot_client(2).await.unwrap();
    for_snapshots.ping(PingRequest {}).await.unwrap();
}

#[tokio::test]
async fn calls_reach_the_leader_and_their_statuses_come_back() {
    let (one, _two) = pair().await;
    let peers = one.transport.peers();
    assert_eq!(peers.lease_keep_alive(2, 6).await.unwrap(), 7);
    assert_eq!(peers.renew_leases(2, &[6, 1, 3]).await.unwrap(), [7, 2, 4]);
    let refused = peers.lease_keep_alive(2, 0).await.unwrap_err();
    assert_eq!(refused.code(), Code::NotFound);
    assert_eq!(refused.message(), "etcdserver: requested lease not found");
    let request = LeaseTimeToLiveRequest { id: 9, keys: true };
    assert_eq!(peers.lease_time_to_live(2, request).await.unwrap().id, 9);
    assert_eq!(peers.member_promote(2, 5, None).await.unwrap()[0].id, 5);
    assert_eq!(peers.hash_kv(2, 4).await.unwrap().hash, 2);
    assert_eq!(peers.version(2).await.unwrap().server, "3.7.3");
    let nobody = peers.lease_keep_alive(3, 6).await.unwrap_err();
    assert_eq!(nobody.code(), Code::Unavailable);
    assert!(peers.snapshot_client(2).await.is_ok());
    assert!(peers.snapshot_client(3).await.is_err());
}

#[tokio::test]
async fn a_joining_member_uses_the_first_url_that_responds() {
    let two = start(2);
    let (_socket, closed) = closed_port();
    // Accepts connections but never responds, like a proxy whose member has not started.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = format!("http://{}", silent.local_addr().unwrap());
    let urls = ["no url".to_owned(), silent, closed.clone(), two.url.clone()];
    let (cluster_id, members) = members_of(&urls, None, None).await.unwrap();
    assert_eq!((cluster_id, members[0].id), (CLUSTER, 2));
    let failure = members_of(&urls[2..3], None, None).await.unwrap_err();
    assert!(failure.contains(&closed), "{failure}");
}

#[tokio::test]
async fn socket_files_are_dialed_too() {
    let dir = tempfile::tempdir().unwrap();
    let url = |id| format!("unix://{}/{id}", dir.path().display());
    let [mut one, two] = [1, 2].map(|id| Endpoint::start(settings(id), &url(id), None));
    one.connect(two.peer()).await;
    one.assert_reaches(&two).await;
}

/// A TCP proxy that can stall.
struct Proxy {
    url: String,
    stall: Arc<Stall>,
}

struct Stall {
    /// Each direction of each connection stalls once it has carried this much.
    after_bytes: AtomicUsize,
    has_begun: AtomicBool,
}

impl Proxy {
    async fn start(to: &str) -> Proxy {
        let to: SocketAddr = to.strip_prefix("http://").unwrap().parse().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let stall = Arc::new(Stall {
            after_bytes: AtomicUsize::new(usize::MAX),
            has_begun: AtomicBool::new(false),
        });
        let shared = stall.clone();
        tokio::spawn(async move {
            while let Ok((from, _)) = listener.accept().await {
                let to = TcpStream::connect(to).await.unwrap();
                let (read_from, write_from) = from.into_split();
                let (read_to, write_to) = to.into_split();
                tokio::spawn(pass_on(read_from, write_to, shared.clone()));
                tokio::spawn(pass_on(read_to, write_from, shared.clone()));
            }
        });
        Proxy { url, stall }
    }

    fn stall_after(&self, bytes: usize) {
        self.stall.after_bytes.store(bytes, Ordering::Relaxed);
    }

    fn has_stalled(&self) -> bool {
        self.stall.has_begun.load(Ordering::Relaxed)
    }

    fn resume(&self) {
        self.stall_after(usize::MAX);
    }
}

async fn pass_on(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    stall: Arc<Stall>,
) {
    let mut buffer = vec![0; 64 << 10];
    let mut carried_bytes = 0;
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        while carried_bytes >= stall.after_bytes.load(Ordering::Relaxed) {
            stall.has_begun.store(true, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        if to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
        carried_bytes += length;
    }
}

#[tokio::test]
async fn invalid_input_does_not_affect_other_connections() {
    let (mut one, two) = pair().await;
    let address = two.url.strip_prefix("http://").unwrap();
    for length in [1, 100, 10_000] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let noise: Vec<u8> = (0..length).map(|_| rand::random()).collect();
        let _ = stream.write_all(&noise).await;
    }
    // Well-formed calls with invalid messages.
    for wire in [
        RaftMessage {
            msg_type: 99,
            ..wire::to_wire(append(1, 2, 1, 1))
        },
        wire::to_wire(message(MsgHup, 1, 2, 0)),
        wire::to_wire(message(MsgPropose, 1, 2, 0)),
        wire::to_wire(message(MsgSnapshot, 1, 2, 0)),
        wire::to_wire(append(3, 2, 1, 1)),
        wire::to_wire(append(1, 3, 1, 1)),
    ] {
        let frame = RaftFrame {
            messages: vec![wire],
            ..RaftFrame::default()
        };
        let mut client = one.transport.peers().snapshot_client(2).await.unwrap();
        let answers = client.raft(tokio_stream::iter([frame])).await.unwrap();
        let status = answers.into_inner().message().await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    }
    one.assert_reaches(&two).await;
}

#[test]
fn the_wire_format_equals_the_encoding_of_the_raft_crate() {
    let mut full = append(1, 2, 3, 100);
    full.log_term = 4;
    full.commit = 5;
    full.commit_term = 6;
    full.reject = true;
    full.reject_hint = 7;
    full.request_snapshot = 8;
    full.context = vec![9].into();
    full.deprecated_priority = 10;
    full.priority = 11;
    full.mut_snapshot().data = vec![12].into();
    let metadata = full.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (13, 14);
    metadata.mut_conf_state().voters = vec![1, 2];
    metadata.mut_conf_state().learners = vec![3];
    metadata.mut_conf_state().voters_outgoing = vec![4];
    metadata.mut_conf_state().learners_next = vec![5];
    metadata.mut_conf_state().auto_leave = true;
    for original in [full, Message::default(), append(1, 2, 3, 0)] {
        let bytes = original.write_to_bytes().unwrap();
        let decoded = RaftMessage::decode(&*bytes).unwrap();
        assert_eq!(decoded, wire::to_wire(original.clone()));
        if original.term > 0 {
            assert_eq!(wire::from_wire(decoded.clone()).unwrap(), original);
        }
        let back = Message::parse_from_bytes(&decoded.encode_to_vec()).unwrap();
        assert_eq!(back, original);
    }
}

#[test]
fn garbage_is_refused_and_never_panics() {
    let gap = Message {
        index: 5,
        ..append(1, 2, 1, 1)
    };
    let refused = wire::from_wire(wire::to_wire(gap));
    assert_eq!(refused, Err(wire::InvalidMessage::Gap(2)));
    let last = append(1, 2, u64::MAX - 1, 1);
    assert!(wire::from_wire(wire::to_wire(last.clone())).is_ok());
    let mut beyond = wire::to_wire(last);
    beyond.index = u64::MAX;
    assert!(wire::from_wire(beyond).is_err());

    let whole = wire::to_wire(append(1, 2, 3, 50)).encode_to_vec();
    for at in 0..whole.len() {
        for mask in [0x01, 0x80, 0xff] {
            let mut broken = whole.clone();
            broken[at] ^= mask;
            if let Ok(message) = RaftMessage::decode(&*broken) {
                let _ = wire::from_wire(message);
            }
            let _ = RaftMessage::decode(&broken[..at]);
        }
    }

    let piece = |bytes: &[u8], rest| RaftFrame {
        piece: bytes.to_vec().into(),
        piece_rest: rest,
        ..RaftFrame::default()
    };
    let taken = |frames: Vec<RaftFrame>| {
        let mut pieces = lane::Reassembler::default();
        let mut messages = Vec::new();
        for frame in frames {
            messages.extend(pieces.take(frame).map_err(|bad| bad.to_string())?);
        }
        Ok::<_, String>(messages.len())
    };
    let (start, end) = whole.split_at(20);
    let rest = end.len() as u64;
    assert_eq!(taken(vec![piece(start, rest), piece(end, 0)]), Ok(1));
    assert!(taken(vec![piece(start, rest), piece(end, 1)]).is_err());
    assert!(taken(vec![piece(start, rest), RaftFrame::default()]).is_err());
    assert!(taken(vec![piece(start, u64::MAX)]).is_err());
    assert!(taken(vec![piece(&[0xff; 9], 0)]).is_err());
}

/// A CA, and a directory for the certificates that it signs.
struct Authority {
    issuer: CertifiedIssuer<'static, RcgenKey>,
    dir: tempfile::TempDir,
}

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = RcgenKey::generate().unwrap();
        let issuer = CertifiedIssuer::self_signed(params, key).unwrap();
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("ca.pem"), issuer.pem()).unwrap();
        Authority { issuer, dir }
    }

    fn file(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a key and a certificate with this common name.
    fn sign(&self, common_name: &str) -> KeyPair {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let name = &mut params.distinguished_name;
        name.push(DnType::CommonName, common_name);
        let key = RcgenKey::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let pair = KeyPair {
            cert_file: self.file(&format!("{common_name}.pem")),
            key_file: self.file(&format!("{common_name}.key")),
        };
        std::fs::write(&pair.cert_file, certificate.pem()).unwrap();
        std::fs::write(&pair.key_file, key.serialize_pem()).unwrap();
        pair
    }

    /// Accepts only the common name "member".
    fn server(&self, pair: KeyPair) -> tls::ServerTls {
        tls::ServerTls {
            cert_file: pair.cert_file,
            key_file: pair.key_file,
            client_auth: Some(ClientAuth {
                ca_file: self.file("ca.pem"),
                crl_file: None,
                allowed_hostnames: Vec::new(),
                allowed_common_names: vec!["member".to_owned()],
                names_users: false,
            }),
            checks_origin: true,
            min_version: Version::Tls12,
            max_version: Version::Tls13,
            cipher_suites: Vec::new(),
        }
    }

    /// Trusts this CA, and requires the server's common name to be `server_name`.
    fn client(&self, own: Option<KeyPair>, server_name: &str) -> Option<ClientTls> {
        let mut tls = ClientTls::new(own, Trust::Authorities(self.file("ca.pem")));
        tls.allowed_common_names = vec![server_name.to_owned()];
        Some(tls)
    }
}

#[tokio::test]
async fn certificates_decide_who_is_a_member() {
    let (ca, foreign) = (Authority::new(), Authority::new());
    let member = ca.sign("member");
    let tls = Some(ca.server(member.clone()));
    let two = Endpoint::start(settings(2), "https://127.0.0.1:0", tls);
    let check = async |(tls, is_admitted): (Option<ClientTls>, bool)| {
        let members = members_of(&two.peer().urls, tls.as_ref(), None).await;
        assert_eq!(members.is_ok(), is_admitted, "{tls:?}");
        let mut one = Endpoint::start(TransportSettings { tls, ..settings(1) }, LOOPBACK, None);
        one.transport.set_peers(&[two.peer()], &[]);
        if is_admitted {
            one.connected(2).await;
            one.send(append(1, 2, 1, 3 << 20));
            assert_eq!(two.receive().await.index, 1);
        } else {
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert!(!one.has_route(2));
        }
    };
    let cases = [
        (None, false),
        (ca.client(None, "member"), false),
        (ca.client(Some(foreign.sign("member")), "member"), false),
        (ca.client(Some(ca.sign("other")), "member"), false),
        (foreign.client(Some(member.clone()), "member"), false),
        (ca.client(Some(member.clone()), "other"), false),
        (ca.client(Some(member), "member"), true),
    ];
    join_all(cases.map(check)).await;
}

/// The peer has no call for its bulk lane, because an append on our own call is not acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusing_peer_is_gone_only_once_its_own_connection_has_closed() {
    // A refusal counts for one election timeout after the connection was lost.
    let patient = TransportSettings {
        election_timeout: Duration::from_secs(60),
        ..settings(1)
    };
    let (mut one, mut two) = (Endpoint::start(patient, LOOPBACK, None), start(2));
    let (_socket, closed) = closed_port();
    two.transport.set_peers(&[peer(1, &closed)], &[]);
    let proxy = Proxy::start(&one.url).await;
    one.connect(two.peer()).await;
    until("a route", || two.has_route(1)).await;
    two.assert_reaches(&one).await;
    two.connect(peer(1, &proxy.url)).await;
    two.send(message(MsgHeartbeat, 2, 1, 0));
    one.receive_in_order(0, 1).await;
    // Keeps the peer from opening the missing call.
    proxy.stall_after(0);

    let is_gone = || {
        let mut events = std::iter::from_fn(|| one.events.next());
        events.any(|event| matches!(event, DriveEvent::Gone(2)))
    };
    two.shutdown.cancel();
    (&mut two.serving).await.unwrap();
    // Lets some dials fail.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!is_gone());

    proxy.resume();
    two.transport.peers().close();
    wait_for("the report", || is_gone().then_some(())).await;
}
