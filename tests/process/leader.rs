//! Tests streams that require a leader, on a member that loses its leader and regains it (GEN-19).

use stele::proto::client::etcdserverpb::watch_request::RequestUnion::CreateRequest;
use stele::proto::client::etcdserverpb::{StatusRequest, WatchCreateRequest, WatchRequest};
use tokio_stream::StreamExt as _;
use tonic::{Request, Status};

use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;
use crate::support::web::fetch;

/// Opens a watch stream that requires a leader, and waits for its first response or its error.
async fn watch_with_leader(member: &Server, request: Option<WatchRequest>) -> Result<(), Status> {
    let requests = tokio_stream::iter(request).chain(tokio_stream::pending());
    let mut request = Request::new(requests);
    request
        .metadata_mut()
        .insert("hasleader", "true".parse().unwrap());
    let mut responses = member.client().watch().watch(request).await?.into_inner();
    responses
        .message()
        .await
        .map(|response| assert!(response.is_some()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_is_accepted_as_soon_as_the_leader_is_back() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], Settings::new(Program::Stele)).await;
    let members = &mut cluster.servers;
    // This stream sends no request, so it gets no response. It ends with an error once the member
    // notices that it has no leader.
    members[1].kill();
    let ended = watch_with_leader(&members[0], None).await;
    assert_eq!(ended.unwrap_err().message(), "etcdserver: no leader");
    // The probe fails without waiting for its read to time out.
    let get = async |path| fetch(&members[0].address(), "GET", path).await.unwrap();
    let failed_reads = async || {
        let (_, metrics) = get("/metrics").await;
        let mut lines = metrics.lines();
        lines
            .find(|line| line.starts_with("etcd_server_read_indexes_failed_total"))
            .unwrap()
            .to_owned()
    };
    let before = failed_reads().await;
    let (code, text) = get("/readyz").await;
    assert!(code == 503 && text.contains("request timed out"), "{text}");
    assert_eq!(failed_reads().await, before);

    members[1].spawn();
    let wait = Wait::until("there is a leader");
    while members[0]
        .client()
        .call(StatusRequest {})
        .await
        .unwrap()
        .leader
        == 0
    {
        wait.again("no leader").await;
    }
    let request_union = Some(CreateRequest(WatchCreateRequest::default()));
    watch_with_leader(&members[0], Some(WatchRequest { request_union }))
        .await
        .unwrap();
}
