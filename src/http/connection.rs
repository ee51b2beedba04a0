//! Sets up an accepted connection: the TLS handshake, then HTTP/1 or HTTP/2.
//!
//! The HTTP version is detected from the first bytes, even over TLS, so clients need no ALPN.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::BoxError;
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::drain::ConnectionGuard;
use super::http2::Dispatcher;
use super::services::{GrpcServer, PortServices};
use super::socket::Accepted;
use super::{ClientInfo, Url, http1, tls};
use crate::h2;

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
        let Some((stream, client)) = secured else {
            return;
        };
        let peer = remote_name(&client);
        if let Err(error) = serve_http(stream, client, &self.services, self.limits, guard).await {
            match error.downcast_ref() {
                Some(h2::ConnectionError::DrainTimeout) => {
                    info!(peer, "closed a connection that had calls running");
                }
                _ => debug!(peer, error, "a connection broke"),
            }
        }
    }

    /// Performs the TLS handshake if the connection needs one. Logs a failure.
    async fn secure(&self, accepted: Accepted) -> Option<(Box<dyn ByteStream>, ClientInfo)> {
        let mut tls = self.tls.as_ref();
        let mut client = ClientInfo::default();
        let stream: Box<dyn ByteStream> = match accepted {
            Accepted::Unix(stream) => Box::new(stream),
            Accepted::Tcp(stream, remote) => {
                client.remote = Some(remote);
                if tls.is_some() && self.allows_plaintext && !begins_with_tls(&stream).await {
                    tls = None;
                }
                Box::new(stream)
            }
        };
        let Some(tls) = tls else {
            return Some((stream, client));
        };
        let peer = remote_name(&client);
        let stream = BufReader::with_capacity(TLS_READ_BYTES, stream);
        let handshake = Arc::clone(tls).accept(stream, client.remote.map(|remote| remote.ip()));
        let error = match timeout(HANDSHAKE_LIMIT, handshake).await {
            Ok(Ok(stream)) => {
                client.is_tls = true;
                client.common_name = tls.common_name(&stream);
                return Some((Box::new(stream), client));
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
    if first.starts_with(h2::PREFACE) {
        let service = Dispatcher::new(services, client);
        Ok(h2::serve(stream, &first, service, limits, guard.stopping()).await?)
    } else {
        http1::serve(stream, first, services.http.clone(), client, guard).await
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

fn remote_name(client: &ClientInfo) -> String {
    client
        .remote
        .map_or("unix".to_owned(), |remote| remote.to_string())
}
