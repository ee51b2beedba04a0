//! Heads of requests that nobody would write. Each is answered, or ends its connection.

use tokio::sync::Semaphore;

use super::super::connection::{Place, Protocol};
use super::super::dispatch::Dispatch;
use super::*;
use crate::fuzz::fuzz;

const REQUESTS: &[&str] = &[
    "GET /version HTTP/1.1\r\nhost: a:2379\r\nconnection: close\r\n\r\n",
    "GET //livez/./x/../?verbose&exclude=%61&exclude HTTP/1.0\r\nhost: [::1]:1\r\n\r\n",
    "POST /v3/kv/range HTTP/1.1\r\nhost: a\r\nauthorization: Bearer a.1\r\ngrpc-timeout: 5S\r\n\
     grpc-metadata-x-bin: AAA=\r\ncontent-length: 14\r\n\r\n{\"key\":\"Zm9v\"}",
    "OPTIONS /etcdserverpb.KV/Range HTTP/1.1\r\nhost: a\r\norigin: https://a.example\r\n\
     access-control-request-method: POST\r\naccess-control-request-headers: Token, x\r\n\r\n",
    "POST /etcdserverpb.KV/Range HTTP/1.1\r\nhost: a\r\ncontent-type: application/grpc-web\r\n\
     transfer-encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n",
    "GET /v3/kv/range HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\
     sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
     sec-websocket-protocol: Bearer, a.1\r\norigin: https://a.example\r\n\r\n\x01\x00",
];

/// Longer than any connection takes that has been told all.
const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn fuzzed_heads_are_answered_or_end_the_connection() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let protocol = Protocol::new(&connection_settings(), true);
    let services = services();
    fuzz(REQUESTS, |request| {
        let answer = runtime.block_on(async {
            let talk = talk(&protocol, services.clone(), request);
            tokio::time::timeout(LIMIT, talk).await
        });
        let answer = answer.expect("the connection ends");
        let shown = String::from_utf8_lossy(&answer);
        assert!(
            answer.is_empty() || answer.starts_with(b"HTTP/1."),
            "{shown}"
        );
        assert!(!answer.starts_with(b"HTTP/1.1 500"), "{shown}");
    });
}

/// All that is said to a client which has sent `request` and says no more.
async fn talk(protocol: &Protocol, services: Services<Router>, request: &[u8]) -> Vec<u8> {
    let (mut client, server) = tokio::io::duplex(1 << 20);
    let shutdown = CancellationToken::new();
    let slot = Arc::new(Semaphore::new(1)).acquire_owned().await.unwrap();
    let dispatch = Dispatch {
        services,
        connection: Arc::default(),
        place: Place::new(slot, tokio::sync::watch::channel(()).1, shutdown.clone()),
    };
    let mut answer = Vec::new();
    let asking = async {
        client.write_all(request).await.unwrap();
        client.shutdown().await.unwrap();
        client.read_to_end(&mut answer).await.unwrap();
    };
    tokio::join!(
        protocol.serve(server, "fuzz", dispatch, shutdown.cancelled()),
        asking
    );
    answer
}
