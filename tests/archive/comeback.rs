//! Empty members come back from the archive, or wait and say why.

use std::fs;

use stele::proto::client::etcdserverpb::RangeRequest;

use crate::place::{Place, state, wait_for_log};
use crate::restores::enable_auth;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server};
use crate::support::requests::get_request;

const RESTORE: &str = "--stele-archive-restore";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn three_empty_members_come_back_twice() {
    let place = Place::directory().encrypted();
    fs::create_dir(place.path("archive")).unwrap();
    let settings = place
        .watchful()
        .argument(RESTORE)
        .argument("--initial-cluster-state=auto");
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    enable_auth(&cluster.servers[0].client()).await;
    for disaster in 1..=2 {
        let revision = cluster
            .root(0)
            .await
            .put(format!("keys/{disaster}"), "")
            .await;
        place.wait_for(revision).await;
        cluster.kill_all();
        for server in &mut cluster.servers {
            server.wipe().unwrap();
        }
        cluster.restart_all().await;
        for number in 0..3 {
            let root = cluster.root(number).await;
            assert_eq!(root.count("keys", 0).await, disaster);
            let lost = RangeRequest {
                revision: revision + 1_000_000,
                ..get_request("keys/1")
            };
            assert!(
                root.insist(lost)
                    .await
                    .unwrap_err()
                    .message()
                    .contains("compacted")
            );
        }
    }
    let live = state(&cluster.root(0).await).await;
    place.wait_for(live.0).await;
    assert_eq!(place.restore(&[]), Ok(live));
    assert_eq!(
        place
            .tool("verify", &[])
            .unwrap()
            .matches("has replaced it")
            .count(),
        2
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_founder_waits_for_a_missing_a_living_and_an_unclear_archive() {
    let place = Place::directory();
    let mut founder = Server::create(place.watchful().argument(RESTORE));
    let mut assert_waits = async |reason: &str| {
        founder.spawn();
        wait_for_log(&founder, reason).await;
        founder.stop().await;
        assert!(!founder.data_dir().join("member").exists());
    };
    assert_waits("the directory is missing").await;

    let mut server = Server::start(place.watchful()).await;
    place
        .wait_for(server.client().put("keys/1", "").await)
        .await;
    assert_waits("is still writing line").await;

    server.kill();
    server.wipe().unwrap();
    server.restart().await;
    wait_for_log(&server, "if the cluster has lost its data").await;
    let empty = format!(
        "--line={}",
        place.wait_for(1).await["line"].as_str().unwrap()
    );
    assert!(
        place
            .tool("prune", &[&empty, "--yes"])
            .unwrap_err()
            .contains("is still writing")
    );
    server.stop().await;
    assert_waits("several lines fit").await;

    assert!(place.tool("prune", &[&empty]).unwrap().contains("1 bases"));
    assert_eq!(place.lines().len(), 2);
    place.tool("prune", &[&empty, "--yes"]).unwrap();
    assert_eq!(fs::read_dir(place.path("archive")).unwrap().count(), 1);
    founder.restart().await;
    assert_eq!(founder.client().count("keys", 0).await, 1);
    assert!(!founder.data_dir().join("stele-replay-founder").exists());

    // The restored cluster is lost before its first base is complete.
    place.wait_for(state(&founder.client()).await.0).await;
    founder.kill();
    founder.wipe().unwrap();
    fs::remove_file(place.objects_in("bases").pop().unwrap()).unwrap();
    founder.restart().await;
    assert_eq!(founder.client().count("keys", 0).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_restore_reads_an_archive() {
    let place = Place::directory().encrypted();
    let mut server = Server::start(place.settings()).await;
    place.wait_for(1).await;
    server.client().put("key", "").await;
    let wanted = state(&server.client()).await;
    place.wait_for(server.client().put("key", "").await).await;
    server.stop().await;
    for source in [&place.url, "archive"] {
        server.wipe().unwrap();
        fs::create_dir_all(server.data_dir().join("stele-replay-founder")).unwrap();
        let dir = format!("--data-dir={}", server.data_dir().display());
        place
            .stele(&["snapshot", "restore", source, "--revision=2", &dir])
            .unwrap();
    }
    server.restart().await;
    assert_eq!(state(&server.client()).await, wanted);
    let error = place
        .stele(&["snapshot", "restore", "key", "--revision=2"])
        .unwrap_err();
    assert!(error.contains("need an archive"), "{error}");
}
