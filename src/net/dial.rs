//! Outgoing connections to other members.
//!
//! [`Dialer::dial`] opens one HTTP/2 connection over TCP or a Unix socket, with TLS if the URL
//! asks for it. The future that drives the connection ends when the connection breaks, so the
//! caller can decide when to dial again. While a call is open, pings detect a silent peer.
//!
//! [`Dialer::dial_http1`] opens an HTTP/1.1 connection, which is all that etcd's peer port speaks.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::BoxError;
use futures_util::future::BoxFuture;
use http::uri::{Authority, Scheme as UriScheme};
use http::{HeaderMap, HeaderValue, Request, Response, Uri, header};
use hyper::body::{Body, Incoming};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use thiserror::Error;
use tokio::net::{TcpStream, UnixStream};
use tower::util::BoxCloneSyncService;
use tracing::debug;

use super::Url;
use super::connection::ByteStream;
use super::h2::{CONNECTION_WINDOW_BYTES, PEER_WINDOW_BYTES};
use super::lookup::ADDRESSES;
use super::socket::{limit_unread_time, tcp_socket, tune};
use super::tls::{ClientTls, TlsError};
use crate::limits::tasks;

#[derive(Debug, Clone)]
pub(crate) struct DialSettings {
    /// Used for `https` and `unixs` URLs. `None` trusts the system's CAs, and has no certificate.
    pub tls: Option<ClientTls>,
    /// The source address of connections. `None` lets the system choose.
    pub local_address: Option<IpAddr>,
    /// How long connecting may take, handshakes included. A name lookup may take as long again. A
    /// slower one fails this attempt, and serves the next.
    pub connect_limit: Duration,
    /// Idle time before the server is pinged.
    pub ping_interval: Duration,
    /// How long the server may take to answer a ping.
    pub ping_timeout: Duration,
}

#[derive(Debug, Error)]
pub(crate) enum DialError {
    #[error("cannot connect to {url}: {source}")]
    Connect { url: Url, source: io::Error },
    #[error("cannot connect to {url}: {source}")]
    Tls { url: Url, source: TlsError },
    #[error("{url} does not speak HTTP/2: {source}")]
    Http { url: Url, source: hyper::Error },
    #[error("{url} does not speak HTTP/1.1: {source}")]
    Http1 { url: Url, source: hyper::Error },
    #[error("cannot connect to {0}: timed out")]
    TimedOut(Url),
}

/// Opens connections. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Dialer {
    settings: Arc<DialSettings>,
}

/// Sends requests over one connection, and fails them once it is broken. Cheap to clone.
pub(crate) type Link<B> = BoxCloneSyncService<Request<B>, Response<Incoming>, hyper::Error>;

/// Drives a connection until it closes. If the future is dropped, the connection closes once its calls
/// have ended.
pub(crate) type LinkDriver = BoxFuture<'static, Result<(), hyper::Error>>;

/// An HTTP/1.1 connection, which carries one request at a time. It closes once this value and the
/// last response are dropped.
pub(crate) struct Http1Link {
    requests: http1::SendRequest<tonic::body::Body>,
    host: HeaderValue,
}

impl Http1Link {
    /// Returns when the head of the response has arrived. The request's URI is just a path.
    pub(crate) async fn send(
        &mut self,
        mut request: Request<tonic::body::Body>,
    ) -> Result<Response<tonic::body::Body>, hyper::Error> {
        request
            .headers_mut()
            .insert(header::HOST, self.host.clone());
        self.requests.ready().await?;
        let response = self.requests.send_request(request).await?;
        Ok(response.map(tonic::body::Body::new))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.requests.is_closed()
    }

    /// Whether the server has kept the connection open after its last response.
    pub(crate) async fn is_reusable(&mut self) -> bool {
        self.requests.ready().await.is_ok()
    }
}

pub(crate) trait SendableBody:
    Body<Data: Send, Error: Into<BoxError>> + Send + Unpin + 'static
{
}

impl<B> SendableBody for B where B: Body<Data: Send, Error: Into<BoxError>> + Send + Unpin + 'static {}

impl Dialer {
    pub(crate) fn new(settings: DialSettings) -> Dialer {
        Dialer {
            settings: Arc::new(settings),
        }
    }

    /// Connects to a port. Each request will carry `headers`.
    pub(crate) async fn dial<B: SendableBody>(
        &self,
        url: &Url,
        headers: HeaderMap,
    ) -> Result<(Link<B>, LinkDriver), DialError> {
        let addresses = resolve(url, self.settings.connect_limit).await?;
        let connecting = async {
            let stream = self.connect(url, &addresses, b"h2").await?;
            self.handshake(url, stream, headers).await
        };
        self.in_time(url, connecting).await
    }

    /// Connects to a port with HTTP/1.1. A task on the current runtime drives the connection.
    pub(crate) async fn dial_http1(&self, url: &Url) -> Result<Http1Link, DialError> {
        let addresses = resolve(url, self.settings.connect_limit).await?;
        let connecting = self.connect(url, &addresses, b"http/1.1");
        let stream = self.in_time(url, connecting).await?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (requests, connection) = handshake.map_err(|source| DialError::Http1 {
            url: url.clone(),
            source,
        })?;
        tasks::spawn(async move {
            // Logging is enough, because any request in flight also fails with an error.
            if let Err(error) = connection.await {
                debug!(%error, "an outgoing connection failed");
            }
        });
        let host = HeaderValue::from_str(authority(url).as_str()).expect("an authority is ASCII");
        Ok(Http1Link { requests, host })
    }

    async fn in_time<T>(
        &self,
        url: &Url,
        connecting: impl Future<Output = Result<T, DialError>>,
    ) -> Result<T, DialError> {
        let outcome = tokio::time::timeout(self.settings.connect_limit, connecting).await;
        outcome.map_err(|_| DialError::TimedOut(url.clone()))?
    }

    /// `protocol` is offered in the TLS handshake (ALPN).
    async fn connect(
        &self,
        url: &Url,
        addresses: &[SocketAddr],
        protocol: &[u8],
    ) -> Result<Box<dyn ByteStream>, DialError> {
        let failed = |source| DialError::Connect {
            url: url.clone(),
            source,
        };
        let (host, stream): (_, Box<dyn ByteStream>) = match url.host_and_port() {
            Some((host, _)) => {
                let stream = connect_tcp(addresses, self.settings.local_address).await;
                let stream = stream.map_err(failed)?;
                tune(&stream);
                limit_unread_time(&stream);
                (host, Box::new(stream))
            }
            None => {
                let stream = UnixStream::connect(url.socket_file().unwrap_or_default()).await;
                ("localhost", Box::new(stream.map_err(failed)?))
            }
        };
        if !url.scheme().is_tls() {
            return Ok(stream);
        }
        let url = url.clone();
        let tls = self.settings.tls.clone();
        let tls = tls.unwrap_or_else(ClientTls::without_options);
        match tls.connect(host, protocol, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(source) => Err(DialError::Tls { url, source }),
        }
    }

    async fn handshake<B: SendableBody>(
        &self,
        url: &Url,
        stream: Box<dyn ByteStream>,
        headers: HeaderMap,
    ) -> Result<(Link<B>, LinkDriver), DialError> {
        let handshake = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(PEER_WINDOW_BYTES as u32)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES as u32)
            .keep_alive_interval(self.settings.ping_interval)
            .keep_alive_timeout(self.settings.ping_timeout)
            .handshake(TokioIo::new(stream))
            .await;
        let (mut requests, connection) = handshake.map_err(|source| DialError::Http {
            url: url.clone(),
            source,
        })?;
        let scheme = match url.scheme().is_tls() {
            true => UriScheme::HTTPS,
            false => UriScheme::HTTP,
        };
        let authority = authority(url);
        let headers = Arc::new(headers);
        let link = Link::new(tower::service_fn(move |mut request: Request<B>| {
            let mut parts = std::mem::take(request.uri_mut()).into_parts();
            parts.scheme = Some(scheme.clone());
            parts.authority = Some(authority.clone());
            // A request without a path is sent to `/`.
            *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
            request.headers_mut().extend(HeaderMap::clone(&headers));
            requests.send_request(request)
        }));
        Ok((link, Box::pin(connection)))
    }
}

fn authority(url: &Url) -> Authority {
    // A socket file has no host or port.
    let authority = url.authority().and_then(|text| text.parse().ok());
    authority.unwrap_or_else(|| Authority::from_static("localhost"))
}

/// The addresses of a URL's host. A socket file has none. The lookup continues after `limit`, and
/// later calls use its answer.
pub(crate) async fn resolve(url: &Url, limit: Duration) -> Result<Vec<SocketAddr>, DialError> {
    let Some((host, port)) = url.host_and_port() else {
        return Ok(Vec::new());
    };
    let source = match tokio::time::timeout(limit, ADDRESSES.to_dial(host, port)).await {
        Ok(Ok(addresses)) => return Ok(addresses),
        Ok(Err(error)) => io::Error::other(error),
        Err(_) => io::Error::new(
            io::ErrorKind::TimedOut,
            format!(
                "the DNS lookup of {host} takes longer than {limit:?}; check the name servers in \
                 /etc/resolv.conf"
            ),
        ),
    };
    let url = url.clone();
    Err(DialError::Connect { url, source })
}

/// Tries the addresses of a host in turn. The error is `ConnectionRefused` only if every address
/// that this machine can dial has refused.
async fn connect_tcp(remotes: &[SocketAddr], local: Option<IpAddr>) -> io::Result<TcpStream> {
    let mut failures = Vec::new();
    for &remote in remotes {
        match connect_from(local, remote).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failures.push(error),
        }
    }
    let worst = failures.into_iter().max_by_key(|error| match error.kind() {
        // For example `::1`, on a machine without IPv6.
        io::ErrorKind::AddrNotAvailable => 0,
        _ if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => 0,
        io::ErrorKind::ConnectionRefused => 1,
        _ => 2,
    });
    Err(worst.unwrap_or_else(|| io::Error::other("the host has no address")))
}

async fn connect_from(local: Option<IpAddr>, remote: SocketAddr) -> io::Result<TcpStream> {
    let Some(local) = local else {
        return TcpStream::connect(remote).await;
    };
    if remote.is_ipv4() != local.is_ipv4() {
        let text = format!("{remote} is not of the same IP version as the local address {local}");
        return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, text));
    }
    let socket = tcp_socket(remote)?;
    socket.bind(SocketAddr::new(local, 0))?;
    socket.connect(remote).await
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn connections_come_from_the_given_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let remotes = ADDRESSES.to_dial("localhost", port).await.unwrap();
        for local in ["127.0.0.1", "127.0.0.2"] {
            let local: IpAddr = local.parse().unwrap();
            let stream = connect_tcp(&remotes, Some(local)).await.unwrap();
            let (_accepted, peer) = listener.accept().await.unwrap();
            assert_eq!(peer, stream.local_addr().unwrap());
            assert_eq!(peer.ip(), local);
        }
        let local = Some("::1".parse().unwrap());
        let remotes = [listener.local_addr().unwrap()];
        let failure = connect_tcp(&remotes, local).await.unwrap_err();
        assert_eq!(failure.kind(), io::ErrorKind::AddrNotAvailable);
    }
}
