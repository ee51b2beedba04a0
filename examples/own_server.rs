//! Serves etcd's API from the program's own tonic server, beside a service and behind a layer of its
//! own. It then calls Range, Txn, Watch and LeaseGrant with tonic's generated clients.
//!
//! The embedded store is temporary: it never syncs, and deletes its data when it is dropped. Use it
//! for tests, and not for data that must last.
//!
//! Run it with `cargo run --example own_server`.

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result};
use stele::proto::client::etcdserverpb::compare::{CompareTarget, TargetUnion};
use stele::proto::client::etcdserverpb::kv_client::KvClient;
use stele::proto::client::etcdserverpb::lease_client::LeaseClient;
use stele::proto::client::etcdserverpb::watch_client::WatchClient;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, WatchCreateRequest, WatchRequest, request_op,
};
use stele::proto::health::health_check_response::ServingStatus;
use stele::proto::health::health_client::HealthClient;
use stele::proto::health::health_server::{Health, HealthServer};
use stele::proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};
use tokio::net::TcpListener;
use tokio_stream::StreamExt as _;
use tonic::service::InterceptorLayer;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

static CALLS: AtomicUsize = AtomicUsize::new(0);

#[tokio::main]
async fn main() -> Result<()> {
    let store = stele::embed::start(&[])?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);

    let server = Server::builder()
        .layer(InterceptorLayer::new(count_call))
        .add_routes(store.routes())
        .add_service(HealthServer::new(Scheduler))
        .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));

    tokio::select! {
        served = server => Ok(served?),
        called = make_calls(url) => called,
    }
}

async fn make_calls(url: String) -> Result<()> {
    let channel = Channel::from_shared(url)?.connect().await?;
    let mut kv = KvClient::new(channel.clone());
    let mut leases = LeaseClient::new(channel.clone());
    kv.put(put("/jobs/b", "open", 0)).await?;
    kv.put(put("/jobs/a", "open", 0)).await?;

    // Range: the keys come in byte order.
    let range = RangeRequest {
        key: "/jobs/".into(),
        range_end: "/jobs0".into(),
        ..RangeRequest::default()
    };
    let list = kv.range(range).await?.into_inner();
    let keys: Vec<_> = list.kvs.iter().map(|job| job.key.clone()).collect();
    assert_eq!(keys, ["/jobs/a", "/jobs/b"]);

    // LeaseGrant: a key that is put with this lease is deleted when the lease ends.
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let lease = leases.lease_grant(grant).await?.into_inner().id;

    // Txn: two workers have seen the same `mod_revision`, and only the first one wins.
    let seen = list.kvs[0].mod_revision;
    let ann = kv
        .txn(if_unchanged(seen, put("/jobs/a", "ann", lease)))
        .await?;
    let bob = kv
        .txn(if_unchanged(seen, put("/jobs/a", "bob", lease)))
        .await?;
    assert!(ann.get_ref().succeeded);
    assert!(!bob.get_ref().succeeded);
    leases
        .lease_revoke(LeaseRevokeRequest { id: lease })
        .await?;

    // Watch: all changes since the list, in order.
    let listed_at = list.header.context("the list has no header")?.revision;
    let changes = watch_jobs(channel.clone(), listed_at + 1, 2).await?;
    assert_eq!(changes, ["Put /jobs/a=ann", "Delete /jobs/a="]);

    // The program's own service answers on the same port, and its layer has seen every call.
    let check = HealthCheckRequest {
        service: "scheduler".into(),
    };
    let health = HealthClient::new(channel).check(check).await?.into_inner();
    assert_eq!(health.status(), ServingStatus::Serving);
    assert_eq!(CALLS.load(Ordering::Relaxed), 9);

    println!("listed {keys:?}, and then saw {changes:?}");
    Ok(())
}

/// Describes the first `count` changes from `start_revision` on.
async fn watch_jobs(channel: Channel, start_revision: i64, count: usize) -> Result<Vec<String>> {
    let create = WatchCreateRequest {
        key: "/jobs/".into(),
        range_end: "/jobs0".into(),
        start_revision,
        ..WatchCreateRequest::default()
    };
    let requests = tokio_stream::once(WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    });
    let mut responses = WatchClient::new(channel)
        .watch(requests)
        .await?
        .into_inner();

    let mut changes = Vec::new();
    while changes.len() < count {
        let response = responses.next().await.context("the watch has ended")??;
        for event in response.events {
            let job = event.kv.as_ref().context("the event has no key")?;
            let key = job.key.escape_ascii();
            let value = job.value.escape_ascii();
            changes.push(format!("{:?} {key}={value}", event.r#type()));
        }
    }
    Ok(changes)
}

fn put(key: &'static str, value: &'static str, lease: i64) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        ..PutRequest::default()
    }
}

fn if_unchanged(mod_revision: i64, put: PutRequest) -> TxnRequest {
    let compare = Compare {
        key: put.key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Compare::default()
    };
    let request = Some(request_op::Request::RequestPut(put));
    TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request }],
        failure: Vec::new(),
    }
}

/// The program's own layer.
fn count_call(request: Request<()>) -> tonic::Result<Request<()>> {
    CALLS.fetch_add(1, Ordering::Relaxed);
    Ok(request)
}

/// The program's own service. Any generated service is added in the same way.
struct Scheduler;

#[tonic::async_trait]
impl Health for Scheduler {
    type WatchStream = tokio_stream::Empty<tonic::Result<HealthCheckResponse>>;

    async fn check(
        &self,
        _: Request<HealthCheckRequest>,
    ) -> tonic::Result<Response<HealthCheckResponse>> {
        let status = ServingStatus::Serving.into();
        Ok(Response::new(HealthCheckResponse { status }))
    }

    async fn list(
        &self,
        _: Request<HealthListRequest>,
    ) -> tonic::Result<Response<HealthListResponse>> {
        Err(Status::unimplemented("use Check"))
    }

    async fn watch(
        &self,
        _: Request<HealthCheckRequest>,
    ) -> tonic::Result<Response<Self::WatchStream>> {
        Err(Status::unimplemented("use Check"))
    }
}

#[test]
fn the_example_runs() -> Result<()> {
    main()
}
