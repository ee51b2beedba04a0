//! Zeroes sectors of RocksDB's manifest, and starts a sole member on the result.
//!
//! A power loss can leave zeros in the last write, and the member must then start with all its data.
//! Zeros in an earlier write are damage, and the member may refuse them. It must never serve other
//! data. At a header of zeros RocksDB skips to the next block, so each case is tried with each record
//! ending near the end of a block.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use stele::proto::client::mvccpb::KeyValue;

use crate::support::child::Command;
use crate::support::client::Client;
use crate::support::manifest::{self, BLOCK_BYTES};
use crate::support::process::{Program, Server, Settings};
use crate::support::read_back;
use crate::support::requests::put_if_unchanged;
use crate::support::settings::stride;
use crate::support::wait::Wait;

const SECTOR_BYTES: usize = 512;

/// Where a record ends: so that only a header fits after it, so that none fits, with the block, and
/// in the next block.
const RECORD_ENDS: [usize; 4] = [
    BLOCK_BYTES - 7,
    BLOCK_BYTES - 3,
    BLOCK_BYTES,
    BLOCK_BYTES + 3,
];

/// The revision, the keys and the hash.
type Contents = ((i64, Vec<KeyValue>), (u32, i64, i64));

async fn contents(client: &Client) -> Contents {
    let keys = read_back::everything(client, 0).await.unwrap();
    (keys, read_back::hash(client).await.unwrap())
}

#[tokio::test]
async fn a_torn_manifest_loses_nothing() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    server.client().put("flushed", "value").await;
    server.stop().await;
    server.restart().await;
    server.client().put("only in the log", "value").await;
    let before = contents(&server.client()).await;
    server.kill();

    let path = manifest::path_in(&server.data_dir());
    let mut manifest = fs::read(&path).unwrap();
    // The record's checksum, length and kind have reached the disk, but its content has not.
    manifest.extend([1, 2, 3, 4]);
    manifest.extend(1024_u16.to_le_bytes());
    manifest.push(1);
    manifest.extend([0; 1024]);
    fs::write(path, manifest).unwrap();

    server.restart().await;
    assert_eq!(contents(&server.client()).await, before);
}

#[tokio::test]
async fn no_zeroed_sector_of_the_last_two_writes_undoes_an_acknowledged_write() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    // With no tables on level 0, RocksDB writes no merge between the two flushes.
    server.stop().await;
    let mut defragment = Command::new(Program::Stele.path());
    defragment
        .args(["defrag", "--data-dir"])
        .arg(server.data_dir());
    assert!(defragment.output().unwrap().status.success());
    server.restart().await;

    let path = manifest::path_in(&server.data_dir());
    let earlier_write = swap_and_flush(&server, "earlier").await;
    let last_write = swap_and_flush(&server, "last").await;
    server.client().put("only in the log", "value").await;
    let acknowledged = contents(&server.client()).await;
    server.kill();

    let saved = files_in(&server.data_dir());
    let records = manifest::records(&saved[&path]);
    assert_eq!(earlier_write.end, last_write.start);
    assert_eq!(last_write.end, records.len());

    let mut cases = Vec::new();
    for aligned in earlier_write.start..last_write.end {
        for end in RECORD_ENDS {
            let layout = Layout::new(&records, earlier_write.start, aligned, end);
            cases.extend(layout.cases(earlier_write.start, last_write.start));
        }
    }

    let mut refused = 0;
    let tried = Vec::from_iter(cases.iter().step_by(stride()));
    for case in &tried {
        put_back(&server.data_dir(), &saved);
        fs::write(&path, &case.manifest).unwrap();
        server.spawn();
        match server.wait_until_ready().await {
            Ok(()) => {
                let found = contents(&server.client()).await;
                assert!(found == acknowledged, "other data after {}", case.name);
                server.kill();
            }
            Err(log) => {
                assert!(!case.is_tear, "no start after {}: {log}", case.name);
                assert!(log.contains("MANIFEST"), "{}: {log}", case.name);
                assert!(fs::read(&path).unwrap() == case.manifest, "{}", case.name);
                refused += 1;
            }
        }
    }
    println!("{} cases, of which {refused} were refused", tried.len());
}

/// Creates and swaps some keys, and waits for a flush. Returns the numbers of the flush's records.
async fn swap_and_flush(server: &Server, folder: &str) -> Range<usize> {
    let client = server.client();
    let path = manifest::path_in(&server.data_dir());
    let read_records = || manifest::records(&fs::read(&path).unwrap());
    let before = read_records().len();

    let mut revision = 0;
    for number in 0..20 {
        let key = Bytes::from(format!("{folder}/{number:02}"));
        revision = client.put(key.clone(), "pending").await;
        let swap = put_if_unchanged(&key, revision, &"done".into());
        assert!(client.must(swap).await.succeeded);
    }

    // A compaction causes a flush that does not trim the raft log.
    client.compact(revision - 38).await;
    let wait = Wait::until("the member has flushed");
    loop {
        let records = read_records();
        if records.len() > before && manifest::ends_group(&records[records.len() - 1]) {
            return before..records.len();
        }
        wait.again(records.len()).await;
    }
}

/// A manifest in which one record ends at a chosen offset.
struct Layout {
    name: String,
    manifest: Vec<u8>,
    /// For each of the original records, the length of the file before it was written.
    starts: Vec<usize>,
}

struct Case {
    name: String,
    manifest: Vec<u8>,
    /// Whether only the last write has zeros.
    is_tear: bool,
}

impl Layout {
    /// Inserts a record without effect before the record `padded`, so that the later record `aligned`
    /// ends at `end`. If `end` is in the second block, it does not count that block's header.
    fn new(records: &[Vec<u8>], padded: usize, aligned: usize, end: usize) -> Layout {
        let unpadded_end = manifest::encode(&records[..=aligned]).len();
        let padding = manifest::padding_record(end - unpadded_end);

        let mut manifest = Vec::new();
        let mut starts = Vec::new();
        for (number, record) in records.iter().enumerate() {
            if number == padded {
                manifest::append(&mut manifest, &padding);
            }
            starts.push(manifest.len());
            manifest::append(&mut manifest, record);
            if number == aligned && end <= BLOCK_BYTES {
                assert_eq!(manifest.len(), end);
            }
        }
        Layout {
            name: format!("record {aligned} ends at {end}"),
            manifest,
            starts,
        }
    }

    /// Zeroes each sector of two writes, which begin with the records `earlier` and `last`. A sector
    /// that a write shares with the one before it keeps that older content.
    fn cases(&self, earlier: usize, last: usize) -> Vec<Case> {
        let len = self.manifest.len();
        let mut cases = Vec::new();
        for write in [earlier, last] {
            let start = self.starts[write];
            for sector in start / SECTOR_BYTES..len.div_ceil(SECTOR_BYTES) {
                let zeros = start.max(sector * SECTOR_BYTES)..len.min((sector + 1) * SECTOR_BYTES);
                let is_tear = zeros.start >= self.starts[last];
                if is_tear != (write == last) {
                    continue;
                }

                let mut manifest = self.manifest.clone();
                manifest[zeros.clone()].fill(0);
                cases.push(Case {
                    name: format!("zeros in {zeros:?}, where {}", self.name),
                    manifest,
                    is_tear,
                });
            }
        }
        cases
    }
}

/// All files but the disk reserve, which is large and has no content.
fn files_in(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = paths_in(dir).into_iter();
    paths
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect()
}

fn paths_in(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            paths.push(path);
        } else if !path.ends_with("reserve.tmp") {
            paths.extend(paths_in(&path));
        }
    }
    paths
}

/// Overwrites the files in place, because a member is more lenient with a copy of its directory.
fn put_back(dir: &Path, saved: &BTreeMap<PathBuf, Vec<u8>>) {
    for path in paths_in(dir) {
        if !saved.contains_key(&path) {
            fs::remove_file(path).unwrap();
        }
    }
    for (path, content) in saved {
        fs::write(path, content).unwrap();
    }
}
