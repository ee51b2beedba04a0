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

/// For a manifest of one block. Each record begins with a checksum, its length and its type.
fn record_ends(manifest: &[u8]) -> Vec<usize> {
    const HEADER_BYTES: usize = 7;
    let mut ends = Vec::new();
    let mut end = 0;
    while end < manifest.len() {
        let length = u16::from_le_bytes([manifest[end + 4], manifest[end + 5]]);
        end += HEADER_BYTES + usize::from(length);
        ends.push(end);
    }
    ends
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

    // RocksDB skips a record that is cut off, and reports no error. The last records list no file.
    let mut refusals = String::new();
    for end in record_ends(&whole) {
        fs::write(&manifest, &whole[..end - 1]).unwrap();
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
