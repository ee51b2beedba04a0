//! Kills the tool or the server while a snapshot is saved or restored. Afterwards, either the
//! operation is complete or it can be run again.

use std::fs::DirEntry;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

#[cfg(feature = "failpoints")]
use super::restore_arguments;
use super::{content, restored, save};
use crate::support::child::Child;
use crate::support::client::Client;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::put_request;
use crate::support::settings::{setting, share_of};
use crate::support::wait::Wait;
use crate::tools::{Tool, run, spawn, try_run};
use crate::workload::Workload;

/// Enough data that a kill can interrupt a save.
const BULK_VALUES: usize = 300;
const BULK_VALUE_BYTES: usize = 50_000;

/// Starts a server, runs the workload, and puts the bulk values.
async fn filled() -> Server {
    let server = Server::start(Settings::new(Program::Stele)).await;
    Workload::new(1).run(&server).await;
    let client = server.client();
    for number in 0..BULK_VALUES {
        let value = format!("{number:05}").repeat(BULK_VALUE_BYTES / 5);
        client.put(format!("bulk/{number}"), value).await;
    }
    server
}

/// Runs the restore three times. Kills the first two attempts, and lets the third finish.
pub(crate) fn restore_after_kills(arguments: &[String]) {
    for _ in 0..2 {
        let mut restoring = spawn(Tool::Stele, arguments, &[]);
        kill_within(&mut restoring, Duration::from_millis(300));
    }
    let last = try_run(Tool::Stele, arguments);
    let reason = String::from_utf8_lossy(&last.stderr);
    // An earlier attempt may have completed before it was killed. The last attempt then fails
    // because the directory is not empty.
    assert!(
        last.status.success() || reason.contains("not empty"),
        "{arguments:?}: {reason}"
    );
}

/// Kills a child after a random delay. `most` is the maximum delay.
fn kill_within(child: &mut Child, most: Duration) {
    std::thread::sleep(most.mul_f64(rand::random()));
    // An error means that the process has already exited.
    let _ = child.kill();
    child.wait().expect("a child of ours can be waited for");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_was_killed_can_be_repeated() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved.db");
    let server = filled().await;
    let expected = content(&server).await;
    save(Tool::Stele, &server, &file);
    drop(server);
    for _ in 0..setting("STELE_SNAPSHOT_KILLS", share_of(4)) {
        let server = restored(Tool::Stele, &file, &[]).await;
        assert_eq!(content(&server).await, expected);
    }
}

#[cfg(feature = "failpoints")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_survives_a_crash_at_each_step() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved.db");
    let expected = super::saved_workload(1, &file).await;
    // A restore makes three renames. Crash before and after each of them.
    for step in 0..6 {
        let (point, is_done) = (format!("data_dir_step={step}*off->return"), step == 5);
        let mut server = Server::create(Settings::new(Program::Stele));
        let variable = ("FAILPOINTS", point.as_str());
        let arguments = restore_arguments(&server, &file);
        let ended = spawn(Tool::Stele, &arguments, &[variable]).wait();
        let ended = ended.expect("a child of ours can be waited for");
        assert!(!ended.success(), "{point} was not passed");
        if !is_done {
            server.spawn();
            let refused = server.wait_for_exit().await;
            assert!(
                refused.is_some_and(|status| !status.success()),
                "{point}: a server started on an unfinished restore"
            );
            run(Tool::Stele, &arguments);
        }
        server.restart().await;
        assert_eq!(content(&server).await, expected, "{point}");
    }
}

/// Puts keys numbered from `first` until a put fails. Returns the number of the key that failed.
fn write(client: Client, first: usize) -> JoinHandle<usize> {
    tokio::spawn(async move {
        for number in first.. {
            let put = put_request(&format!("written/{number}").into(), &"it".into(), 0);
            if client.call(put).await.is_err() {
                return number;
            }
        }
        unreachable!("it ends with the server")
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_save_leaves_no_partial_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = filled().await;
    let endpoint = format!("--endpoints={}", server.url());
    let whole = dir.path().join("whole.db");
    let begun = Instant::now();
    save(Tool::Stele, &server, &whole);
    let took = begun.elapsed();

    let mut acknowledged = 0;
    for round in 0..setting("STELE_SNAPSHOT_KILLS", share_of(4)) {
        let writing = write(server.client(), acknowledged);
        let file = dir.path().join(format!("{round}.db"));
        let path = file.to_str().expect("a path of our own");
        let arguments = ["snapshot", "save", path, &endpoint].map(str::to_owned);

        let mut saving = spawn(Tool::Stele, &arguments, &[]);
        kill_within(&mut saving, took);
        check_whole_if_there(&file);

        // Remove the file in case the first save completed. Save again, and this time kill the
        // server.
        let _ = std::fs::remove_file(&file);
        let mut saving = spawn(Tool::Stele, &arguments, &[]);
        std::thread::sleep(took.mul_f64(rand::random()));
        server.kill();
        let ended = saving.wait().expect("a child of ours can be waited for");
        assert_eq!(ended.success(), file.exists());
        check_whole_if_there(&file);
        let wait = Wait::until("only whole snapshots are left");
        let is_snapshot = |entry: &DirEntry| entry.path().extension() == Some("db".as_ref());
        while !dir
            .path()
            .read_dir()
            .unwrap()
            .flatten()
            .all(|it| is_snapshot(&it))
        {
            wait.again(ended).await;
        }

        acknowledged = writing.await.expect("the writer ends by itself");
        server.restart().await;
        assert!(server.client().count("written", 0).await >= acknowledged);
    }

    // A later save must still work.
    let file = dir.path().join("last.db");
    save(Tool::Stele, &server, &file);
    let expected = content(&server).await;
    let server = restored(Tool::Stele, &file, &[]).await;
    assert_eq!(content(&server).await, expected);
}

/// If the file exists, checks it with `snapshot status`, which verifies its checksum.
fn check_whole_if_there(file: &Path) {
    if file.exists() {
        let path = file.to_str().expect("a path of our own");
        run(Tool::Stele, &["snapshot", "status", path]);
    }
}
