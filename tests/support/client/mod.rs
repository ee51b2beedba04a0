//! The client of all tests. The type of a request selects its gRPC method, and messages may have
//! any size.
//!
//! [`Client::call`] sends a request once. [`Client::insist`] and [`Client::must`] retry after
//! transient errors, which even a healthy cluster returns while its leader or its membership
//! changes.

pub mod certified;
pub mod keeper;
mod methods;

use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message;
use stele::proto::client::etcdserverpb::cluster_client::ClusterClient;
use stele::proto::client::etcdserverpb::kv_client::KvClient;
use stele::proto::client::etcdserverpb::lease_client::LeaseClient;
use stele::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use stele::proto::client::etcdserverpb::watch_client::WatchClient;
use stele::proto::client::etcdserverpb::{
    AuthenticateRequest, CompactionRequest, LeaseGrantRequest, RangeRequest,
};
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

pub use self::methods::Rpc;
use super::requests::{delete_request, get_request, put_request};
use super::wait::Wait;

pub const ROOT: &str = "root";

/// The password of every user, including root.
pub const PASSWORD: &str = "secret";

/// The time limit of a call that is retried. It is shorter than the 7 s that etcd waits for a lost
/// proposal, so that the client can retry sooner.
pub const ATTEMPT: Duration = Duration::from_secs(5);

/// A connection to one member, and a token if the client has logged in. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    pub token: Option<String>,
    timeout: Option<Duration>,
}

impl Client {
    pub fn new(url: &str) -> Client {
        Client::on(channel(url))
    }

    pub fn on(channel: Channel) -> Client {
        Client {
            channel,
            token: None,
            timeout: None,
        }
    }

    /// Sets the time limit of each call. By default a single call has none, and a call that is
    /// retried has [`ATTEMPT`].
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Client {
        let timeout = Some(timeout);
        Client { timeout, ..self }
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
        let timeout = self.timeout.unwrap_or(Duration::MAX);
        self.call_as(request, timeout).await
    }

    /// Sends a request, and retries it after transient errors.
    pub async fn insist<R: Rpc>(&self, request: R) -> Result<R::Response, Status> {
        self.insist_as(request).await
    }

    /// Like [`Client::insist`], but decodes the response as the message `M`.
    pub async fn insist_as<R: Rpc, M: Decodable>(&self, request: R) -> Result<M, Status> {
        let (wait, timeout) = (Wait::until(R::PATH), self.timeout.unwrap_or(ATTEMPT));
        loop {
            match self.call_as(request.clone(), timeout).await {
                Err(status) if is_transient(&status) => {
                    wait.try_again(()).await.map_err(|_| status)?;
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

    async fn call_as<R: Rpc, M: Decodable>(
        &self,
        request: R,
        limit: Duration,
    ) -> Result<M, Status> {
        let exchange = async {
            let mut responses = self.stream_as(request).await?;
            let response = responses.message().await?;
            // Read to the end, because dropping the stream earlier would reset it.
            responses.trailers().await?;
            response.ok_or_else(|| Status::unavailable("the stream ended without a response"))
        };
        let timely = tokio::time::timeout(limit, exchange).await;
        timely.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response in time")))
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

/// Common calls that must succeed at the first attempt. Puts and deletes return their revision.
impl Client {
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> i64 {
        let request = put_request(&key.into(), &value.into(), 0);
        self.call(request).await.unwrap().header.unwrap().revision
    }

    pub async fn delete(&self, key: impl Into<Bytes>, end: impl Into<Bytes>) -> i64 {
        let request = delete_request(&key.into(), &end.into());
        self.call(request).await.unwrap().header.unwrap().revision
    }

    /// Counts the keys below `folder/` at `revision`. 0 selects the latest revision.
    pub async fn count(&self, folder: &str, revision: i64) -> usize {
        let request = RangeRequest {
            range_end: format!("{folder}0").into(),
            revision,
            count_only: true,
            ..get_request(format!("{folder}/"))
        };
        self.call(request).await.unwrap().count as usize
    }

    pub async fn grant(&self, id: i64, ttl: i64) {
        self.call(LeaseGrantRequest { id, ttl }).await.unwrap();
    }

    /// Compacts, and waits until the compacted revisions have been removed.
    pub async fn compact(&self, revision: i64) {
        let physical = true;
        let request = CompactionRequest { revision, physical };
        self.call(request).await.unwrap();
    }
}

/// The generated stubs on the same connection, for calls with their own metadata or with a stream
/// of requests. They send no token and have no time limit.
impl Client {
    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    pub fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }
}

pub trait Decodable: Message + Default + 'static {}

impl<M: Message + Default + 'static> Decodable for M {}

/// Connects lazily, and reconnects after a failure. The HTTP/2 windows are large so that flow
/// control does not slow down responses of many MiB.
pub fn channel(url: &str) -> Channel {
    const WINDOW_BYTES: u32 = 16 << 20;
    // The crate h2 closes a connection whose unread small frames are too many for its window.
    const CONNECTION_WINDOW_BYTES: u32 = 16 * WINDOW_BYTES;
    // The connector does the TLS handshake, so tonic must not see the scheme.
    let endpoint = Endpoint::from_shared(url.replacen("https:", "http:", 1))
        .expect("an address of our own making")
        .tcp_nodelay(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    match url.strip_prefix("https://") {
        Some(address) => {
            endpoint.connect_with_connector_lazy(certified::connector(address.to_owned(), "ann"))
        }
        None => endpoint.connect_lazy(),
    }
}

pub fn login_request(user: &str) -> AuthenticateRequest {
    AuthenticateRequest {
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
