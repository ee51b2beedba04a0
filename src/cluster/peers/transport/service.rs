//! The gRPC service of the peer port.
//!
//! The caller's handshake is checked before its messages are read. Calls for raft's messages are
//! bidirectional streams; see `reverse`. The other calls are passed to [`PeerCalls`].

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use futures_util::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use raft::eraftpb::Message;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};
use tracing::warn;

use super::PeerGroup;
use super::delivery::Delivery;
use super::etcd::BodyReader;
use super::handshake::{self, CallingPeer, HandshakeRefusal};
use super::reverse::ReverseStream;
use crate::limits::tasks;
use crate::proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Member, MemberPromoteRequest,
    MemberPromoteResponse,
};
use crate::proto::peer::peer_server::Peer;
use crate::proto::peer::{
    PingRequest, PingResponse, ProgressRequest, ProgressResponse, RaftFrame, RenewLeasesRequest,
    RenewLeasesResponse, SnapshotPart, SnapshotReply, VersionRequest, VersionResponse,
};

/// Capacity of the map that prevents repeated log lines about refusals. It is cleared when full.
const MAX_REFUSED: usize = 64;

/// The metadata of a request for a hash that no client waits for.
pub(super) const IN_BACKGROUND: &str = "stele-background";

/// The calls that a member serves for its peers, besides raft's messages.
#[tonic::async_trait]
pub(crate) trait PeerCalls: Send + Sync + 'static {
    /// Returns the lease's TTL, or 0 if it does not exist.
    async fn lease_keep_alive(&self, id: i64) -> Result<i64, Status>;

    /// Like [`PeerCalls::lease_keep_alive`], for each of the leases.
    async fn renew_leases(&self, ids: &[i64]) -> Result<Vec<i64>, Status> {
        try_join_all(ids.iter().map(|&id| self.lease_keep_alive(id))).await
    }

    async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status>;

    async fn member_promote(&self, id: u64) -> Result<Vec<Member>, Status>;

    /// While auth is on, fails unless `token` belongs to a user with the root role.
    async fn require_root(&self, token: Option<&[u8]>) -> Result<(), Status>;

    async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Status>;

    /// The hash that peers running stele get: HashKV without the row that `--bump-revision` leaves.
    /// Older stores lack that row, so healthy members may differ in it.
    async fn hash_of_keys(&self, revision: i64) -> Result<HashKvResponse, Status>;

    /// Like [`PeerCalls::hash_of_keys`], for a call that has [`IN_BACKGROUND`].
    async fn hash_in_background(&self, revision: i64) -> Result<HashKvResponse, Status>;

    fn applied_index(&self) -> u64;

    fn version(&self) -> VersionResponse;

    /// Whether a downgrade is enabled.
    fn is_downgrading(&self) -> bool;
}

/// The two directions of a `Snapshot` call.
pub(crate) type SnapshotParts = Pin<Box<dyn Stream<Item = Result<SnapshotPart, Status>> + Send>>;
pub(crate) type SnapshotReplies = Pin<Box<dyn Stream<Item = Result<SnapshotReply, Status>> + Send>>;

/// Receives snapshots from other members.
pub(crate) trait SnapshotReceiver: Send + Sync + 'static {
    fn receive(&self, from: u64, parts: SnapshotParts) -> SnapshotReplies;

    /// Receives a snapshot in etcd's format: raft's message, and then a database file. Resolves
    /// when raft has the message.
    fn receive_database(
        &self,
        message: Message,
        database: BodyReader,
    ) -> BoxFuture<'static, Result<(), Status>>;
}

#[derive(Clone)]
pub(super) struct PeerService {
    pub(super) group: Arc<PeerGroup>,
    pub(super) calls: Arc<dyn PeerCalls>,
    pub(super) snapshots: Arc<dyn SnapshotReceiver>,
    /// The last refusal of each caller.
    refused: Arc<Mutex<HashMap<u64, HandshakeRefusal>>>,
}

impl PeerService {
    pub(super) fn new(
        group: Arc<PeerGroup>,
        calls: Arc<dyn PeerCalls>,
        snapshots: Arc<dyn SnapshotReceiver>,
    ) -> PeerService {
        PeerService {
            group,
            calls,
            snapshots,
            refused: Arc::default(),
        }
    }

    /// Checks the handshake of a gRPC call and returns the caller's id.
    fn admit(&self, metadata: &MetadataMap) -> Result<u64, Status> {
        Ok(self.admit_caller(handshake::check(&self.group.local.settings, metadata))?)
    }

    /// Takes the result of a handshake in stele's or etcd's protocol, and returns the caller's id.
    ///
    /// An unknown caller is admitted, because it may be a new leader that is missing from our
    /// outdated member list. The handshake contains its URLs, so we can respond.
    pub(super) fn admit_caller(
        &self,
        caller: Result<CallingPeer, HandshakeRefusal>,
    ) -> Result<u64, HandshakeRefusal> {
        let caller = caller.map_err(|refusal| self.refuse(0, refusal))?;
        let own = *self.group.local.history_id.read();
        if !own.can_confirm(caller.history_id) && self.group.is_removed(caller.id) {
            let refusal = HandshakeRefusal::RemovedInOtherHistory(caller.id);
            return Err(self.refuse(caller.id, refusal));
        }
        // As in etcd, this comes first: a removed member may know none of today's ids.
        self.check_removed(caller.id)?;
        let receiver = caller.check_receiver(self.group.local.settings.member_id);
        receiver.map_err(|refusal| self.refuse(caller.id, refusal))?;
        self.group.add_unlisted(caller.id, &caller.urls);
        Ok(caller.id)
    }

    fn check_removed(&self, id: u64) -> Result<(), HandshakeRefusal> {
        if self.group.is_removed(id) {
            return Err(self.refuse(id, HandshakeRefusal::Removed(id)));
        }
        Ok(())
    }

    /// Logs a refusal unless it repeats the caller's previous one.
    fn refuse(&self, caller: u64, refusal: HandshakeRefusal) -> HandshakeRefusal {
        let mut refused = self.refused.lock();
        if refused.get(&caller) != Some(&refusal) {
            if refused.len() >= MAX_REFUSED {
                refused.clear();
            }
            match refusal {
                // Use etcd's wording, because scripts wait for this log line.
                HandshakeRefusal::Receiver { .. } => {
                    warn!(%refusal, "ignored streaming request; ID mismatch");
                }
                _ => warn!(%refusal, "refused a call to the peer port"),
            }
            refused.insert(caller, refusal.clone());
        }
        refusal
    }

    /// Delivers raft's messages until the call ends or fails.
    async fn receive(&self, from: u64, mut frames: Streaming<RaftFrame>) -> Status {
        let mut delivery = Delivery::new(&self.group, from);
        loop {
            let taken = match frames.message().await {
                Ok(None) => return Status::cancelled("the caller closed the stream"),
                // The caller may have been removed since the handshake.
                Ok(Some(frame)) => self
                    .check_removed(from)
                    .map_err(Status::from)
                    .and_then(|()| delivery.take(&self.group, frame)),
                Err(status) => Err(status),
            };
            if let Err(status) = taken {
                self.group.count_failure(from);
                return status;
            }
        }
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type RaftStream = ReceiverStream<Result<RaftFrame, Status>>;

    async fn raft(
        &self,
        request: Request<Streaming<RaftFrame>>,
    ) -> Result<Response<Self::RaftStream>, Status> {
        let from = self.admit(request.metadata())?;
        let lane = handshake::lane_of(request.metadata());
        // Buffer one frame while another is being sent.
        let (answers, stream) = mpsc::channel(1);
        if let Some(remote) = self.group.remote(from) {
            let way = ReverseStream::Grpc(answers.clone());
            remote
                .reverse_streams
                .send_modify(|ways| ways.set(lane, way));
        }
        let service = self.clone();
        tasks::spawn(async move {
            let receiving = service.receive(from, request.into_inner());
            let closing = &service.group.local.closing;
            let status = closing.run_until_cancelled(receiving).await;
            let status = status.unwrap_or_else(|| Status::unavailable("the member is stopping"));
            // Sending fails only if the caller has disconnected.
            let _ = answers.send(Err(status)).await;
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    type SnapshotStream = SnapshotReplies;

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotPart>>,
    ) -> Result<Response<SnapshotReplies>, Status> {
        let from = self.admit(request.metadata())?;
        let replies = self.snapshots.receive(from, Box::pin(request.into_inner()));
        Ok(Response::new(replies))
    }

    async fn ping(&self, request: Request<PingRequest>) -> Result<Response<PingResponse>, Status> {
        self.admit(request.metadata())?;
        let nanos = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        Ok(Response::new(PingResponse {
            unix_nanos: i64::try_from(nanos).unwrap_or(i64::MAX),
        }))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<LeaseKeepAliveRequest>,
    ) -> Result<Response<LeaseKeepAliveResponse>, Status> {
        self.admit(request.metadata())?;
        let id = request.get_ref().id;
        let ttl = self.calls.lease_keep_alive(id).await?;
        let header = None;
        Ok(Response::new(LeaseKeepAliveResponse { header, id, ttl }))
    }

    async fn renew_leases(
        &self,
        request: Request<RenewLeasesRequest>,
    ) -> Result<Response<RenewLeasesResponse>, Status> {
        self.admit(request.metadata())?;
        let ttls = self.calls.renew_leases(&request.get_ref().ids).await?;
        Ok(Response::new(RenewLeasesResponse { ttls }))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        self.admit(request.metadata())?;
        let response = self.calls.lease_time_to_live(request.into_inner()).await?;
        Ok(Response::new(response))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        self.admit(request.metadata())?;
        let members = self.calls.member_promote(request.get_ref().id).await?;
        let header = None;
        Ok(Response::new(MemberPromoteResponse { header, members }))
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        self.admit(request.metadata())?;
        let revision = request.get_ref().revision;
        let response = if request.metadata().contains_key(IN_BACKGROUND) {
            let hashing = self.calls.hash_in_background(revision);
            let hashed = self.group.local.closing.run_until_cancelled(hashing).await;
            hashed.ok_or_else(|| Status::unavailable("the member is stopping"))??
        } else {
            self.calls.hash_of_keys(revision).await?
        };
        Ok(Response::new(response))
    }

    async fn progress(
        &self,
        request: Request<ProgressRequest>,
    ) -> Result<Response<ProgressResponse>, Status> {
        self.admit(request.metadata())?;
        let applied_index = self.calls.applied_index();
        Ok(Response::new(ProgressResponse { applied_index }))
    }

    async fn version(
        &self,
        _request: Request<VersionRequest>,
    ) -> Result<Response<VersionResponse>, Status> {
        Ok(Response::new(self.calls.version()))
    }
}
