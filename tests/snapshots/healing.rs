//! A member with wrong data serves nothing, passes its store to nobody, and gets a sound one.

use std::cell::Cell;

use stele::proto::client::etcdserverpb::compare::{CompareTarget, TargetUnion};
use stele::proto::client::etcdserverpb::request_op::Request;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    Compare, RangeRequest, RequestOp, SnapshotRequest, StatusRequest, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::differing::{
    NO_REPAIR, SHORT_PERIOD, add_arguments, compare_under, hand_over_to, hex_id, log_of,
    start_with_comparer, stop_all, stopped_cluster, wait_for_comparisons, wait_for_log,
    wait_until_named,
};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{get_request, put_request};
use crate::support::rows::{falsify_value, remove_history_id, rename_key};
use crate::support::wait::{PATIENCE, Wait};
use crate::support::web::fetch;
use crate::tools::{Tool, run};

const DAMAGED: &str = "this member is damaged";
const REPAIRED: &str = "repaired the store";

/// The value of `key`, without asking other members.
pub async fn local_value(server: &Server, key: &'static str) -> Result<String, Status> {
    let request = RangeRequest {
        serializable: true,
        ..get_request(key)
    };
    let response = server.client().call(request).await?;
    let values = response.kvs.iter().map(|kv| kv.value.escape_ascii());
    Ok(values.map(|value| value.to_string()).collect())
}

#[track_caller]
pub fn assert_quarantined<T>(outcome: Result<T, Status>) {
    let status = outcome.err().expect("the call is refused");
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    assert!(status.message().contains("serves nothing"), "{status}");
}

async fn wait_until_healed(server: &mut Server) {
    wait_for_log(server, REPAIRED).await;
    server.wait_until_ready().await.unwrap();
    assert_eq!(local_value(server, "key").await.unwrap(), "right");
    assert!(server.data_dir().join("member/snap/set-aside").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_leader_heals_under_load_and_no_write_is_lost() {
    let mut cluster = stopped_cluster(3).await;
    falsify_value(&cluster.servers[0], "key", "right", "wrong");
    start_with_comparer(&mut cluster, 0, &[]).await;

    let clients = Vec::from_iter(cluster.servers.iter().map(Server::client));
    let is_healed = Cell::new(false);
    let writing = async {
        let mut acknowledged = Vec::new();
        for (number, client) in (0..).zip(clients.iter().cycle()) {
            if is_healed.get() {
                break;
            }
            let key = format!("load/{number}").into();
            if client.call(put_request(&key, &key, 0)).await.is_ok() {
                acknowledged.push(key);
            }
        }
        acknowledged
    };
    let healing = async {
        hand_over_to(&cluster, 0).await;
        wait_until_healed(&mut cluster.servers[0]).await;
        is_healed.set(true);
    };
    let (acknowledged, ()) = tokio::join!(writing, healing);

    assert!(!acknowledged.is_empty());
    let all = RangeRequest {
        range_end: "load0".into(),
        ..get_request("load/")
    };
    for server in &cluster.servers {
        let found = server.client().must(all.clone()).await.kvs;
        let is_kept = |key| found.binary_search_by(|kv| kv.key.cmp(key)).is_ok();
        assert!(acknowledged.iter().all(is_kept));
    }
    for server in &cluster.servers[1..] {
        assert!(!log_of(server).contains(DAMAGED));
    }
    cluster.assert_agreement().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_member_serves_nothing_even_after_a_restart() {
    let mut cluster = stopped_cluster(3).await;
    falsify_value(&cluster.servers[0], "key", "right", "wrong");
    start_with_comparer(&mut cluster, 0, &[NO_REPAIR]).await;

    // A watch that is open already must end too, although no event comes.
    let create = WatchCreateRequest {
        key: "key".into(),
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    let client = cluster.servers[0].client();
    let mut watch = client.stream(WatchRequest { request_union }).await.unwrap();
    assert!(watch.message().await.unwrap().unwrap().created);
    hand_over_to(&cluster, 0).await;
    let ended = timeout(PATIENCE, watch.message()).await;
    assert_quarantined(ended.expect("the watch ends"));

    let wait = Wait::until("the leadership has moved");
    while cluster.leader().await == 0 {
        wait.again(()).await;
    }

    let member = &mut cluster.servers[0];
    member.kill();
    add_arguments(member, &["--stele-scrub-period=0"]);
    member.spawn();
    let client = member.client();
    let errors = client.must(StatusRequest {}).await.errors;
    assert!(errors.concat().contains("serves nothing"), "{errors:?}");
    assert_quarantined(local_value(member, "key").await);
    assert_quarantined(client.call(put_request(&"a".into(), &"".into(), 0)).await);
    assert_quarantined(client.stream(SnapshotRequest {}).await);
    for (path, code) in [("/health", 503), ("/readyz", 503), ("/livez", 200)] {
        let (found, text) = fetch(&member.address(), "GET", path).await.unwrap();
        assert_eq!(found, code, "{path}: {text}");
    }

    let endpoints = format!("--endpoints={}", cluster.urls().join(","));
    assert_eq!(
        run(Tool::Stele, &["get", "key", &endpoints]),
        "key\nright\n"
    );

    // It still votes.
    cluster.servers[2].kill();
    cluster.servers[1].client().put("still", "writable").await;
}

/// Of five members, the second wrong one does not know of its fault, and has the newest store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_comes_from_a_member_of_the_majority() {
    let mut cluster = stopped_cluster(5).await;
    // Of equally new stores, the one with the highest URL would be taken.
    let other = (0..5).max_by_key(|number| cluster.servers[*number].peer_url());
    let other = other.unwrap();
    let wrong = (other + 1) % 5;
    falsify_value(&cluster.servers[wrong], "key", "right", "wrong");
    falsify_value(&cluster.servers[other], "key", "right", "worse");
    compare_under(&mut cluster, wrong, &[]).await;

    wait_until_healed(&mut cluster.servers[wrong]).await;
    let log = log_of(&cluster.servers[wrong]);
    assert_eq!(log.matches("fetching a sound store").count(), 1, "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_wrong_members_that_differ_from_each_other_replace_nothing() {
    let mut cluster = stopped_cluster(3).await;
    falsify_value(&cluster.servers[1], "key", "right", "wrong");
    falsify_value(&cluster.servers[2], "key", "right", "worse");
    for server in &mut cluster.servers {
        add_arguments(server, &[SHORT_PERIOD]);
    }
    cluster.restart_all().await;

    for leader in 0..3 {
        cluster.lead(leader).await;
        wait_for_comparisons(&cluster.servers[leader]).await;
    }
    for (server, value) in cluster.servers.iter().zip(["right", "wrong", "worse"]) {
        wait_until_named(server, &["unknown"]).await;
        assert_eq!(local_value(server, "key").await.unwrap(), value);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_heals_in_a_cluster_without_history_ids() {
    let mut cluster = stopped_cluster(3).await;
    falsify_value(&cluster.servers[2], "key", "right", "wrong");
    for server in &mut cluster.servers {
        remove_history_id(server);
        add_arguments(server, &["--stele-scrub-period=3s"]);
    }
    cluster.restart_all().await;
    cluster.lead(0).await;

    wait_until_healed(&mut cluster.servers[2]).await;
    wait_for_log(&cluster.servers[0], "all members have the same hash").await;
    wait_until_named(&cluster.servers[0], &[]).await;
}

/// It may be a member of 0.7.0 that has survived a wipe of the others. The scrub period is a day.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_differing_member_without_a_history_id_stops_and_keeps_its_store() {
    let mut cluster = stopped_cluster(3).await;
    falsify_value(&cluster.servers[0], "key", "right", "older");
    remove_history_id(&cluster.servers[0]);
    Server::restart_all(&mut cluster.servers[1..])
        .await
        .unwrap();
    let id = hex_id(&cluster, 1).await;
    cluster.servers[0].spawn();

    let member = &mut cluster.servers[0];
    assert!(!member.wait_for_exit().await.unwrap().success());
    assert!(log_of(member).contains("choose one history"));
    member.spawn();
    let refusal = member.wait_until_ready().await.unwrap_err();
    assert!(refusal.contains("may have another history"), "{refusal}");
    assert!(refusal.contains(&id), "{refusal}");

    std::fs::remove_file(member.data_dir().join("member/snap/diverged")).unwrap();
    cluster.force_new(0).await;
    let value = local_value(&cluster.servers[0], "key").await;
    assert_eq!(value.unwrap(), "older");
}

/// The history is not compacted, so all hashes are equal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scrub_finds_a_value_that_differs_from_its_history() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], Settings::new(Program::Stele)).await;
    cluster.root(0).await.put("key", "right").await;
    stop_all(&mut cluster).await;
    falsify_value(&cluster.servers[1], "key", "right", "wrong");
    for server in &mut cluster.servers {
        add_arguments(server, &[SHORT_PERIOD]);
        server.spawn();
    }
    wait_until_healed(&mut cluster.servers[1]).await;
}

#[tokio::test]
async fn the_scrub_finds_a_row_under_another_key() {
    let mut server = Server::start(Settings::new(Program::Stele).argument(SHORT_PERIOD)).await;
    server.client().put("key", "right").await;
    server.stop().await;
    rename_key(&server, "key", "kex");
    server.spawn();
    wait_for_log(&server, DAMAGED).await;
    assert_quarantined(local_value(&server, "key").await);
}

/// A compare makes the hashes of the two wrong members equal, and unlike that of the sound one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_are_known_to_be_wrong_outvote_nobody() {
    let mut cluster = Cluster::start(&[Program::Stele; 3], Settings::new(Program::Stele)).await;
    cluster.root(0).await.put("key", "right").await;
    stop_all(&mut cluster).await;
    for server in &cluster.servers[1..] {
        falsify_value(server, "key", "right", "wrong");
    }
    cluster.restart_all().await;
    let client = cluster.root(0).await;
    client.must(copy_if_right()).await;
    client.put("later", "").await;
    stop_all(&mut cluster).await;

    for server in &mut cluster.servers[1..] {
        add_arguments(server, &[SHORT_PERIOD, NO_REPAIR]);
        server.spawn();
        wait_for_log(server, DAMAGED).await;
    }
    let sound = &mut cluster.servers[0];
    add_arguments(sound, &[SHORT_PERIOD]);
    sound.spawn();
    wait_for_log(sound, "some of these members are damaged").await;
    assert_eq!(local_value(sound, "copy").await.unwrap(), "right");
}

/// Puts `copy` if `key` has the value `right`.
fn copy_if_right() -> TxnRequest {
    let compare = Compare {
        key: "key".into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value("right".into())),
        ..Compare::default()
    };
    let put = put_request(&"copy".into(), &"right".into(), 0);
    let request = Some(Request::RequestPut(put));
    TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request }],
        ..TxnRequest::default()
    }
}

#[tokio::test]
async fn a_sole_member_with_a_wrong_value_serves_nothing_until_it_is_restored() {
    let mut server = Server::start(Settings::new(Program::Stele).argument(SHORT_PERIOD)).await;
    server.client().put("key", "right").await;
    server.stop().await;
    falsify_value(&server, "key", "right", "wrong");
    server.spawn();
    wait_for_log(&server, "run `stele snapshot restore --skip-hash-check`").await;
    assert_quarantined(local_value(&server, "key").await);
    server.stop().await;

    // The next scrub would find it again, so no option may end this quarantine.
    add_arguments(
        &mut server,
        &["--force-new-cluster", "--stele-scrub-period=0"],
    );
    server.spawn();
    server.client().must(StatusRequest {}).await;
    assert_quarantined(local_value(&server, "key").await);
    server.stop().await;

    let old = server.data_dir().with_file_name("old");
    std::fs::rename(server.data_dir(), &old).unwrap();
    let mut arguments = crate::restore_arguments(&server, &old);
    arguments.push("--skip-hash-check".to_owned());
    run(Tool::Stele, &arguments);
    server.restart().await;
    assert_eq!(local_value(&server, "key").await.unwrap(), "right");
}
