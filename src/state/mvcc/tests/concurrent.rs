//! Concurrent reads and writes: every result must belong to one revision.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;

use super::{Fixture, bytes, get, list};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::{EventsRequest, ReadError, Reads, Store};
use crate::state::storage::{Engine, Settings};

/// The writer keeps an invariant that depends on the revision alone: there are [`keys_at`] keys,
/// all with the value [`value_at`], and the key `even` exists at even revisions only.
const RING: i64 = 40;

fn keys_at(revision: i64) -> i64 {
    RING - revision % 7
}

fn value_at(revision: i64) -> Bytes {
    bytes(&format!("value of {revision}"))
}

fn write_revision(fixture: &mut Fixture, revision: i64) {
    let mut staged = fixture.writer.begin();
    staged.delete_range(b"key/", b"key0", |_| ()).unwrap();
    for n in 0..keys_at(revision) {
        staged
            .put(bytes(&format!("key/{n:03}")), value_at(revision), 0)
            .unwrap();
    }
    if revision % 2 == 0 {
        staged.put(bytes("even"), value_at(revision), 0).unwrap();
    } else {
        staged.delete_range(b"even", b"", |_| ()).unwrap();
    }
    assert_eq!(staged.revision(), revision);
    staged.finish();
}

fn ring(limit: i64) -> RangeRequest {
    list("key/", "key0", 0, limit)
}

/// Checks a list of the keys under `key/` against the writer's invariant at `revision`.
fn check_ring(result: &crate::state::mvcc::RangeResult, limit: usize, revision: i64) {
    assert_eq!(result.count, keys_at(revision), "count at {revision}");
    assert_eq!(result.kvs.len(), limit.min(result.count as usize));
    for kv in &result.kvs {
        let kv = KeyValue::decode(kv.clone()).unwrap();
        assert_eq!(kv.value, value_at(revision));
    }
}

fn read_once(store: &Store, round: i64) {
    let request = match round % 3 {
        0 => ring(0),
        1 => ring(3),
        _ => RangeRequest {
            count_only: true,
            ..ring(0)
        },
    };
    let limit = [usize::MAX, 3, 0][(round % 3) as usize];
    let now = store.range(&request).unwrap();
    check_ring(&now, limit, now.revision);

    let even = store.range(&get("even")).unwrap();
    assert_eq!(
        even.count,
        i64::from(even.revision % 2 == 0),
        "even at {}",
        even.revision
    );

    let past = RangeRequest {
        revision: (now.revision - round % 12).max(2),
        ..request
    };
    match store.range(&past) {
        Ok(result) => check_ring(&result, limit, past.revision),
        Err(error) => assert_eq!(error, ReadError::Compacted),
    }

    let view = store.view().unwrap();
    for limit in [usize::MAX, 2] {
        let request = ring(limit as i64);
        check_ring(&view.range(&request).unwrap(), limit, view.revision());
    }

    match store.events(&EventsRequest::all(now.revision - 2, 2, usize::MAX)) {
        Ok(page) => assert!(
            page.revisions
                .iter()
                .map(|events| events.revision)
                .is_sorted()
        ),
        Err(error) => assert_eq!(error, ReadError::Compacted),
    }
    if round % 20 == 0 {
        let hash = store.hash_kv(0).unwrap();
        assert_eq!(hash.hash_revision, hash.revision);
    }
}

/// Reads in a loop, and checks that the revision never decreases.
fn read_until(store: &Store, is_done: &AtomicBool) {
    let (mut round, mut last) = (0, 0);
    while !is_done.load(Ordering::Relaxed) {
        read_once(store, round);
        let revision = store.revision();
        assert!(revision >= last, "the revision never goes back");
        (last, round) = (revision, round + 1);
    }
    assert!(round > 0);
}

/// A get and a view could disagree, because a view reads RocksDB and a get reads the key cache.
#[test]
fn a_get_is_never_older_than_an_earlier_view() {
    let mut fixture = Fixture::new();
    fixture.put("unchanged", "");
    fixture.put("z", "");
    let store = fixture.store.clone();
    let writing = thread::spawn(move || {
        for _ in 0..200 {
            let mut staged = fixture.writer.begin();
            staged.put(bytes("z"), Bytes::new(), 0).unwrap();
            // These keys are too large for the cache. Their purpose is to slow down the commit.
            for key in 0..20 {
                let key = format!("{key:0500}").into();
                staged.put(key, Bytes::new(), 0).unwrap();
            }
            staged.finish();
            fixture.commit();
        }
        fixture
    });
    for round in (0_u64..).take_while(|_| !writing.is_finished()) {
        let seen = match round % 2 {
            0 => store.view().unwrap().revision(),
            // HashKV and snapshot exports read through `changes`.
            _ => store.changes().unwrap().revision(),
        };
        assert!(store.revision() >= seen);
        assert!(store.range(&get("unchanged")).unwrap().revision >= seen);
        let result = store.range(&get("z")).unwrap();
        let kv = KeyValue::decode(result.kvs[0].clone()).unwrap();
        assert!(kv.mod_revision >= seen, "{kv:?} after revision {seen}");
        assert_eq!(kv.mod_revision, result.revision);
    }
    drop(store);
    writing.join().unwrap();
}

#[test]
fn readers_see_whole_revisions_while_a_writer_writes_and_compacts() {
    read_while_writing(Fixture::new(), 8);
}

/// Replaced values are compacted at once, even while they are being read.
#[test]
fn readers_see_large_values_that_are_overwritten_and_compacted_meanwhile() {
    read_while_writing(Fixture::with(0), 0);
}

fn read_while_writing(mut fixture: Fixture, kept_revisions: i64) {
    write_revision(&mut fixture, 2);
    fixture.commit();
    let is_done = AtomicBool::new(false);
    let deadline = Instant::now() + Duration::from_secs(3);
    thread::scope(|scope| {
        for _ in 0..3 {
            let (store, is_done) = (fixture.store.clone(), &is_done);
            scope.spawn(move || read_until(&store, is_done));
        }
        let mut revision = 2;
        while Instant::now() < deadline {
            for _ in 0..1 + revision % 4 {
                revision += 1;
                write_revision(&mut fixture, revision);
            }
            fixture.commit();
            if revision % 5 == 0 && revision > 8 {
                fixture.compact(revision - kept_revisions);
            }
            if revision % 11 == 0 {
                fixture.engine.flush().unwrap();
            }
        }
        is_done.store(true, Ordering::Relaxed);
    });
    let revision = fixture.store.revision();
    assert_eq!(
        fixture.store.keys_total(),
        keys_at(revision) + i64::from(revision % 2 == 0)
    );
}

/// Repeatedly installs a snapshot that is a few revisions ahead of the store, and then writes more
/// revisions.
#[test]
fn readers_see_one_state_or_the_other_while_one_is_installed() {
    // The two stores have different thresholds for large values.
    let mut source = Fixture::with(0);
    write_revision(&mut source, 2);
    source.commit();
    let root = super::temp_dir();
    let engine = Engine::open(&root.path().join("state"), &Settings::default()).unwrap();
    let engine = Arc::new(engine);
    let (store, writer) = Store::open(engine.clone()).unwrap();
    let mut target = Fixture {
        engine,
        store,
        writer,
        large_value_bytes: 0,
        dir: root,
    };
    write_revision(&mut target, 2);
    target.commit();
    // This view must show the same state after all the snapshots are installed.
    let view = target.store.view().unwrap();
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..2 {
            let (store, is_done) = (target.store.clone(), &is_done);
            scope.spawn(move || read_until(&store, is_done));
        }
        let mut revision = 2;
        for round in 0..8 {
            for _ in 0..17 {
                revision += 1;
                write_revision(&mut source, revision);
                source.commit();
            }
            if round % 3 == 1 {
                // This drops some or all of the revisions that the target still has in its log.
                source.compact(revision - 5 * round);
            }
            let incoming = target.dir.path().join("incoming");
            source.engine.checkpoint(&incoming).unwrap();
            let next = target.engine.open_next(&incoming).unwrap();
            target.writer.switch(next).unwrap();
            assert_eq!(target.writer.last_applied(), source.writer.last_applied());
            for _ in 0..5 {
                revision += 1;
                for each in [&mut source, &mut target] {
                    write_revision(each, revision);
                    each.commit();
                }
            }
            let hash = |fixture: &Fixture| fixture.store.hash_kv(0).unwrap();
            assert_eq!(hash(&target), hash(&source));
            assert_eq!(
                target.store.compacted_revision(),
                source.store.compacted_revision()
            );
            assert_eq!(target.store.keys_total(), source.store.keys_total());
        }
        is_done.store(true, Ordering::Relaxed);
    });
    check_ring(&view.range(&ring(0)).unwrap(), usize::MAX, 2);
    assert_eq!(view.revision(), 2);
    drop(view);
    target.engine.flush().unwrap();
    drop((target.engine, target.store, target.writer));
    let engine = Engine::open(&target.dir.path().join("state"), &Settings::default()).unwrap();
    let (store, _writer) = Store::open(Arc::new(engine)).unwrap();
    assert_eq!(store.hash_kv(0).unwrap(), source.store.hash_kv(0).unwrap());
}
