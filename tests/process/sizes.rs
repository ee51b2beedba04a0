//! Applies random commands to a state machine with the production limits, not the small ones of
//! unit tests. Compares the sizes of random prefixes with a full scan. Between rounds of commands,
//! the state is compacted, reopened, or transferred to another member.
//!
//! `STELE_SIZES_KEYS=10000000` runs the test at full size. The test prints how long the queries
//! take.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use rand::Rng as _;
use rand::rngs::StdRng;
use stele::internals::machine::{Body, Command, Machine};
use stele::internals::mvcc::{FoundChange, ReadError, Reads as _, Store, prefix_range};
use stele::internals::proto::etcdserverpb::request_op::Request;
use stele::internals::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RequestOp, TxnRequest,
};
use stele::internals::proto::space::Usage;
use stele::internals::storage::{Engine, Settings};

use crate::support::settings::{random, seed, setting};

const LEASE: i64 = 7;

struct Member {
    machine: Machine,
    store: Store,
    engine: Arc<Engine>,
}

impl Member {
    fn open(dir: &Path) -> Member {
        let engine = Arc::new(Engine::open(dir, &Settings::default()).unwrap());
        let (machine, store) = Machine::open(engine.clone()).unwrap();
        Member {
            machine,
            store,
            engine,
        }
    }

    fn apply(&mut self, request: impl Into<Body>) {
        let index = self.machine.last_applied().index + 1;
        let body = Some(request.into());
        let command = Command { header: None, body };
        self.machine.apply(index, 1, &command).unwrap().unwrap();
        if index.is_multiple_of(16) {
            self.machine.commit().unwrap();
            self.machine.compaction_step().unwrap();
            self.machine.merge_step().unwrap();
        }
    }

    fn put_all(&mut self, puts: impl Iterator<Item = PutRequest>) {
        let op = |put| RequestOp {
            request: Some(Request::RequestPut(put)),
        };
        self.apply(TxnRequest {
            success: puts.map(op).collect(),
            ..TxnRequest::default()
        });
    }

    fn delete_prefix(&mut self, prefix: &[u8]) {
        let (key, range_end) = prefix_range(prefix);
        self.apply(DeleteRangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            prev_kv: false,
        });
    }

    fn change_at_random(&mut self, random: &mut StdRng, keys: u32, commands: u32) {
        self.apply(LeaseGrantRequest { id: LEASE, ttl: 60 });
        for _ in 0..commands {
            let number = random.random_range(0..keys);
            match random.random_range(0..100) {
                0 => self.delete_prefix(key(number).split_last().unwrap().1),
                1..3 => self.apply(put(random, number, LEASE)),
                3..13 => self.put_all((number..number + 10).map(|each| put(random, each, 0))),
                // Put one of three hot keys, so that they get many versions.
                13..33 => self.apply(put(random, number % 3, 0)),
                _ => self.apply(put(random, number, 0)),
            }
        }
        self.apply(LeaseRevokeRequest { id: LEASE });
    }

    /// Computes the usage of each prefix from all live keys and all stored versions.
    fn scan(&self, prefixes: impl Iterator<Item = Vec<u8>>) -> BTreeMap<Vec<u8>, Usage> {
        let mut usages: BTreeMap<_, _> = prefixes.map(|it| (it, Usage::default())).collect();
        let mut add = |key: &[u8], value: &[u8], live: i64, old: i64| {
            let bytes = (key.len() + value.len()) as i64;
            for len in 0..=key.len() {
                if let Some(usage) = usages.get_mut(&key[..len]) {
                    usage.keys += live;
                    usage.bytes += live * bytes;
                    usage.history_versions += old;
                    usage.history_bytes += old * bytes;
                }
            }
        };
        let compacted = self.store.compacted_revision();
        let visited = self.store.changes().unwrap().visit(|change| {
            let found = FoundChange::parse(change.key().as_ref(), change.record).unwrap();
            // Do not count tombstones at the compacted revision. The store keeps them only for
            // watches.
            if !change.is_tombstone || change.main > compacted {
                add(found.user_key, found.value, 0, 1);
            }
            Ok::<(), ReadError>(())
        });
        let view = self.store.view().unwrap();
        let scanned = view.scan(b"\0", b"\0", true, &mut |kv| {
            add(&kv.key, &kv.value, 1, -1);
            ControlFlow::Continue(())
        });
        visited.and(scanned).unwrap();
        usages
    }

    fn check(&self, random: &mut StdRng, keys: u32) {
        let prefixes = (0..500).map(|_| {
            let key = key(random.random_range(0..keys));
            key[..random.random_range(0..=key.len())].to_vec()
        });
        let mut times = Vec::new();
        for (prefix, expected) in self.scan(prefixes.chain([key(0)])) {
            let start = Instant::now();
            let usage = self.store.usage(&prefix).unwrap();
            times.push(start.elapsed());
            assert_eq!(usage, expected, "{}", prefix.escape_ascii());
        }
        times.sort();
        let [median, p99, max] = [50, 99, 100].map(|part| times[(times.len() - 1) * part / 100]);
        let total = self.store.usage(b"").unwrap();
        println!("median {median:.0?}, p99 {p99:.0?}, max {max:.0?} with {total:?}");
    }
}

/// Builds a key with three levels. A top-level prefix has 20,000 keys, so deleting it is large
/// enough to need a sweep (see the terms in ARCHITECTURE.md).
fn key(number: u32) -> Vec<u8> {
    let (top, middle, last) = (number / 20_000, number % 20_000 / 100, number % 100);
    format!("/{top:03}/{middle:03}/{last:02}").into_bytes()
}

fn put(random: &mut StdRng, number: u32, lease: i64) -> PutRequest {
    let max_len = if random.random_bool(0.005) { 3000 } else { 40 };
    PutRequest {
        key: key(number).into(),
        value: vec![b'v'; random.random_range(0..max_len)].into(),
        lease,
        ..PutRequest::default()
    }
}

#[test]
fn sizes_equal_a_full_scan() {
    let keys = setting("STELE_SIZES_KEYS", 25_000_u32);
    let commands = (keys / 100).max(10_000);
    let seed = seed("STELE_SIZES_SEED");
    println!("STELE_SIZES_SEED={seed}");
    let (random, dir) = (&mut random(seed), tempfile::tempdir().unwrap());
    let mut path = dir.path().join("first");
    let mut member = Member::open(&path);
    for first in (0..keys).step_by(100) {
        member.put_all((first..first + 100).map(|number| put(random, number, 0)));
    }
    for round in 0..3 {
        let first = member.store.revision();
        member.change_at_random(random, keys, commands);
        if round == 1 {
            let revision = random.random_range(first..member.store.revision());
            let physical = false;
            member.apply(CompactionRequest { revision, physical });
            member.delete_prefix(&key(random.random_range(0..keys / 2))[..5]);
        }
        member.machine.commit().unwrap();
        if round == 0 {
            member.engine.flush().unwrap();
            drop(member);
            member = Member::open(&path);
        } else if round == 2 {
            let copy = dir.path().join("copy");
            let applied = member.machine.last_applied();
            member.engine.checkpoint(&copy).unwrap();
            path = dir.path().join(round.to_string());
            member = Member::open(&path);
            member.machine.install_snapshot(&copy, applied).unwrap();
        }
        member.check(random, keys);
    }
}
