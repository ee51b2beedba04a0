//! Fixed cases that the test scripts cannot check through the API. The ids refer to behaviour.md.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::{Fixture, all_at, list, put};
use crate::proto::client::mvccpb;
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::etcdserverpb::range_request::SortOrder;
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::{Event, EventKind, EventsRequest, ReadError, Reads};
use crate::state::storage::{Column, Lookup as _, MetaRows as _};

fn decode(kv: &Bytes) -> KeyValue {
    KeyValue::decode(kv.clone()).unwrap()
}

#[test]
fn a_range_that_the_caller_stops_has_no_records() {
    for large_value_bytes in [0, usize::MAX] {
        let mut fixture = Fixture::with(large_value_bytes);
        for key in ["a", "b", "c", "d", "e"] {
            fixture.put(key, &"value".repeat(10));
        }
        let whole = fixture.store.range(&all_at(0)).unwrap();
        let break_at = |records: usize| {
            let mut seen = Vec::new();
            let result = fixture.store.range_while(&all_at(0), &mut |so_far| {
                seen.push(so_far.bytes);
                match so_far.records == records {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            });
            (result.unwrap(), seen)
        };
        let (stopped, seen) = break_at(4);
        let record_bytes = whole.kvs[0].len();
        assert_eq!(seen, [0, 1, 2, 3, 4].map(|records| records * record_bytes));
        assert!(stopped.is_cut && stopped.kvs.is_empty());
        assert_eq!(break_at(5).0, whole);
    }
}

#[test]
fn a_descending_page_that_the_caller_stops_has_no_records() {
    let mut fixture = Fixture::new();
    for key in ["a", "b", "c"] {
        fixture.put(key, "");
    }
    let request = RangeRequest {
        sort_order: SortOrder::Descend.into(),
        ..list("a", "z", 0, 3)
    };

    let stopped = fixture
        .store
        .range_while(&request, &mut |so_far| match so_far.records {
            0 => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        });
    let stopped = stopped.unwrap();
    assert!(stopped.is_cut && stopped.kvs.is_empty());
}

/// Reading a result in parts gives the same records in the same order, for any part size.
#[test]
fn records_are_read_later_part_by_part() {
    for large_value_bytes in [0, 30, usize::MAX] {
        let mut fixture = Fixture::with(large_value_bytes);
        for length in [50, 10, 0, 70, 20, 90, 40, 30] {
            fixture.put(&format!("k{}", 99 - length), &"v".repeat(length));
        }
        let descending = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            ..all_at(0)
        };
        for request in [all_at(0), descending] {
            for count in [1, 3, usize::MAX] {
                let whole = fixture.store.range(&request).unwrap();
                let view = fixture.store.view().unwrap();
                let on_progress = &mut |_| ControlFlow::Continue(());
                let (result, mut unread) = view.range_unread(&request, on_progress).unwrap();
                assert_eq!((result.count, result.kvs.len()), (8, 0));
                assert_eq!(unread.has_large(), large_value_bytes < usize::MAX);
                let lens: Vec<usize> = unread.lens().collect();
                // Later changes must not affect the records.
                fixture.put("k9", "");
                fixture.compact(fixture.store.revision());
                let mut read = Vec::new();
                while !unread.is_empty() {
                    let visit = &mut |record: &[u8]| read.push(Bytes::copy_from_slice(record));
                    unread.visit(count, visit).unwrap();
                }
                assert_eq!(read, whole.kvs);
                assert_eq!(lens, read.iter().map(Bytes::len).collect::<Vec<_>>());
                fixture.put("k9", &"v".repeat(90));
            }
        }
    }
}

/// Covers VEC-6, and the prev_kv rules of WAT-19 at a compacted revision.
#[test]
fn events_carry_the_pair_before_their_revision() {
    let mut fixture = Fixture::new();
    for value in ["1", "2", "3"] {
        fixture.put("a", value);
    }
    fixture.put("b", "");
    fixture.delete("a", "");
    fixture.put("a", "4");
    let prevs = |fixture: &Fixture, from| {
        let page = fixture
            .store
            .events(&EventsRequest::all(from, 100, 1 << 20))
            .unwrap();
        assert_eq!((page.next_revision, page.store_revision), (8, 7));
        let prev = |event: &Event| {
            let event = mvccpb::Event::decode(event.with_prev()).unwrap();
            (
                event.kv.unwrap().mod_revision,
                event.prev_kv.map(|prev| prev.mod_revision),
            )
        };
        page.revisions
            .iter()
            .flat_map(|revision| revision.events.iter().map(prev))
            .collect::<Vec<_>>()
    };
    let since_3 = [
        (3, Some(2)),
        (4, Some(3)),
        (5, None),
        (6, Some(4)),
        (7, None),
    ];
    assert_eq!(prevs(&fixture, 1), [&[(2, None)], &since_3[..]].concat());
    assert_eq!(prevs(&fixture, 3), since_3);
    fixture.compact(6);
    assert_eq!(prevs(&fixture, 6), [(6, None), (7, None)]);
    assert_eq!(
        fixture.store.events(&EventsRequest::all(5, 1, 1)),
        Err(ReadError::Compacted)
    );
    let beyond = fixture.store.events(&EventsRequest::all(9, 1, 1)).unwrap();
    assert_eq!((beyond.revisions.len(), beyond.next_revision), (0, 9));
}

#[test]
fn a_key_changed_twice_in_one_command_has_two_events() {
    let mut fixture = Fixture::new();
    fixture.put("k", "old");
    fixture.command(|staged| {
        put(staged, "k", "new");
        assert_eq!(staged.delete_range(b"k", b"", drop), Ok(1));
        put(staged, "k", "newer");
    });
    let page = fixture.store.events(&EventsRequest::all(3, 1, 1)).unwrap();
    let events = page.revisions[0].events.iter().map(|event| {
        let prev = mvccpb::Event::decode(event.with_prev()).unwrap().prev_kv;
        (event.kind, prev.map(|prev| prev.value))
    });
    let (kinds, prevs): (Vec<_>, Vec<_>) = events.unzip();
    assert_eq!(kinds, [EventKind::Put, EventKind::Delete, EventKind::Put]);
    assert_eq!(prevs, [Some("old".into()), Some("old".into()), None]);
    let before = fixture.store.range(&all_at(2)).unwrap();
    assert_eq!(decode(&before.kvs[0]).value, "old");
}

#[test]
fn cmp_1_and_2_which_compactions_are_refused() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.store.compacted_revision(), -1);
    fixture.compact(0);
    assert_eq!(fixture.writer.compact(0), Err(ReadError::Compacted));
    fixture.compact(1);
    assert_eq!(fixture.writer.compact(2), Err(ReadError::FutureRevision));
    assert_eq!(fixture.store.compacted_revision(), 1);
    assert_eq!(fixture.store.compaction_finished_revision(), 1);
}

#[test]
fn compaction_clears_the_marks_of_deleted_keys_and_the_log() {
    let mut fixture = Fixture::new();
    for n in 0..20 {
        fixture.put(&format!("k{n:02}"), "v");
    }
    fixture.delete("k", "l");
    fixture.put("k05", "again");
    let rows = |fixture: &Fixture, column| fixture.engine.scan_prefix(column, b"").unwrap().len();
    assert_eq!(rows(&fixture, Column::Deleted), 2 * 19);
    fixture.compact(22);
    assert_eq!(rows(&fixture, Column::Deleted), 0);
    fixture.engine.rewrite_all();
    assert_eq!(rows(&fixture, Column::Log), 20 + 1);
    assert_eq!(fixture.store.compaction_finished_revision(), 22);
    let fixture = fixture.reopen();
    assert_eq!(fixture.store.compaction_finished_revision(), 22);
    assert_eq!(fixture.store.compacted_revision(), 22);
}

#[test]
fn rev_7_the_revision_survives_when_nothing_is_left() {
    let mut fixture = Fixture::new();
    fixture.put("a", "");
    fixture.delete("a", "");
    fixture.compact(3);
    let mut fixture = fixture.reopen();
    assert_eq!(fixture.store.revision(), 3);
    fixture.put("a", "");
    let kv = decode(&fixture.store.range(&all_at(0)).unwrap().kvs[0]);
    assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (4, 4, 1));
}

#[test]
fn a_hundred_thousand_keys_are_deleted_in_one_revision() {
    const KEYS: i64 = 100_000;
    let mut fixture = Fixture::new();
    let store = fixture.store.clone();
    let count = |range_end, revision| {
        let page = store.range(&list("\0", range_end, revision, 1)).unwrap();
        assert_eq!((page.kvs.len(), page.more), (1, true));
        assert_eq!(decode(&page.kvs[0]).key, "key/000000");
        page.count
    };
    fixture.command(|staged| (0..KEYS).for_each(|n| put(staged, &format!("key/{n:06}"), "value")));
    assert_eq!(store.keys_total(), KEYS);
    assert_eq!(count("key/050000", 0), KEYS / 2);
    fixture.command(|staged| {
        assert_eq!(staged.delete_range(b"key/", b"key0", drop), Ok(KEYS));
        assert_eq!(staged.revision(), 3);
    });
    assert_eq!(store.keys_total(), 0);
    assert_eq!(count("\0", 2), KEYS);
    let page = fixture.store.events(&EventsRequest::all(3, 1, 1)).unwrap();
    assert_eq!(page.revisions[0].events.len() as i64, KEYS);
}

/// Lists at old revisions reuse cached counts. Every page must report the right count, even while
/// keys are created and deleted.
#[test]
fn pages_of_past_revisions_count_the_keys_of_that_revision() {
    const KEYS: i64 = 60;
    let mut fixture = Fixture::new();
    for n in 0..KEYS {
        fixture.put(&format!("k{n:02}"), "v");
    }
    let all_put = 1 + KEYS;
    for round in 0..KEYS / 2 {
        fixture.delete(&format!("k{:02}", 2 * round), "");
        fixture.put(&format!("k{:02}+", 2 * round), "v");
        let page = |first: i64, revision| list(&format!("k{first:02}"), "l", revision, 5);
        let count = |first, revision| fixture.store.range(&page(first, revision)).unwrap().count;
        for first in (0..KEYS).step_by(7) {
            let since = all_put + 2 * (round / 2);
            assert_eq!(count(first, all_put), KEYS - first, "{round}");
            assert_eq!(count(first, since), KEYS - first, "{round}");
            let is_short_of_one = first <= 2 * (round / 2);
            assert_eq!(
                count(first, since + 1),
                KEYS - first - i64::from(is_short_of_one),
                "{round}"
            );
            let early = all_put - round;
            assert_eq!(
                count(first, early),
                (KEYS - first - round).max(0),
                "{round}"
            );
        }
    }
}

#[test]
fn meta_rows_commit_with_the_changes() {
    let mut fixture = Fixture::new();
    fixture.writer.put_meta(b"lease/1", b"60");
    assert!(!fixture.writer.is_clean());
    let row = |fixture: &Fixture| fixture.engine.get(Column::Meta, b"lease/1").unwrap();
    assert_eq!(row(&fixture), None);
    fixture.writer.commit(7, 2).unwrap();
    assert_eq!(row(&fixture).unwrap(), b"60");
    fixture.writer.put_meta(b"lease/1", b"30");
    fixture.writer.delete_meta(b"lease/1");
    fixture.writer.commit(8, 2).unwrap();
    assert_eq!(row(&fixture), None);
    assert_eq!(fixture.reopen().writer.last_applied(), (8, 2).into());
}
