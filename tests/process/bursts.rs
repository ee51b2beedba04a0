//! Tests which clients get several messages in one HTTP/2 frame. `tests/clients/rust` shows why
//! tonic needs that, and `tests/clients/erlang` why others must not get it.

use bytes::Bytes;
use tokio::net::TcpStream;

use crate::support::process::{Program, Server, Settings};

/// A message with a request to watch the key `a`.
const CREATE: [u8; 10] = [0, 0, 0, 0, 5, 0x0a, 3, 0x0a, 1, b'a'];
const WATCHERS: usize = 50;
const VALUE: &str = "burst";

/// Returns in how many frames the watchers of one stream get the event of one put.
async fn frames_of_a_burst(server: &Server, user_agent: &str) -> usize {
    let socket = TcpStream::connect(server.address()).await.unwrap();
    let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post("http://stele/etcdserverpb.Watch/Watch")
        .header("content-type", "application/grpc")
        .header("user-agent", user_agent)
        .body(());
    let (response, mut requests) = client.send_request(request.unwrap(), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    for _ in 0..WATCHERS {
        requests
            .send_data(Bytes::from_static(&CREATE), false)
            .unwrap();
        body.data().await.unwrap().unwrap();
    }

    server.client().put("a", VALUE).await;
    let mut received = Vec::new();
    let mut frames = 0;
    while String::from_utf8_lossy(&received).matches(VALUE).count() < WATCHERS {
        received.extend(body.data().await.unwrap().unwrap());
        frames += 1;
    }
    frames
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_share_frames_only_for_tonic() {
    for option in ["--stele-http2-server=own", "--stele-http2-server=tonic"] {
        let server = Server::start(Settings::new(Program::Stele).argument(option)).await;
        for user_agent in ["tonic/0.14.2", "shop/1.0 tonic/0.12.3"] {
            let frames = frames_of_a_burst(&server, user_agent).await;
            assert!(frames < WATCHERS, "{option}, {user_agent}");
        }
        for user_agent in ["grpc-go/1.70.0", "tectonic/1.0"] {
            let frames = frames_of_a_burst(&server, user_agent).await;
            assert_eq!(frames, WATCHERS, "{option}, {user_agent}");
        }
    }
}
