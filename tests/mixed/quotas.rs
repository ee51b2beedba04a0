//! Tests that a cluster never has both quotas and etcd members, because etcd does not support
//! stele's quotas.

use std::process::Output;

use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::{Compare, RequestOp, TxnRequest};

use crate::hasty_settings;
use crate::in_place::start_as;
use crate::membership::assert_writes_are_read;
use crate::replacement::has_got_snapshot;
use crate::support::child::Command;
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::{printed, run_stele};
use crate::support::process::Program::{Etcd, Stele};
use crate::support::process::Server;
use crate::support::requests::put_request;
use crate::support::wait::Wait;

const REFUSAL: &str = "not every member supports quotas";

const SET: &str = "quota set /a/ --keys 2";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn quotas_wait_until_no_etcd_is_left() {
    let mut cluster = Cluster::start(&[Stele, Stele, Etcd], hasty_settings()).await;
    for leader in [2, 1, 0] {
        cluster.lead(leader).await;
        assert_refused(&run(&cluster, SET).await);
        assert_refused(&run(&cluster, "quota set /a/ --write-rate 5MB").await);
    }
    cluster.assert_agreement().await;
    cluster.remove(2, 0).await;
    cluster.servers[2].kill();
    run_until_it_succeeds(&cluster, SET).await;
    run_until_it_succeeds(&cluster, "quota remove /a/").await;

    // A learner applies the log too, so it counts like a voter.
    cluster.join(2, Etcd, 0).await;
    assert_refused(&run(&cluster, SET).await);
    cluster.promote(2, 0).await;
    cluster.assert_agreement().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn etcd_cannot_join_while_there_are_quotas() {
    let mut cluster = Cluster::start(&[Stele, Stele], hasty_settings()).await;
    run_until_it_succeeds(&cluster, SET).await;
    let learner = cluster.reserve();
    cluster.add_learner(learner, 0).await;
    cluster.spawn_added(learner, Etcd);
    // Without quotas, etcd joins within a second or two.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    assert!(!cluster.serves(learner).await, "etcd has joined");
    let log = std::fs::read_to_string(cluster.servers[learner].log_path()).unwrap();
    assert!(!log.contains("panic"), "etcd got an unknown entry:\n{log}");
    assert_writes_are_read(&cluster).await;

    cluster.servers[learner].kill();
    cluster.remove(learner, 0).await;
    run_until_it_succeeds(&cluster, "quota remove /a/").await;
    cluster.join(learner, Etcd, 0).await;
    cluster.promote(learner, 0).await;
    cluster.assert_agreement().await;
}

/// The other members cannot know that the stopped one will come back as etcd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_converted_member_does_not_apply_writes_that_a_quota_has_refused() {
    let mut cluster = Cluster::start(&[Stele; 3], hasty_settings()).await;
    run_until_it_succeeds(&cluster, SET).await;
    run_until_it_succeeds(&cluster, "quota remove /a/").await;
    cluster.assert_agreement().await;
    cluster.lead(0).await;
    cluster.servers[2].stop().await;

    run_until_it_succeeds(&cluster, SET).await;
    let root = cluster.root(0).await;
    let put = |key: &'static str| Op::RequestPut(put_request(&key.into(), &key.into(), 0));
    root.must(put_request(&"/a/1".into(), &"".into(), 0)).await;
    // This exceeds the quota only once it is applied, so it is in the log.
    let op = |key| RequestOp {
        request: Some(put(key)),
    };
    let txn = TxnRequest {
        success: vec![op("/a/2"), op("/a/3")],
        failure: vec![op("/b")],
        compare: vec![Compare {
            key: "missing".into(),
            ..Compare::default()
        }],
    };
    root.call(txn).await.unwrap_err();
    run_until_it_succeeds(&cluster, "quota remove /a/").await;

    start_as(&mut cluster.servers[2], Etcd).await;
    cluster.assert_agreement().await;
    assert!(has_got_snapshot(&cluster, 2).await);
}

/// etcdutl leaves the quotas out, so its member would accept the writes that the others refuse.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn etcd_gets_no_data_of_a_cluster_that_was_restored_with_quotas() {
    let mut cluster = Cluster::start(&[Stele; 3], hasty_settings()).await;
    run_until_it_succeeds(&cluster, SET).await;
    let file = cluster.servers[0].data_dir().with_file_name("snapshot");
    let saved = run(&cluster, &format!("snapshot save {}", file.display())).await;
    assert!(saved.status.success(), "{}", printed(&saved));
    cluster.kill_all();

    let etcdutl = Etcd.path().with_file_name("etcdutl");
    let tools = [Stele.path(), Stele.path(), etcdutl];
    for (server, tool) in cluster.servers.iter_mut().zip(tools) {
        server.wipe().unwrap();
        let mut restore = Command::new(tool);
        restore.args(server.member_restore_arguments(&file));
        let restored = restore.arg("--bump-revision=0").output().unwrap();
        assert!(restored.status.success(), "{}", printed(&restored));
    }
    cluster.servers[2].settings_mut().program = Etcd;
    cluster.servers.iter_mut().for_each(Server::spawn);
    cluster.wait_until_ready(0).await;
    cluster.root(0).await.put("/a/1", "").await;

    let wait = Wait::until("etcd is refused");
    while !cluster.servers[2]
        .log_tail()
        .contains("cluster ID mismatch")
    {
        cluster.assert_running();
        wait.again(cluster.servers[2].log_tail()).await;
    }
    assert!(!cluster.serves(2).await, "etcd has joined");
}

/// Runs a `stele` subcommand against member 0.
async fn run(cluster: &Cluster, words: &str) -> Output {
    run_stele(words, &cluster.urls()[..1], false).await
}

/// Retries, because the members may need a moment to learn that all of them run stele.
async fn run_until_it_succeeds(cluster: &Cluster, words: &str) {
    let wait = Wait::until("quotas can be changed");
    loop {
        let output = run(cluster, words).await;
        if output.status.success() {
            return;
        }
        assert_refused(&output);
        wait.again(words).await;
    }
}

#[track_caller]
fn assert_refused(output: &Output) {
    let text = printed(output);
    let is_refused = !output.status.success() && text.contains(REFUSAL);
    assert!(is_refused, "{}: {text}", output.status);
}
