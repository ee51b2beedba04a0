//! stele must start from a data directory that was copied while its member was running. kubeadm's
//! rollback relies on this.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::run;
use crate::support::child::Command;
use crate::support::process::{Program, Server, Settings};
use crate::writers::{Writers, check_acknowledged, summary};

/// Copies a directory tree, in sorted or reverse order. Waits for more writes between listing a
/// folder and copying its entries. Returns false if a file disappeared in the meantime.
async fn copy_slowly(from: &Path, to: &Path, is_reversed: bool, writers: &Writers) -> bool {
    if !from.is_dir() {
        let copy = Command::new("cp").arg(from).arg(to).output();
        return copy.unwrap().status.success();
    }
    fs::create_dir(to).unwrap();
    let names = fs::read_dir(from).unwrap();
    let mut names: Vec<_> = names.map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    if is_reversed {
        names.reverse();
    }
    writers.wait_for(300).await;
    let mut is_whole = true;
    for name in names {
        let (from, to) = (from.join(&name), to.join(&name));
        is_whole &= Box::pin(copy_slowly(&from, &to, is_reversed, writers)).await;
    }
    is_whole
}

/// The member flushes and compacts its files during every attempt to copy them. The test runs on a
/// single thread, so the clients pause while a file is copied.
#[tokio::test]
async fn a_slow_copy_succeeds_and_starts() {
    for round in 0..2 {
        let settings = Settings::new(Program::Stele).argument("--snapshot-count=50");
        let members = [Server::start(settings).await];
        let writers = Writers::start(&members, 4000);
        writers.wait_for(100).await;
        let acknowledged = writers.acknowledged();

        let mut copy = Server::create(Settings::new(Program::Stele));
        // kubeadm's rollback restores only the `member` folder.
        let [from, to] = [&members[0], &copy].map(|server| server.data_dir().join("member"));
        for attempt in 1.. {
            fs::create_dir(copy.data_dir()).unwrap();
            if copy_slowly(&from, &to, round % 2 == 1, &writers).await {
                break;
            }
            assert!(attempt < 4, "files keep disappearing");
            copy.wipe().unwrap();
        }
        drop(writers);

        copy.restart().await;
        check_acknowledged(&copy, &acknowledged).await;
        let copied = summary(&copy, 0).await;
        assert_eq!(
            copied.hash,
            summary(&members[0], copied.revision).await.hash
        );
    }
}

#[tokio::test]
async fn listing_the_directory_keeps_little_of_the_log() {
    let settings = Settings::new(Program::Stele).argument("--snapshot-count=10");
    let server = Server::start(settings.argument("--unsafe-no-fsync")).await;
    let log_dir = server.data_dir().join("member/wal");
    let mut most_segments = 0;
    for _ in 0..240 {
        run(Command::new("ls").arg(server.data_dir().join("member")));
        server.client().put("key", "v".repeat(1 << 20)).await;
        most_segments = most_segments.max(fs::read_dir(&log_dir).unwrap().count());
    }
    // The puts have filled 30 segments.
    assert!(most_segments < 24, "{most_segments}");
}

/// The copy reads the state's data files before any marker file, and reaches the log only after
/// far more writes than a listing keeps.
#[tokio::test]
async fn a_copy_that_begins_with_the_state_gets_its_log() {
    let settings = Settings::new(Program::Stele).argument("--snapshot-count=10");
    let settings = settings.argument("--unsafe-no-fsync").log_level("debug");
    let server = Server::start(settings).await;
    let write = async |puts| {
        for _ in 0..puts {
            server.client().put("key", "v".repeat(1 << 20)).await;
        }
    };
    write(30).await;
    let mut copy = Server::create(Settings::new(Program::Stele));
    let [from, to] = [&server, &copy].map(|server| server.data_dir().join("member"));
    fs::create_dir_all(to.join("snap")).unwrap();
    let cp = |name: &str| {
        let mut command = Command::new("cp");
        command.arg("-rT").arg(from.join(name)).arg(to.join(name));
        command.status().unwrap().success()
    };
    let is_held = || {
        let log = fs::read_to_string(server.log_path()).unwrap();
        log.contains("keeping files for a copy")
    };
    run(Command::new("ls").arg(&from));
    let held = (0..200).find(|_| {
        std::thread::sleep(Duration::from_millis(300));
        cp("snap/state") && is_held()
    });
    assert!(held.is_some());
    write(120).await;
    assert!(["wal", "snap/db", "FORMAT"].into_iter().all(cp));

    copy.restart().await;
    assert_eq!(summary(&copy, 0).await, summary(&server, 0).await);
}
