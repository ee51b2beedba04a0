//! Members whose states began differently never form one cluster, although their ids are the same.

use std::path::{Path, PathBuf};

use stele::proto::client::etcdserverpb::MoveLeaderRequest;
use tempfile::TempDir;

use crate::differing::{add_arguments, log_of, stop_all, wait_for_log};
use crate::healing::{assert_quarantined, local_value};
use crate::save;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::proxy::Mode;
use crate::support::rows::remove_history_id;
use crate::support::wait::Wait;
use crate::support::web::metric;
use crate::tools::{Tool, run};

const ODD: &str = "this member has another history";
const OTHERS: &str = "these members have another history";

fn settings() -> Settings {
    Settings::new(Program::Stele).log_level("info")
}

/// Member 2 has another history than the others, whose `key` has this value.
async fn assert_kept_apart(cluster: &mut Cluster, value: &str) {
    wait_for_log(&cluster.servers[2], ODD).await;
    assert!(log_of(&cluster.servers[2]).contains("choose one history"));
    for server in &cluster.servers[..2] {
        wait_for_log(server, OTHERS).await;
        let peers = metric(&server.address(), "stele_peers_with_another_history").await;
        assert_eq!(peers.unwrap(), 1.0);
        server.client().put("still", "writable").await;
        assert_eq!(local_value(server, "key").await.unwrap(), value);
    }
    cluster.assert_running();
}

/// Makes member 2 a cluster of its own, and checks that it has only its own writes.
async fn assert_survivor_has(cluster: &mut Cluster, value: &str) {
    cluster.force_new(2).await;
    let survivor = &cluster.servers[2];
    assert_eq!(local_value(survivor, "key").await.unwrap(), value);
    assert_eq!(local_value(survivor, "still").await.unwrap(), "");
}

async fn put_often(server: &Server, value: &'static str, count: usize) {
    for _ in 0..count {
        server.client().put("key", value).await;
    }
}

/// Wipes or restores the first two members, and starts them.
async fn replace_majority(cluster: &mut Cluster, file: Option<&Path>) {
    for server in &mut cluster.servers[..2] {
        server.kill();
        server.wipe().unwrap();
        if let Some(file) = file {
            run(Tool::Stele, &server.member_restore_arguments(file));
        }
    }
    Server::restart_all(&mut cluster.servers[..2])
        .await
        .unwrap();
}

/// The survivor is killed, so it knows its history only from its log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_majority_and_its_survivor_stay_apart() {
    for (old_writes, new_writes) in [(5, 20), (20, 5)] {
        let mut cluster = Cluster::start(&[Program::Stele; 3], settings()).await;
        put_often(&cluster.servers[2], "old", old_writes).await;
        cluster.kill_all();
        replace_majority(&mut cluster, None).await;
        put_often(&cluster.servers[0], "new", new_writes).await;

        cluster.servers[2].spawn();
        assert_kept_apart(&mut cluster, "new").await;
        assert_survivor_has(&mut cluster, "old").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_survivor_serves_nothing_until_its_peers_have_their_data_back() {
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings().behind_proxy()).await;
    put_often(&cluster.servers[2], "old", 3).await;
    cluster.set_links(2, Mode::Hold, Mode::Hold);
    let volume = |server: &Server| server.data_dir().with_file_name("volume");
    for server in &mut cluster.servers[..2] {
        server.kill();
        std::fs::rename(server.data_dir(), volume(server)).unwrap();
        std::fs::create_dir(server.data_dir()).unwrap();
    }
    replace_majority(&mut cluster, None).await;
    put_often(&cluster.servers[0], "new", 10).await;

    cluster.network.heal();
    assert_kept_apart(&mut cluster, "new").await;
    assert_quarantined(local_value(&cluster.servers[2], "key").await);

    for server in &mut cluster.servers[..2] {
        server.kill();
        std::fs::remove_dir_all(server.data_dir()).unwrap();
        std::fs::rename(volume(server), server.data_dir()).unwrap();
        server.spawn();
    }
    for server in &mut cluster.servers {
        server.wait_until_ready().await.unwrap();
        assert_eq!(local_value(server, "key").await.unwrap(), "old");
    }
}

/// Saves a store in which `key` has `value`.
async fn saved(dir: &TempDir, value: &'static str) -> PathBuf {
    let source = Server::start(settings()).await;
    source.client().put("key", value).await;
    let file = dir.path().join(value);
    save(Tool::Stele, &source, &file);
    file
}

async fn restored_cluster(file: &Path) -> Cluster {
    let restore = |_, server: &mut Server| {
        run(Tool::Stele, &server.member_restore_arguments(file));
    };
    Cluster::start_with(&[Program::Stele; 3], settings(), restore).await
}

/// The third member starts on another file, or on none, before the cluster has ever seen it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restores_of_different_files_stay_apart() {
    let dir = tempfile::tempdir().unwrap();
    let (red, tan) = (saved(&dir, "red").await, saved(&dir, "tan").await);
    for (file, value) in [(Some(&tan), "tan"), (None, "")] {
        let mut cluster = Cluster::start(&[Program::Stele; 3], settings()).await;
        cluster.kill_all();
        replace_majority(&mut cluster, Some(&red)).await;

        let odd = &mut cluster.servers[2];
        odd.wipe().unwrap();
        if let Some(file) = file {
            run(Tool::Stele, &odd.member_restore_arguments(file));
        }
        odd.spawn();
        assert_kept_apart(&mut cluster, "red").await;
        assert_survivor_has(&mut cluster, value).await;
    }
}

/// The same file is restored a second time, but on only two members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_not_restored_does_not_replace_itself_with_auto() {
    let dir = tempfile::tempdir().unwrap();
    let file = saved(&dir, "saved").await;
    let mut cluster = restored_cluster(&file).await;
    put_often(&cluster.servers[2], "later", 2).await;
    cluster.kill_all();
    for server in &mut cluster.servers {
        add_arguments(server, &["--initial-cluster-state=auto"]);
    }
    replace_majority(&mut cluster, Some(&file)).await;

    cluster.servers[2].spawn();
    assert_kept_apart(&mut cluster, "saved").await;

    // Nor does it once its log is gone, which would otherwise make it join under a new id.
    let odd = &mut cluster.servers[2];
    odd.stop().await;
    std::fs::remove_dir_all(odd.data_dir().join("member/wal")).unwrap();
    odd.spawn();
    let wait = Wait::until("it waits for its own history");
    let is_waiting = |line: &str| line.contains("waiting") && line.contains("has another history");
    while !log_of(odd).lines().any(is_waiting) {
        assert!(!odd.data_dir().join("member/snap/set-aside").exists());
        wait.again(odd.log_tail()).await;
    }
}

/// The default bump also changes the cluster id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_left_out_of_a_default_restore_serves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let file = saved(&dir, "saved").await;
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings()).await;
    put_often(&cluster.servers[2], "later", 1).await;
    for server in &mut cluster.servers[..2] {
        server.kill();
        server.wipe().unwrap();
        let mut arguments = server.member_restore_arguments(&file);
        arguments.retain(|argument| !argument.starts_with("--bump-revision"));
        run(Tool::Stele, &arguments);
    }
    Server::restart_all(&mut cluster.servers[..2])
        .await
        .unwrap();

    assert_kept_apart(&mut cluster, "saved").await;
    assert_quarantined(local_value(&cluster.servers[2], "key").await);
}

/// A restore gives a member its first id again, which the member that was not restored has removed.
/// And if that member was replaced itself, the restored ones do not know its id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_member_changes_nothing_about_the_two_sides() {
    let dir = tempfile::tempdir().unwrap();
    let file = saved(&dir, "saved").await;
    for replaced in [0, 2] {
        let mut cluster = Cluster::start(&[Program::Stele; 3], settings()).await;
        let founder = cluster.servers[replaced].settings_mut().membership.clone();
        cluster.servers[replaced].kill();
        cluster.remove(replaced, 1).await;
        cluster.join_as_voter(replaced, 1).await;
        if replaced == 0 {
            cluster.servers[0].settings_mut().membership = founder;
        }

        replace_majority(&mut cluster, Some(&file)).await;
        wait_for_log(&cluster.servers[2], ODD).await;
        cluster.servers[0].client().put("still", "writable").await;
        assert_quarantined(local_value(&cluster.servers[2], "key").await);
    }
}

/// The new cluster is idle, so it never reaches the entries at which the hashes could be compared.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_without_an_id_stops_if_it_is_ahead_of_the_wiped_majority() {
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings()).await;
    put_often(&cluster.servers[2], "old", 100).await;
    stop_all(&mut cluster).await;
    remove_history_id(&cluster.servers[2]);
    replace_majority(&mut cluster, None).await;
    // Otherwise the survivor's higher term could win it an election.
    for leader in [0, 1, 0, 1, 0, 1] {
        let target_id = cluster.id(leader, &cluster.servers[leader].client()).await;
        let request = MoveLeaderRequest { target_id };
        let wait = Wait::until("the leadership has moved");
        while let Err(status) = cluster.ask(leader, request).await {
            let moved = cluster.ask(1 - leader, request).await;
            wait.again((status, moved)).await;
        }
    }

    let survivor = &mut cluster.servers[2];
    survivor.spawn();
    wait_for_log(survivor, "more committed entries than the leader").await;
    assert!(!survivor.wait_for_exit().await.unwrap().success());
}

/// Without an id the survivor is not refused, and the majority has trimmed its log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_does_not_destroy_the_data_of_a_survivor_without_an_id() {
    let settings = settings().argument("--snapshot-count=10");
    let settings = settings.argument("--snapshot-catchup-entries=1");
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    put_often(&cluster.servers[2], "old", 1).await;
    stop_all(&mut cluster).await;
    remove_history_id(&cluster.servers[2]);
    replace_majority(&mut cluster, None).await;
    // The second start is in a later term than the survivor's, and has a trimmed log.
    for _ in 0..2 {
        put_often(&cluster.servers[0], "new", 50).await;
        for server in &mut cluster.servers[..2] {
            server.stop().await;
        }
        Server::restart_all(&mut cluster.servers[..2])
            .await
            .unwrap();
    }

    let survivor = &mut cluster.servers[2];
    survivor.spawn();
    wait_for_log(survivor, "kept a copy").await;
    let copy = survivor.data_dir().join("member/snap/set-aside");
    let mut restored = Server::create(Settings::new(Program::Stele));
    let mut arguments = crate::restore_arguments(&restored, &copy);
    arguments.push("--skip-hash-check".to_owned());
    run(Tool::Stele, &arguments);
    restored.restart().await;
    assert_eq!(local_value(&restored, "key").await.unwrap(), "old");
}

/// Each member has saved the same data itself, and one store is as etcdutl or 0.7.0 restores it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restores_of_the_same_data_form_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let file = |number: usize| dir.path().join(number.to_string());
    let source = Cluster::start(&[Program::Stele; 3], settings()).await;
    source.root(0).await.put("key", "value").await;
    for (number, server) in source.servers.iter().enumerate() {
        // These entries change the file, but not the data.
        source.lead(number).await;
        save(Tool::Stele, server, &file(number));
    }

    let restore = |number, server: &mut Server| {
        run(Tool::Stele, &server.member_restore_arguments(&file(number)));
        if number == 2 {
            remove_history_id(server);
        }
    };
    let mut cluster = Cluster::start_with(&[Program::Stele; 3], settings(), restore).await;
    cluster.assert_agreement().await;
}
