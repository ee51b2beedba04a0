//! Measures three calls whose cost must not grow with the history: a get of a key's first version,
//! `HashKV` after a compaction, and a snapshot after a compaction.

use bytes::Bytes;
use stele::proto::etcdserverpb::{
    CompactionRequest, HashKvRequest, HashKvResponse, PutRequest, RangeRequest,
};
use tokio::task::JoinSet;

use crate::measure::{Client, Sample, repeat};
use crate::target::Target;
use crate::wire::{Wire, decode_record, revision};
use crate::workloads::saving;

/// This key is not part of the data set.
const HOT_KEY: Bytes = Bytes::from_static(b"/registry/leases/hot");

/// Enough clients for large group commits.
const WRITERS: usize = 1000;

/// The number of gets is fixed, because one slow get can take longer than a whole round.
const GETS: usize = 10;

fn put_hot_key() -> PutRequest {
    PutRequest {
        key: HOT_KEY,
        value: "value".into(),
        ..PutRequest::default()
    }
}

/// Puts one key repeatedly until its version is at least `versions`. Returns a request that reads
/// the key's first version.
pub async fn fill_hot_key(target: &Target, versions: usize) -> RangeRequest {
    let mut wire = target.wire();
    wire.put(put_hot_key()).await;
    let get = RangeRequest {
        key: HOT_KEY,
        ..RangeRequest::default()
    };
    let record = decode_record(&wire.range(get.clone()).await.kvs[0]);
    let missing = versions.saturating_sub(record.version as usize);
    let mut writers = JoinSet::new();
    for mut wire in target.lean_wires(WRITERS) {
        writers.spawn(async move {
            for _ in 0..missing.div_ceil(WRITERS) {
                wire.put(put_hot_key()).await;
            }
        });
    }
    writers.join_all().await;
    RangeRequest {
        revision: record.create_revision,
        ..get
    }
}

pub async fn get_first_version(target: &Target, versions: usize) -> Sample {
    let get = fill_hot_key(target, versions).await;
    repeat(FirstVersion(target.wire(), get), GETS, target.processes()).await
}

struct FirstVersion(Wire, RangeRequest);

impl Client for FirstVersion {
    async fn operation(&mut self) {
        let response = self.0.range(self.1.clone()).await;
        assert_eq!(decode_record(&response.kvs[0]).version, 1);
    }
}

/// A call that reads the whole store.
#[derive(Clone, Copy, Debug)]
pub enum Scan {
    HashKv,
    Snapshot,
}

/// Measures one scan. The first call for a target compacts the whole history beforehand.
pub async fn scan_after_compaction(target: &mut Target, scan: Scan) -> Sample {
    let mut wire = target.wire();
    if !std::mem::replace(&mut target.is_compacted, true) {
        let revision = revision(wire.put(put_hot_key()).await.header.as_ref());
        wire.compact(CompactionRequest {
            revision,
            physical: true,
        })
        .await;
    }
    // Create a new revision to hash. For the compacted revision, etcd would return a cached hash.
    wire.put(put_hot_key()).await;
    target.wait_until_idle().await;
    repeat(Scanner(wire, scan), 1, target.processes()).await
}

struct Scanner(Wire, Scan);

impl Client for Scanner {
    async fn operation(&mut self) {
        match self.1 {
            Scan::HashKv => {
                let path = "/etcdserverpb.Maintenance/HashKV";
                let hash: HashKvResponse = self.0.unary(path, HashKvRequest::default()).await;
                assert!(hash.compact_revision > 0, "the store is compacted");
            }
            Scan::Snapshot => _ = saving::download(&mut self.0).await,
        }
    }
}
