//! Tests of the ports with fake services. `tests/it/protocols.rs` tests them on a whole node.

mod early_answers;
mod ports;
mod stalls;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::drain::OpenConnections;
use super::listener::{Listener, PortServices, SocketOptions};
use super::*;

/// Long enough that only a hung test reaches it.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(50);

pub(crate) const GET: &str = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";

pub(crate) fn bind(url: &str) -> Listener {
    Listener::bind(&url.parse().unwrap(), &SocketOptions::default()).unwrap()
}

/// Serves `router` in the background until the returned token is cancelled.
pub(crate) fn spawn(
    listener: Listener,
    router: Router,
    tls: Option<tls::ServerTls>,
) -> (SocketAddr, CancellationToken) {
    let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
    let settings = listener::PortSettings::for_peers(TIME_LIMIT);
    let services = PortServices::from_router(router);
    let serving = listener::serve(vec![listener], services, tls, settings, stop.clone());
    tokio::spawn(serving);
    (address, stop)
}

pub(crate) async fn send(address: impl tokio::net::ToSocketAddrs, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

pub(crate) async fn http1(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
    headers: &str,
) -> std::io::Result<String> {
    let head = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

/// Serves an in-memory connection, so that kernel buffers and TCP timeouts play no part.
pub(crate) async fn serve_pipe(
    pipe: DuplexStream,
    services: PortServices<Router>,
) -> Result<(), axum::BoxError> {
    let guard = OpenConnections::default().add(Slots::new(1).take().await);
    let client = ClientInfo::default();
    let limits = h2::Limits::default();
    connection::serve_http(Box::new(pipe), client, &services, limits, guard).await
}

pub(crate) fn with_grpc_web(routes: Router, grpc: GrpcChannel) -> PortServices<Router> {
    PortServices::with_grpc_web(routes.clone(), grpc, Arc::default(), Some(routes))
}
