//! Sets up an accepted connection: the TLS handshake, then HTTP/1 or HTTP/2.
//!
//! The HTTP version is detected from the first bytes, even over TLS, so clients need no ALPN.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::BoxError;
use bytes::Bytes;
use futures_util::FutureExt as _;
use rustls::SupportedCipherSuite;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::drain::ConnectionGuard;
use super::http2::{Dispatcher, tonic_stack};
use super::services::{GrpcServer, Http2Server, PortServices};
use super::socket::{Accepted, limit_unread_time};
use super::{ClientInfo, Url, http1, limit_log, tls};
use crate::net::h2;

/// The `kind` of the peer port.
pub(super) const PEER: &str = "peer";

/// How long a TLS handshake may take. A healthy client needs only milliseconds.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);

/// Every TLS connection starts with this byte (RFC 8446, section 5.1). No HTTP request does.
const TLS_HANDSHAKE: u8 = 0x16;

/// rustls reads 4 KiB at a time. With this buffer, a full record takes one system call
/// instead of five.
const TLS_READ_BYTES: usize = 20 << 10;

/// TCP or a Unix socket, with or without TLS. Streams are boxed, so that the HTTP code is not
/// compiled again for each kind. That costs one indirect call for each read or write.
pub(super) trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

/// The settings and services that all connections of a listener share.
pub(super) struct Port<G> {
    pub(super) url: Url,
    /// "client" or "peer", for the log.
    pub(super) kind: &'static str,
    pub(super) tls: Option<Arc<tls::ServerTls>>,
    /// A TCP port may accept connections both with and without TLS.
    pub(super) allows_plaintext: bool,
    pub(super) limits: h2::Limits,
    pub(super) services: PortServices<G>,
}

impl<G: GrpcServer> Port<G> {
    pub(super) async fn serve(self: Arc<Self>, accepted: Accepted, guard: ConnectionGuard) {
        let secured = tokio::select! {
            biased;
            // Boxed, so that the handshake's memory is freed when it completes.
            secured = Box::pin(self.secure(accepted)) => secured,
            () = guard.stopping() => None,
        };
        let Some((stream, client, limits)) = secured else {
            return;
        };
        let served = serve_http(stream, client.clone(), &self.services, limits, guard).await;
        let Err(error) = served else { return };
        let peer = client.remote_name();
        if let Some(reason) = exceeded_limit(&*error) {
            limit_log::closed_connection(&client, reason);
        } else if let Some(h2::ConnectionError::DrainTimeout) = error.downcast_ref() {
            info!(
                peer,
                "closed a connection with unfinished calls at shutdown"
            );
        } else {
            debug!(peer, error, "a connection failed");
        }
    }

    /// Performs the TLS handshake if the connection needs one. Logs a failure.
    async fn secure(
        &self,
        accepted: Accepted,
    ) -> Option<(Box<dyn ByteStream>, ClientInfo, h2::Limits)> {
        let mut tls = self.tls.as_ref();
        let mut client = ClientInfo::default();
        let stream: Box<dyn ByteStream> = match accepted {
            Accepted::Unix(stream) => Box::new(stream),
            Accepted::Tcp(stream, remote) => {
                client.remote = Some(remote);
                if self.kind == PEER {
                    limit_unread_time(&stream);
                }
                if tls.is_some() && self.allows_plaintext && !begins_with_tls(&stream).await {
                    tls = None;
                }
                Box::new(stream)
            }
        };
        let Some(tls) = tls else {
            return Some((stream, client, self.limits));
        };
        let peer = client.remote_name();
        let stream = BufReader::with_capacity(TLS_READ_BYTES, stream);
        let handshake = Arc::clone(tls).accept(stream, client.remote.map(|remote| remote.ip()));
        let error = match timeout(HANDSHAKE_LIMIT, handshake).await {
            Ok(Ok(stream)) => {
                client.is_tls = true;
                client.has_certificate = stream.get_ref().1.peer_certificates().is_some();
                client.common_name = tls.common_name(&stream);
                let limits = self.tls_limits(stream.get_ref().1.negotiated_cipher_suite());
                return Some((Box::new(stream), client, limits));
            }
            // Load balancers and kubelet probe a port by connecting and closing.
            Ok(Err(error)) if error.is_disconnect() => {
                debug!(url = %self.url, "remote-addr" = peer, %error, "no TLS handshake");
                return None;
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no TLS handshake".to_owned(),
        };
        // The wording matches etcd's, because operators search logs for it.
        warn!(url = %self.url, "remote-addr" = peer, error, "rejected connection on {} endpoint", self.kind);
        None
    }

    fn tls_limits(&self, suite: Option<SupportedCipherSuite>) -> h2::Limits {
        let mut limits = self.limits;
        // If HTTP shares a TLS port, etcd serves gRPC through Go's HTTP server, which has no rule
        // for pings (LIM-8).
        if !self.services.is_grpc_only {
            limits.min_ping_interval = Duration::ZERO;
        }
        limits.max_records = max_records(suite);
        limits
    }
}

/// TLS 1.2 cannot renew its keys, so rustls closes a connection after 2^24 records of AES-GCM. The
/// client is asked to reconnect after three quarters, which leaves the rest to its open calls.
fn max_records(suite: Option<SupportedCipherSuite>) -> u64 {
    match suite {
        Some(SupportedCipherSuite::Tls12(suite)) => suite.common.confidentiality_limit / 4 * 3,
        _ => u64::MAX,
    }
}

/// Why the server has closed the connection, if that was for a limit or a broken rule.
pub(super) fn exceeded_limit(error: &(dyn Error + 'static)) -> Option<&'static str> {
    const UNREAD: &str = "the client did not read in time, or is unreachable";
    let timed_out = |error: &io::Error| {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        match cause {
            Some(h2::ConnectionError::Stalled) => Some(h2::RESPONSE_STALLED),
            _ => (error.kind() == io::ErrorKind::TimedOut).then_some(UNREAD),
        }
    };
    if let Some(error) = error.downcast_ref::<hyper::Error>() {
        return match error.is_parse_too_large() {
            true => Some("the request's headers are too large"),
            false => timed_out(error.source()?.downcast_ref()?),
        };
    }
    match error.downcast_ref()? {
        h2::ConnectionError::Violation(violation) => Some(violation.reason),
        h2::ConnectionError::PingTimeout => Some("the client did not answer a ping"),
        h2::ConnectionError::Stalled => Some(h2::RESPONSE_STALLED),
        h2::ConnectionError::Io(error) => timed_out(error),
        h2::ConnectionError::DrainTimeout => None,
    }
}

pub(super) async fn serve_http<G: GrpcServer>(
    mut stream: Box<dyn ByteStream>,
    client: ClientInfo,
    services: &PortServices<G>,
    limits: h2::Limits,
    guard: ConnectionGuard,
) -> Result<(), BoxError> {
    let first = tokio::select! {
        biased;
        first = timeout(http1::HEADER_LIMIT, read_first_bytes(&mut stream)) => first??,
        () = guard.stopping() => return Ok(()),
    };
    let client = Arc::new(client);
    if !first.starts_with(h2::PREFACE) {
        let services = services.http.clone();
        return http1::serve(stream, first, services, client, limits.max_records, guard).await;
    }
    match services.http2_server {
        Http2Server::Own => {
            let service = Dispatcher::new(services, client);
            Ok(h2::serve(stream, &first, service, limits, guard.stopping()).await?)
        }
        Http2Server::Tonic => {
            let (grpc, http) = (services.channel.clone(), services.http.clone());
            let serving = tonic_stack::serve(stream, first, grpc, http, client, limits, guard);
            // Boxed, so that the connections of our own server do not grow.
            serving.boxed().await
        }
    }
}

/// Reads until it is clear whether the connection starts with the HTTP/2 preface.
async fn read_first_bytes(stream: &mut impl ByteStream) -> io::Result<Bytes> {
    let mut first = Vec::with_capacity(h2::PREFACE.len());
    while first.len() < h2::PREFACE.len() && h2::PREFACE.starts_with(&first) {
        if stream.read_buf(&mut first).await? == 0 {
            break;
        }
    }
    Ok(first.into())
}

async fn begins_with_tls(stream: &TcpStream) -> bool {
    let mut byte = [0];
    let peeked = timeout(http1::HEADER_LIMIT, stream.peek(&mut byte)).await;
    matches!(peeked, Ok(Ok(1))) && byte == [TLS_HANDSHAKE]
}

#[cfg(test)]
mod tests {
    use rustls::crypto::aws_lc_rs::cipher_suite;

    use super::*;

    #[test]
    fn only_tls_1_2_limits_the_records_of_a_connection() {
        let old = cipher_suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256;
        assert!((1 << 23..1 << 24).contains(&max_records(Some(old))));
        let new = cipher_suite::TLS13_AES_128_GCM_SHA256;
        assert_eq!(max_records(Some(new)), u64::MAX);
    }

    /// Linux would apply that timeout to a client that has only paused.
    #[tokio::test]
    async fn only_the_sockets_of_peers_get_a_user_timeout() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        for (kind, has_timeout) in [("client", false), (PEER, true)] {
            let port = Port {
                url: format!("http://{address}").parse().unwrap(),
                kind,
                tls: None,
                allows_plaintext: true,
                limits: h2::Limits::default(),
                services: PortServices::from_router(axum::Router::new()),
            };
            let _client = TcpStream::connect(address).await.unwrap();
            let (stream, remote) = listener.accept().await.unwrap();
            let socket = socket2::SockRef::from(&stream).try_clone().unwrap();

            port.secure(Accepted::Tcp(stream, remote)).await.unwrap();
            let timeout = socket.tcp_user_timeout().unwrap();
            assert_eq!(timeout.is_some(), has_timeout, "{kind}");
        }
    }
}
