//! Tests that a member is detected if its data differs from that of the others.
//!
//! Each test stops an etcd learner and edits its database file, whose data has no checksums. The
//! learner then runs as etcd, or stele imports its directory.

use stele::proto::client::authpb::permission::Type::Read;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AuthRoleRevokePermissionRequest, CompactionRequest,
};

use crate::accounts::{add_user, enable_auth, permission_request};
use crate::hasty_settings;
use crate::membership::assert_writes_are_read;
use crate::support::child::Command;
use crate::support::client::{PASSWORD, ROOT};
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::{printed, run_stele};
use crate::support::process::Program::{self, Etcd, Stele};
use crate::support::requests::put_request;

/// `VALUE` and `PERMITTED` each occur once in the cluster's state.
const VALUE: &str = "the value of a key";
const PERMITTED: &str = "the key of a permission";

const LEARNER: usize = 2;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_learner_with_different_keys_stops_for_good() {
    let mut cluster = with_changed_learner(Etcd, VALUE).await;
    let learner = &mut cluster.servers[LEARNER];
    learner.settings_mut().program = Stele;
    learner.spawn();
    assert!(!learner.wait_for_exit().await.unwrap().success());
    let log = learner.log_tail();
    assert!(log.contains("no peer agrees with it"), "{log}");
    assert!(!learner.data_dir().join("member/FORMAT").exists());

    // After a compaction the import cannot compare the hashes, so only the running member can.
    let root = cluster.root(0).await;
    let put = root.must(put_request(&"b".into(), &"1".into(), 0)).await;
    let (revision, physical) = (put.header.unwrap().revision, true);
    root.must(CompactionRequest { revision, physical }).await;
    // For the compacted revision itself, etcd would answer with an earlier hash (MNT-23).
    let other = cluster.root(1).await;
    other.must(put_request(&"b".into(), &"2".into(), 0)).await;
    let learner = &mut cluster.servers[LEARNER];
    for start in ["first", "second"] {
        std::fs::write(learner.log_path(), "").unwrap();
        learner.spawn();
        let status = learner.wait_for_exit().await;
        let status = status.unwrap_or_else(|| panic!("it runs on after its {start} start"));
        assert!(status.code().is_some_and(|code| code != 0), "{status}");
        assert!(learner.data_dir().join("member/snap/diverged").exists());
        let log = learner.log_tail().to_lowercase();
        assert!(log.contains("differ") || log.contains("diverged"), "{log}");
    }
    assert_writes_are_read(&cluster).await;
    let alarms = cluster.root(0).await.must(AlarmRequest::default()).await;
    assert_eq!(alarms.alarms, []);
    cluster.remove(LEARNER, 0).await;
    cluster.assert_agreement().await;
}

/// The learner lacks the permission that root revokes, so its auth revision does not rise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_learner_with_a_lower_auth_revision_stops() {
    let mut cluster = with_changed_learner(Stele, PERMITTED).await;
    cluster.servers[LEARNER].settings_mut().program = Stele;
    cluster.servers[LEARNER].spawn();
    let client = cluster.root(0).await;
    let revoke = AuthRoleRevokePermissionRequest {
        role: "ann".into(),
        key: PERMITTED.into(),
        ..AuthRoleRevokePermissionRequest::default()
    };
    client.must(revoke).await;
    enable_auth(&client).await;
    let root = cluster.root(0).await;
    root.must(put_request(&"b".into(), &"1".into(), 0)).await;
    let learner = &mut cluster.servers[LEARNER];
    learner.wait_for_exit().await.expect("the learner stops");
    let reason = std::fs::read_to_string(learner.data_dir().join("member/snap/diverged")).unwrap();
    assert!(reason.contains("auth revision is higher by 1"), "{reason}");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn the_check_finds_a_different_key() {
    let cluster = with_changed_learner(Stele, VALUE).await;
    assert_check_fails(cluster, Etcd, "key").await;
}

/// HashKV does not cover roles, so the stele learner does not notice the change and keeps running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn the_check_finds_a_different_role() {
    let cluster = with_changed_learner(Stele, PERMITTED).await;
    assert_check_fails(cluster, Stele, "role").await;
}

/// Without a temporary directory, the check compares through calls, as it does for a large store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn calls_agree_beside_etcd_and_find_a_different_key() {
    let mut cluster = with_changed_learner(Stele, VALUE).await;
    let check = |cluster: &Cluster| {
        let mut command = Command::new(Stele.path());
        command.args(["check", "cluster", "--endpoints", &cluster.urls()[0]]);
        command.arg(format!("--user={ROOT}:{PASSWORD}"));
        let output = command
            .env("TMPDIR", "/no/such/directory")
            .output()
            .unwrap();
        (output.status.code(), printed(&output))
    };
    cluster.servers[LEARNER].spawn();
    cluster.wait_until_serving(LEARNER).await;
    enable_auth(&cluster.root(0).await).await;
    let (code, text) = check(&cluster);
    assert!(code == Some(1) && text.contains("\nkey \"a\"\n"), "{text}");

    // For the compacted revision itself, etcd would answer with an earlier hash (MNT-23).
    let root = cluster.root(0).await;
    let put = root.must(put_request(&"a".into(), &"same".into(), 0)).await;
    let (revision, physical) = (put.header.unwrap().revision, true);
    root.must(CompactionRequest { revision, physical }).await;
    let (code, text) = check(&cluster);
    assert!(
        code == Some(0) && text.contains("not compared: passwords"),
        "{text}"
    );
}

/// After a compaction to revision 0, etcd answers a request for its latest hash from a cache.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn calls_do_not_use_an_outdated_hash_of_etcd() {
    let cluster = Cluster::start(&[Etcd, Stele], hasty_settings()).await;
    let root = cluster.root(0).await;
    root.compact(0).await;
    root.compact(root.put("a", "same").await).await;

    let mut command = Command::new(Stele.path());
    command.args(["check", "cluster", "--endpoints", &cluster.urls()[0]]);
    command.env("TMPDIR", "/no/such/directory");
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", printed(&output));
}

/// As after the crash of a host, the connections of a frozen member stay open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn check_move_fails_while_a_voter_is_frozen() {
    let cluster = Cluster::start(&[Etcd; 3], hasty_settings()).await;
    cluster.lead(0).await;
    cluster.servers[2].pause();

    let output = run_stele("check move", &cluster.urls()[..1], false).await;
    let text = printed(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("the voter member2 does not answer"), "{text}");
}

/// Starts the learner as `program`. `stele check cluster` must then fail and print `word`.
async fn assert_check_fails(mut cluster: Cluster, program: Program, word: &str) {
    cluster.servers[LEARNER].settings_mut().program = program;
    cluster.servers[LEARNER].spawn();
    cluster.wait_until_serving(LEARNER).await;
    let output = run_stele("check cluster", &cluster.urls()[..1], false).await;
    let text = printed(&output);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.to_lowercase().contains(word), "{text}");
}

/// Starts two voters, which run etcd and `second`, and an etcd learner. Stops the learner, and
/// changes `text` to upper case in its database.
async fn with_changed_learner(second: Program, text: &str) -> Cluster {
    let mut cluster = Cluster::start(&[Etcd, second], hasty_settings()).await;
    let root = cluster.root(0).await;
    root.must(put_request(&"a".into(), &VALUE.into(), 0)).await;
    add_user(&root, "ann").await;
    let permission = permission_request("ann", Read, PERMITTED, "");
    root.must(permission).await;
    assert_eq!(cluster.reserve(), LEARNER);
    cluster.join(LEARNER, Etcd, 0).await;
    cluster.assert_agreement().await;
    cluster.servers[LEARNER].stop().await;

    let path = cluster.servers[LEARNER].data_dir().join("member/snap/db");
    let mut database = std::fs::read(&path).unwrap();
    let places: Vec<usize> = memchr::memmem::find_iter(&database, text).collect();
    assert!(!places.is_empty(), "{text:?} is not in the database");
    for place in places {
        database[place..place + text.len()].make_ascii_uppercase();
    }
    std::fs::write(&path, database).unwrap();
    cluster
}
