//! A line goes on across an upgrade, and across the way back.

use crate::place::{Place, state};
use crate::support::process::{Program, Server};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the former release: make upgrade"]
async fn both_releases_continue_one_line() {
    let place = Place::directory().encrypted();
    let (mut server, mut states) = (Server::create(place.settings()), Vec::new());
    for program in [Program::FormerStele, Program::Stele].repeat(2) {
        server.settings_mut().program = program;
        server.restart().await;
        place.wait_for(server.client().put("key", "").await).await;
        states.push(state(&server.client()).await);
        server.stop().await;
    }
    assert_eq!(place.lines().len(), 1, "{:?}", place.lines());
    for state in states {
        assert_eq!(place.restore_revision(state.0), Ok(state));
    }
    place.tool("verify", &["--all"]).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the former release: make upgrade"]
async fn each_release_comes_back_from_the_archive_of_the_other() {
    let place = Place::directory();
    std::fs::create_dir(place.path("archive")).unwrap();
    // A short retention shortens the founder's watch.
    let settings = place.settings().argument("--stele-archive-retention=10s");
    let mut server = Server::create(settings.argument("--stele-archive-restore"));
    let programs = [Program::FormerStele, Program::Stele, Program::FormerStele];
    for (keys, program) in programs.into_iter().enumerate() {
        server.settings_mut().program = program;
        server.restart().await;
        assert_eq!(server.client().count("keys", 0).await, keys);
        let revision = server.client().put(format!("keys/{keys}"), "").await;
        place.wait_for(revision).await;
        server.stop().await;
        server.wipe().unwrap();
    }
}
