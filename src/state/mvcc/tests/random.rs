//! Runs random histories and compares every kind of read with the model.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;

use super::model::Model;
use super::{Fixture, all_at, list};
use crate::proto::client::mvccpb::Event;
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::mvccpb::KeyValue;
use crate::proto::space::Quota;
use crate::state::mvcc::writing::sweep::SWEEP_AFTER;
use crate::state::mvcc::{
    CommandPosition, EventKind, EventRun, EventsRequest, HashKv, KeyRange, QuotaError, RangeResult,
    ReadBudget, ReadError, Reads, RevisionEvents, View,
};
use crate::state::storage::{Batch, Column};
use crate::test_settings::share_of;

#[derive(Clone, Debug)]
enum Step {
    /// One command with several changes and a read. It may be rolled back.
    Command {
        changes: Vec<Change>,
        is_rolled_back: bool,
        read: RangeRequest,
    },
    Commit,
    /// Compacts to a point between the compacted and the current revision, then runs
    /// `compaction_step` a few times.
    Compact {
        share: f64,
        steps: usize,
    },
    RemoveMore {
        rows: usize,
    },
    MergeHistory {
        steps: usize,
    },
    Flush,
    SaveIndexes,
    Reopen,
    /// Reopens the store from the files that would be left if the process were killed.
    Crash,
    PinView,
    SetQuota(Bytes),
    /// Reopens without the size indexes, as after a restore or an upgrade.
    DropIndexes,
}

#[derive(Clone, Debug)]
enum Change {
    Put {
        key: Bytes,
        value: Bytes,
        lease: i64,
    },
    Delete {
        key: Bytes,
        range_end: Bytes,
    },
    DeleteKeys(BTreeSet<Bytes>),
}

/// Generates keys with shared prefixes and extreme byte values, from a set so small that keys often
/// repeat.
fn any_key() -> impl Strategy<Value = Bytes> {
    let byte = prop::sample::select(vec![0u8, 1, b'a', b'b', 0xff]);
    let any = prop::collection::vec(byte, 1..4).prop_map(Bytes::from);
    // One key is frequent, so that a command can change it several times.
    prop_oneof![1 => Just(Bytes::from_static(b"a")), 4 => any]
}

fn any_range_end() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        3 => Just(Bytes::new()),
        2 => Just(Bytes::from_static(b"\0")),
        4 => any_key(),
    ]
}

fn any_change() -> impl Strategy<Value = Change> {
    let value = prop::collection::vec(b'x'..b'z', 0..20).prop_map(Bytes::from);
    prop_oneof![
        5 => (any_key(), value, 0..3i64).prop_map(|(key, value, lease)| Change::Put { key, value, lease }),
        1 => (any_key(), Just(Bytes::new())).prop_map(|(key, range_end)| Change::Delete { key, range_end }),
        1 => (any_key(), any_key()).prop_map(|(key, range_end)| Change::Delete { key, range_end }),
        1 => prop::collection::btree_set(any_key(), 0..12).prop_map(Change::DeleteKeys),
    ]
}

/// Generates range requests. Their revisions are small, so that they are likely to exist.
fn any_request() -> impl Strategy<Value = RangeRequest> {
    let bound = || prop_oneof![4 => Just(0i64), 1 => 1..40i64];
    (
        (any_key(), any_range_end(), 0..8i64, -1..45i64),
        (0..3i32, 0..5i32, any::<bool>(), prop::bool::weighted(0.1)),
        (bound(), bound(), bound(), bound()),
    )
        .prop_map(
            |(
                (key, range_end, limit, revision),
                (order, target, keys_only, count_only),
                bounds,
            )| {
                RangeRequest {
                    key,
                    range_end,
                    limit,
                    revision,
                    sort_order: order,
                    sort_target: target,
                    serializable: false,
                    keys_only,
                    count_only,
                    min_mod_revision: bounds.0,
                    max_mod_revision: bounds.1,
                    min_create_revision: bounds.2,
                    max_create_revision: bounds.3,
                }
            },
        )
}

fn any_step() -> impl Strategy<Value = Step> {
    let command = (
        prop::collection::vec(any_change(), 0..6),
        prop::bool::weighted(0.15),
        any_request(),
    )
        .prop_map(|(changes, is_rolled_back, read)| Step::Command {
            changes,
            is_rolled_back,
            read,
        });
    prop_oneof![
        20 => command,
        8 => Just(Step::Commit),
        2 => (0.0..1.2, 0..4usize).prop_map(|(share, steps)| Step::Compact { share, steps }),
        2 => (1..5usize).prop_map(|rows| Step::RemoveMore { rows }),
        4 => (1..12usize).prop_map(|steps| Step::MergeHistory { steps }),
        1 => Just(Step::Flush),
        1 => Just(Step::SaveIndexes),
        1 => Just(Step::Reopen),
        1 => Just(Step::Crash),
        1 => Just(Step::PinView),
        2 => any_key().prop_map(|key| Step::SetQuota(key.slice(1..))),
        1 => Just(Step::DropIndexes),
    ]
}

/// The store and the model side by side.
struct Pair {
    fixture: Option<Fixture>,
    model: Model,
    /// The model as of the last commit. Readers must see this state.
    committed: Model,
    /// The model as of each commit, keyed by applied index.
    commits: BTreeMap<u64, Model>,
    views: Vec<(View, Model)>,
    /// What staged commands have read. It must be readable again after their commit.
    command_reads: Vec<(CommandPosition, RangeRequest, RangeResult)>,
}

impl Pair {
    fn new(large_value_bytes: usize) -> Pair {
        let model = Model::new();
        Pair {
            fixture: Some(Fixture::with(large_value_bytes)),
            committed: model.clone(),
            commits: BTreeMap::from([(0, model.clone())]),
            model,
            views: Vec::new(),
            command_reads: Vec::new(),
        }
    }

    fn fixture(&mut self) -> &mut Fixture {
        self.fixture.as_mut().expect("open")
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Command {
                changes,
                is_rolled_back,
                read,
            } => self.command(changes, *is_rolled_back, read),
            Step::Commit => self.commit(),
            Step::Compact { share, steps } => self.compact(*share, *steps),
            Step::RemoveMore { rows } => {
                self.fixture().writer.compaction_step(*rows).unwrap();
            }
            Step::MergeHistory { steps } => {
                (0..*steps).for_each(|_| self.fixture().writer.merge_step(3).unwrap());
            }
            Step::Flush => self.fixture().engine.flush().unwrap(),
            Step::SaveIndexes => self.fixture().writer.prepare_close().unwrap(),
            Step::Reopen => {
                self.commit();
                self.check_views();
                let fixture = self.fixture.take().expect("open").reopen();
                self.fixture = Some(fixture);
            }
            Step::SetQuota(prefix) => {
                self.commit();
                let writer = &mut self.fixture().writer;
                if writer.remove_quota(prefix).is_err() {
                    let quota = Quota {
                        prefix: prefix.clone(),
                        ..Quota::default()
                    };
                    let outcome = writer.set_quota(&quota).unwrap();
                    assert!(matches!(outcome, Ok(()) | Err(QuotaError::TooMany)));
                }
            }
            Step::DropIndexes => {
                self.commit();
                let mut batch = Batch::new();
                batch.delete(Column::Meta, b"history");
                batch.delete(Column::Meta, b"sizes");
                self.fixture().engine.write(batch).unwrap();
                self.step(&Step::Reopen);
            }
            Step::Crash => self.crash(),
            Step::PinView => {
                let view = self.fixture().store.view().unwrap();
                self.views.push((view, self.committed.clone()));
            }
        }
    }

    fn command(&mut self, changes: &[Change], is_rolled_back: bool, read: &RangeRequest) {
        let mut model = self.model.clone();
        let main = model.revision + 1;
        let mut reads = Vec::new();
        let committed = self.committed.clone();
        let writer = &mut self.fixture.as_mut().expect("open").writer;
        let is_clean = writer.is_clean();
        let staged_bytes = writer.staged_bytes();
        let mut staged = writer.begin();
        let mut count = 0;
        for change in changes {
            match change {
                Change::Put { key, value, lease } => {
                    let expected = model.get(key, main).cloned();
                    if *lease == 1 {
                        // Read the key before changing it, as a transaction's compare does.
                        assert_eq!(staged.get(key).unwrap(), expected);
                    }
                    let previous = staged.put(key.clone(), value.clone(), *lease).unwrap();
                    let decode =
                        |previous| KeyValue::decode(staged.encoded(&previous).unwrap()).unwrap();
                    assert_eq!(previous.map(decode), expected);
                    model.put(main, key, value, *lease);
                    assert_eq!(staged.get(key).unwrap().as_ref(), model.get(key, main));
                    count += 1;
                }
                Change::Delete { key, range_end } => {
                    let expected = model.delete_range(main, key, range_end);
                    let mut previous = Vec::new();
                    let deleted = staged
                        .delete_range(key, range_end, |pair| previous.push(pair))
                        .unwrap();
                    assert_eq!(deleted as usize, expected.len());
                    let leases = previous.iter().map(|previous| previous.lease);
                    assert!(leases.eq(expected.iter().map(|expected| expected.lease)));
                    let encoded = previous.iter().map(|pair| staged.encoded(pair).unwrap());
                    let decoded = encoded.map(|record| KeyValue::decode(record).unwrap());
                    assert_eq!(decoded.collect::<Vec<_>>(), expected);
                    count += expected.len();
                }
                Change::DeleteKeys(keys) => {
                    staged.delete_keys(keys.clone()).unwrap();
                    for key in keys {
                        count += model.delete_range(main, key, &[]).len();
                    }
                }
            }
            // The current state includes the command's changes.
            let shown = if count > 0 { main } else { main - 1 };
            assert_eq!(staged.revision(), shown);
            let read = RangeRequest {
                revision: 0,
                ..read.clone()
            };
            assert_eq!(staged.range(&read), model.range(&read, shown), "{read:?}");
            check_scan(&staged, &model, &read, main);
            for read in [read, all_at(0)] {
                let expected = model.range(&read, shown).unwrap();
                let within = staged.range_within(&read, &mut ReadBudget::default());
                if let Some(got) = within.unwrap() {
                    assert_eq!((got.count, got.more), (expected.count, expected.more));
                    assert_eq!(got.kvs.len(), expected.kvs.len());
                }
                reads.push((staged.position(), read, expected));
            }
        }
        // Reads at old revisions do not include the command's changes.
        if is_clean && read.revision > 0 {
            let expected = committed.range(read, committed.revision);
            let got = staged.range(read).map(|got| {
                assert_eq!(got.revision, staged.revision());
                RangeResult {
                    revision: committed.revision,
                    ..got
                }
            });
            assert_eq!(got, expected);
        }
        if is_rolled_back {
            drop(staged);
            assert_eq!(writer.staged_bytes(), staged_bytes);
            assert_eq!(writer.is_clean(), is_clean);
        } else {
            assert_eq!(staged.has_changed(), count > 0);
            staged.finish();
            self.command_reads.extend(reads);
            if count > 0 {
                model.revision = main;
                self.model = model;
            }
        }
        assert_eq!(writer.revision(), self.model.revision);
    }

    fn commit(&mut self) {
        let writer = &mut self.fixture.as_mut().expect("open").writer;
        let index = writer.last_applied().index;
        let events = writer.commit(index + 1, 3).unwrap();
        assert!(writer.is_clean() && writer.staged_bytes() == 0);
        assert_eq!(writer.last_applied(), (index + 1, 3).into());
        let view = self.fixture().store.view_with_history().unwrap();
        for (position, request, expected) in self.command_reads.drain(..) {
            let go_on = &mut |_| ControlFlow::Continue(());
            let (mut got, unread) = view.range_at(position, &request, go_on).unwrap();
            got.kvs = unread.read_all().unwrap();
            got.revision = expected.revision;
            assert_eq!(got, expected, "{request:?} at {position:?}");
        }
        check_events(
            &events,
            &self.model,
            self.committed.revision + 1,
            true,
            true,
        );
        self.committed = self.model.clone();
        self.commits.insert(index + 1, self.model.clone());
    }

    /// After a crash, all columns must reflect the same commit, and include everything flushed.
    fn crash(&mut self) {
        self.check_views();
        self.command_reads.clear();
        let fixture = self.fixture.take().expect("open").crash();
        let index = fixture.writer.last_applied().index;
        self.model = self.commits[&index].clone();
        self.committed = self.model.clone();
        self.fixture = Some(fixture);
    }

    fn compact(&mut self, share: f64, steps: usize) {
        self.commit();
        let (compacted, revision) = (self.model.compacted_revision, self.model.revision);
        let target = compacted + ((revision - compacted) as f64 * share) as i64;
        let result = self.fixture().writer.compact(target);
        if target > revision {
            assert_eq!(result, Err(ReadError::FutureRevision));
        } else if target <= compacted {
            assert_eq!(result, Err(ReadError::Compacted));
        } else {
            result.unwrap();
            self.model.compacted_revision = target;
            self.commit();
            for _ in 0..steps {
                self.fixture().writer.compaction_step(2).unwrap();
            }
        }
    }

    /// Compares every kind of read with the model.
    fn check(&mut self, requests: &[RangeRequest]) {
        self.commit();
        self.check_views();
        let model = self.model.clone();
        let store = self.fixture().store.clone();
        assert_eq!(store.revision(), model.revision);
        assert_eq!(store.compacted_revision(), model.compacted_revision);
        assert_eq!(
            store.keys_total() as usize,
            model.live(b"\0", b"\0", model.revision).len()
        );
        for revision in -1..=model.revision + 1 {
            for request in [all_at(revision), list("\0", "\0", revision, 2)] {
                let expected = model.range(&request, model.revision);
                assert_eq!(store.range(&request), expected, "at {revision}");
            }
        }
        let view = store.view().unwrap();
        for request in requests {
            let expected = model.range(request, model.revision);
            assert_eq!(store.range(request), expected, "{request:?}");
            assert_eq!(view.range(request), expected, "{request:?}");
            check_scan(&view, &model, request, model.revision);
        }
        self.check_log(&model);
        self.check_hash(&model);
        assert_eq!(store.check().problems, []);
    }

    fn check_log(&mut self, model: &Model) {
        let store = &self.fixture().store;
        for from in model.compacted_revision..=model.revision + 1 {
            for (max_revisions, max_bytes) in [(1, usize::MAX), (3, 100), (usize::MAX, usize::MAX)]
            {
                let mut revisions = Vec::new();
                let mut next = from;
                while next <= model.revision {
                    let page = store
                        .events(&EventsRequest::all(next, max_revisions, max_bytes))
                        .unwrap();
                    assert_eq!(page.store_revision, model.revision);
                    assert!(page.revisions.len() <= max_revisions);
                    assert!(page.next_revision > next || page.next_revision > model.revision);
                    next = page.next_revision;
                    revisions.extend(page.revisions);
                }
                check_events(&revisions, model, from, false, false);
            }
        }
        let view = store.view().unwrap();
        for (revision, events) in model.events(model.compacted_revision) {
            let expected: Vec<_> = events
                .iter()
                .map(|(_, event)| event.encode_to_vec())
                .collect();
            let run = EventRun::whole(revision);
            let mut lens = Vec::new();
            let rows = view.event_rows();
            rows.scan(&run, true, &mut |event| lens.push(event.len))
                .unwrap();
            assert!(expected.iter().map(Vec::len).eq(lens));
            assert_eq!(rows.read(&[run], true, usize::MAX).unwrap(), expected);
        }
        let refused = store
            .events(&EventsRequest::all(model.compacted_revision - 1, 10, 1000))
            .unwrap_err();
        assert_eq!(refused, ReadError::Compacted);
    }

    fn check_hash(&mut self, model: &Model) {
        let store = &self.fixture().store;
        for revision in 1..=model.revision + 1 {
            let expected = if revision > model.revision {
                Err(ReadError::FutureRevision)
            } else if revision < model.compacted_revision {
                Err(ReadError::Compacted)
            } else {
                Ok(HashKv {
                    hash: model.hash_kv(revision),
                    compact_revision: model.compacted_revision,
                    hash_revision: revision,
                    revision: model.revision,
                })
            };
            assert_eq!(store.hash_kv(revision), expected);
        }
    }

    /// Each view must still show the state from when it was created.
    fn check_views(&mut self) {
        let compacted = self.committed.compacted_revision;
        for (view, model) in self.views.drain(..) {
            for revision in 0..=model.revision {
                let request = list("\0", "\0", revision, 3);
                let expected = model.range(&request, model.revision);
                match view.range(&request) {
                    // A later compaction has dropped the log that this read needs.
                    Err(ReadError::Compacted) if revision > 0 => assert!(revision < compacted),
                    got => assert_eq!(got, expected),
                }
            }
        }
    }
}

fn check_scan(reads: &impl Reads, model: &Model, request: &RangeRequest, revision: i64) {
    let expected = model.live(&request.key, &request.range_end, revision);
    let mut visited = Vec::new();
    let stop_after = request.limit as usize + 1;
    let mut visit = |kv: &KeyValue| {
        visited.push(kv.clone());
        if visited.len() == stop_after {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    reads
        .scan(&request.key, &request.range_end, true, &mut visit)
        .unwrap();
    assert_eq!(visited, expected[..expected.len().min(stop_after)]);
    let mut rest = expected.iter();
    let mut visit = |kv: &KeyValue| {
        let expected = rest.next().expect("both scans visit the same keys");
        let value = kv.value.clone();
        assert!(value.is_empty() || value == expected.value);
        let with_value = KeyValue {
            value: expected.value.clone(),
            ..kv.clone()
        };
        assert_eq!(&with_value, expected);
        ControlFlow::Continue(())
    };
    reads
        .scan(&request.key, &request.range_end, false, &mut visit)
        .unwrap();
}

fn check_events(
    revisions: &[RevisionEvents],
    model: &Model,
    from: i64,
    may_lack_prev: bool,
    may_be_in_log: bool,
) {
    let expected = model.events(from);
    assert!(
        revisions
            .iter()
            .map(|events| events.revision)
            .eq(expected.keys().copied())
    );
    for (got, expected) in revisions.iter().zip(expected.values()) {
        if let Some(changed) = &got.in_log {
            assert!(may_be_in_log && got.events.is_empty() && expected.len() > SWEEP_AFTER);
            for kv in expected.iter().flat_map(|(_, event)| &event.kv) {
                assert!(changed.overlaps(&KeyRange::new(&kv.key, b"")));
            }
            continue;
        }
        assert_eq!(got.events.len(), expected.len());
        for (got, (kind, event)) in got.events.iter().zip(expected) {
            assert_eq!(got.kind, *kind);
            let kv = event.kv.as_ref().expect("every event has one");
            assert_eq!(got.key, kv.key);
            let without_prev = Event {
                prev_kv: None,
                ..event.clone()
            };
            if got.lacks_prev {
                assert!(may_lack_prev && event.prev_kv.is_some());
                assert_eq!(Event::decode(got.with_prev()).unwrap(), without_prev);
            } else {
                assert_eq!(&Event::decode(got.with_prev()).unwrap(), event);
            }
            assert_eq!(Event::decode(got.without_prev()).unwrap(), without_prev);
            assert_eq!(*kind == EventKind::Delete, kv.version == 0);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: share_of(96), max_shrink_iters: 400, ..ProptestConfig::default() })]

    #[test]
    fn every_read_agrees_with_the_model(
        steps in prop::collection::vec(any_step(), 1..60),
        requests in prop::collection::vec(any_request(), 40),
        large_value_bytes in prop::sample::select(vec![0, 8, usize::MAX]),
    ) {
        let mut pair = Pair::new(large_value_bytes);
        for step in &steps {
            pair.step(step);
            super::sizes::check(&pair.fixture().store.clone(), &pair.committed);
        }
        pair.check(&requests);
        // Check again after finishing the compaction and reopening the store.
        while pair.fixture().writer.compaction_step(3).unwrap() {}
        pair.step(&Step::Flush);
        pair.step(&Step::Reopen);
        pair.check(&requests);
    }
}
