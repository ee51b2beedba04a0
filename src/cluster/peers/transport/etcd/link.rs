//! Requests to one peer over HTTP/1.1.
//!
//! An HTTP/1.1 connection carries one request at a time. Short requests share a pool of
//! connections. A stream or a snapshot gets a connection of its own.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response};
use http_body_util::Full;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;
use tonic::body::Body;
use tracing::warn;

use super::{BodyReader, header};
use crate::cluster::peers::transport::{LocalMember, handshake};
use crate::limits::LogLimit;
use crate::net::dial::{DialError, Dialer, Http1Link};
use crate::net::{Slots, Url};
use crate::state::machine::version::Version;

/// An idle connection is not used after this long, because etcd closes it after five seconds.
const IDLE_LIMIT: Duration = Duration::from_secs(4);

/// Limit on the size of a response, as in etcd. The largest responses list the keys of a lease.
const MAX_RESPONSE_BYTES: usize = 100 << 20;

/// Sends requests to a peer. Each carries the headers that identify both sides.
pub(crate) struct EtcdLink {
    pool: Mutex<Arc<Pool>>,
    dialer: Dialer,
    headers: HeaderMap,
    /// The headers of stele's own calls.
    pub(super) handshake: HeaderMap,
    /// Whether the peer runs stele. The first probe sets this.
    pub(super) runs_stele: OnceLock<bool>,
    call_turns: Semaphore,
    other_cluster_log: LogLimit<60>,
}

/// The idle connections to one URL.
struct Pool {
    url: Url,
    /// The newest connection is last.
    idle: Mutex<Vec<(Instant, Http1Link)>>,
}

impl EtcdLink {
    pub(super) fn new(local: &LocalMember, to: u64, url: Url) -> EtcdLink {
        let settings = &local.settings;
        let headers = handshake::header_map([
            (header::CLUSTER_ID, format!("{:x}", settings.cluster_id)),
            (header::FROM, format!("{:x}", settings.member_id)),
            (header::TO, format!("{to:x}")),
            (header::PEER_URLS, settings.peer_urls.join(",")),
            (header::VERSION, Version::OWN.text()),
            (header::MIN_CLUSTER_VERSION, "3.0.0".to_owned()),
            (header::STELE, handshake::VERSION.to_string()),
            handshake::history_header(local),
        ]);
        EtcdLink {
            handshake: handshake::headers(local, to),
            ..EtcdLink::with_headers(local.dialer.clone(), url, headers)
        }
    }

    pub(in crate::cluster::peers::transport) fn runs_stele(&self) -> bool {
        self.runs_stele.get() == Some(&true)
    }

    pub(super) fn with_headers(dialer: Dialer, url: Url, headers: HeaderMap) -> EtcdLink {
        EtcdLink {
            pool: Mutex::new(Pool::new(url)),
            dialer,
            headers,
            handshake: HeaderMap::new(),
            runs_stele: OnceLock::new(),
            call_turns: Semaphore::new(max_calls()),
            other_cluster_log: LogLimit::new(),
        }
    }

    pub(in crate::cluster::peers::transport) fn url(&self) -> Url {
        self.pool.lock().url.clone()
    }

    /// Sends all later requests to `url`. Open streams and requests in flight continue.
    pub(in crate::cluster::peers::transport) fn move_to(&self, url: Url) {
        *self.pool.lock() = Pool::new(url);
    }

    /// Opens a connection for the next request. A failure is a `DialError` rather than a request's
    /// `Status`, so it tells why the peer cannot be reached.
    pub(super) async fn connect(&self) -> Result<(), DialError> {
        let pool = self.pool.lock().clone();
        pool.put(self.dialer.dial_http1(&pool.url).await?);
        Ok(())
    }

    pub(super) fn request(&self, method: Method, path: &str, body: Body) -> Request<Body> {
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = path.parse().expect("our paths are valid");
        *request.headers_mut() = self.headers.clone();
        request
    }

    /// Sends a request and reads its whole response. The caller must set a timeout.
    pub(super) async fn call(&self, request: Request<Body>) -> Result<Response<Bytes>, Status> {
        let pool = self.pool.lock().clone();
        let mut connection = pool.take(&self.dialer).await?;
        let response = exchange(&mut connection, request).await?;
        pool.put(connection);
        Ok(response)
    }

    /// Like [`EtcdLink::call`], but fails unless the same connection then names our cluster.
    ///
    /// etcd answers calls about leases and members from any cluster, and does not name its own. If
    /// a DNS name or a proxy has been pointed elsewhere, a live lease would thus be "not found".
    pub(super) async fn call_own_cluster(
        &self,
        request: Request<Body>,
    ) -> Result<Response<Bytes>, Status> {
        let Some(own_cluster) = header::id(&self.headers, header::CLUSTER_ID) else {
            // A member that inquires before it takes part has no cluster yet.
            return self.call(request).await;
        };
        let _turn = self.call_turn().await;
        let pool = self.pool.lock().clone();
        let mut connection = pool.take(&self.dialer).await?;
        let response = exchange(&mut connection, request).await?;

        // Some proxies close the connection after each response.
        if !connection.is_reusable().await {
            connection = pool.dial(&self.dialer).await?;
        }
        let members = self.request(Method::GET, "/members", Body::empty());
        let members = exchange(&mut connection, members).await?;
        if header::id(members.headers(), header::CLUSTER_ID) != Some(own_cluster) {
            const PROBLEM: &str = "a member's peer URL does not lead to this cluster";
            if self.other_cluster_log.is_due() {
                let member = header::text(&self.headers, header::TO);
                warn!(member, url = %pool.url, status = %members.status(), "{PROBLEM}");
            }
            return Err(Status::unavailable(PROBLEM));
        }
        pool.put(connection);
        Ok(response)
    }

    /// Waits until fewer than [`max_calls`] forwarded calls are in flight.
    pub(super) async fn call_turn(&self) -> SemaphorePermit<'_> {
        let turn = self.call_turns.acquire().await;
        turn.expect("the semaphore is never closed")
    }

    /// Sends a request whose body or response is long, and returns the head of the response. The
    /// connection is not used again.
    pub(super) async fn open(
        &self,
        request: Request<Body>,
    ) -> Result<Response<BodyReader>, Status> {
        let pool = self.pool.lock().clone();
        let mut connection = pool.take(&self.dialer).await?;
        let response = connection.send(request).await.map_err(broken)?;
        Ok(response.map(BodyReader::new))
    }
}

impl Pool {
    fn new(url: Url) -> Arc<Pool> {
        let idle = Mutex::default();
        Arc::new(Pool { url, idle })
    }

    fn put(&self, connection: Http1Link) {
        self.idle.lock().push((Instant::now(), connection));
    }

    /// Returns an idle connection, or else opens one.
    async fn take(&self, dialer: &Dialer) -> Result<Http1Link, Status> {
        let reused = {
            let mut idle = self.idle.lock();
            idle.retain(|(since, connection)| {
                since.elapsed() < IDLE_LIMIT && !connection.is_closed()
            });
            idle.pop()
        };
        match reused {
            Some((_, connection)) => Ok(connection),
            None => self.dial(dialer).await,
        }
    }

    async fn dial(&self, dialer: &Dialer) -> Result<Http1Link, Status> {
        let dialed = dialer.dial_http1(&self.url).await;
        dialed.map_err(|error| Status::unavailable(error.to_string()))
    }
}

/// Limit on forwarded calls in flight. Each needs a connection, so it follows the limit on open
/// files. At a round trip of 10 ms, 128 allow 6,400 renewals a second on a leader that runs etcd.
fn max_calls() -> usize {
    (Slots::for_peers().total / 2).clamp(32, 128)
}

/// Sends a request and reads its whole response.
async fn exchange(
    connection: &mut Http1Link,
    request: Request<Body>,
) -> Result<Response<Bytes>, Status> {
    let (head, body) = connection.send(request).await.map_err(broken)?.into_parts();
    let body = BodyReader::new(body).until_end(MAX_RESPONSE_BYTES).await?;
    Ok(Response::from_parts(head, body))
}

pub(super) fn full(body: impl Into<Bytes>) -> Body {
    Body::new(Full::new(body.into()))
}

/// The text of a refusal, for the log. etcd does not end the body of some refusals, so only the
/// first chunk is read.
pub(super) async fn refusal_text(response: Response<BodyReader>) -> String {
    let (status, mut body) = (response.status(), response.into_body());
    let text = body.chunk().await.ok().flatten().unwrap_or_default();
    format!("{status}: {}", String::from_utf8_lossy(&text).trim_end())
}

fn broken(error: impl std::error::Error) -> Status {
    Status::unavailable(match error.source() {
        Some(source) => format!("the connection broke: {error}: {source}"),
        None => format!("the connection broke: {error}"),
    })
}
