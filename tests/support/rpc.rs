//! A client that can log in and send any request. The request's type selects the gRPC method.
//!
//! The client can retry after transient errors. Even a healthy cluster returns such errors while
//! its leader or its membership changes.

use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use prost::Message;
use stele::proto::client::{etcdserverpb as api, v3lockpb};
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::client::channel;

pub const ROOT: &str = "root";

/// The password of every user, including root.
pub const PASSWORD: &str = "secret";

/// The time limit for anything that must happen eventually. It allows for a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The delay between retries.
pub const PAUSE: Duration = Duration::from_millis(25);

/// The default time limit of a call. It is shorter than the 7 s that etcd waits for a lost
/// proposal, so that the client can retry sooner.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A request, with its method and the type of its response.
pub trait Rpc: Message + Clone + 'static {
    type Response: Message + Default + 'static;
    const PATH: &'static str;
}

pub trait Decodable: Message + Default + 'static {}

impl<M: Message + Default + 'static> Decodable for M {}

macro_rules! methods {
    ($package:ident: $($request:ident => $response:ident, $path:literal;)*) => {$(
        impl Rpc for $package::$request {
            type Response = $package::$response;
            const PATH: &'static str = $path;
        }
    )*};
}

methods! {
    api:
    RangeRequest => RangeResponse, "/etcdserverpb.KV/Range";
    PutRequest => PutResponse, "/etcdserverpb.KV/Put";
    DeleteRangeRequest => DeleteRangeResponse, "/etcdserverpb.KV/DeleteRange";
    TxnRequest => TxnResponse, "/etcdserverpb.KV/Txn";
    CompactionRequest => CompactionResponse, "/etcdserverpb.KV/Compact";
    WatchRequest => WatchResponse, "/etcdserverpb.Watch/Watch";
    LeaseGrantRequest => LeaseGrantResponse, "/etcdserverpb.Lease/LeaseGrant";
    LeaseRevokeRequest => LeaseRevokeResponse, "/etcdserverpb.Lease/LeaseRevoke";
    LeaseKeepAliveRequest => LeaseKeepAliveResponse, "/etcdserverpb.Lease/LeaseKeepAlive";
    LeaseTimeToLiveRequest => LeaseTimeToLiveResponse, "/etcdserverpb.Lease/LeaseTimeToLive";
    LeaseLeasesRequest => LeaseLeasesResponse, "/etcdserverpb.Lease/LeaseLeases";
    MemberAddRequest => MemberAddResponse, "/etcdserverpb.Cluster/MemberAdd";
    MemberRemoveRequest => MemberRemoveResponse, "/etcdserverpb.Cluster/MemberRemove";
    MemberUpdateRequest => MemberUpdateResponse, "/etcdserverpb.Cluster/MemberUpdate";
    MemberListRequest => MemberListResponse, "/etcdserverpb.Cluster/MemberList";
    MemberPromoteRequest => MemberPromoteResponse, "/etcdserverpb.Cluster/MemberPromote";
    AlarmRequest => AlarmResponse, "/etcdserverpb.Maintenance/Alarm";
    StatusRequest => StatusResponse, "/etcdserverpb.Maintenance/Status";
    HashKvRequest => HashKvResponse, "/etcdserverpb.Maintenance/HashKV";
    MoveLeaderRequest => MoveLeaderResponse, "/etcdserverpb.Maintenance/MoveLeader";
    DowngradeRequest => DowngradeResponse, "/etcdserverpb.Maintenance/Downgrade";
    AuthEnableRequest => AuthEnableResponse, "/etcdserverpb.Auth/AuthEnable";
    AuthDisableRequest => AuthDisableResponse, "/etcdserverpb.Auth/AuthDisable";
    AuthStatusRequest => AuthStatusResponse, "/etcdserverpb.Auth/AuthStatus";
    AuthenticateRequest => AuthenticateResponse, "/etcdserverpb.Auth/Authenticate";
    AuthUserAddRequest => AuthUserAddResponse, "/etcdserverpb.Auth/UserAdd";
    AuthUserGetRequest => AuthUserGetResponse, "/etcdserverpb.Auth/UserGet";
    AuthUserListRequest => AuthUserListResponse, "/etcdserverpb.Auth/UserList";
    AuthUserDeleteRequest => AuthUserDeleteResponse, "/etcdserverpb.Auth/UserDelete";
    AuthUserGrantRoleRequest => AuthUserGrantRoleResponse, "/etcdserverpb.Auth/UserGrantRole";
    AuthRoleAddRequest => AuthRoleAddResponse, "/etcdserverpb.Auth/RoleAdd";
    AuthRoleGetRequest => AuthRoleGetResponse, "/etcdserverpb.Auth/RoleGet";
    AuthRoleListRequest => AuthRoleListResponse, "/etcdserverpb.Auth/RoleList";
    AuthRoleDeleteRequest => AuthRoleDeleteResponse, "/etcdserverpb.Auth/RoleDelete";
    AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse,
        "/etcdserverpb.Auth/RoleGrantPermission";
    AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse,
        "/etcdserverpb.Auth/RoleRevokePermission";
}

methods! {
    v3lockpb:
    LockRequest => LockResponse, "/v3lockpb.Lock/Lock";
    UnlockRequest => UnlockResponse, "/v3lockpb.Lock/Unlock";
}

/// A connection to one member, and a token if the client has logged in. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    pub token: Option<String>,
    pub timeout: Duration,
}

impl Client {
    pub fn new(url: &str) -> Client {
        Client {
            channel: channel(url),
            token: None,
            timeout: TIMEOUT,
        }
    }

    /// Logs in as `user`. The client stays anonymous if auth is off.
    pub async fn log_in(mut self, user: &str) -> Result<Client, Status> {
        self.token = match self.insist(login_request(user)).await {
            Ok(reply) => Some(reply.token),
            Err(status) if status.message().ends_with("authentication is not enabled") => None,
            Err(status) => return Err(status),
        };
        Ok(self)
    }

    /// Sends a request once.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        self.call_as(request).await
    }

    async fn call_as<R: Rpc, M: Decodable>(&self, request: R) -> Result<M, Status> {
        let exchange = async {
            let mut responses = self.stream_as(request).await?;
            let response = responses.message().await?;
            // Read to the end, because dropping the stream earlier would reset it.
            responses.trailers().await?;
            response.ok_or_else(|| Status::unavailable("the stream ended without a response"))
        };
        let timely = tokio::time::timeout(self.timeout, exchange).await;
        timely.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response in time")))
    }

    /// Sends a request, and retries it after transient errors until [`PATIENCE`] has passed.
    pub async fn insist<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        self.insist_as(request).await
    }

    /// Like [`Client::insist`], but decodes the response as the message `M`.
    pub async fn insist_as<R: Rpc, M: Decodable>(&self, request: R) -> Result<M, Status> {
        let started = Instant::now();
        loop {
            match self.call_as(request.clone()).await {
                Err(status) if is_transient(&status) && started.elapsed() < PATIENCE => {
                    tokio::time::sleep(PAUSE).await;
                }
                answer => return answer,
            }
        }
    }

    /// Like [`Client::insist`], but panics on an error.
    pub async fn must<R: Rpc>(&self, request: R) -> R::Response {
        let answer = self.insist(request).await;
        answer.unwrap_or_else(|status| panic!("{} fails: {status}", R::PATH))
    }

    /// Sends one request and returns the stream of responses, without a time limit.
    pub async fn stream<R: Rpc>(&self, request: R) -> Result<Streaming<R::Response>, Status> {
        self.stream_as(request).await
    }

    async fn stream_as<R: Rpc, M: Decodable>(&self, request: R) -> Result<Streaming<M>, Status> {
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let ready = grpc.ready().await;
        ready.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut request = Request::new(request);
        if let Some(token) = &self.token {
            let token = token.parse().expect("a token is text");
            request.metadata_mut().insert("token", token);
        }
        let path = PathAndQuery::from_static(R::PATH);
        let responses = grpc.server_streaming(request, path, ProstCodec::default());
        Ok(responses.await?.into_inner())
    }
}

pub fn login_request(user: &str) -> api::AuthenticateRequest {
    api::AuthenticateRequest {
        name: user.to_owned(),
        password: PASSWORD.to_owned(),
    }
}

/// Whether a retry may succeed. The failed request may still have taken effect.
pub fn is_transient(status: &Status) -> bool {
    const TEXTS: [&str; 3] = [
        "rpc not supported for learner",
        "revision of auth store is old",
        "etcdserver: not capable",
    ];
    // A broken connection shows as Unknown, Internal or Cancelled, depending on when it broke.
    matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
    ) || TEXTS.iter().any(|text| status.message().ends_with(text))
}
