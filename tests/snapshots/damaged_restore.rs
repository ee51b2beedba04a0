//! Damages a restored directory before its first start, when no raft log can replace what is lost.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use super::{content, restore_arguments, saved_workload};
use crate::support::manifest;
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

    let manifest = manifest::path_in(&server.data_dir());
    let state = manifest.parent().unwrap().to_owned();
    let whole = fs::read(&manifest).unwrap();
    let names = names_in(&state);

    // RocksDB skips a record that is cut off, and reports no error. A cut is harmless only in last
    // records that list no file. If a merge has written the last record, no cut is.
    let mut refusals = String::new();
    let records = manifest::records(&whole);
    let cuts = (1..=records.len()).map(|count| manifest::encode(&records[..count]).len() - 1);
    for end in cuts.chain([whole.len()]) {
        fs::write(&manifest, &whole[..end]).unwrap();
        server.spawn();
        if server.wait_until_ready().await.is_ok() {
            break;
        }
        refusals.push_str(&server.log_tail());
        assert_eq!(names_in(&state), names, "cut before byte {end}");
    }

    assert_eq!(content(&server).await, expected);
    assert!(
        refusals.contains("has lost the end of its MANIFEST"),
        "{refusals}"
    );
}

/// The first start has already written to the manifest when the power fails, but has no log yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_torn_write_after_the_restore_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved.db");
    let expected = saved_workload(1, &file).await;
    let mut server = Server::create(Settings::new(Program::Stele));
    run(Tool::Stele, &restore_arguments(&server, &file));

    let path = manifest::path_in(&server.data_dir());
    let mut torn = fs::read(&path).unwrap();
    torn.resize(torn.len() + 600, 0);
    fs::write(path, torn).unwrap();

    server.restart().await;
    assert_eq!(content(&server).await, expected);
}
