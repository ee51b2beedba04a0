//! HTTP/1 requests that are answered before their body has ended.

use tokio::time::timeout;

use super::*;

async fn read_until(client: &mut DuplexStream, end: &str) {
    let mut response = Vec::new();
    while !response.ends_with(end.as_bytes()) {
        let byte = timeout(TIME_LIMIT, client.read_u8()).await.unwrap();
        response.push(byte.expect("the connection stays open"));
    }
}

#[tokio::test]
async fn the_connection_serves_the_next_request() {
    let routes = Router::new().fallback(async || "early");
    let call = async |_| {
        Ok(http::Response::new(tonic::body::Body::new(
            "early".to_owned(),
        )))
    };
    let services = with_grpc_web(routes, GrpcChannel::new(tower::service_fn(call)));
    let (mut client, server) = tokio::io::duplex(64 << 10);
    tokio::spawn(serve_pipe(server, services));

    let bodies = [
        ("transfer-encoding: chunked\r\n\r\n1\r\na\r\n", "0\r\n\r\n"),
        ("content-length: 2\r\n\r\na", "b"),
    ];
    for kind in ["application/grpc-web", "application/json"] {
        for (start, rest) in bodies {
            let request = format!("POST /a HTTP/1.1\r\nhost: a\r\ncontent-type: {kind}\r\n{start}");
            client.write_all(request.as_bytes()).await.unwrap();
            read_until(&mut client, "early").await;
            client.write_all(rest.as_bytes()).await.unwrap();
        }
    }

    client.write_all(GET.as_bytes()).await.unwrap();
    read_until(&mut client, "early").await;
}
