//! Servers in the test's own process, on their own ports and in the test's tonic server.

use stele::proto::client::etcdserverpb::lease_client::LeaseClient;
use stele::proto::client::etcdserverpb::watch_client::WatchClient;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest};
use tokio_stream::{StreamExt as _, once, pending};
use tonic::Code;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use crate::support::client::Client;
use crate::support::requests::get_request;
use crate::support::web::{Web, fetch};

#[tokio::test]
async fn embedded_servers_are_apart_and_end_when_dropped() {
    let servers = [(); 2].map(|()| stele::embed::start(&[]).unwrap());
    for server in servers {
        let client = Client::new(server.endpoint());
        assert_eq!(client.put("key", "").await, 2);
        let address = server.endpoint().replace("http://", "");
        drop(server);
        assert!(Web::connect(&address).await.is_err());
    }
    let error = stele::embed::start(&["--no-such-option"]).unwrap_err();
    assert!(error.to_string().contains("no-such-option"), "{error}");
}

/// A caller that names a directory expects its data to last.
#[test]
fn options_that_the_server_would_not_follow_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    for (options, refused) in [
        (&["--data-dir", path][..], "--data-dir"),
        (&[&format!("-data-dir={path}")], "--data-dir"),
        (&["--wal-dir", path], "--wal-dir"),
        (&["--config-file", path], "--config-file"),
        (
            &["--listen-client-urls=http://127.0.0.1:0"],
            "--listen-client-urls",
        ),
    ] {
        let error = stele::embed::start(options).unwrap_err().to_string();
        assert!(error.contains(&format!("takes no {refused}")), "{error}");
    }
    drop(stele::embed::start(&["--name", "data-dir"]).unwrap());
}

#[tokio::test]
async fn routes_serve_the_same_store_and_end_their_streams_with_it() {
    let store = stele::embed::start(&[]).unwrap();
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", incoming.local_addr().unwrap());
    tokio::spawn(
        Server::builder()
            .add_routes(store.routes())
            .serve_with_incoming(incoming),
    );

    let large = "v".repeat(1 << 20);
    Client::new(store.endpoint())
        .put("key", large.clone())
        .await;
    let client = Client::new(&url);
    assert_eq!(
        client.call(get_request("key")).await.unwrap().kvs[0].value,
        large
    );

    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest::default())),
    };
    let mut watches = WatchClient::connect(url.clone()).await.unwrap();
    let mut events = watches.watch(once(create)).await.unwrap().into_inner();
    assert!(events.message().await.unwrap().unwrap().created);

    let mut leases = LeaseClient::connect(url).await.unwrap();
    let requests = once(LeaseKeepAliveRequest { id: 1 }).chain(pending());
    let mut renewals = leases
        .lease_keep_alive(requests)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(renewals.message().await.unwrap().unwrap().id, 1);

    drop(store);
    let watch_end = events.filter_map(Result::err).next().await.unwrap();
    let renewal_end = renewals.message().await.unwrap_err();
    let refusal = client.call(get_request("key")).await.unwrap_err();
    for status in [watch_end, renewal_end, refusal] {
        assert_eq!(status.code(), Code::Unavailable, "{status}");
    }
}

#[tokio::test]
async fn the_page_of_a_console_that_is_off_names_its_option() {
    let store = stele::embed::start(&[]).unwrap();
    let address = store.endpoint().replace("http://", "");
    let (status, text) = fetch(&address, "GET", "/console/").await.unwrap();
    assert!(status == 404 && text.contains("--stele-console"), "{text}");
}

#[tokio::test]
async fn a_page_of_another_machine_cannot_write() {
    let store = stele::embed::start(&[]).unwrap();
    let address = store.endpoint().replace("http://", "");
    let mut web = Web::connect(&address).await.unwrap();

    let headers = [("origin".into(), "http://other.example".into())];
    let response = web.send("POST", "/v3/kv/put", &headers, r#"{"key":"YQ=="}"#);
    assert_eq!(response.await.unwrap().status(), 403);
}

#[tokio::test]
async fn a_page_under_a_rebound_name_cannot_call_the_console() {
    let store = stele::embed::start(&["--stele-console=read"]).unwrap();
    let address = store.endpoint().replace("http://", "");
    let mut web = Web::connect(&address).await.unwrap();

    let headers = [
        ("origin".into(), "http://rebound.example:1".into()),
        ("host".into(), "rebound.example:1".into()),
        ("stele-console".into(), "1".into()),
    ];
    let response = web.send("POST", "/console/api/Console.Session", &headers, "{}");
    assert_eq!(response.await.unwrap().status(), 403);
}
