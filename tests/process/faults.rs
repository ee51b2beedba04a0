//! Tests fault rules, marks and resets as a client meets them, through the tools and the gateway.

use bytes::Bytes;
use serde_json::{Value, json};
use stele::proto::client::etcdserverpb::lease_client::LeaseClient;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use stele::proto::client::mvccpb::KeyValue;
use stele::proto::client::v3lockpb::UnlockRequest;
use stele::proto::client::v3lockpb::lock_client::LockClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Streaming};

use crate::calls::{http, post, stele};
use crate::support::client::Client;
use crate::support::client::keeper::Keeper;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{get_request, put_if_unchanged, put_request};
use crate::support::wait::{PATIENCE, Wait};
use crate::support::web::{Lines, Web};

fn settings() -> Settings {
    let settings = Settings::new(Program::Stele).argument("--unsafe-no-fsync");
    settings.argument("--stele-faults")
}

fn add(server: &Server, rule: &str) {
    stele(&server.url(), &format!("fault add {rule}")).unwrap();
}

async fn get(client: &Client, key: &'static str) -> Option<KeyValue> {
    client.call(get_request(key)).await.unwrap().kvs.pop()
}

/// Returns the error's text, or an empty text after a success.
async fn try_put(client: &Client, key: &'static str, lease: i64) -> String {
    let outcome = client
        .call(put_request(&key.into(), &"v".into(), lease))
        .await;
    outcome.map_or_else(|status| status.message().to_owned(), |_| String::new())
}

fn watch_request(start_revision: i64) -> WatchRequest {
    let create = WatchCreateRequest {
        key: "/".into(),
        range_end: "0".into(),
        start_revision,
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    WatchRequest { request_union }
}

/// Watches all keys below `/`.
async fn watch(client: &Client, start_revision: i64) -> Streaming<WatchResponse> {
    let mut stream = client.stream(watch_request(start_revision)).await.unwrap();
    assert!(next(&mut stream).await.created);
    stream
}

async fn next(stream: &mut Streaming<WatchResponse>) -> WatchResponse {
    stream.message().await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_reply_has_its_effect_and_an_error_has_none() {
    let server = Server::start(settings()).await;
    let client = server.client();
    add(&server, "lose-reply --prefix /jobs/ --count 1");
    assert_eq!(try_put(&client, "/other", 0).await, "");
    assert_eq!(get(&client, "/jobs/1").await, None);
    assert_eq!(
        try_put(&client, "/jobs/1", 0).await,
        "etcdserver: request timed out"
    );
    assert_eq!(get(&client, "/jobs/1").await.unwrap().version, 1);
    assert_eq!(try_put(&client, "/jobs/1", 0).await, "");

    add(&server, "error --method put --error NO_SPACE");
    for _ in 0..2 {
        assert_eq!(
            try_put(&client, "/new", 0).await,
            "etcdserver: mvcc: database space exceeded"
        );
    }
    assert_eq!(get(&client, "/new").await, None);

    let listed = stele(&server.url(), "fault list").unwrap();
    let words = |line: &str| Vec::from_iter(line.split_whitespace().skip(1)).join(" ");
    assert_eq!(
        Vec::from_iter(listed.lines().map(words)),
        [
            "ACTION INJECTED OPTIONS",
            "lose-reply 1 of 1 --prefix /jobs/",
            "error 2 --method Put --error no-space"
        ]
    );
    let metrics = http(&server, "GET", "/metrics", String::new()).await;
    assert!(metrics.contains("stele_faults_injected_total{action=\"error\"} 2\n"));
    let log = std::fs::read_to_string(server.log_path()).unwrap();
    assert!(
        log.contains(r#""action":"lose-reply","method":"Put","key":"/jobs/1""#),
        "{log}"
    );

    stele(&server.url(), "fault clear").unwrap();
    assert_eq!(try_put(&client, "/new", 0).await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delay_outlasts_a_clients_deadline() {
    let server = Server::start(settings()).await;
    add(&server, "delay --prefix /slow --duration 1h");
    let hasty = server
        .client()
        .timeout(std::time::Duration::from_millis(300));
    assert_ne!(try_put(&hasty, "/slow", 0).await, "");
    stele(&server.url(), "fault clear").unwrap();
    assert_eq!(get(&server.client(), "/slow").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conflict_really_fails_the_compare() {
    let server = Server::start(settings()).await;
    let client = server.client();
    let swap = async |key: &'static str, seen| {
        let request = put_if_unchanged(&key.into(), seen, &"new".into());
        client.call(request).await.unwrap().succeeded
    };
    let seen = client.put("/a", "old").await;
    add(&server, "conflict --count 2");
    assert!(!swap("/a", seen - 1).await, "this one fails by itself");
    assert!(!swap("/a", seen).await);
    let found = get(&client, "/a").await.unwrap();
    assert_eq!((found.value, found.mod_revision), ("old".into(), seen + 1));
    assert!(!swap("/absent", 0).await);
    assert_eq!(get(&client, "/absent").await.unwrap().value, "new");
    assert!(swap("/a", seen + 1).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rival_obeys_all_compares_and_makes_all_writes() {
    let server = Server::start(settings()).await;
    let client = server.client();
    add(&server, "conflict");
    let create = |key: &'static str| put_if_unchanged(&key.into(), 0, &"new".into());

    let mut fenced = create("/job");
    fenced
        .compare
        .extend(put_if_unchanged(&"/leader".into(), 7, &"".into()).compare);
    assert!(!client.call(fenced).await.unwrap().succeeded);
    let mut invalid = create("/job");
    invalid.failure = [invalid.success.clone(), invalid.success.clone()].concat();
    assert_eq!(
        client.call(invalid).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    assert_eq!(get(&client, "/job").await, None);

    let mut pair = create("/a");
    pair.success.extend(create("/b").success);
    assert!(!client.call(pair).await.unwrap().succeeded);
    assert_eq!(get(&client, "/b").await.unwrap().version, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_endpoint_does_not_keep_the_others_from_being_cleared() {
    let server = Server::start(settings()).await;
    let dead = Server::create(settings()).url();
    add(&server, "error");
    let error = stele(&format!("{dead},{}", server.url()), "fault clear").unwrap_err();
    assert!(error.contains(&dead), "{error}");
    assert_eq!(try_put(&server.client(), "a", 0).await, "");

    let endpoints = format!("{dead},{0},{0}", server.url());
    stele(&endpoints, "fault add EXPIRE_LEASE").unwrap();
    let listed = stele(&server.url(), "fault list").unwrap();
    assert_eq!(listed.matches("expire-lease").count(), 1, "{listed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_renews_the_marked_leases() {
    let server = Server::start(settings()).await;
    let client = server.client();
    client.grant(1, 600).await;
    stele(&server.url(), "mark").unwrap();
    let remaining = async || {
        client
            .must(LeaseTimeToLiveRequest { id: 1, keys: false })
            .await
            .ttl
    };
    let wait = Wait::until("the lease has aged");
    while let ttl @ 597.. = remaining().await {
        wait.again(ttl).await;
    }
    let began = std::time::Instant::now();
    stele(&server.url(), "reset").unwrap();
    let ttl = remaining().await;
    assert!(ttl >= 599 - began.elapsed().as_secs() as i64, "{ttl}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_watch_can_resume_unless_the_history_is_compacted() {
    let server = Server::start(settings()).await;
    let client = server.client();
    add(&server, "cut-watch --prefix /a");
    let mut stream = watch(&client, 0).await;
    client.put("/other", "").await;
    assert_eq!(next(&mut stream).await.events.len(), 1);
    let missed = client.put("/a", "").await;
    assert_eq!(
        stream.message().await.unwrap_err().code(),
        Code::Unavailable
    );
    let mut stream = watch(&client, missed).await;
    assert_eq!(next(&mut stream).await.events.len(), 1);

    add(&server, "compact");
    let missed = client.put("/a", "").await;
    assert_eq!(
        stream.message().await.unwrap_err().code(),
        Code::Unavailable
    );
    let resumed = next(&mut watch(&client, missed).await).await;
    assert!(
        resumed.canceled && resumed.compact_revision > missed,
        "{resumed:?}"
    );
    assert_eq!(get(&client, "/stele/fault").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_consoles_watch_uses_up_no_rule() {
    let server = Server::start(settings().argument("--stele-console=read")).await;
    add(&server, "cut-watch");
    let url = server.url();
    let mut web = Web::connect(url.trim_start_matches("http://"))
        .await
        .unwrap();
    let headers = [("stele-console".to_owned(), "1".to_owned())];
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let response = web.send("POST", "/console/api/Watch.Watch", &headers, body);
    let mut lines = Lines::new(response.await.unwrap().into_body());
    let _created = lines.next().await.unwrap();
    server.client().put("a", "").await;
    let line = lines.next().await.unwrap().unwrap();
    assert!(
        String::from_utf8_lossy(&line).contains("events"),
        "{line:?}"
    );
    assert!(stele(&url, "fault list").unwrap().contains("0 of 1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_ends_at_once_or_when_it_gets_a_key() {
    let server = Server::start(settings()).await;
    let client = server.client();
    for (key, lease) in [("/kept", 1), ("/lock/a", 2)] {
        client.grant(lease, 600).await;
        assert_eq!(try_put(&client, key, lease).await, "");
    }
    add(&server, "expire-lease --prefix /lock/ --count 2");
    assert_eq!(get(&client, "/lock/a").await, None);
    client.grant(3, 600).await;
    assert_eq!(try_put(&client, "/lock/b", 3).await, "");
    let wait = Wait::until("the second lease has ended");
    while let Some(kv) = get(&client, "/lock/b").await {
        wait.again(kv).await;
    }
    assert_eq!(get(&client, "/kept").await.unwrap().lease, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_leader_only_serializable_reads_work_and_the_leader_changes() {
    let cluster = Cluster::start(&[Program::Stele; 3], settings()).await;
    let leader = cluster.leader().await;
    let (server, client) = (&cluster.servers[leader], cluster.servers[leader].client());
    fn requiring_a_leader<T>(message: T) -> Request<T> {
        let mut request = Request::new(message);
        request
            .metadata_mut()
            .insert("hasleader", "true".parse().unwrap());
        request
    }
    let requests = requiring_a_leader(tokio_stream::once(watch_request(0)));
    let mut stream = client.watch().watch(requests).await.unwrap().into_inner();
    assert!(next(&mut stream).await.created);

    add(server, "no-leader --duration 1h");
    assert_eq!(
        stream.message().await.unwrap_err().message(),
        "etcdserver: no leader"
    );
    let refused = client
        .kv()
        .range(requiring_a_leader(get_request("a")))
        .await;
    assert_eq!(refused.unwrap_err().message(), "etcdserver: no leader");
    let serializable = RangeRequest {
        serializable: true,
        ..get_request("a")
    };
    client.call(serializable).await.unwrap();
    let hasty = client
        .clone()
        .timeout(std::time::Duration::from_millis(300));
    assert_ne!(try_put(&hasty, "a", 0).await, "");
    let wait = Wait::until("another member leads");
    while cluster.leader().await == leader {
        wait.again(leader).await;
    }

    stele(&cluster.urls().join(","), "fault clear").unwrap();
    assert_eq!(client.must(get_request("a")).await.count, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_brings_back_keys_and_leases_after_a_compaction() {
    let server = Server::start(settings()).await;
    let (client, url) = (server.client(), server.url());
    assert!(stele(&url, "reset").unwrap_err().contains("no mark"));
    client.grant(1, 600).await;
    for (key, lease) in [
        ("/changed", 0),
        ("/deleted", 0),
        ("/leased", 1),
        ("/same", 0),
    ] {
        assert_eq!(try_put(&client, key, lease).await, "");
    }
    assert_eq!(
        stele(&url, "mark").unwrap(),
        "Marked revision 5. Keys: 4. Leases: 1.\n"
    );

    add(&server, "expire-lease");
    client.put("/changed", "other").await;
    client.delete("/deleted", "").await;
    client.grant(2, 600).await;
    assert_eq!(try_put(&client, "/of-a-new-lease", 2).await, "");
    let revision = client.put("/new", "").await;
    client.compact(revision).await;
    let mut stream = watch(&client, revision + 1).await;

    let totals = "Keys: 3 put, 1 deleted. Leases: 1 granted, 1 revoked.\n";
    assert_eq!(stele(&url, "reset").unwrap(), totals);
    let all = RangeRequest {
        range_end: "0".into(),
        ..get_request("/")
    };
    let found = client.call(all).await.unwrap().kvs.into_iter();
    let expected = [
        ("/changed", 0),
        ("/deleted", 0),
        ("/leased", 1),
        ("/same", 0),
    ];
    assert_eq!(
        Vec::from_iter(found.map(|kv| (kv.key, kv.value, kv.lease))),
        expected.map(|(key, lease)| (Bytes::from(key), Bytes::from("v"), lease))
    );
    let leases = client.call(LeaseLeasesRequest {}).await.unwrap().leases;
    assert_eq!(Vec::from_iter(leases.iter().map(|lease| lease.id)), [1]);
    let mut events = 0;
    while events < 5 {
        events += next(&mut stream).await.events.len();
    }
    assert_eq!(events, 5);
    let nothing = "Keys: 0 put, 0 deleted. Leases: 0 granted, 0 revoked.\n";
    assert_eq!(stele(&url, "reset").unwrap(), nothing);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bad_rule_is_refused_with_its_cause() {
    let server = Server::start(settings()).await;
    for (rule, cause) in [
        (
            "explode",
            r#"unknown action "explode"; use one of conflict, lose-reply,"#,
        ),
        (
            "error --error boom",
            r#"unknown error "boom"; use one of timeout,"#,
        ),
        ("error --method Get", r#"unknown method "Get""#),
        (
            "error --method LeaseGrant --prefix /a",
            "LeaseGrant names no key",
        ),
        ("error --probability 1.5", "above 0 and at most 1"),
        ("error --probability NaN", "above 0 and at most 1"),
        ("error --duration 1s", "the action error takes no duration"),
        (
            "no-leader --prefix /a",
            "the action no-leader takes no prefix",
        ),
        ("conflict --method Put", "only the method Txn"),
        ("lose-reply --method Watch", "cannot lose one reply"),
        (
            "lose-reply --method LeaseKeepAlive",
            "cannot lose one reply",
        ),
        (
            "error --method Watch --error compacted",
            "use the action compact",
        ),
        (
            "error --method LeaseKeepAlive --error lease-not-found",
            "use the action expire-lease",
        ),
        ("delay --duration 2h", "over an hour"),
        ("delay --duration 5", "such as 250ms"),
    ] {
        let error = stele(&server.url(), &format!("fault add {rule}")).unwrap_err();
        assert!(error.contains(cause), "{rule}: {error}");
    }
    let misspelt = json!({"action": "error", "prefx": "YQ=="});
    let refusal = post(&server, "stele/fault/add", misspelt).await;
    let cause = r#"unknown field "prefx"; use one of action, prefix,"#;
    assert!(
        refusal["message"]
            .as_str()
            .is_some_and(|it| it.contains(cause)),
        "{refusal}"
    );
    let lenient = post(&server, "kv/range", json!({"key": "YQ==", "prefx": 1})).await;
    assert!(lenient["header"].is_object(), "{lenient}");
    assert_eq!(stele(&server.url(), "fault list -w json").unwrap(), "");
    let metrics = http(&server, "GET", "/metrics", String::new()).await;
    assert!(metrics.contains(r#"grpc_method="Reset""#));

    let rule = json!({"action": "cut-watch", "count": 0, "probability": "25%"});
    let added = post(&server, "stele/fault/add", rule).await;
    assert_eq!(added["rule"]["probability"], "0.25", "{added}");
    let listed = stele(&server.url(), "fault list -w json").unwrap();
    assert_eq!(serde_json::from_str::<Value>(&listed).unwrap()["count"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_without_the_option_has_no_faults() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let metrics = http(&server, "GET", "/metrics", String::new()).await;
    assert!(metrics.contains("etcdserverpb.KV") && !metrics.contains("stele.faults"));
    for line in [
        "fault add error",
        "fault list",
        "fault clear",
        "mark",
        "reset",
    ] {
        let error = stele(&server.url(), line).unwrap_err();
        assert!(
            error.contains("start it with --stele-faults"),
            "{line}: {error}"
        );
    }
    assert_eq!(try_put(&server.client(), "a", 0).await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_hits_a_keep_alive_on_an_open_stream() {
    let server = Server::start(settings()).await;
    server.client().grant(1, 600).await;
    let (sender, requests) = mpsc::channel(1);
    let renew = || sender.send(LeaseKeepAliveRequest { id: 1 });
    renew().await.unwrap();
    let mut lease = LeaseClient::new(server.channel());
    let opened = lease.lease_keep_alive(ReceiverStream::new(requests)).await;
    let mut stream = opened.unwrap().into_inner();
    assert_eq!(stream.message().await.unwrap().unwrap().ttl, 600);

    add(&server, "error --method LeaseKeepAlive --error no-leader");
    renew().await.unwrap();
    let error = stream.message().await.unwrap_err();
    assert_eq!(error.message(), "etcdserver: no leader");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_hits_a_new_watcher_with_its_prefix_on_an_open_stream() {
    let server = Server::start(settings()).await;
    add(&server, "error --method Watch --prefix other");
    let (sender, requests) = mpsc::channel(1);
    sender.send(watch_request(0)).await.unwrap();
    let mut client = server.client().watch();
    let opened = client.watch(ReceiverStream::new(requests)).await;
    let mut stream = opened.unwrap().into_inner();
    assert!(next(&mut stream).await.created);

    add(
        &server,
        "error --method Watch --prefix /a --error no-leader",
    );
    sender.send(watch_request(0)).await.unwrap();
    let error = stream.message().await.unwrap_err();
    assert_eq!(error.message(), "etcdserver: no leader");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_write_is_applied_after_the_read_that_looks_for_it() {
    let server = Server::start(settings()).await;
    let client = server.client();
    add(&server, "late-write --duration 1h");
    assert!(try_put(&client, "/a", 0).await.ends_with("timed out"));
    assert_eq!(get(&client, "/b").await, None);
    assert_eq!(get(&client, "/a").await, None);
    assert!(get(&client, "/a").await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_call_outlasts_its_lease_despite_keep_alives() {
    let server = Server::start(settings()).await;
    let client = server.client();
    let keeper = Keeper::start(&[server.url()], 0, 5);
    let lease = keeper.grant(&client).await.unwrap();
    assert_eq!(try_put(&client, "/lock", lease).await, "");
    add(&server, "lose-lease --method Put");
    let patient = client.clone().timeout(PATIENCE);
    assert_eq!(try_put(&patient, "/balance", 0).await, "");
    assert_eq!(get(&client, "/lock").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timeout_of_a_lock_has_etcds_code() {
    let server = Server::start(settings()).await;
    add(&server, "error");
    let mut locks = LockClient::new(server.channel());
    let request = UnlockRequest {
        key: "/lock/1".into(),
    };
    assert_eq!(
        locks.unlock(request).await.unwrap_err().code(),
        Code::Unknown
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chaos_depends_only_on_the_calls_of_a_key_and_can_be_limited() {
    let failing = async |client: &Client, key| {
        let mut numbers = Vec::new();
        for number in 0..150 {
            numbers.extend((!try_put(client, key, 0).await.is_empty()).then_some(number));
        }
        numbers
    };
    let settings = settings().argument("--stele-chaos=7");
    let (first, second) = (
        Server::start(settings.clone()).await,
        Server::start(settings).await,
    );
    let (client, expected) = (first.client(), failing(&second.client(), "/a").await);
    assert!(!failing(&client, "/b").await.is_empty());
    add(&first, "pause-chaos");
    assert!(failing(&client, "/a").await.is_empty());
    stele(&first.url(), "fault clear").unwrap();
    assert!(
        stele(&first.url(), "fault list")
            .unwrap()
            .contains(" chaos ")
    );
    add(&first, "chaos --prefix /a");
    assert!(failing(&client, "/b").await.is_empty());
    assert!(!expected.is_empty() && failing(&client, "/a").await == expected);
}
