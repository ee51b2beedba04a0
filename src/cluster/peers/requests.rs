//! The requests that members send to each other about damage and repair, and their replies.
//!
//! A damaged or empty member may run no raft and have no id, so the requests need no handshake. Each is one
//! POST of JSON to the peer port, which passes every proxy. Like all of that port, it is guarded
//! only by peer TLS. Members of the previous release read the same JSON, so its names must not change.

use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt as _;

use super::transport::{BodyReader, PeerInquiry, caller_urls};
use crate::net::GrpcChannel;
use crate::proto::etcdserverpb::Member;
use crate::state::machine::HistoryId;

const PATH: &str = "/stele/questions";

/// The largest messages list the members.
const MAX_JSON_BYTES: usize = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// Asks for the peer's [`PeerState`].
    #[serde(rename = "Standing")]
    GetState,
    /// Asks for a copy of the peer's store; see `transfer::lending`. The ids are the sender's.
    #[serde(rename = "State")]
    FetchStore { cluster_id: u64, member_id: u64 },
    /// Asks the peer to verify its files, because its store has arrived damaged.
    #[serde(rename = "Verify")]
    VerifyStore,
    /// Asks the peer to add the sender as a learner. The reply is the new list of [`MemberInfo`]s.
    Join(JoinRequest),
    /// Asks what the peer knows of the comparisons of hashes.
    GetComparison { cluster_id: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    pub(crate) cluster_id: u64,
    /// The sender, with the new id that it has chosen.
    #[serde(rename = "seat")]
    pub(crate) member: MemberInfo,
    /// The sender's `--initial-cluster-token`.
    pub(crate) token: String,
    pub(crate) data_format: u32,
}

/// An entry of the member list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct MemberInfo {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) urls: Vec<String>,
    pub(crate) is_learner: bool,
}

impl From<&Member> for MemberInfo {
    fn from(member: &Member) -> MemberInfo {
        MemberInfo {
            id: member.id,
            name: member.name.clone(),
            urls: member.peer_ur_ls.clone(),
            is_learner: member.is_learner,
        }
    }
}

impl From<MemberInfo> for Member {
    fn from(member: MemberInfo) -> Member {
        Member {
            id: member.id,
            name: member.name,
            peer_ur_ls: member.urls,
            is_learner: member.is_learner,
            ..Member::default()
        }
    }
}

impl MemberInfo {
    pub(crate) fn shares_url(&self, urls: &[String]) -> bool {
        self.urls.iter().any(|url| urls.contains(url))
    }
}

/// What a server says about itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum PeerState {
    /// It has no data. The digest covers its token and its list of members.
    Empty {
        #[serde(rename = "plan")]
        config_digest: u32,
    },
    /// It has data, but cannot use it.
    Lost,
    /// It has asked a cluster to add it under this id.
    Joining { id: u64 },
    /// It is a running member.
    Member(MemberReport),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MemberReport {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// The leader's id, or 0 if the member has no contact with a leader, or cannot write.
    pub(crate) leader: u64,
    #[serde(rename = "seats")]
    pub(crate) members: Vec<MemberInfo>,
    pub(crate) is_damaged: bool,
    pub(crate) applied_index: u64,
    pub(crate) state_bytes: u64,
    pub(crate) space: SpaceReport,
    #[serde(default, skip_serializing_if = "HistoryId::is_unknown")]
    pub(crate) history_id: HistoryId,
    /// Set if the member leads, and has applied all entries of earlier terms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) leadership: Option<LeaderReport>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct LeaderReport {
    pub(crate) term: u64,
    pub(crate) committed_index: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct SpaceReport {
    pub(crate) is_full: bool,
    /// The most that a deletion may write on this member.
    pub(crate) deletion_room_bytes: u64,
    /// The ids of the members that it is connected to.
    pub(crate) connected: Vec<u64>,
}

impl MemberReport {
    /// Fails if the member at `url`, which has sent this report, has another history than `own`.
    pub(crate) fn check_history(&self, url: &str, own: HistoryId) -> Result<(), String> {
        if self.history_id.differs_from(own) {
            return Err(format!(
                "{url} has another history; see \"Members have different histories\" in \
                 docs/operate/runbooks.md"
            ));
        }
        Ok(())
    }
}

/// The URL at which a server has replied, and its state. The error says why there is no reply.
pub(crate) type PeerReply = Result<(String, PeerState), String>;

impl PeerInquiry {
    /// Asks several servers at once. Each is given by its URLs.
    pub(crate) async fn peer_states(&self, servers: &[Vec<String>]) -> Vec<PeerReply> {
        join_all(servers.iter().map(|urls| self.peer_state(urls))).await
    }

    /// Asks one server at all its URLs at once, and returns the first successful reply.
    pub(crate) async fn peer_state(&self, urls: &[String]) -> PeerReply {
        if urls.is_empty() {
            return Err("a member has no peer URL".to_owned());
        }
        let asking = urls.iter().map(|url| {
            Box::pin(async move {
                let state = self.ask_json(url, &PeerRequest::GetState).await?;
                Ok((url.clone(), state))
            })
        });
        select_ok(asking).await.map(|(first, _)| first)
    }

    pub(crate) async fn ask_json<T: DeserializeOwned>(
        &self,
        url: &str,
        request: &PeerRequest,
    ) -> Result<T, String> {
        let body = self.ask(url, request).await?;
        let reply = read_json(body).await;
        reply.map_err(|problem| format!("{url}: {problem}"))
    }

    pub(super) async fn ask(&self, url: &str, request: &PeerRequest) -> Result<BodyReader, String> {
        let limit = Duration::from_secs(match request {
            PeerRequest::GetState
            | PeerRequest::VerifyStore
            | PeerRequest::GetComparison { .. } => 3,
            // The peer waits for a read barrier and two commits.
            PeerRequest::Join(_) => 30,
            // On a volume without hard links, the peer copies its store first.
            PeerRequest::FetchStore { .. } => 300,
        });
        PeerInquiry::look_up(url).await?;

        let body = to_json(request).into_bytes();
        let reply = timeout(limit, self.post(url, PATH, body)).await;
        reply.unwrap_or_else(|_| Err(format!("{url} does not answer")))
    }
}

/// The body of a reply, or the reason for a refusal.
pub(crate) type BodyOrRefusal = Result<Body, String>;

/// Answers each [`PeerRequest`] with `answer`, and passes other HTTP requests to `others`.
pub(crate) fn service<Answering>(
    answer: impl Fn(PeerRequest) -> Answering + Clone + Send + Sync + 'static,
    others: GrpcChannel,
) -> GrpcChannel
where
    Answering: Future<Output = BodyOrRefusal> + Send,
{
    GrpcChannel::new(tower::service_fn(move |request: Request<Body>| {
        let answer = answer.clone();
        let others = others.clone();
        async move {
            if !is_peer_request(&request) {
                return others.oneshot(request).await;
            }

            let body = BodyReader::new(request.into_body());
            let answered = match read_json(body).await {
                Ok(request) => answer(request).await,
                Err(problem) => Err(problem),
            };
            Ok::<_, Infallible>(answered.map_or_else(refusal, Response::new))
        }
    }))
}

fn is_peer_request(request: &Request<Body>) -> bool {
    // A web page cannot send this content type to another origin.
    let content_type = request.headers().get(CONTENT_TYPE);
    let is_json = content_type.is_some_and(|value| value == "application/json");
    request.uri().path() == PATH && request.method() == Method::POST && is_json
}

/// Serves the peer port of a server that is not a member yet. It reports `peer_state`, and refuses
/// all other requests. If a member connects, `on_caller` gets that member's URLs.
pub(crate) fn waiting_service(
    peer_state: watch::Receiver<Option<PeerState>>,
    on_caller: impl Fn(Vec<String>) + Clone + Send + Sync + 'static,
) -> GrpcChannel {
    const NO_MEMBER: &str = "this server is not a member yet";
    let answer = move |request| {
        ready(match request {
            PeerRequest::GetState => match &*peer_state.borrow() {
                Some(peer_state) => Ok(json(peer_state)),
                None => Err("this server is starting, and its volume may be late".to_owned()),
            },
            _ => Err(NO_MEMBER.to_owned()),
        })
    };
    let refuse = move |request: Request<Body>| {
        if let Some(urls) = caller_urls(request.headers()) {
            on_caller(urls);
        }
        let content_type = request.headers().get(CONTENT_TYPE);
        let response = match content_type.is_some_and(|value| value == "application/grpc") {
            true => Status::unavailable(NO_MEMBER).into_http(),
            false => refusal(NO_MEMBER.to_owned()),
        };
        ready(Ok::<_, Infallible>(response))
    };
    service(answer, GrpcChannel::new(tower::service_fn(refuse)))
}

pub(crate) fn json(answer: &impl Serialize) -> Body {
    Body::new(to_json(answer))
}

fn refusal(reason: String) -> Response<Body> {
    let mut response = Response::new(Body::new(reason));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("requests and replies are plain data")
}

async fn read_json<T: DeserializeOwned>(body: BodyReader) -> Result<T, String> {
    let bytes = body.until_end(MAX_JSON_BYTES).await;
    let bytes = bytes.map_err(|status| status.message().to_owned())?;
    serde_json::from_slice(&bytes).map_err(|error| format!("invalid JSON: {error}"))
}

/// The JSON in these tests is what the previous release sends and expects.
#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use serde_json::{Value, json};

    use super::*;

    #[track_caller]
    fn assert_json<T: Serialize + DeserializeOwned + Debug>(message: &T, expected: Value) {
        assert_eq!(serde_json::to_value(message).unwrap(), expected);
        let decoded: T = serde_json::from_value(expected).unwrap();
        assert_eq!(format!("{decoded:?}"), format!("{message:?}"));
    }

    fn member() -> MemberInfo {
        MemberInfo {
            id: 2,
            name: "m2".to_owned(),
            urls: vec!["http://m2:2380".to_owned()],
            is_learner: true,
        }
    }

    fn member_json() -> Value {
        json!({"id": 2, "name": "m2", "urls": ["http://m2:2380"], "is_learner": true})
    }

    #[test]
    fn requests_keep_their_json() {
        assert_eq!(PATH, "/stele/questions");
        assert_json(&PeerRequest::GetState, json!("Standing"));
        assert_json(&PeerRequest::VerifyStore, json!("Verify"));

        let comparison = PeerRequest::GetComparison { cluster_id: 1 };
        assert_json(&comparison, json!({"GetComparison": {"cluster_id": 1}}));

        let fetch = PeerRequest::FetchStore {
            cluster_id: 1,
            member_id: 2,
        };
        assert_json(&fetch, json!({"State": {"cluster_id": 1, "member_id": 2}}));

        let join = JoinRequest {
            cluster_id: 1,
            member: member(),
            token: "t".to_owned(),
            data_format: 3,
        };
        let fields =
            json!({"cluster_id": 1, "seat": member_json(), "token": "t", "data_format": 3});
        assert_json(&PeerRequest::Join(join), json!({"Join": fields}));
    }

    #[test]
    fn replies_keep_their_json() {
        let empty = PeerState::Empty { config_digest: 7 };
        assert_json(&empty, json!({"Empty": {"plan": 7}}));
        assert_json(&PeerState::Lost, json!("Lost"));
        assert_json(&PeerState::Joining { id: 2 }, json!({"Joining": {"id": 2}}));

        // These are the replies to `Join` and `VerifyStore`.
        assert_json(&vec![member()], json!([member_json()]));
        assert_json(&(), Value::Null);
    }

    #[test]
    fn a_member_report_has_only_gained_optional_fields() {
        let mut report = MemberReport {
            cluster_id: 1,
            member_id: 2,
            leader: 3,
            members: vec![member()],
            is_damaged: true,
            applied_index: 4,
            state_bytes: 5,
            space: SpaceReport {
                is_full: true,
                deletion_room_bytes: 6,
                connected: vec![3],
            },
            history_id: HistoryId::default(),
            leadership: None,
        };
        let mut expected = json!({"Member": {
            "cluster_id": 1,
            "member_id": 2,
            "leader": 3,
            "seats": [member_json()],
            "is_damaged": true,
            "applied_index": 4,
            "state_bytes": 5,
            "space": {"is_full": true, "deletion_room_bytes": 6, "connected": [3]},
        }});
        let decoded: PeerState = serde_json::from_value(expected.clone()).unwrap();
        assert_eq!(
            to_json(&decoded),
            to_json(&PeerState::Member(report.clone()))
        );

        report.history_id = 7.into();
        expected["Member"]["history_id"] = json!(7);
        assert_json(&PeerState::Member(report), expected);
    }
}
