//! Which addresses a port listens on, and how many connections it takes.

use std::net::Ipv6Addr;

use axum::Extension;

use super::*;

fn bind(url: &str) -> Listener {
    Listener::bind(&url.parse().unwrap(), &SocketOptions::default()).unwrap()
}

/// Answers every request with the client's IP address. Returns the port.
fn serve(listener: Listener) -> u16 {
    let port = listener.local_addr().unwrap().port();
    let remote = |Extension(connection): Extension<Arc<Connection>>| async move {
        format!("from {}", connection.remote.unwrap().ip())
    };
    tokio::spawn(listener::serve(
        vec![listener],
        Services::One(Router::new().fallback(remote)),
        None,
        connection_settings(),
        CancellationToken::new(),
    ));
    port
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
    let second = if has_ipv6() {
        "http://[::1]:0"
    } else {
        "http://127.0.0.1:0"
    };
    let urls = ["http://0.0.0.0:0", second].map(|url| url.parse().unwrap());
    let listeners = Listener::bind_all(&urls, &SocketOptions::default()).unwrap();
    assert!(listeners[0].local_addr().unwrap().is_ipv4());
}

#[tokio::test]
async fn listeners_share_their_slots() {
    let (clients, peers) = (Slots::new(1), Slots::new(1));
    let [first, second, peer] = [clients.clone(), clients, peers]
        .map(|slots| serve(bind("http://127.0.0.1:0").with_slots(slots)));
    let mut holder = TcpStream::connect(("127.0.0.1", first)).await.unwrap();
    holder
        .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        .await
        .unwrap();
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
    assert!(began.elapsed() >= connection::PARTING_LIMIT);
}
