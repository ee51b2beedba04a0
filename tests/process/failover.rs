//! What clients get when a leader crashes, a member has no quorum, or a member stops.

use std::pin::pin;
use std::time::{Duration, Instant};

use stele::proto::client::etcdserverpb::{
    DeleteRangeRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest,
};
use tokio_stream::StreamExt as _;
use tonic::transport::Endpoint;
use tonic::{Code, Request};

use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::run_stele;
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;
use crate::support::web;

const NO_LEADER: &str = "etcdserver: no leader";

fn put(key: &'static str) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: vec![0; 10_000].into(),
        ..PutRequest::default()
    }
}

fn get(serializable: bool) -> RangeRequest {
    RangeRequest {
        key: "a/".into(),
        serializable,
        ..RangeRequest::default()
    }
}

/// A connection with the user agent of Go. Its calls need [`with_version`] too.
fn go_client(member: &Server) -> Client {
    let endpoint = Endpoint::from_shared(member.url()).unwrap();
    Client::on(
        endpoint
            .user_agent("grpc-go/1.70.0")
            .unwrap()
            .connect_lazy(),
    )
}

fn with_version<M>(message: M) -> Request<M> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert("client-api-version", "3.7".parse().unwrap());
    request
}

/// A stream of the Go client that requires a leader.
fn silent_stream<M>() -> Request<tokio_stream::Pending<M>> {
    let mut request = with_version(tokio_stream::pending());
    request
        .metadata_mut()
        .insert("hasleader", "true".parse().unwrap());
    request
}

/// The followers' election timeout is longer than the client's, so silence cannot elect them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crashed_leader_is_replaced_before_the_election_timeout() {
    let prepare = |number, server: &mut Server| {
        let options = match number {
            0 => "--election-timeout=5000",
            _ => "--election-timeout=50000 --initial-election-tick-advance=false",
        };
        server
            .settings_mut()
            .arguments
            .extend(options.split(' ').map(String::from));
    };
    let settings = Settings::new(Program::Stele);
    let mut cluster = Cluster::start_with(&[Program::Stele; 3], settings, prepare).await;
    let client = cluster.servers[1].client().timeout(Duration::from_secs(40));
    let before = client.put("a/", "").await;
    assert_eq!(cluster.leader().await, 0);
    cluster.servers[0].pause();
    let crash = async {
        // Lets the calls reach the leader's socket.
        tokio::time::sleep(Duration::from_millis(200)).await;
        cluster.servers[0].kill();
    };
    let (written, read, ()) = tokio::join!(client.call(put("a/")), client.call(get(false)), crash);
    read.unwrap();
    assert_eq!(written.unwrap().header.unwrap().revision, before + 1);
    assert_eq!(client.put("a/", "").await, before + 2);
}

/// Covers GEN-13.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_that_raft_never_had_can_be_repeated() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], Settings::new(Program::Stele)).await;
    // One put uses up this rate for minutes, unless it is refunded.
    let wait = Wait::until("the write rate is set");
    loop {
        let output = run_stele("quota set a/ --write-rate 10", &cluster.urls()[..1], false).await;
        if output.status.success() {
            break;
        }
        wait.again(output).await;
    }
    cluster.servers[1].kill();
    let (plain, go) = (cluster.servers[0].client(), go_client(&cluster.servers[0]));

    // A read that waits in vain gets `Unavailable`, so this one was sent away.
    let sent_away = go.kv().range(with_version(get(false))).await;
    assert_eq!(sent_away.unwrap_err().code(), Code::DeadlineExceeded);
    let mut waiting = pin!(async { tokio::join!(plain.call(put("c/1")), plain.call(get(false))) });
    let detours = async {
        for key in ["a/1", "a/2"] {
            let sent_away = go.kv().put(with_version(put(key))).await;
            assert_eq!(sent_away.unwrap_err().code(), Code::DeadlineExceeded);
        }
        go.kv().range(with_version(get(true))).await.unwrap();
    };
    tokio::select! {
        () = detours => {}
        _ = &mut waiting => panic!("the Go client's calls have waited too"),
    }
    let (written, read) = waiting.await;
    assert_eq!(written.unwrap_err().message(), "context deadline exceeded");
    assert_eq!(read.unwrap_err().message(), "etcdserver: request timed out");

    cluster.servers[1].restart().await;
    plain.insist(put("b")).await.unwrap();
    assert_eq!(plain.count("a", 0).await + plain.count("c", 0).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_deletion_on_a_full_store_is_sent_away_too() {
    let settings = Settings::new(Program::Stele).argument("--quota-backend-bytes=100000");
    let mut cluster = Cluster::start(&[Program::Stele; 2], settings).await;
    let (plain, go) = (cluster.servers[0].client(), go_client(&cluster.servers[0]));
    let large = PutRequest {
        value: Vec::from_iter(rand::random_iter::<u8>().take(60_000)).into(),
        ..put("a/")
    };
    plain.insist(large.clone()).await.unwrap();
    let refusal = plain.call(large).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    cluster.servers[1].kill();

    let mut kv = go.kv();
    kv.range(with_version(get(false))).await.unwrap_err();
    let deletion = DeleteRangeRequest {
        key: "a/".into(),
        ..DeleteRangeRequest::default()
    };
    tokio::select! {
        biased;
        _ = plain.call(get(false)) => panic!("the deletion has waited for a leader"),
        sent_away = kv.delete_range(with_version(deletion)) => {
            assert_eq!(sent_away.unwrap_err().code(), Code::DeadlineExceeded);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_member_ends_keep_alive_streams() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    let client = server.client();
    client.grant(7, 60).await;
    let requests =
        tokio_stream::once(LeaseKeepAliveRequest { id: 7 }).chain(tokio_stream::pending());
    let mut responses = client
        .lease()
        .lease_keep_alive(requests)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(responses.message().await.unwrap().unwrap().ttl, 60);
    let (ended, ()) = tokio::join!(responses.message(), server.stop());
    assert_eq!(ended.unwrap_err().message(), "etcdserver: server stopped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn detours_leave_streams_a_way_to_another_member() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], Settings::new(Program::Stele)).await;
    cluster.servers[1].kill();
    let go = go_client(&cluster.servers[0]);
    let watch = async || {
        let mut responses = go.watch().watch(silent_stream()).await?.into_inner();
        responses.message().await
    };
    let wait = Wait::until("a watch is reset");
    while watch().await.unwrap_err().message() == NO_LEADER {
        wait.again(NO_LEADER).await;
    }
    assert_eq!(watch().await.unwrap_err().message(), NO_LEADER);

    // The probe returns once the member counts as cut off.
    let probe = web::fetch(&cluster.servers[0].address(), "GET", "/readyz").await;
    assert_eq!(probe.unwrap().0, 503);

    let began = Instant::now();
    let refused = go.lease().lease_keep_alive(silent_stream()).await;
    assert_eq!(refused.unwrap_err().message(), NO_LEADER);
    let sent_away = go.kv().range(with_version(get(false))).await;
    assert_eq!(sent_away.unwrap_err().code(), Code::DeadlineExceeded);
    assert!(
        began.elapsed() > Duration::from_millis(500),
        "the detour did not wait for the next keep-alive stream"
    );
}

/// Covers GEN-19.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_cut_off_ends_keep_alives_and_watches_with_no_leader() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], Settings::new(Program::Stele)).await;
    let go = go_client(&cluster.servers[0]);
    let keep_alive = go.lease().lease_keep_alive(silent_stream()).await;
    let mut renewals = keep_alive.unwrap().into_inner();
    let watch = go.watch().watch(silent_stream()).await;
    let mut events = watch.unwrap().into_inner();

    cluster.servers[1].kill();
    assert_eq!(renewals.message().await.unwrap_err().message(), NO_LEADER);
    assert_eq!(events.message().await.unwrap_err().message(), NO_LEADER);
}

/// Member 2 follows, and its log hangs from its hundredth write on.
#[cfg(feature = "failpoints")]
async fn with_a_log_that_will_hang(settings: Settings) -> Cluster {
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    let victim = &mut cluster.servers[2];
    victim.stop().await;
    let settings = victim.settings_mut();
    *settings = settings
        .clone()
        .variable("FAILPOINTS", "raft_before_save=100*off->pause");
    victim.restart().await;
    cluster
}

#[cfg(feature = "failpoints")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_log_hangs_keeps_serving() {
    // An election would end the early apply.
    let settings = Settings::new(Program::Stele).argument("--election-timeout=5000");
    let cluster = with_a_log_that_will_hang(settings).await;
    let victim = &cluster.servers[2];
    let client = victim.client();
    let wait = Wait::until("the store is far ahead of the log").every_ms(1);
    while web::metric(&victim.address(), "stele_applied_unsynced_entries")
        .await
        .unwrap()
        < 100.0
    {
        for _ in 0..20 {
            let revision = client.put("a/", "").await;
            assert_eq!(client.must(get(false)).await.kvs[0].mod_revision, revision);
        }
        wait.again(()).await;
    }
}

#[cfg(feature = "failpoints")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_waits_for_a_hung_log_keeps_its_watches() {
    let settings = Settings::new(Program::Stele).argument("--stele-apply-before-sync=false");
    let cluster = with_a_log_that_will_hang(settings).await;
    let victim = &cluster.servers[2];
    let mut go = go_client(victim).watch();
    let mut responses = go.watch(silent_stream()).await.unwrap().into_inner();

    let writing = async {
        let client = cluster.servers[0].client();
        let wait = Wait::until("the member reports its stall").every_ms(20);
        while !victim.log_tail().contains("it waits for its disk") {
            client.insist(put("a/")).await.unwrap();
            wait.again(()).await;
        }
        // These headers come after the end of the first stream, if the stall has ended it.
        go.watch(tokio_stream::pending()).await.unwrap();
    };
    tokio::select! {
        biased;
        ended = responses.message() => panic!("the watch has ended: {ended:?}"),
        () = writing => {}
    }
    let unsynced = web::metric(&victim.address(), "stele_applied_unsynced_entries").await;
    assert_eq!(unsynced.unwrap(), 0.0);
}
