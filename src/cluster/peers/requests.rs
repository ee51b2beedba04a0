//! What a damaged or empty member asks its peers.
//!
//! Such a member may run no raft and have no id, so the questions need no handshake. Each is one
//! POST of JSON to the peer port, which passes every proxy. Like all of that port, it is guarded
//! only by peer TLS.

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
use tonic::body::Body;
use tower::ServiceExt as _;

use super::transport::{BodyReader, PeerInquiry, caller_urls};
use crate::net::GrpcChannel;
use crate::proto::etcdserverpb::Member;

const PATH: &str = "/stele/questions";

/// The largest messages list the members.
const MAX_JSON_BYTES: usize = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// The answer is a [`PeerState`].
    Standing,
    /// The answer is the peer's state; see `transfer::lending`.
    State { cluster_id: u64, member_id: u64 },
    /// The state has arrived damaged, so the peer should verify its files.
    Verify,
    /// The answer is the new list of [`MemberInfo`]s.
    Join(Applicant),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Applicant {
    pub(crate) cluster_id: u64,
    pub(crate) seat: MemberInfo,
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
    fn from(seat: MemberInfo) -> Member {
        Member {
            id: seat.id,
            name: seat.name,
            peer_ur_ls: seat.urls,
            is_learner: seat.is_learner,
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
    /// It has no data. `plan` is a digest of its token and its list of members.
    Empty {
        plan: u32,
    },
    /// It has data, but cannot use it.
    Lost,
    /// It has asked a cluster to add it under this id.
    Joining {
        id: u64,
    },
    Member(MemberReport),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MemberReport {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// 0 unless the member is in touch with a leader.
    pub(crate) leader: u64,
    #[serde(rename = "seats")]
    pub(crate) members: Vec<MemberInfo>,
    pub(crate) is_damaged: bool,
    pub(crate) applied_index: u64,
    pub(crate) state_bytes: u64,
    /// `None` from an earlier release.
    pub(crate) space: Option<SpaceReport>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SpaceReport {
    pub(crate) is_full: bool,
    /// The most that a deletion may write on this member.
    pub(crate) deletion_room_bytes: u64,
    /// The ids of the members that it is connected to.
    pub(crate) connected: Vec<u64>,
}

/// The URL at which a server has answered and its answer, or why it has not.
pub(crate) type PeerReply = Result<(String, PeerState), String>;

impl PeerInquiry {
    /// Asks several servers at once. Each is given by its URLs.
    pub(crate) async fn peer_states(&self, servers: &[Vec<String>]) -> Vec<PeerReply> {
        join_all(servers.iter().map(|urls| self.peer_state(urls))).await
    }

    pub(crate) async fn peer_state(&self, urls: &[String]) -> PeerReply {
        if urls.is_empty() {
            return Err("a member has no peer URL".to_owned());
        }
        let asking = urls.iter().map(|url| {
            Box::pin(async move {
                Ok((
                    url.clone(),
                    self.ask_json(url, &PeerRequest::Standing).await?,
                ))
            })
        });
        select_ok(asking).await.map(|(first, _)| first)
    }

    pub(crate) async fn ask_json<T: DeserializeOwned>(
        &self,
        url: &str,
        question: &PeerRequest,
    ) -> Result<T, String> {
        let answer = read_json(self.ask(url, question).await?).await;
        answer.map_err(|problem| format!("{url}: {problem}"))
    }

    pub(super) async fn ask(
        &self,
        url: &str,
        question: &PeerRequest,
    ) -> Result<BodyReader, String> {
        let limit = Duration::from_secs(match question {
            PeerRequest::Standing | PeerRequest::Verify => 3,
            // The peer waits for a read barrier and two commits.
            PeerRequest::Join(_) => 30,
            // On a volume without hard links, the peer copies its state first.
            PeerRequest::State { .. } => 300,
        });
        PeerInquiry::look_up(url).await?;
        let answer = timeout(limit, self.post(url, PATH, to_json(question).into_bytes())).await;
        answer.unwrap_or_else(|_| Err(format!("{url} does not answer")))
    }
}

/// The body of an answer, or the reason for a refusal.
pub(crate) type PeerAnswer = Result<Body, String>;

/// Answers questions with `answer`, and passes other requests to `others`.
pub(crate) fn service<Answering>(
    answer: impl Fn(PeerRequest) -> Answering + Clone + Send + Sync + 'static,
    others: GrpcChannel,
) -> GrpcChannel
where
    Answering: Future<Output = PeerAnswer> + Send,
{
    GrpcChannel::new(tower::service_fn(move |request: Request<Body>| {
        let (answer, others) = (answer.clone(), others.clone());
        async move {
            // A web page cannot send this content type to another origin.
            let is_question = request.uri().path() == PATH
                && request.method() == Method::POST
                && request
                    .headers()
                    .get(CONTENT_TYPE)
                    .is_some_and(|it| it == "application/json");
            if !is_question {
                return others.oneshot(request).await;
            }
            let answered = match read_json(BodyReader::new(request.into_body())).await {
                Ok(question) => answer(question).await,
                Err(problem) => Err(problem),
            };
            Ok::<_, Infallible>(answered.map_or_else(refusal, Response::new))
        }
    }))
}

/// The peer port of a server that is no member. It tells only its `peer_state`. If a member calls,
/// `on_caller` gets that member's URLs.
pub(crate) fn waiting_service(
    peer_state: watch::Receiver<Option<PeerState>>,
    on_caller: impl Fn(Vec<String>) + Clone + Send + Sync + 'static,
) -> GrpcChannel {
    const NO_MEMBER: &str = "this server is not a member yet";
    let answer = move |question| {
        ready(match question {
            PeerRequest::Standing => match &*peer_state.borrow() {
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
        ready(Ok::<_, Infallible>(refusal(NO_MEMBER.to_owned())))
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
    serde_json::to_string(value).expect("questions and answers are plain data")
}

async fn read_json<T: DeserializeOwned>(body: BodyReader) -> Result<T, String> {
    let bytes = body.until_end(MAX_JSON_BYTES).await;
    let bytes = bytes.map_err(|status| status.message().to_owned())?;
    serde_json::from_slice(&bytes).map_err(|error| format!("invalid JSON: {error}"))
}
