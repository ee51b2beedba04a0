//! The writer notices what breaks the archive and heals it, and `verify` tells the truth.

use std::fs;

use crate::place::{Place, age, metric, newest, state, wait_for_age, wait_for_log};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server};
use crate::support::wait::Wait;

async fn wait_until_healed(place: &Place, server: &Server) {
    let (wait, live) = (
        Wait::until("a restore gives the live state").every_ms(300),
        state(&server.client()).await,
    );
    while let restored = place.restore(&[])
        && restored != Ok(live)
    {
        wait.again((restored, server.log_tail())).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_hole_raises_the_age_until_a_base_heals_it() {
    let place = Place::directory();
    let mut server = Server::start(place.watchful()).await;
    place.wait_for(1).await;
    for _ in 0..2 {
        place.wait_for(server.client().put("key", "").await).await;
    }
    fs::remove_file(place.objects_in("log").iter().nth_back(1).unwrap()).unwrap();
    wait_until_healed(&place, &server).await;
    assert!(
        place
            .tool("verify", &[])
            .unwrap_err()
            .contains("is missing")
    );

    // The bases are lost, and no other can be written.
    let folder = place.objects_in("bases")[0].parent().unwrap().to_owned();
    server.pause();
    fs::remove_dir_all(&folder).unwrap();
    std::os::unix::fs::symlink("nowhere/bases", &folder).unwrap();
    server.resume();
    wait_for_log(&server, "failed to write the archive").await;
    wait_for_age(&server, 3.0..).await;
    assert_eq!(metric(&server, "stele_archive_failing_tasks").await, 1.0);
    fs::remove_file(folder).unwrap();
    wait_until_healed(&place, &server).await;
    wait_for_age(&server, ..2.0).await;

    // The next leader finds damage that leaves the size unchanged.
    for (folder, position) in [("log", 1), ("bases", 0)] {
        for _ in 0..2 {
            place.wait_for(server.client().put("key", "").await).await;
        }
        server.stop().await;
        let object = place
            .objects_in(folder)
            .into_iter()
            .nth_back(position)
            .unwrap();
        let mut content = fs::read(&object).unwrap();
        content[30] ^= 1;
        fs::write(object, content).unwrap();
        place.restore(&[]).unwrap_err();
        server.restart().await;
        wait_until_healed(&place, &server).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_change_of_leader_keeps_the_age_and_a_joint_stop_loses_nothing() {
    let place = Place::directory();
    let mut cluster = Cluster::start(&[Program::Stele; 3], place.watchful()).await;
    place.wait_for(1).await;
    cluster.lead(0).await;
    place.set_away(true);
    cluster.servers[0].client().put("key", "").await;
    wait_for_age(&cluster.servers[0], 4.0..).await;
    cluster.lead(1).await;
    wait_for_age(&cluster.servers[1], 0.1..).await;
    assert!(age(&cluster.servers[1]).await > 3.0);
    place.set_away(false);

    let leader = cluster.leader().await;
    let client = cluster.servers[leader].client();
    place.wait_for(client.put("key", "").await).await;
    let last = client.put("key", "").await;
    // The successor takes over, but does not live to archive anything.
    cluster.servers[leader].stop().await;
    cluster.kill_all();
    assert_eq!(place.restore(&[]).unwrap().0, last);
}

/// All members may be stopping, so the successor may never archive anything. Here it has no archive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stops_archives_its_last_write_after_the_handover() {
    let place = Place::directory();
    let prepare = |number, server: &mut Server| {
        if number == 1 {
            let arguments = &mut server.settings_mut().arguments;
            arguments.push("--stele-archive=".into());
        }
    };
    let mut cluster = Cluster::start_with(&[Program::Stele; 2], place.settings(), prepare).await;
    cluster.lead(0).await;
    let client = cluster.servers[0].client();
    place.wait_for(client.put("key", "").await).await;

    let last = client.put("key", "").await;
    cluster.servers[0].stop().await;
    assert_eq!(place.restore(&[]).unwrap().0, last);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_volume_that_leaves_an_empty_mount_point_loses_nothing() {
    let place = Place::directory();
    let server = Server::start(place.watchful()).await;
    place.wait_for(1).await;
    place.wait_for(server.client().put("key", "").await).await;
    place.set_away(true);
    fs::create_dir(place.path("archive")).unwrap();
    place.wait_for(server.client().put("key", "").await).await;
    let during = state(&server.client()).await;
    fs::rename(place.path("archive"), place.path("underneath")).unwrap();
    place.set_away(false);
    place.wait_for(server.client().put("key", "").await).await;
    assert_eq!(place.restore_revision(during.0), Ok(during));
    assert_eq!(place.lines().len(), 1);
}

/// The machine has restarted, and the archive's volume is not mounted yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_creates_the_folder_of_a_new_archive_but_not_of_a_missing_one() {
    let place = Place::directory();
    let mut server = Server::start(place.settings()).await;
    place.wait_for(1).await;
    server.stop().await;

    place.set_away(true);
    server.restart().await;
    let revision = server.client().put("key", "").await;
    wait_for_log(&server, "the directory is missing").await;
    assert!(!place.path("archive").exists());
    place.set_away(false);
    place.wait_for(revision).await;
    assert_eq!(place.lines().len(), 1);

    server.stop().await;
    let other = Place::directory();
    let option = format!("--stele-archive={}", other.url);
    server.settings_mut().arguments.push(option);
    server.restart().await;
    other.wait_for(revision).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_joins_without_the_volume_does_not_create_the_folder() {
    let place = Place::directory();
    let mut cluster = Cluster::start(&[Program::Stele], place.settings()).await;
    place.wait_for(1).await;

    place.set_away(true);
    let learner = cluster.reserve();
    cluster.join(learner, Program::Stele, 0).await;
    wait_for_log(&cluster.servers[learner], "the directory is missing").await;
    assert!(!place.path("archive").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_keeps_the_backlog() {
    let place = Place::directory();
    let mut server = Server::start(place.settings().argument("--unsafe-no-fsync")).await;
    place.wait_for(1).await;
    place.wait_for(server.client().put("key", "").await).await;
    place.set_away(true);
    for number in 0..60 {
        server.client().put("key", vec![number; 1 << 20]).await;
    }
    server.stop().await;
    place.set_away(false);
    server.restart().await;
    let line = place.wait_for(62).await;
    assert_eq!(line["restores"][0]["from"]["revision"], 1, "{line}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_reads_back_the_newest_write_of_the_running_cluster() {
    let place = Place::directory().encrypted();
    let mut server = Server::start(place.settings()).await;
    place.wait_for(1).await;
    let endpoints = format!("--endpoints={}", server.url());
    server
        .client()
        .compact(server.client().put("key", "").await)
        .await;
    server.client().put("key", "").await;
    let told = place.tool("verify", &[&endpoints]).unwrap();
    assert!(told.contains("newest write, revision 3"), "{told}");

    // Another cluster has the same id, and no archive.
    server.stop().await;
    server.wipe().unwrap();
    server
        .settings_mut()
        .arguments
        .push("--stele-archive=".into());
    server.restart().await;
    server.client().put("other", "").await;
    let error = place.tool("verify", &[&endpoints]).unwrap_err();
    assert!(error.contains("cannot read back revision 2"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn small_segments_are_merged() {
    let place = Place::directory();
    let server = Server::start(
        place
            .settings()
            .variable("FAILPOINTS", "archive_hurries=return"),
    )
    .await;
    place.wait_for(1).await;
    let client = server.client();
    let line = place.wait_for(client.put("key", "").await).await;
    let (early, first) = (state(&client).await, place.objects_in("log").pop().unwrap());
    let wait = Wait::until("the segment is deleted").every_ms(2);
    while first.exists() {
        wait.again(client.put("key", "").await).await;
    }
    let time = newest(&line)["time"].as_str().unwrap();
    assert_eq!(place.restore(&["--time", time]), Ok(early));
    assert_eq!(place.restore_revision(early.0), Ok(early));
    place
        .tool("verify", &["--all", "--endpoints", &server.url()])
        .unwrap();
    assert_eq!(place.lines()[0]["bases"], 1);
}
