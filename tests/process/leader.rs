//! Tests streams and waiting calls that require a leader, on a member that loses its leader and regains it (GEN-19).

use std::time::Duration;

use stele::proto::client::etcdserverpb::watch_request::RequestUnion::CreateRequest;
use stele::proto::client::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, RangeRequest,
};
use stele::proto::client::etcdserverpb::{StatusRequest, WatchCreateRequest, WatchRequest};
use stele::proto::client::v3electionpb::CampaignRequest;
use stele::proto::client::v3electionpb::election_client::ElectionClient;
use stele::proto::client::v3lockpb::LockRequest;
use stele::proto::client::v3lockpb::lock_client::LockClient;
use tokio_stream::StreamExt as _;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::calls::stele;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::proxy::Mode;
use crate::support::wait::Wait;
use crate::support::web::fetch;

fn requiring_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    metadata.insert("hasleader", "true".parse().unwrap());
    request
}

/// Opens a watch stream that requires a leader, and waits for its first response or its error.
async fn watch_with_leader(member: &Server, request: Option<WatchRequest>) -> Result<(), Status> {
    let requests = tokio_stream::iter(request).chain(tokio_stream::pending());
    let request = requiring_leader(requests);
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

/// Waits in the queue `q`. An even lease calls Lock, and an odd one Campaign.
async fn contend(channel: Channel, lease: i64) -> Result<(), Status> {
    let name = "q".into();
    if lease % 2 == 0 {
        let request = requiring_leader(LockRequest { name, lease });
        return LockClient::new(channel).lock(request).await.map(drop);
    }
    let value = "candidate".into();
    let request = requiring_leader(CampaignRequest { name, lease, value });
    ElectionClient::new(channel)
        .campaign(request)
        .await
        .map(drop)
}

/// The create revisions of the keys in the queue `q`, in the order of their leases.
async fn places(member: &Server) -> Vec<i64> {
    let request = RangeRequest {
        key: "q/".into(),
        range_end: "q0".into(),
        ..RangeRequest::default()
    };
    let response = member.client().must(request).await;
    response.kvs.iter().map(|kv| kv.create_revision).collect()
}

/// Lease 1 wins, and 2 and 3 wait on `member`. After `lose_leader`, both calls must end. After
/// `recover`, they are repeated on `other`, and must win from their places.
async fn waiting_calls_end_and_keep_their_places(
    (member, other): (&Server, &Server),
    lose_leader: impl FnOnce(),
    recover: impl FnOnce(),
) {
    let mut calls = Vec::new();
    for id in 1..=3 {
        other
            .client()
            .must(LeaseGrantRequest { id, ttl: 3600 })
            .await;
        calls.push(tokio::spawn(contend(member.channel(), id)));
        let wait = Wait::until("the key is in the queue");
        while places(member).await.len() < id as usize {
            wait.again(id).await;
        }
    }
    calls.remove(0).await.unwrap().unwrap();
    let before = places(other).await;

    lose_leader();
    for call in calls {
        let ended = tokio::time::timeout(Duration::from_secs(60), call).await;
        let status = ended.expect("the call still waits").unwrap().unwrap_err();
        assert_eq!(status.code(), Code::Unavailable);
        assert_eq!(status.message(), "etcdserver: no leader");
    }

    recover();
    // A removal that the member had proposed would come before this write.
    let wait = Wait::until("the member writes again");
    while let Err(error) = stele(&member.url(), "put probe value") {
        wait.again(error).await;
    }
    for id in 2..=3 {
        assert_eq!(places(other).await.last(), before.last());
        let call = tokio::spawn(contend(other.channel(), id));
        other.client().must(LeaseRevokeRequest { id: id - 1 }).await;
        call.await.unwrap().unwrap();
        assert_eq!(places(other).await, before[id as usize - 1..]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_ends_a_waiting_lock_or_campaign_and_leaves_its_key() {
    let settings = Settings::new(Program::Stele).behind_proxy();
    let cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    waiting_calls_end_and_keep_their_places(
        (&cluster.servers[follower], &cluster.servers[leader]),
        || cluster.set_links(follower, Mode::Cut, Mode::Cut),
        || cluster.set_links(follower, Mode::Pass, Mode::Pass),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_fault_no_leader_ends_a_waiting_lock_or_campaign_and_leaves_its_key() {
    let server = Server::start(Settings::new(Program::Stele).argument("--stele-faults")).await;
    let fault = |words| drop(stele(&server.url(), words).unwrap());
    waiting_calls_end_and_keep_their_places(
        (&server, &server),
        || fault("fault add no-leader --duration 1h"),
        || fault("fault clear"),
    )
    .await;
}

/// The caller does not know the lease that the server has granted, so it could not take the key over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_call_without_a_lease_leaves_no_key_after_a_long_cut() {
    let settings = Settings::new(Program::Stele).behind_proxy();
    let cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let member = &cluster.servers[follower];
    let other = &cluster.servers[leader];
    other
        .client()
        .must(LeaseGrantRequest { id: 2, ttl: 3600 })
        .await;
    contend(other.channel(), 2).await.unwrap();
    let call = tokio::spawn(contend(member.channel(), 0));
    let cancelled = tokio::spawn(contend(member.channel(), 0));
    let wait = Wait::until("the keys are in the queue");
    while places(member).await.len() < 3 {
        wait.again("fewer keys").await;
    }

    cluster.set_links(follower, Mode::Cut, Mode::Cut);
    cancelled.abort();
    assert_eq!(call.await.unwrap().unwrap_err().code(), Code::Unavailable);
    // A removal that the member had proposed at once would time out before this write does.
    stele(&member.url(), "put probe value --command-timeout 30s").unwrap_err();
    cluster.set_links(follower, Mode::Pass, Mode::Pass);
    let wait = Wait::until("the key is gone");
    while places(other).await.len() > 1 {
        wait.again("more keys").await;
    }
    let leases = other.client().must(LeaseLeasesRequest {}).await.leases;
    assert_eq!(leases.len(), 3, "a key has stayed until its lease ended");
}
