//! Tests that a paused watcher cannot keep compacted history in a store that needs the room.

use stele::proto::client::etcdserverpb::watch_client::WatchClient;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tonic::transport::Endpoint;

use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;

const VALUE_BYTES: usize = 200_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_history_is_dropped_when_later_writes_need_its_room() {
    let settings = Settings::new(Program::Stele)
        .argument("--quota-backend-bytes=8000000")
        .log_level("info");
    let server = Server::start(settings).await;
    let client = server.client();

    let create = WatchCreateRequest {
        key: "watched".into(),
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    let endpoint = Endpoint::from_shared(server.url()).unwrap();
    let narrow = endpoint.initial_stream_window_size(1000).connect_lazy();
    let requests = tokio_stream::once(WatchRequest { request_union });
    let response = WatchClient::new(narrow).watch(requests).await;
    let mut paused = response.unwrap().into_inner();
    assert!(paused.message().await.unwrap().unwrap().created);

    // The first event fills the window. The later ones still have to read their previous values.
    let mut revision = 0;
    for _ in 0..5 {
        revision = client.put("watched", vec![0; VALUE_BYTES]).await;
    }
    client.compact(revision).await;

    // Watchers may cost a quarter of the quota.
    for _ in 0..12 {
        client.put("other", vec![0; VALUE_BYTES]).await;
    }
    let wait = Wait::until("the member has dropped the history");
    while !server.log_tail().contains("dropped compacted history") {
        wait.again(server.log_tail()).await;
    }
}
