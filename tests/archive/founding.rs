//! Without `--stele-archive-restore`, a founder serves no empty store beside its cluster's archive.

use std::fs;

use crate::place::{Place, wait_for_log};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};

pub const WAITING: &str = "waiting to create an empty cluster";

/// Starts a member without data, and waits until it has refused to create a cluster.
async fn spawn_and_see_waiting(server: &mut Server) {
    fs::write(server.log_path(), "").unwrap();
    server.spawn();
    wait_for_log(server, WAITING).await;
    assert!(!server.data_dir().join("member").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_lost_its_volume_waits_until_the_volume_is_back() {
    let place = Place::directory();
    let mut server = Server::start(place.settings()).await;
    let line = place
        .wait_for(server.client().put("keys/1", "").await)
        .await;
    server.stop().await;
    fs::rename(server.data_dir(), place.path("volume")).unwrap();

    spawn_and_see_waiting(&mut server).await;
    let log = server.log_tail();
    for advice in ["--stele-archive-restore", line["line"].as_str().unwrap()] {
        assert!(log.contains(advice), "{log}");
    }

    fs::rename(place.path("volume"), server.data_dir()).unwrap();
    server.wait_until_ready().await.unwrap();
    assert_eq!(server.client().count("keys", 0).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_snapshot_of_the_first_start_does_not_replace_a_lost_volume() {
    let place = Place::directory();
    let source = Server::start(Settings::new(Program::Stele)).await;
    let endpoints = format!("--endpoints={}", source.address());
    place
        .stele(&["snapshot", "save", "db", &endpoints])
        .unwrap();
    let settings = place
        .settings()
        .variable("STELE_BITNAMI_VARIABLES", "yes")
        .variable("ALLOW_NONE_AUTHENTICATION", "yes")
        .variable("ETCD_START_FROM_SNAPSHOT", "yes")
        .variable(
            "ETCD_INIT_SNAPSHOTS_DIR",
            &place.dir.path().to_string_lossy(),
        )
        .variable("ETCD_INIT_SNAPSHOT_FILENAME", "db");
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    let revision = cluster.root(0).await.put("keys/0", "").await;
    place.wait_for(revision).await;
    cluster.kill_all();
    for server in &mut cluster.servers {
        server.wipe().unwrap();
    }
    fs::remove_dir_all(place.path("archive")).unwrap();

    // A founder that starts after the others have begun the archive is only late.
    Server::restart_all(&mut cluster.servers[..2])
        .await
        .unwrap();
    let revision = cluster.servers[0].client().put("keys/1", "").await;
    place.wait_for(revision).await;
    cluster.servers[2].restart().await;

    cluster.kill_all();
    let server = &mut cluster.servers[0];
    server.wipe().unwrap();
    server.spawn();
    let refusal = server.wait_until_ready().await.unwrap_err();
    assert!(refusal.contains("may be old"), "{refusal}");
    assert!(!server.data_dir().join("member").exists());
}

/// Both have the default token, so the second server may be the first at a new address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn an_empty_cluster_needs_another_token_or_a_pruned_archive() {
    let place = Place::directory();
    let mut first = Server::start(place.watchful()).await;
    let line = place.wait_for(first.client().put("keys/1", "").await).await;
    first.stop().await;

    let mut second = Server::create(place.settings());
    spawn_and_see_waiting(&mut second).await;
    let mut other = Server::start(place.settings().argument("--initial-cluster-token=other")).await;
    other.stop().await;

    let options = ["--line", line["line"].as_str().unwrap(), "--yes"];
    place.tool("prune", &options).unwrap();
    second.wait_until_ready().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_waits_for_an_archive_that_it_cannot_read() {
    let place = Place::directory();
    fs::write(place.path("archive"), "").unwrap();
    let mut server = Server::create(place.settings());
    spawn_and_see_waiting(&mut server).await;

    fs::remove_file(place.path("archive")).unwrap();
    server.wait_until_ready().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_founders_wait_only_while_their_cluster_does_not_run() {
    let place = Place::directory();
    let mut cluster = Cluster::start(&[Program::Stele; 3], place.settings()).await;
    place.wait_for(1).await;
    cluster.kill_all();
    for server in &mut cluster.servers {
        server.wipe().unwrap();
        spawn_and_see_waiting(server).await;
    }
    cluster.kill_all();

    // Two founders begin a new archive. The third is late, and starts while they are down.
    fs::remove_dir_all(place.path("archive")).unwrap();
    let [first, second, late] = &mut cluster.servers[..] else {
        unreachable!("there are three");
    };
    first.spawn();
    second.restart().await;
    first.wait_until_ready().await.unwrap();
    place.wait_for(first.client().put("keys/1", "").await).await;
    first.stop().await;
    second.stop().await;
    spawn_and_see_waiting(late).await;

    // A peer without a quorum is enough, because that quorum may need the late founder.
    second.spawn();
    late.wait_until_ready().await.unwrap();
    assert_eq!(late.client().count("keys", 0).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_auto_one_empty_member_is_replaced_and_all_of_them_wait() {
    let place = Place::directory();
    let settings = place.settings().argument("--initial-cluster-state=auto");
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    let revision = cluster.root(0).await.put("keys/1", "").await;
    place.wait_for(revision).await;
    cluster.servers[0].kill();
    cluster.servers[0].wipe().unwrap();
    cluster.servers[0].restart().await;
    assert_eq!(cluster.root(0).await.count("keys", 0).await, 1);

    cluster.kill_all();
    for server in &mut cluster.servers {
        server.wipe().unwrap();
        server.spawn();
    }
    let servers = cluster.servers.iter();
    let founder = servers.min_by_key(|it| it.advertised_peer_url()).unwrap();
    wait_for_log(founder, WAITING).await;
    for server in &cluster.servers {
        assert!(!server.data_dir().join("member").exists());
    }
}

/// A test that embeds the server would hang, and might have no log that says why.
#[test]
fn an_embedded_server_fails_instead_of_waiting() {
    let place = Place::directory();
    fs::write(place.path("archive"), "").unwrap();
    let option = format!("--stele-archive={}", place.url);
    let error = stele::embed::start(&[&option]).unwrap_err();
    assert!(error.to_string().contains("has no data"), "{error}");
}
