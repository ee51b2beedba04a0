//! Fuzzes the heads of HTTP/1 requests.

use super::routes::{FakeMember, state};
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

#[test]
fn fuzzed_heads_are_answered_or_end_the_connection() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let access = AllowLists {
        origins: Origins::parse(&["https://a.example".into()]).unwrap(),
        hosts: vec!["a".into()],
    };
    let state = state(&FakeMember::healthy());
    let routes = router(state, Arc::new(access), Some(gateway()), None);
    let services = with_grpc_web(routes, fake_channel());
    fuzz(REQUESTS, |request| {
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let mut answer = Vec::new();
        runtime.block_on(async {
            let serving = tokio::spawn(serve_pipe(server, services.clone()));
            client.write_all(request).await.unwrap();
            client.shutdown().await.unwrap();
            let reading = tokio::time::timeout(TIME_LIMIT, client.read_to_end(&mut answer));
            reading.await.expect("the connection ends").unwrap();
            assert!(serving.await.is_ok(), "the server panicked");
        });
        let shown = String::from_utf8_lossy(&answer);
        assert!(shown.is_empty() || shown.starts_with("HTTP/1."), "{shown}");
        assert!(!answer.starts_with(b"HTTP/1.1 500"), "{shown}");
    });
}
