//! Several histories in one archive never mix, and a change of leader makes no new one.

use std::fs;

use serde_json::Value;

use crate::place::{Place, State, start_empty, state, wait_for_log};
use crate::support::child::Command;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server};
use crate::support::requests::put_request;
use crate::support::wait::Wait;

/// Writes `count` keys, stops the server, and returns its state.
async fn write_and_stop(place: &Place, server: &mut Server, prefix: &str, count: usize) -> State {
    for number in 0..count {
        server.client().put(format!("{prefix}{number}"), "").await;
    }
    let state = state(&server.client()).await;
    place.wait_for(state.0).await;
    server.stop().await;
    state
}

/// The restore asks which line is meant, and gives each state for its line.
async fn assert_apart(place: &Place, states: &[State]) -> Vec<Value> {
    assert_eq!(place.lines().len(), states.len(), "{:?}", place.lines());
    let (question, mut lines) = (place.restore(&[]).unwrap_err(), Vec::new());
    assert!(question.contains("choose one with --line"), "{question}");
    for state in states {
        let line = place.wait_for(state.0).await;
        let name = line["line"].as_str().unwrap();
        assert!(question.contains(name), "{question}");
        assert_eq!(place.restore(&["--line", name]), Ok(*state));
        lines.push(line);
    }
    lines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_and_a_restored_cluster_with_the_same_id_have_their_own_lines() {
    let place = Place::directory();
    let mut server = Server::start(place.settings()).await;
    place.wait_for(1).await;
    let first = write_and_stop(&place, &mut server, "first", 3).await;
    let middle = place.restore_revision(2).unwrap();
    place.seed(&mut server);
    server.restart().await;
    assert_eq!(state(&server.client()).await, middle);
    // A new line has no revisions from before its writer's start, but must overlap the first line.
    place.wait_for(middle.0).await;
    let restored = write_and_stop(&place, &mut server, "restored", 4).await;
    start_empty(&mut server).await;
    place.wait_for(1).await;
    let foreign = write_and_stop(&place, &mut server, "foreign", 4).await;

    let lines = assert_apart(&place, &[first, restored, foreign]).await;
    assert!(
        lines
            .iter()
            .all(|it| it["cluster_id"] == lines[0]["cluster_id"])
    );
    assert!(
        place
            .restore_revision(first.0)
            .unwrap_err()
            .contains("--line")
    );
    assert_eq!(place.restore_revision(restored.0), Ok(restored));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_the_data_directory_is_a_fork() {
    let place = Place::directory();
    let mut server = Server::start(place.settings()).await;
    let shared = write_and_stop(&place, &mut server, "shared", 2).await;
    let mut command = Command::new("cp");
    let copied = command
        .arg("-a")
        .arg(server.data_dir())
        .arg(place.path("copy"));
    assert!(copied.status().unwrap().success());
    server.restart().await;
    let original = write_and_stop(&place, &mut server, "original", 3).await;
    server.wipe().unwrap();
    fs::rename(place.path("copy"), server.data_dir()).unwrap();
    server.restart().await;
    let copy = write_and_stop(&place, &mut server, "copy", 2).await;

    let lines = assert_apart(&place, &[original, copy]).await;
    assert_eq!(lines[0]["forks"][0]["line"], lines[1]["line"]);
    assert_eq!(lines[0]["forks"][0]["after"]["revision"], shared.0);

    // A member with the option for a comeback reports that it would not work.
    server
        .settings_mut()
        .arguments
        .push("--stele-archive-restore".into());
    server.restart().await;
    wait_for_log(&server, "--stele-archive-restore would not work").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_leader_continues_the_line_and_a_forced_cluster_writes_a_base() {
    let place = Place::directory();
    let mut cluster = Cluster::start(&[Program::Stele; 3], place.settings()).await;
    place.wait_for(1).await;
    for number in [0, 1, 2, 0] {
        cluster.lead(number).await;
        place
            .wait_for(cluster.servers[number].client().put("key", "").await)
            .await;
    }
    let bases = place.lines()[0]["bases"].as_u64().unwrap();
    cluster.kill_all();
    let server = &mut cluster.servers[0];
    server
        .settings_mut()
        .arguments
        .push("--force-new-cluster".into());
    server.restart().await;
    let wait = Wait::until("there is a new base");
    while place.lines()[0]["bases"].as_u64() <= Some(bases) {
        wait.again(place.lines()).await;
    }
    // A replay with the former members would refuse this quota, and accept the put.
    let endpoints = format!("--endpoints={}", server.url());
    place
        .stele(&["quota", "set", "k", "--keys=1", &endpoints])
        .unwrap();
    let put = put_request(&"k2".into(), &"".into(), 0);
    server.client().call(put).await.unwrap_err();
    let last = write_and_stop(&place, server, "last", 1).await;
    assert_eq!(place.restore(&[]), Ok(last));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_survivor_that_lagged_replaces_the_line_and_a_second_prune_is_refused() {
    let place = Place::directory();
    let mut cluster = Cluster::start(&[Program::Stele; 3], place.watchful()).await;
    cluster.lead(0).await;
    let client = cluster.servers[0].client();
    place
        .wait_for(cluster.servers[2].client().put("shared", "").await)
        .await;
    cluster.servers[2].stop().await;
    for _ in 0..15 {
        client.put("lost", "").await;
    }
    let lost = place.wait_for(state(&client).await.0).await;
    cluster.kill_all();
    let server = &mut cluster.servers[2];
    server
        .settings_mut()
        .arguments
        .push("--force-new-cluster".into());
    server.restart().await;
    let last = write_and_stop(&place, server, "last", 1).await;
    assert_eq!(place.restore(&[]), Ok(last));

    let options = ["--line", lost["line"].as_str().unwrap(), "--yes"];
    place.tool("prune", &options).unwrap();
    place.tool("prune", &options).unwrap_err();
    assert_eq!(place.restore(&[]), Ok(last));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_cluster_does_not_replace_a_line_whose_last_run_is_bare() {
    let place = Place::directory();
    let mut server = Server::start(place.settings()).await;
    write_and_stop(&place, &mut server, "real", 5).await;
    server.restart().await;
    write_and_stop(&place, &mut server, "lost", 1).await;
    fs::remove_dir_all(place.objects_in("log").pop().unwrap().parent().unwrap()).unwrap();
    start_empty(&mut server).await;
    write_and_stop(&place, &mut server, "empty", 1).await;
    assert!(
        place
            .restore(&[])
            .unwrap_err()
            .contains("several lines fit")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_leaderships_without_a_segment_make_no_new_line() {
    let place = Place::directory();
    let mut server = Server::start(place.settings()).await;
    place.wait_for(1).await;
    write_and_stop(&place, &mut server, "before", 1).await;

    let run = fs::read_dir(place.path("archive")).unwrap().next().unwrap();
    let run = run.unwrap().path().display().to_string();
    let (time_and_cluster, _) = run.rsplit_once('-').unwrap();
    let empty_runs = (0..200).map(|number| format!("{time_and_cluster}-ffffffffffff{number:04}"));
    for folder in empty_runs {
        fs::create_dir(folder).unwrap();
    }

    server.restart().await;
    let state = write_and_stop(&place, &mut server, "after", 1).await;
    assert_eq!(place.restore(&[]), Ok(state));

    // A new line would have a base of its own, and would hide the first one.
    let line = place.wait_for(state.0).await;
    assert_eq!(line["restores"][0]["from"]["revision"], 1, "{line}");
}
