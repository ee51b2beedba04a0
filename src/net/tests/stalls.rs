//! Clients that stop reading or sending keep their calls, unless the memory is needed.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Extension;
use axum::body::Body;
use http_body_util::BodyExt as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::*;

const PIPE_BYTES: usize = 4096;
const NEVER: Duration = Duration::from_secs(3600);

/// Connects to a server whose responses take the only permit of the returned semaphore.
fn connect(stall_limit: Duration, deadline: Option<Instant>) -> (DuplexStream, Arc<Semaphore>) {
    let memory = Arc::new(Semaphore::new(1));
    let budget = Arc::clone(&memory);
    let respond = move || async move {
        let permit = Arc::new(budget.acquire_owned().await.unwrap());
        let memory = ResponseMemory::new(permit, deadline);
        (Extension(memory), vec![b'x'; 100_000])
    };
    let mut services = services(Router::new().fallback(respond));
    services.http.stall_limit = stall_limit;
    let (client, server) = tokio::io::duplex(PIPE_BYTES);
    tokio::spawn(serve_pipe(server, services));
    (client, memory)
}

#[tokio::test]
async fn a_response_holds_its_memory_until_it_is_written() {
    let (mut client, memory) = connect(NEVER, None);
    client.write_all(GET.as_bytes()).await.unwrap();
    client.read_exact(&mut [0; 90_000]).await.unwrap();
    assert_eq!(memory.available_permits(), 0);
    client.read_exact(&mut [0; 10_000]).await.unwrap();
    assert!(timeout(TIME_LIMIT, memory.acquire()).await.is_ok());
}

#[tokio::test]
async fn an_unread_response_is_dropped_at_the_stall_limit_or_deadline() {
    for (stall_limit, deadline) in [(Duration::ZERO, None), (NEVER, Some(Instant::now()))] {
        let (mut client, memory) = connect(stall_limit, deadline);
        client.write_all(GET.as_bytes()).await.unwrap();
        client.read_u8().await.unwrap();
        assert!(timeout(TIME_LIMIT, memory.acquire()).await.is_ok());
        assert!(client.read_to_end(&mut Vec::new()).await.unwrap() <= PIPE_BYTES);
    }
}

#[tokio::test]
async fn an_unread_http2_response_is_dropped_at_the_deadline() {
    let (client, memory) = connect(NEVER, Some(Instant::now()));
    let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
    builder.initial_stream_window_size(1000);
    let (mut sender, connection) = builder.handshake(TokioIo::new(client)).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::get("http://a/").body(Body::empty());
    let _unread = sender.send_request(request.unwrap()).await;
    assert!(timeout(TIME_LIMIT, memory.acquire()).await.is_ok());
}

#[tokio::test]
async fn an_unfinished_grpc_web_body_ends_the_connection() {
    let (mut client, _) = connect(Duration::ZERO, None);
    let request = "POST /etcdserverpb.KV/Range HTTP/1.1\r\nhost: a\r\n\
                   content-type: application/grpc-web\r\ncontent-length: 9\r\n\r\n\0";
    client.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    let reading = timeout(TIME_LIMIT, client.read_to_string(&mut response));
    reading.await.unwrap().unwrap();
    assert!(response.contains("Grpc-Status: 3"), "{response}");
}

/// The stall clock sees progress only when the socket reports room, which Linux does only after
/// sending a good part of its queue.
#[tokio::test]
async fn an_accepted_socket_queues_little_data() {
    let listener = bind("http://127.0.0.1:0");
    let client = tokio::net::TcpSocket::new_v4().unwrap();
    client.set_recv_buffer_size(64 << 10).unwrap();
    let _unread = client
        .connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let Ok(socket::Accepted::Tcp(stream, _)) = listener.socket.accept().await else {
        panic!("no TCP connection");
    };
    stream.writable().await.unwrap();
    let writes = std::iter::from_fn(|| stream.try_write(&[0; 16 << 10]).ok());
    assert!(writes.sum::<usize>() < 600 << 10);
}

/// Memory that is needed from the given check on.
struct NeededFrom {
    first_check: usize,
    checks: AtomicUsize,
}

impl h2::HeldMemory for NeededFrom {
    fn is_needed(&self) -> bool {
        self.checks.fetch_add(1, Ordering::Relaxed) >= self.first_check
    }
}

impl NeededFrom {
    fn new(first_check: usize) -> Arc<NeededFrom> {
        Arc::new(NeededFrom {
            first_check,
            checks: AtomicUsize::new(0),
        })
    }

    /// Services whose responses hold this memory, and whose clients stall at once.
    fn services(self: &Arc<Self>) -> PortServices<Router> {
        let memory = ResponseMemory::new(self.clone(), None);
        let respond = move || async move { (Extension(memory), large_body()) };
        let mut services = PortServices::from_router(Router::new().fallback(respond));
        services.http.stall_limit = Duration::ZERO;
        services
    }

    async fn checked(&self, times: usize) {
        let checked = async {
            while self.checks.load(Ordering::Relaxed) < times {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIME_LIMIT, checked).await.unwrap();
    }
}

const CHUNKS: usize = 100;
const CHUNK: &[u8] = &[b'x'; 10_000];

fn large_body() -> Body {
    let chunks = std::iter::repeat_n(Ok::<_, Infallible>(CHUNK), CHUNKS);
    Body::from_stream(futures_util::stream::iter(chunks))
}

#[tokio::test]
async fn a_response_without_a_reservation_has_no_stall_limit() {
    let mut services = services(Router::new().fallback(async || large_body()));
    services.http.stall_limit = Duration::ZERO;
    let (mut client, server) = tokio::io::duplex(PIPE_BYTES);
    tokio::spawn(serve_pipe(server, services));
    client.write_all(GET.as_bytes()).await.unwrap();
    client.read_u8().await.unwrap();
    tokio::time::sleep(Duration::from_millis(20)).await;
    let mut rest = vec![0; CHUNKS * CHUNK.len()];
    client.read_exact(&mut rest).await.unwrap();
}

#[tokio::test]
async fn an_unread_response_is_dropped_and_reported_once_its_memory_is_needed() {
    let memory = NeededFrom::new(1);
    let (mut client, server) = tokio::io::duplex(PIPE_BYTES);
    client.write_all(GET.as_bytes()).await.unwrap();
    let error = serve_pipe(server, memory.services()).await.unwrap_err();
    assert_eq!(memory.checks.load(Ordering::Relaxed), 2);
    let reason = connection::exceeded_limit(&*error);
    assert_eq!(reason, Some(h2::RESPONSE_STALLED), "{error:?}");
}

#[tokio::test]
async fn an_unread_http2_response_is_reset_only_if_its_memory_is_needed() {
    for server in [Http2Server::Own, Http2Server::Tonic] {
        for is_needed in [false, true] {
            let memory = NeededFrom::new(if is_needed { 0 } else { usize::MAX });
            let (client, pipe) = tokio::io::duplex(PIPE_BYTES);
            tokio::spawn(serve_pipe(pipe, memory.services().served_by(server)));
            let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
            builder.initial_stream_window_size(1000);
            let (mut sender, connection) = builder.handshake(TokioIo::new(client)).await.unwrap();
            tokio::spawn(connection);
            // This content type leads to the HTTP routes, which have the short stall limit.
            let request = http::Request::get("http://a/")
                .header("content-type", "application/grpc-web")
                .body(Body::empty());
            let response = sender.send_request(request.unwrap()).await;
            memory.checked(1).await;
            let is_whole = match response {
                Ok(response) => response.collect().await.is_ok(),
                Err(_reset) => false,
            };
            assert_eq!(is_whole, !is_needed, "{server:?}");
        }
    }
}

/// Linux would apply that timeout to a client that has only paused.
#[tokio::test]
async fn an_accepted_socket_has_keep_alives_but_no_user_timeout() {
    let listener = bind("http://127.0.0.1:0");
    let _client = send(listener.local_addr().unwrap(), "").await;
    let Ok(socket::Accepted::Tcp(stream, _)) = listener.socket.accept().await else {
        panic!("no TCP connection");
    };
    let socket = socket2::SockRef::from(&stream);
    assert!(socket.keepalive().unwrap());
    assert_eq!(socket.tcp_user_timeout().unwrap(), None);
}

/// Serves `routes`, and gRPC-Web calls that end when their whole request has arrived.
fn services(routes: Router) -> PortServices<Router> {
    let call = async |request: http::Request<tonic::body::Body>| {
        let status = match request.into_body().collect().await {
            Ok(_) => tonic::Status::ok(""),
            Err(_) => tonic::Status::invalid_argument("the request is incomplete"),
        };
        Ok(status.into_http())
    };
    with_grpc_web(routes, GrpcChannel::new(tower::service_fn(call)))
}

impl h2::HeldMemory for tokio::sync::OwnedSemaphorePermit {
    fn is_needed(&self) -> bool {
        true
    }
}
