//! Tests `stele convert --to-etcd` without real etcd: stele's import reads the result.
//! tests/mixed/in_place.rs starts etcd on it.

use std::fs;
use std::path::PathBuf;

use stele::internals::wal::{HardState, WalReader};

#[cfg(feature = "failpoints")]
use crate::refusal;
#[cfg(feature = "failpoints")]
use crate::support::child::Command;
use crate::support::cluster::agreement::{printed, run_stele};
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::get_request;
use crate::support::wait::Wait;
use crate::{check_contents, check_users_and_disable_auth, checksums, run, unpack};

/// A stopped member that has imported the archive, and whose last write is only in its log.
async fn killed_member(archive: &str, has_wal_dir: bool) -> Server {
    let mut server = unpack(archive);
    if has_wal_dir {
        let wal_dir = server.data_dir().with_file_name("wal");
        fs::rename(server.data_dir().join("member/wal"), &wal_dir).unwrap();
        let flag = format!("--wal-dir={}", wal_dir.display());
        server.settings_mut().arguments.push(flag);
    }
    server.restart().await;
    check_users_and_disable_auth(&server).await;
    server.client().put("last", "write").await;
    server.kill();
    server
}

async fn check_member(server: &mut Server) {
    server.restart().await;
    check_contents(server).await;
    let found = server.client().call(get_request("last")).await;
    assert_eq!(found.unwrap().kvs[0].value, "write");
}

fn hard_state(server: &Server) -> HardState {
    let log = WalReader::open(&server.data_dir().join("member/wal")).unwrap();
    log.read(0).unwrap().hard_state
}

fn files_in(dir: PathBuf) -> Vec<String> {
    let name = |entry: std::io::Result<fs::DirEntry>| entry.unwrap().file_name().into_string();
    let mut names: Vec<_> = fs::read_dir(dir).unwrap().flat_map(name).collect();
    names.sort();
    names
}

/// Checks that the conversion fails and changes no file. Returns its output.
fn refused_conversion(server: &Server, options: &[&str]) -> String {
    let before = checksums(server);
    let output = server.convert_command().args(options).output().unwrap();
    assert!(!output.status.success(), "{output:?}");
    assert_eq!(checksums(server), before);
    printed(&output)
}

#[tokio::test]
async fn a_converted_member_has_its_data_its_term_and_its_vote() {
    let mut server = killed_member("etcd-3.5", false).await;
    let before = hard_state(&server);
    let text = run(server.convert_command().arg("--etcd-version=3.5.32"));
    assert!(text.contains("start etcd 3.5 on it"), "{text}");
    assert!(text.contains("during a NOSPACE alarm\n"), "{text}");
    let after = hard_state(&server);
    assert_ne!(before.vote, 0);
    assert_eq!((after.term, after.vote), (before.term, before.vote));
    assert_eq!(files_in(server.data_dir().join("member")), ["snap", "wal"]);
    let snap = files_in(server.data_dir().join("member/snap"));
    assert!(matches!(&snap[..], [file, db] if file.ends_with(".snap") && db == "db"));
    assert!(run(&mut server.convert_command()).contains("already"));
    check_member(&mut server).await;
    let readme = fs::read_to_string(server.data_dir().join("member.before-stele-2/README"));
    assert!(readme.unwrap().contains("stele convert --to-etcd"));
}

#[cfg(feature = "failpoints")]
#[tokio::test]
async fn a_conversion_survives_a_crash_at_each_step() {
    let mut server = killed_member("etcd-3.7", true).await;
    let root = server.data_dir().parent().unwrap().to_owned();
    let copy = |from: &str, to: &str| {
        let script = format!(
            "rm -rf {to}data {to}wal && cp -r {from}data {to}data && cp -r {from}wal {to}wal"
        );
        run(Command::new("sh").args(["-c", &script]).current_dir(&root));
    };
    copy("", "saved-");
    let (mut undecided, mut decided) = (0, 0);
    for step in 0.. {
        copy("saved-", "");
        let mut command = server.convert_command();
        command.env("FAILPOINTS", format!("data_dir_step={step}*off->return"));
        if command.output().unwrap().status.success() {
            break;
        }
        let format = fs::read_to_string(root.join("data/member/FORMAT")).unwrap_or_default();
        if format.contains("format 3") {
            undecided += 1;
            check_member(&mut server).await;
            server.kill();
            assert!(!root.join("wal/wal.converting").exists());
        } else if root.join("data/member/snap/converting/db").exists() {
            decided += 1;
            let log = refusal(&mut server).await;
            assert!(
                log.contains("run `stele convert --to-etcd` on it again"),
                "{log}"
            );
            let mut elsewhere = Command::new(server.program().path());
            let output = elsewhere
                .args(["convert", "--to-etcd"])
                .arg(server.data_dir())
                .output();
            assert!(printed(&output.unwrap()).contains("another --wal-dir"));
        }
        run(&mut server.convert_command());
        assert_eq!(files_in(root.join("data/member")), ["snap", "wal"]);
        assert_eq!(files_in(root.join("data/member/snap")).len(), 2);
        check_member(&mut server).await;
        server.kill();
    }
    assert!(undecided > 0 && decided > 5, "{undecided} {decided}");
}

#[tokio::test]
async fn a_refused_conversion_changes_nothing() {
    let server = killed_member("etcd-3.7", false).await;
    let text = refused_conversion(&server, &["--etcd-version", "v3.6.14"]);
    assert!(text.contains("too high for etcd 3.6"), "{text}");
    let text = refused_conversion(&server, &["--wal-dir", "/nonexistent"]);
    assert!(text.contains("has no raft log"), "{text}");

    let mut server = Server::start(Settings::new(Program::Stele)).await;
    let output = server.convert_command().output().unwrap();
    assert!(printed(&output).contains("in use by another process"));
    let output = run_stele("quota set /a/ --keys 2", &[server.url()], false).await;
    assert!(output.status.success(), "{output:?}");
    // The quota is in the log, and perhaps not in the state yet.
    server.kill();
    refused_conversion(&server, &[]);
    server.restart().await;
    server.stop().await;
    let text = refused_conversion(&server, &[]);
    assert!(text.contains("there is one on \"/a/\""), "{text}");
}

#[tokio::test]
async fn the_kept_database_stays_locked_and_frees_its_space_when_deleted() {
    let mut server = unpack("etcd-3.7");
    // Like an etcd that waits for the lock during the import.
    let waiting = fs::File::open(server.data_dir().join("member/snap/db")).unwrap();
    server.restart().await;
    waiting.try_lock().unwrap_err();
    fs::remove_dir_all(server.data_dir().join("member.before-stele")).unwrap();
    let wait = Wait::until("the deleted database is released");
    while let Err(error) = waiting.try_lock() {
        wait.again(error).await;
    }
    assert!(waiting.metadata().unwrap().len() < 1000);
}

#[tokio::test]
async fn backups_that_were_written_for_etcd_work_or_cause_a_warning() {
    const WARNING: &str = "a copy of that file alone is no backup";
    let mut server = killed_member("etcd-3.7", false).await;
    // A copy of `snap/` and `wal/` lacks only this file.
    fs::remove_file(server.data_dir().join("member/FORMAT")).unwrap();
    check_member(&mut server).await;
    assert!(!server.log_tail().contains(WARNING));
    let wait = Wait::until("the server warns");
    while !server.log_tail().contains(WARNING) {
        fs::read(server.data_dir().join("member/snap/db")).unwrap();
        wait.again(server.log_tail()).await;
    }
}
