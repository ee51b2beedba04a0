//! Clients that stop reading or sending must not hold memory forever.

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
    assert!(response.contains("grpc-status: 3"), "{response}");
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

#[tokio::test]
async fn an_unread_response_is_reported_as_a_limit() {
    let mut services = services(Router::new().fallback(async || vec![b'x'; 100_000]));
    services.http.stall_limit = Duration::ZERO;
    let (mut client, server) = tokio::io::duplex(PIPE_BYTES);
    client.write_all(GET.as_bytes()).await.unwrap();
    let error = serve_pipe(server, services).await.unwrap_err();
    assert!(connection::exceeded_limit(&*error).is_some(), "{error:?}");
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
