//! The calls to a peer that runs etcd, besides raft's messages.
//!
//! Results and errors are converted to what a peer running stele would return over gRPC. A
//! temporary failure, such as a lost leadership, is `Unavailable`.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method, Response, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use prost_types::Timestamp;
use tonic::Status;
use tonic::body::Body;

use super::call_encoding::{
    HashJson, ProbeJson, PromotionRefusal, RevisionJson, TimeToLiveAnswer, TimeToLiveQuestion,
    VersionJson, members_from_json, to_json,
};
use super::link::{full, refusal_text};
use super::{EtcdLink, codec, header, is_forced};
use crate::cluster::peers::transport::lane::LaneKind;
use crate::proto::etcdserverpb::{
    HashKvResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, Member,
};
use crate::proto::peer::{RaftMessage, VersionResponse};

impl EtcdLink {
    /// Returns the peer's time in nanoseconds since 1970. The first probe finds out whether the
    /// peer runs stele or etcd, and a later one fails if that has changed.
    pub(in crate::cluster::peers::transport) async fn probe(&self) -> Result<i64, Status> {
        let response = self
            .call(self.request(Method::GET, "/raft/probing", Body::empty()))
            .await?;
        let runs_stele = response.headers().contains_key(header::STELE) && !is_forced();
        let probe: ProbeJson = serde_json::from_slice(&accepted(response)?).map_err(unreadable)?;
        if *self.runs_stele.get_or_init(|| runs_stele) != runs_stele {
            return Err(Status::unavailable(
                "the peer has switched between etcd and stele",
            ));
        }
        let now: Timestamp = probe.now.parse().map_err(unreadable)?;
        let second = Duration::from_secs(1).as_nanos() as i64;
        Ok(now
            .seconds
            .saturating_mul(second)
            .saturating_add(now.nanos.into()))
    }

    pub(in crate::cluster::peers::transport) async fn lease_keep_alive(
        &self,
        request: LeaseKeepAliveRequest,
    ) -> Result<i64, Status> {
        let request = self.request(Method::POST, "/leases", full(request.encode_to_vec()));
        let response = self.call_own_cluster(request).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(0);
        }
        Ok(LeaseKeepAliveResponse::decode(accepted(response)?)
            .map_err(unreadable)?
            .ttl)
    }

    pub(in crate::cluster::peers::transport) async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        let body = full(TimeToLiveQuestion { request }.encode_to_vec());
        let response = self
            .call_own_cluster(self.request(Method::POST, "/leases/internal", body))
            .await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(LeaseTimeToLiveResponse {
                id: request.id,
                ttl: -1,
                ..LeaseTimeToLiveResponse::default()
            });
        }
        Ok(TimeToLiveAnswer::decode(accepted(response)?)
            .map_err(unreadable)?
            .response)
    }

    pub(in crate::cluster::peers::transport) async fn member_promote(
        &self,
        id: u64,
        token: Option<&str>,
    ) -> Result<Vec<Member>, Status> {
        // This fails at the URL of another cluster, before that cluster promotes a learner.
        self.version().await?;

        let mut request = self.request(
            Method::POST,
            &format!("/members/promote/{id}"),
            Body::empty(),
        );
        if let Some(token) = token.and_then(|token| HeaderValue::try_from(token).ok()) {
            request.headers_mut().insert(AUTHORIZATION, token);
        }
        let response = self.call_own_cluster(request).await?;
        match response.status() {
            StatusCode::NOT_FOUND => Err(Status::not_found("etcdserver: member not found")),
            StatusCode::PRECONDITION_FAILED => {
                let refusal =
                    PromotionRefusal::from_text(&String::from_utf8_lossy(response.body()));
                let reason = refusal.unwrap_or(PromotionRefusal::NotLearner).text();
                Err(Status::failed_precondition(format!("etcdserver: {reason}")))
            }
            _ => members_from_json(&accepted(response)?).map_err(unreadable),
        }
    }

    pub(in crate::cluster::peers::transport) async fn hash_kv(
        &self,
        revision: i64,
    ) -> Result<HashKvResponse, Status> {
        let body = full(to_json(&RevisionJson { revision }));
        let response = self
            .call_own_cluster(self.request(Method::GET, "/members/hashkv", body))
            .await?;
        let json: HashJson = serde_json::from_slice(&accepted(response)?).map_err(unreadable)?;
        Ok(json.into())
    }

    pub(in crate::cluster::peers::transport) async fn version(
        &self,
    ) -> Result<VersionResponse, Status> {
        let response = self
            .call_own_cluster(self.request(Method::GET, "/version", Body::empty()))
            .await?;
        let json: VersionJson = serde_json::from_slice(&accepted(response)?).map_err(unreadable)?;
        let cluster = Some(json.etcdcluster).filter(|version| version != "not_decided");
        Ok(VersionResponse {
            server: json.etcdserver,
            cluster: cluster.unwrap_or_default(),
        })
    }

    /// Sends a `MsgSnapshot` and its database. Returns once the peer's raft has the message. An
    /// error in `database` breaks the connection, so that the peer discards what it has received.
    pub(crate) async fn send_snapshot(
        &self,
        message: RaftMessage,
        database: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
    ) -> Result<(), Status> {
        let chunks = stream::iter([Ok(codec::encode(LaneKind::Fast, &[message]))]).chain(database);
        let body = Body::new(StreamBody::new(chunks.map_ok(Frame::data)));
        let request = self.request(Method::POST, "/raft/snapshot", body);
        let response = self.open(request).await?;
        match response.status() {
            StatusCode::NO_CONTENT => Ok(()),
            _ => Err(Status::unavailable(refusal_text(response).await)),
        }
    }
}

/// The body of a successful response.
pub(super) fn accepted(response: Response<Bytes>) -> Result<Bytes, Status> {
    if response.status() == StatusCode::OK {
        return Ok(response.into_body());
    }
    let text = String::from_utf8_lossy(response.body());
    Err(Status::unavailable(format!(
        "{}: {}",
        response.status(),
        text.trim_end()
    )))
}

fn unreadable(error: impl Display) -> Status {
    Status::internal(format!("invalid response from etcd: {error}"))
}
