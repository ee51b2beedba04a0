//! The public handle for calls to other members.
//!
//! Calls use the connection that carries raft's messages, so they need no new handshake and fail at
//! once if the peer is disconnected. The peer's statuses are returned unchanged. Callers must set
//! their own timeout: a call to a silent peer fails only when a ping times out, after five seconds
//! or more.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use tokio::task::JoinSet;
use tonic::service::Routes;
use tonic::{Response, Status};

use super::service::{PeerCalls, PeerService, SnapshotReceiver};
use super::{PeerGroup, PeerLink};
use crate::http::dial::{self, Dialer};
use crate::http::tls::ClientTls;
use crate::http::{Url, UrlError};
use crate::proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, LeaseKeepAliveRequest, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, Member, MemberPromoteRequest,
};
use crate::proto::peer::peer_client::PeerClient;
use crate::proto::peer::peer_server::PeerServer;
use crate::proto::peer::{MembersRequest, ProgressRequest, VersionRequest, VersionResponse};

/// How long a joining member waits for a response from each URL.
const JOIN_LIMIT: Duration = Duration::from_secs(5);

/// Limit on the size of a peer's response. It is gRPC's maximum, because the response to a
/// forwarded client request may list all keys of a lease.
const MAX_RESPONSE_BYTES: usize = i32::MAX as usize;

/// A handle for calling the other members. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    pub(super) group: Arc<PeerGroup>,
}

impl Peers {
    /// Renews a lease on the leader. Returns its TTL in seconds, or 0 if it does not exist.
    pub async fn lease_keep_alive(&self, leader: u64, id: i64) -> Result<i64, Status> {
        let request = LeaseKeepAliveRequest { id };
        let response = self.client(leader)?.lease_keep_alive(request).await;
        Ok(answered(response)?.ttl)
    }

    pub async fn lease_time_to_live(
        &self,
        leader: u64,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        answered(self.client(leader)?.lease_time_to_live(request).await)
    }

    /// Asks the leader to promote a learner. Returns the member list after the promotion.
    pub async fn member_promote(&self, leader: u64, id: u64) -> Result<Vec<Member>, Status> {
        let request = MemberPromoteRequest { id };
        let response = self.client(leader)?.member_promote(request).await;
        Ok(answered(response)?.members)
    }

    pub async fn hash_kv(&self, member: u64, revision: i64) -> Result<HashKvResponse, Status> {
        let request = HashKvRequest { revision };
        answered(self.client(member)?.hash_kv(request).await)
    }

    pub async fn version(&self, member: u64) -> Result<VersionResponse, Status> {
        answered(self.client(member)?.version(VersionRequest {}).await)
    }

    pub async fn applied_index(&self, member: u64) -> Result<u64, Status> {
        let response = self.client(member)?.progress(ProgressRequest {}).await;
        Ok(answered(response)?.applied_index)
    }

    /// How long the peer has been connected, or `None` if it is disconnected.
    pub fn is_connected(&self, id: u64) -> Option<Duration> {
        let since = self.group.remote(id)?.connected_since()?;
        Some(since.elapsed())
    }

    /// The last measured round-trip time.
    pub fn round_trip(&self, id: u64) -> Option<Duration> {
        self.group.remote(id)?.round_trip()
    }

    /// Opens a separate connection for sending a snapshot.
    pub async fn snapshot_client(&self, id: u64) -> Result<PeerClient<PeerLink>, Status> {
        let remote = self.group.remote(id).ok_or_else(|| no_member(id))?;
        remote.separate_client(&self.group.local).await
    }

    /// Resolves when a peer reports that this member has been removed. The server should then stop
    /// (CLU-8).
    pub async fn removed(&self) {
        self.group.local.removed.cancelled().await;
    }

    /// Closes all connections and ends the peers' calls. Open calls would delay shutdown.
    pub fn close(&self) {
        self.group.local.closing.cancel();
    }

    /// The routes of the peer port.
    pub fn routes(
        &self,
        calls: Arc<dyn PeerCalls>,
        snapshots: Arc<dyn SnapshotReceiver>,
    ) -> Routes {
        let service = PeerService::new(self.group.clone(), calls, snapshots);
        let server =
            PeerServer::new(service).max_decoding_message_size(super::lane::MAX_FRAME_BYTES);
        Routes::new(server).prepare()
    }

    fn client(&self, id: u64) -> Result<PeerClient<PeerLink>, Status> {
        let remote = self.group.remote(id).ok_or_else(|| no_member(id))?;
        Ok(remote
            .client()?
            .max_decoding_message_size(MAX_RESPONSE_BYTES))
    }
}

/// Unwraps a response and maps transport failures to `Unavailable`. Unlike a status that the peer
/// sent, a transport failure has a source error.
fn answered<T>(response: Result<Response<T>, Status>) -> Result<T, Status> {
    match response {
        Ok(response) => Ok(response.into_inner()),
        Err(status) if std::error::Error::source(&status).is_some() => Err(Status::unavailable(
            format!("the connection broke: {}", status.message()),
        )),
        Err(status) => Err(status),
    }
}

fn no_member(id: u64) -> Status {
    Status::unavailable(format!("member {id:x} is not known"))
}

/// Asks all `urls` for the cluster id and the member list, and returns the first response. Used by
/// a joining member, which has no identity yet.
///
/// # Errors
/// Fails if no URL responds. The error lists each failure.
pub async fn members_of(
    urls: &[String],
    tls: Option<&ClientTls>,
    local_address: Option<IpAddr>,
) -> Result<(u64, Vec<Member>), String> {
    let dialer = Dialer::new(dial::DialSettings {
        tls: tls.cloned(),
        local_address,
        connect_limit: JOIN_LIMIT,
        ping_interval: JOIN_LIMIT,
        ping_timeout: JOIN_LIMIT,
    });
    // Ask concurrently, so that a silent URL does not delay the others.
    let mut asking = JoinSet::new();
    for url in urls {
        let (dialer, url) = (dialer.clone(), url.clone());
        asking.spawn(async move {
            let answer = tokio::time::timeout(JOIN_LIMIT, ask_members(&dialer, &url)).await;
            answer.unwrap_or_else(|_| Err(format!("{url} does not answer")))
        });
    }
    let mut failures = Vec::new();
    while let Some(asked) = asking.join_next().await {
        match asked {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(failure)) => failures.push(failure),
            // The panic has been reported by the panic hook.
            Err(error) => failures.push(error.to_string()),
        }
    }
    failures.sort();
    Err(failures.join("; "))
}

async fn ask_members(dialer: &Dialer, url: &str) -> Result<(u64, Vec<Member>), String> {
    let url: Url = url.parse().map_err(|error: UrlError| error.to_string())?;
    let dialed = dialer.dial(&url, HeaderMap::new()).await;
    let (link, connection) = dialed.map_err(|error| error.to_string())?;
    // The task ends when the link is dropped.
    tokio::spawn(connection);
    let answer = PeerClient::new(link).members(MembersRequest {}).await;
    let answer = answer.map_err(|status| format!("{url}: {}", status.message()))?;
    let answer = answer.into_inner();
    Ok((answer.cluster_id, answer.members))
}
