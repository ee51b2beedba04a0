//! Tests that web pages of other sites are refused on every port. The same scenarios run in a real
//! browser in `tests/clients/console/other_sites.js`.

use std::fs;

use http::HeaderMap;
use http_body_util::BodyExt as _;

use crate::support::ports::free_port;
use crate::support::process::{Program, Server, Settings};
use crate::support::web::Web;

const PUT: &str = r#"{"key":"YQ=="}"#;
const OTHER_SITE: (&str, &str) = ("origin", "https://other.example");
const BROWSER: (&str, &str) = ("accept-language", "en");

struct Answer {
    status: u16,
    headers: HeaderMap,
    text: String,
}

/// `request` is a method and a path. A POST has the body of a put.
async fn send(address: &str, request: &str, headers: &[(&str, &str)]) -> Answer {
    let (method, path) = request.split_once(' ').unwrap();
    let body = if method == "POST" { PUT } else { "" };
    let headers: Vec<_> = headers
        .iter()
        .map(|&(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    let mut web = Web::connect(address).await.unwrap();
    let response = web.send(method, path, &headers, body).await.unwrap();
    let (head, body) = response.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    Answer {
        status: head.status.as_u16(),
        headers: head.headers,
        text: String::from_utf8_lossy(&body).into_owned(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_a_page_of_another_site_is_refused_on_every_port() {
    let metrics = format!("127.0.0.1:{}", free_port());
    let settings = Settings::new(Program::Stele);
    let server =
        Server::start(settings.argument(&format!("--listen-metrics-urls=http://{metrics}"))).await;
    let (client, peer) = (server.address(), server.peer_address());

    let rebound = [
        ("origin", "http://other.example:1"),
        ("host", "other.example:1"),
    ];
    for page in [&[OTHER_SITE][..], &[("origin", "null")], &rebound] {
        for (address, request, kind) in [
            (&client, "POST /v3/kv/put", ("content-type", "text/plain")),
            (&client, "POST /v3beta/kv/put", BROWSER),
            (&client, "GET /v3/watch", ("upgrade", "websocket")),
            (&client, "GET /metrics", BROWSER),
            (
                &client,
                "POST /etcdserverpb.KV/Put",
                ("content-type", "application/grpc-web"),
            ),
            (
                &client,
                "OPTIONS /etcdserverpb.KV/Put",
                ("access-control-request-method", "POST"),
            ),
            (&metrics, "POST /metrics", BROWSER),
            (&peer, "GET /members", BROWSER),
        ] {
            let answer = send(address, request, &[page, &[kind]].concat()).await;
            assert_eq!(answer.status, 403, "{request} {page:?}");
            assert!(answer.text.contains("--cors"), "{}", answer.text);
        }
    }

    let answer = send(
        &client,
        "POST /v3/kv/put",
        &[("origin", "http://localhost:1")],
    )
    .await;
    assert!(answer.text.contains(r#""revision":"2""#), "{}", answer.text);
    let allowed = &answer.headers["access-control-allow-origin"];
    assert_eq!(allowed, "http://localhost:1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_names_a_refused_origin() {
    let mut server = Server::start(Settings::new(Program::Stele).log_level("info")).await;
    for _ in 0..3 {
        send(&server.address(), "POST /v3/kv/put", &[OTHER_SITE]).await;
    }
    server.stop().await;

    let log = fs::read_to_string(server.log_path()).unwrap();
    assert_eq!(log.matches(OTHER_SITE.1).count(), 1, "{log}");
}

/// A page could load the path as an image, and then read it from the cache.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_browser_gets_no_response_that_every_page_may_read() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let answer = send(&server.address(), "GET /metrics", &[]).await;
    assert_eq!(answer.headers["access-control-allow-origin"], "*");

    let answer = send(&server.address(), "GET /metrics", &[BROWSER]).await;
    assert_eq!(answer.status, 200);
    assert_eq!(answer.headers.get("access-control-allow-origin"), None);
}

/// The GET of a page that has rebound its name has no `Origin`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_browser_may_use_the_members_protocol() {
    let server = Server::start(Settings::new(Program::Stele).argument("--cors=*")).await;
    let peer = server.peer_address();
    assert_eq!(send(&peer, "GET /raft/probing", &[]).await.status, 200);
    for request in ["GET /raft/probing", "GET /raft/stream/message/1"] {
        let answer = send(&peer, request, &[BROWSER]).await;
        assert_eq!(answer.status, 403, "{request}");
    }
    let answer = send(&peer, "POST /leases", &[OTHER_SITE]).await;
    assert_eq!(answer.status, 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_under_a_host_name_needs_https_or_authentication() {
    let settings = Settings::new(Program::Stele).argument("--stele-console=read");
    let server = Server::start(settings).await;
    let address = server.address();
    let get_from = async |origin: &str| {
        let headers = [("origin", origin), ("stele-console", "1")];
        send(&address, "POST /console/api/KV.Range", &headers).await
    };

    for origin in ["http://localhost:1", "http://10.0.0.1:1", "https://db"] {
        assert_eq!(get_from(origin).await.status, 200, "{origin}");
    }
    let answer = get_from("http://rebound.example:1").await;
    assert_eq!(answer.status, 403);
    assert!(answer.text.contains("--cors"), "{}", answer.text);

    let mut web = Web::connect(&address).await.unwrap();
    for (path, body) in [
        ("/v3/auth/user/add", r#"{"name":"root","password":"x"}"#),
        ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("/v3/auth/enable", "{}"),
    ] {
        let response = web.send("POST", path, &[], body).await.unwrap();
        assert_eq!(response.status(), 200, "{path}");
        response.into_body().collect().await.unwrap();
    }
    let answer = get_from("http://rebound.example:1").await;
    assert!(
        answer.text.contains("user name is empty"),
        "{}",
        answer.text
    );
}
