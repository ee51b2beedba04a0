//! The addresses and connection limits of a port, and how its connections end.

use std::net::Ipv6Addr;

use axum::Extension;

use super::*;

/// Answers every request with the client's IP address. Returns the port.
fn serve(listener: Listener) -> u16 {
    let remote = |Extension(connection): Extension<Arc<ClientInfo>>| async move {
        format!("from {}", connection.remote.unwrap().ip())
    };
    let router = Router::new().fallback(remote);
    spawn(listener, router, None).0.port()
}

async fn ask(host: &str, port: u16) -> String {
    let stream = TcpStream::connect((host, port)).await.unwrap();
    http1(stream, "/", "").await.unwrap()
}

fn has_ipv6() -> bool {
    std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
}

#[tokio::test]
async fn the_unspecified_address_accepts_both_ip_versions() {
    let port = serve(bind("http://0.0.0.0:0"));
    assert!(ask("127.0.0.1", port).await.ends_with("from 127.0.0.1"));
    if has_ipv6() {
        assert!(ask("::1", port).await.ends_with("from ::1"));
    }
}

#[tokio::test]
async fn a_second_host_on_the_port_keeps_the_ip_versions_apart() {
    let second = if has_ipv6() { "[::1]" } else { "127.0.0.1" };
    let urls = ["0.0.0.0", second].map(|host| format!("http://{host}:0").parse().unwrap());
    let listeners = Listener::bind_all(&urls, &SocketOptions::default()).unwrap();
    assert!(listeners[0].local_addr().unwrap().is_ipv4());
}

#[tokio::test]
async fn listeners_share_their_slots() {
    let (clients, peers) = (Slots::new(1), Slots::new(1));
    let [first, second, peer] = [clients.clone(), clients, peers]
        .map(|slots| serve(bind("http://127.0.0.1:0").with_slots(slots)));
    let mut holder = send(("127.0.0.1", first), GET).await;
    holder.read_u8().await.unwrap();

    let waiting = tokio::spawn(ask("127.0.0.1", second));
    for _ in 0..10 {
        assert!(ask("127.0.0.1", peer).await.contains("200 OK"));
    }
    assert!(!waiting.is_finished());
    drop(holder);
    assert!(waiting.await.unwrap().contains("200 OK"));
}

#[tokio::test]
async fn a_half_closed_connection_keeps_its_slot() {
    let slots = Slots::new(1);
    let port = serve(bind("http://127.0.0.1:0").with_slots(slots.clone()));
    let began = std::time::Instant::now();
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    http1(&mut stream, "/", "").await.unwrap();
    let _slot = slots.take().await;
    assert!(began.elapsed() >= http1::LINGER_LIMIT);
}

#[tokio::test]
async fn a_probe_that_half_closes_gets_its_whole_answer() {
    for len in [10, 5_000_000] {
        let slow = move || async move {
            tokio::time::sleep(Duration::from_millis(50)).await;
            "x".repeat(len)
        };
        let (address, _) = spawn(
            bind("http://127.0.0.1:0"),
            Router::new().fallback(slow),
            None,
        );
        let mut stream = send(address, GET).await;
        stream.shutdown().await.unwrap();
        let mut response = String::new();
        let reading = tokio::time::timeout(TIME_LIMIT, stream.read_to_string(&mut response));
        reading.await.unwrap().unwrap();
        assert!(response.ends_with(&"x".repeat(len)));
    }
}

/// A waiting lock or an idle watch must not outlive its client.
#[tokio::test]
async fn a_closed_connection_cancels_a_post_and_an_endless_response() {
    let idle = async || {
        let endless = futures_util::stream::pending::<std::io::Result<String>>();
        axum::body::Body::from_stream(endless)
    };
    let routes = axum::routing::get(idle).post(std::future::pending::<()>);
    for request in [GET.to_owned(), GET.replace("GET", "POST")] {
        let services = PortServices::from_router(Router::new().route("/", routes.clone()));
        let (mut client, server) = tokio::io::duplex(4096);
        client.write_all(request.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        let served = tokio::time::timeout(TIME_LIMIT, serve_pipe(server, services)).await;
        assert!(served.unwrap().is_err());
    }
}

#[tokio::test]
async fn header_names_have_the_case_of_etcds() {
    let (client, server) = tokio::io::duplex(4096);
    tokio::spawn(serve_pipe(server, PortServices::from_router(Router::new())));
    let response = http1(client, "/", "").await.unwrap();
    assert!(response.contains("\r\nContent-Length: 0\r\n"), "{response}");
}

#[tokio::test]
async fn a_connection_that_runs_out_of_records_announces_its_last_response() {
    let (mut client, server) = tokio::io::duplex(4096);
    client.write_all(GET.repeat(9).as_bytes()).await.unwrap();
    let guard = OpenConnections::default().add(Slots::new(1).take().await);
    let services = services::HttpServices::new(Router::new());
    let (first, info) = Default::default();
    tokio::spawn(http1::serve(server, first, services, info, 1, guard));
    let mut responses = String::new();
    let reading = tokio::time::timeout(TIME_LIMIT, client.read_to_string(&mut responses));
    reading.await.unwrap().unwrap();
    assert_eq!(responses.matches("Connection: close").count(), 1);
}

#[tokio::test]
async fn a_stop_serves_the_backlog_and_finishes_running_requests() {
    let listener = bind("http://127.0.0.1:0");
    let mut waiting = Vec::new();
    for _ in 0..20 {
        waiting.push(send(listener.local_addr().unwrap(), GET).await);
    }
    let slow = async || tokio::time::sleep(Duration::from_millis(400)).await;
    let (_, stop) = spawn(listener, Router::new().fallback(slow), None);
    stop.cancel();
    for mut stream in waiting {
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    }
}

#[tokio::test]
async fn many_headers_and_unread_input_do_not_lose_the_response() {
    let port = serve(bind("http://127.0.0.1:0"));
    let many_headers = (0..1000).map(|n| format!("x-{n}: y\r\n")).collect();
    let unread_input = format!("\r\n{}", "x".repeat(100_000));
    for rest in [many_headers, unread_input] {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        assert!(http1(stream, "/", &rest).await.unwrap().contains("200 OK"));
    }
}

#[tokio::test]
async fn binding_fails_on_a_used_port_and_replaces_a_stale_socket_file() {
    let taken = bind("http://127.0.0.1:0");
    let address = taken.local_addr().unwrap();
    let url = format!("http://{address}").parse().unwrap();
    let error = Listener::bind(&url, &SocketOptions::default()).unwrap_err();
    let expected = format!("cannot listen on {url}: ");
    assert!(error.to_string().starts_with(&expected));

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    std::fs::write(&path, "left behind").unwrap();
    let listener = bind(&format!("unix://{}", path.display()));
    assert!(tokio::net::UnixStream::connect(&path).await.is_ok());
    drop(listener);
    assert!(!path.exists());
}
