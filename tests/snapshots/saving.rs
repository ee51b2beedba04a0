//! Tests that `snapshot save` reports success only for a file that is current and durable.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::save;
use crate::support::child::Command;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::proxy::Mode;
use crate::tools::{Tool, run};

fn save_command(server: &Server, file: &Path) -> Command {
    let mut command = Command::new(Program::Stele.path());
    command.args(["snapshot", "save", "--endpoints", &server.url()]);
    command.arg(file);
    command
}

fn assert_fails_with(output: &Output, words: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(words), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_quorum_does_not_replace_a_newer_backup() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup.db");
    let settings = Settings::new(Program::Stele).behind_proxy();
    let cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    cluster.servers[0].client().put("old", "").await;
    cluster.set_links(0, Mode::Cut, Mode::Cut);
    cluster.servers[1].client().put("new", "").await;
    save(Tool::Stele, &cluster.servers[1], &file);
    let newer = fs::read(&file).unwrap();

    let output = save_command(&cluster.servers[0], &file).output().unwrap();
    assert_fails_with(&output, "backup.db.unconfirmed-");
    assert_eq!(output.status.code(), Some(1));
    assert!(fs::read(&file).unwrap() == newer);
    let entries = dir.path().read_dir().unwrap();
    let mut others: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    others.retain(|path| *path != file);
    assert_eq!(others.len(), 1, "{others:?}");
    let rescued = others[0].to_str().unwrap();
    let status = run(Tool::Stele, &["snapshot", "status", rescued, "-w=fields"]);
    assert!(status.contains("\"Revision\" : 2\n"), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_save_syncs_the_folder_unless_the_file_system_cannot() {
    let dir = tempfile::tempdir().unwrap();
    let library = dir.path().join("failing_folder_sync.so");
    let compiled = Command::new(std::env::var("CC").unwrap_or("cc".into()))
        .args([
            "-shared",
            "-fPIC",
            "tests/snapshots/failing_folder_sync.c",
            "-o",
        ])
        .arg(&library)
        .status();
    assert!(compiled.expect("a C compiler").success());
    let server = Server::start(Settings::new(Program::Stele)).await;
    let save_with = |errno: i32| {
        let mut command = save_command(&server, &dir.path().join("backup.db"));
        command.env("LD_PRELOAD", &library);
        command.env("FOLDER_SYNC_ERRNO", errno.to_string());
        command.output().unwrap()
    };

    assert_fails_with(&save_with(libc::EIO), "could not fsync the directory");
    let output = save_with(libc::EINVAL);
    assert!(output.status.success(), "{output:?}");
}
