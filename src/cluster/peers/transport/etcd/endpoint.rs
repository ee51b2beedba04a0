//! Serves the requests that members send in etcd's protocol. The module `api::web` serves
//! `/members` and `/version`, because tools request those paths too.
//!
//! etcd recognizes a refusal by its status and text, so both must match etcd's own. Two statuses
//! need care: an etcd that gets 403 or 410 stops for good. These two are sent only after this
//! member has applied the caller's removal.

use std::convert::Infallible;
use std::time::SystemTime;

use bytes::Bytes;
use http::header::{ALLOW, AUTHORIZATION, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use prost::Message;
use prost_types::Timestamp;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Code, Status};

use super::call_encoding::{
    HashJson, ProbeJson, PromotionRefusal, RevisionJson, TimeToLiveAnswer, TimeToLiveQuestion,
    to_json,
};
use super::link::full;
use super::releases::TooOld;
use super::{BodyReader, EtcdStream, codec, header, tunnel};
use crate::cluster::peers::transport::delivery::Delivery;
use crate::cluster::peers::transport::handshake::{self, Handshake, HandshakeRefusal};
use crate::cluster::peers::transport::lane::{LaneKind, MAX_MESSAGE_BYTES};
use crate::cluster::peers::transport::reverse::ReverseStream;
use crate::cluster::peers::transport::service::PeerService;
use crate::cluster::peers::transport::wire::from_wire;
use crate::net::GrpcChannel;
use crate::proto::JsonMember;
use crate::proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, ResponseHeader};
use crate::state::machine::version::Version;

/// Limit on the body of a call, as in etcd. Such a body holds a lease's id or a revision.
const MAX_CALL_BYTES: usize = 64 << 10;

const PROTOBUF: &str = "application/protobuf";
const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

/// A refusal: the status, and the text of the body.
struct Refused(StatusCode, String);

type Served = Result<Response<Body>, Refused>;

/// `grpc` serves the calls that come through the [`tunnel`].
pub(in crate::cluster::peers::transport) fn service(
    peers: PeerService,
    grpc: Routes,
) -> GrpcChannel {
    GrpcChannel::new(tower::service_fn(move |request| {
        let (peers, grpc) = (peers.clone(), grpc.clone());
        async move {
            Ok::<_, Infallible>(match tunnel::method_of(&request) {
                Some(method) => tunnel::serve(grpc, &method, request).await,
                None => respond(&peers, request).await,
            })
        }
    }))
}

/// What a request asks for.
enum PeerPath<'a> {
    Message,
    Stream(LaneKind, &'a str),
    Snapshot,
    Probe,
    KeepAlive,
    TimeToLive,
    Promote(&'a str),
    Hash,
    IsDowngrading,
}

impl PeerPath<'_> {
    /// Parses `path`. Also returns the HTTP method that the path requires.
    fn parse(path: &str) -> Option<(PeerPath<'_>, Method)> {
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        Some(match segments[..] {
            ["raft"] => (PeerPath::Message, Method::POST),
            ["raft", "stream", name, from] => {
                let mut kinds = [LaneKind::Fast, LaneKind::Bulk].into_iter();
                let kind = kinds.find(|kind| codec::stream_name(*kind) == name)?;
                (PeerPath::Stream(kind, from), Method::GET)
            }
            ["raft", "snapshot"] => (PeerPath::Snapshot, Method::POST),
            ["raft", "probing"] => (PeerPath::Probe, Method::GET),
            ["leases"] => (PeerPath::KeepAlive, Method::POST),
            ["leases", "internal"] => (PeerPath::TimeToLive, Method::POST),
            ["members", "promote", id] => (PeerPath::Promote(id), Method::POST),
            ["members", "hashkv"] => (PeerPath::Hash, Method::GET),
            ["downgrade", "enabled"] => (PeerPath::IsDowngrading, Method::GET),
            _ => return None,
        })
    }
}

async fn respond(peers: &PeerService, request: Request<Body>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let Some((path, method)) = PeerPath::parse(head.uri.path()) else {
        return refused(StatusCode::NOT_FOUND, "404 page not found").into();
    };
    if head.method != method {
        let mut response = Response::from(refused(
            StatusCode::METHOD_NOT_ALLOWED,
            "Method Not Allowed",
        ));
        let allowed = HeaderValue::from_str(method.as_str()).expect("a method is ASCII");
        response.headers_mut().insert(ALLOW, allowed);
        return response;
    }
    let (headers, body) = (&head.headers, BodyReader::new(body));
    let served = match path {
        PeerPath::Message => take_message(peers, headers, body).await,
        PeerPath::Stream(kind, from) => open_stream(peers, headers, kind, from),
        PeerPath::Snapshot => take_snapshot(peers, headers, body).await,
        PeerPath::Probe => {
            let now = Timestamp::from(SystemTime::now()).to_string();
            Ok(ok(TEXT, to_json(&ProbeJson { is_ok: true, now })))
        }
        PeerPath::KeepAlive => keep_alive(peers, body).await,
        PeerPath::TimeToLive => time_to_live(peers, body).await,
        PeerPath::Promote(id) => promote(peers, headers, id).await,
        PeerPath::Hash => hash(peers, headers, body).await,
        PeerPath::IsDowngrading => Ok(ok(TEXT, peers.calls.is_downgrading().to_string())),
    };
    let mut response = served.unwrap_or_else(Response::from);
    response.headers_mut().extend(handshake::header_map([
        (
            header::CLUSTER_ID,
            format!("{:x}", peers.group.local.settings.cluster_id),
        ),
        (header::VERSION, Version::OWN.text()),
        (header::STELE, handshake::VERSION.to_string()),
    ]));
    response
}

/// Checks the caller's headers and returns its member id. If the caller has been removed from the
/// cluster, it is refused with the status `if_removed`.
fn admit(
    peers: &PeerService,
    headers: &HeaderMap,
    from: Option<u64>,
    if_removed: StatusCode,
) -> Result<u64, Refused> {
    let history_id = header::id(headers, handshake::HISTORY_ID);
    let handshake = Handshake {
        cluster_id: header::id(headers, header::CLUSTER_ID).unwrap_or_default(),
        to: header::id(headers, header::TO),
        from: from.unwrap_or_default(),
        urls: header::text(headers, header::PEER_URLS).unwrap_or_default(),
        history_id: history_id.unwrap_or_default().into(),
    };
    let admitted = peers.admit_caller(handshake.check(&peers.group.local.settings));
    let id = admitted.map_err(|refusal| match refusal {
        HandshakeRefusal::Cluster { .. } => cluster_mismatch(),
        HandshakeRefusal::Receiver { .. } => {
            refused(StatusCode::PRECONDITION_FAILED, "to field mismatch")
        }
        HandshakeRefusal::Removed(_) => refused(if_removed, "removed member"),
        HandshakeRefusal::RemovedInOtherHistory(_) => {
            refused(StatusCode::PRECONDITION_FAILED, "another history")
        }
        HandshakeRefusal::NoHandshake(_) | HandshakeRefusal::Version(_) => {
            refused(StatusCode::NOT_FOUND, "invalid from")
        }
    })?;
    let admitted = peers.group.local.releases.admit(id, headers);
    admitted.map_err(|TooOld| refused(StatusCode::PRECONDITION_FAILED, "incompatible version"))?;
    Ok(id)
}

fn admit_sender(peers: &PeerService, headers: &HeaderMap) -> Result<u64, Refused> {
    admit(
        peers,
        headers,
        header::id(headers, header::FROM),
        StatusCode::FORBIDDEN,
    )
}

fn open_stream(peers: &PeerService, headers: &HeaderMap, kind: LaneKind, from: &str) -> Served {
    let from = u64::from_str_radix(from, 16).ok();
    // This is how a peer checks a new URL (`EtcdSession::check_identity`), so it is not logged.
    if from == Some(peers.group.local.settings.member_id) {
        return Err(sender_not_found());
    }
    let from = admit(peers, headers, from, StatusCode::GONE)?;
    let remote = peers.group.remote(from).ok_or_else(sender_not_found)?;
    let is_of_etcd = !headers.contains_key(header::STELE);
    let (stream, body) = EtcdStream::open(kind, is_of_etcd, &remote.closing);
    remote
        .reverse_streams
        .send_modify(|streams| streams.set(kind, ReverseStream::Etcd(stream)));
    Ok(Response::new(body))
}

async fn take_message(peers: &PeerService, headers: &HeaderMap, body: BodyReader) -> Served {
    let from = admit_sender(peers, headers)?;
    let taking = async {
        let message = Message::decode(body.until_end(MAX_MESSAGE_BYTES).await?);
        let message = message.map_err(|error| Status::invalid_argument(error.to_string()))?;
        Delivery::new(&peers.group, from).take_message(&peers.group, message)
    };
    taking.await.map(|()| no_content()).map_err(|status| {
        peers.group.count_failure(from);
        bad_request(status)
    })
}

async fn take_snapshot(peers: &PeerService, headers: &HeaderMap, mut body: BodyReader) -> Served {
    let from = admit_sender(peers, headers)?;
    let message = codec::read_message(&mut body).await.map_err(bad_request)?;
    let own_id = peers.group.local.settings.member_id;
    let message = from_wire(message)
        .ok()
        .filter(|message| (message.from, message.to) == (from, own_id));
    let message = message.ok_or_else(|| refused(StatusCode::BAD_REQUEST, "wrong raft message"))?;
    match peers.snapshots.receive_database(message, body).await {
        Ok(()) => Ok(no_content()),
        Err(status) => {
            let text = format!("failed to save KV snapshot ({})", status.message());
            Err(refused(StatusCode::INTERNAL_SERVER_ERROR, text))
        }
    }
}

async fn keep_alive(peers: &PeerService, body: BodyReader) -> Served {
    let LeaseKeepAliveRequest { id } = read_call(body).await?;
    match peers
        .calls
        .lease_keep_alive(id)
        .await
        .map_err(bad_request)?
    {
        0 => Err(lease_not_found()),
        ttl => Ok(ok(
            PROTOBUF,
            LeaseKeepAliveResponse {
                header: None,
                id,
                ttl,
            }
            .encode_to_vec(),
        )),
    }
}

async fn time_to_live(peers: &PeerService, body: BodyReader) -> Served {
    let TimeToLiveQuestion { request } = read_call(body).await?;
    let mut response = peers
        .calls
        .lease_time_to_live(request)
        .await
        .map_err(bad_request)?;
    if response.granted_ttl == 0 {
        return Err(lease_not_found());
    }
    // The header must be present, because etcd writes to it without checking for nil.
    response.header = Some(ResponseHeader::default());
    Ok(ok(PROTOBUF, TimeToLiveAnswer { response }.encode_to_vec()))
}

/// Promotes a learner. The member that forwards the request passes on its client's token.
async fn promote(peers: &PeerService, headers: &HeaderMap, id: &str) -> Served {
    let unknown = |_| {
        refused(
            StatusCode::NOT_FOUND,
            format!("member {id} not found in cluster"),
        )
    };
    let id = id.parse().map_err(unknown)?;
    let token = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
    let allowed = peers
        .calls
        .require_root(token.filter(|token| !token.is_empty()));
    // etcd responds to a denial with this status too (etcdhttp/peer.go).
    let denied = |status: Status| refused(StatusCode::INTERNAL_SERVER_ERROR, status.message());
    allowed.await.map_err(denied)?;
    match peers.calls.member_promote(id).await {
        Ok(members) => {
            let members: Vec<JsonMember> = members.iter().map(JsonMember::from).collect();
            Ok(ok(JSON, to_json(&members)))
        }
        Err(status) if status.code() == Code::NotFound => {
            Err(refused(StatusCode::NOT_FOUND, "membership: ID not found"))
        }
        Err(status) => Err(match PromotionRefusal::from_text(status.message()) {
            Some(PromotionRefusal::NotReady) => {
                refused(StatusCode::PRECONDITION_FAILED, status.message())
            }
            Some(refusal @ PromotionRefusal::NotLearner) => refused(
                StatusCode::PRECONDITION_FAILED,
                format!("membership: {}", refusal.text()),
            ),
            None => refused(StatusCode::INTERNAL_SERVER_ERROR, status.message()),
        }),
    }
}

async fn hash(peers: &PeerService, headers: &HeaderMap, body: BodyReader) -> Served {
    let cluster_id = peers.group.local.settings.cluster_id;
    if header::id(headers, header::CLUSTER_ID).is_some_and(|theirs| theirs != cluster_id) {
        return Err(cluster_mismatch());
    }
    let body = body.until_end(MAX_CALL_BYTES).await.map_err(bad_request)?;
    let RevisionJson { revision } = serde_json::from_slice(&body).map_err(|_| malformed())?;
    let response = peers.calls.hash_kv(revision).await.map_err(bad_request)?;
    Ok(ok(JSON, to_json(&HashJson::from(response))))
}

async fn read_call<M: Message + Default>(body: BodyReader) -> Result<M, Refused> {
    let body = body.until_end(MAX_CALL_BYTES).await.map_err(bad_request)?;
    M::decode(body).map_err(|_| malformed())
}

fn ok(content_type: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(body));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn no_content() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

fn refused(status: StatusCode, text: impl Into<String>) -> Refused {
    Refused(status, text.into())
}

fn bad_request(status: Status) -> Refused {
    refused(StatusCode::BAD_REQUEST, status.message())
}

fn malformed() -> Refused {
    refused(StatusCode::BAD_REQUEST, "error unmarshalling request")
}

fn sender_not_found() -> Refused {
    refused(StatusCode::NOT_FOUND, "error sender not found")
}

fn lease_not_found() -> Refused {
    refused(StatusCode::NOT_FOUND, "lease not found")
}

fn cluster_mismatch() -> Refused {
    refused(StatusCode::PRECONDITION_FAILED, "cluster ID mismatch")
}

impl From<Refused> for Response<Body> {
    fn from(Refused(status, text): Refused) -> Response<Body> {
        let mut response = ok(TEXT, text + "\n");
        *response.status_mut() = status;
        response
            .headers_mut()
            .insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response
    }
}
