//! Damages a restored directory before its first start, when no raft log can replace what is lost.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use super::{content, restore_arguments, saved_workload};
use crate::support::process::{Program, Server, Settings};
use crate::tools::{Tool, run};

fn names_in(dir: &Path) -> BTreeSet<OsString> {
    let entries = fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().file_name()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shortened_manifest_does_not_start_a_new_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved.db");
    let expected = saved_workload(1, &file).await;
    let mut server = Server::create(Settings::new(Program::Stele));
    run(Tool::Stele, &restore_arguments(&server, &file));

    let state = server.data_dir().join("member/snap/state");
    let name = fs::read_to_string(state.join("CURRENT")).unwrap();
    let manifest = state.join(name.trim_end());
    let whole = fs::read(&manifest).unwrap();
    let names = names_in(&state);

    // RocksDB skips a record that is cut off, and reports no error.
    fs::write(&manifest, &whole[..whole.len() - 1]).unwrap();
    server.spawn();
    let status = server.wait_for_exit().await;
    let log = server.log_tail();
    assert!(status.is_some_and(|status| !status.success()), "{log}");
    assert!(log.contains("has lost the end of its MANIFEST"), "{log}");
    assert_eq!(names_in(&state), names);

    fs::write(&manifest, whole).unwrap();
    server.restart().await;
    assert_eq!(content(&server).await, expected);
}
