//! The public handle for calls to other members.
//!
//! A call uses this member's own connection to the peer, in the protocol that the peer speaks. It
//! fails at once if the peer is disconnected. The peer's statuses are returned unchanged. Callers
//! must set their own timeout: a call to a silent peer fails only when a ping times out, after five
//! seconds or more.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tonic::body::Body;
use tonic::metadata::MetadataValue;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tower::util::BoxCloneSyncService;
use tower::{ServiceExt as _, service_fn};

use super::etcd::{self, EtcdLink, PeerInquiry};
use super::remote::OwnLink;
use super::service::{IN_BACKGROUND, PeerCalls, PeerService, SnapshotReceiver};
use super::{PeerGroup, PeerLink};
use crate::net::GrpcChannel;
use crate::proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, LeaseKeepAliveRequest, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, Member, MemberPromoteRequest,
};
use crate::proto::peer::peer_client::PeerClient;
use crate::proto::peer::peer_server::PeerServer;
use crate::proto::peer::{ProgressRequest, RenewLeasesRequest, VersionRequest, VersionResponse};
use crate::state::machine::release::Release;

/// Limit on the size of a peer's response. It is gRPC's maximum, because the response to a
/// forwarded client request may list all keys of a lease.
const MAX_RESPONSE_BYTES: usize = i32::MAX as usize;

/// Carries stele's own calls, over HTTP/2 or HTTP/1.1.
type CallLink = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

/// A connected peer, by the program that it runs.
enum Callee {
    Stele(CallLink),
    Etcd(Arc<EtcdLink>),
}

/// How fast a member computes a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HashPace {
    Full,
    /// With pauses, so that clients are not slowed down. etcd ignores this.
    Background,
}

pub(crate) enum HashReply {
    Hash(HashKvResponse),
    FutureRevision,
    Compacted,
}

/// A handle for calling the other members. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Peers {
    pub(super) group: Arc<PeerGroup>,
}

impl Peers {
    /// The release that a member has last named in etcd's protocol.
    pub(crate) fn release_of(&self, member: u64) -> Option<Release> {
        self.group.local.releases.of(member)
    }

    /// Renews a lease on the leader. Returns its TTL in seconds, or 0 if it does not exist.
    pub(crate) async fn lease_keep_alive(&self, leader: u64, id: i64) -> Result<i64, Status> {
        let request = LeaseKeepAliveRequest { id };
        match self.callee(leader)? {
            Callee::Stele(link) => Ok(answered(client(link).lease_keep_alive(request).await)?.ttl),
            Callee::Etcd(link) => link.lease_keep_alive(request).await,
        }
    }

    /// Like [`Peers::lease_keep_alive`] for several leases, in one round trip. etcd gets a call for
    /// each lease, and these calls run concurrently.
    pub(crate) async fn renew_leases(&self, leader: u64, ids: &[i64]) -> Result<Vec<i64>, Status> {
        if let (Callee::Stele(link), 2..) = (self.callee(leader)?, ids.len()) {
            let request = RenewLeasesRequest { ids: ids.to_vec() };
            let ttls = answered(client(link).renew_leases(request).await)?.ttls;
            if ttls.len() != ids.len() {
                return Err(Status::internal("the leader did not renew every lease"));
            }
            return Ok(ttls);
        }
        try_join_all(ids.iter().map(|&id| self.lease_keep_alive(leader, id))).await
    }

    pub(crate) async fn lease_time_to_live(
        &self,
        leader: u64,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        match self.callee(leader)? {
            Callee::Stele(link) => answered(client(link).lease_time_to_live(request).await),
            Callee::Etcd(link) => link.lease_time_to_live(request).await,
        }
    }

    /// Asks the leader to promote a learner. Returns the member list after the promotion. A leader
    /// that runs etcd needs the caller's auth `token` while auth is on.
    pub(crate) async fn member_promote(
        &self,
        leader: u64,
        id: u64,
        token: Option<&str>,
    ) -> Result<Vec<Member>, Status> {
        match self.callee(leader)? {
            Callee::Stele(link) => {
                let response = client(link)
                    .member_promote(MemberPromoteRequest { id })
                    .await;
                Ok(answered(response)?.members)
            }
            Callee::Etcd(link) => link.member_promote(id, token).await,
        }
    }

    pub(crate) async fn hash_kv(
        &self,
        member: u64,
        revision: i64,
    ) -> Result<HashKvResponse, Status> {
        match self.callee(member)? {
            Callee::Stele(link) => answered(client(link).hash_kv(HashKvRequest { revision }).await),
            Callee::Etcd(link) => link.hash_kv(revision).await,
        }
    }

    /// Like [`Peers::hash_kv`], but a revision that the member lacks is no error.
    pub(crate) async fn ask_hash(
        &self,
        member: u64,
        revision: i64,
        pace: HashPace,
    ) -> Result<HashReply, Status> {
        // etcd's peers get these texts without a code.
        const FUTURE_REVISION: &str = "required revision is a future revision";
        const COMPACTED: &str = "required revision has been compacted";

        let hashed = match self.callee(member)? {
            Callee::Stele(link) => {
                let mut request = Request::new(HashKvRequest { revision });
                if pace == HashPace::Background {
                    let value = MetadataValue::from_static("true");
                    request.metadata_mut().insert(IN_BACKGROUND, value);
                }
                answered(client(link).hash_kv(request).await)
            }
            Callee::Etcd(link) => link.hash_kv(revision).await,
        };
        match hashed {
            Err(status) if status.message().ends_with(FUTURE_REVISION) => {
                Ok(HashReply::FutureRevision)
            }
            Err(status) if status.message().ends_with(COMPACTED) => Ok(HashReply::Compacted),
            hashed => hashed.map(HashReply::Hash),
        }
    }

    pub(crate) async fn version(&self, member: u64) -> Result<VersionResponse, Status> {
        match self.callee(member)? {
            Callee::Stele(link) => answered(client(link).version(VersionRequest {}).await),
            Callee::Etcd(link) => link.version().await,
        }
    }

    /// `None` for a member that runs etcd, which does not tell its peers.
    pub(crate) async fn applied_index(&self, member: u64) -> Result<Option<u64>, Status> {
        let Callee::Stele(link) = self.callee(member)? else {
            return Ok(None);
        };
        let progress = answered(client(link).progress(ProgressRequest {}).await)?;
        Ok(Some(progress.applied_index))
    }

    /// For questions that need no connection to the peer.
    pub(crate) fn inquiry(&self) -> PeerInquiry {
        let settings = &self.group.local.settings;
        PeerInquiry::new(settings.tls.as_ref(), settings.local_address)
    }

    /// The connection to a peer, if the peer is connected and runs etcd. A peer that runs stele has
    /// none, whichever protocol it gets.
    pub(crate) fn etcd_link(&self, id: u64) -> Option<Arc<EtcdLink>> {
        self.http1_link(id).filter(|link| !link.runs_stele())
    }

    /// A client for a peer that runs stele and is connected over HTTP/1.1. The responses of a call
    /// arrive only after its last request.
    pub(in crate::cluster::peers) fn tunnel_client(&self, id: u64) -> Option<PeerClient<CallLink>> {
        let link = self.http1_link(id).filter(|link| link.runs_stele())?;
        Some(client(tunnel(link)))
    }

    fn http1_link(&self, id: u64) -> Option<Arc<EtcdLink>> {
        match self.group.remote(id)?.link()? {
            OwnLink::Stele(_) => None,
            OwnLink::Etcd(link) => Some(link),
        }
    }

    /// How long the peer has been connected, or `None` if it is disconnected.
    pub(crate) fn connected_for(&self, id: u64) -> Option<Duration> {
        let since = self.group.remote(id)?.connected_since()?;
        Some(since.elapsed())
    }

    /// Whether this member has a connection of its own to the peer, which calls need. A peer also
    /// counts as connected while only the peer's connection is open.
    pub(crate) fn can_call(&self, id: u64) -> bool {
        self.callee(id).is_ok()
    }

    /// Opens a separate connection for sending a snapshot.
    pub(crate) async fn snapshot_client(&self, id: u64) -> Result<PeerClient<PeerLink>, Status> {
        let remote = self.group.remote(id).ok_or_else(|| no_member(id))?;
        remote.separate_client(&self.group.local).await
    }

    /// Resolves when a peer reports that this member has been removed. The server should then stop
    /// (CLU-8).
    pub(crate) async fn removed(&self) {
        self.group.local.removed.cancelled().await;
    }

    /// Closes all connections and ends the calls that peers have made to this member. Open calls
    /// would delay shutdown.
    pub(crate) fn close(&self) {
        self.group.local.closing.cancel();
    }

    /// The services of the peer port: the gRPC service, and etcd's protocol.
    pub(crate) fn routes(
        &self,
        calls: Arc<dyn PeerCalls>,
        snapshots: Arc<dyn SnapshotReceiver>,
    ) -> (Routes, GrpcChannel) {
        let service = PeerService::new(self.group.clone(), calls, snapshots);
        let server = PeerServer::new(service.clone())
            .max_decoding_message_size(super::lane::MAX_FRAME_BYTES);
        let grpc = Routes::new(server).prepare();
        (grpc.clone(), etcd::service(service, grpc))
    }

    /// # Errors
    /// Returns `Unavailable` unless this member has opened a connection to the peer.
    fn callee(&self, id: u64) -> Result<Callee, Status> {
        let remote = self.group.remote(id).ok_or_else(|| no_member(id))?;
        let disconnected = || Status::unavailable(format!("no connection to member {id:x}"));
        Ok(match remote.link().ok_or_else(disconnected)? {
            OwnLink::Stele(link) => {
                let link = link.map_response(|response| response.map(Body::new));
                Callee::Stele(CallLink::new(
                    link.map_err(|error| Status::from_error(error.into())),
                ))
            }
            OwnLink::Etcd(link) if link.runs_stele() => Callee::Stele(tunnel(link)),
            OwnLink::Etcd(link) => Callee::Etcd(link),
        })
    }
}

fn tunnel(link: Arc<EtcdLink>) -> CallLink {
    CallLink::new(service_fn(move |call| {
        etcd::tunnel::call(link.clone(), call)
    }))
}

fn client(link: CallLink) -> PeerClient<CallLink> {
    PeerClient::new(link).max_decoding_message_size(MAX_RESPONSE_BYTES)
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
    Status::unavailable(format!("unknown member {id:x}"))
}
