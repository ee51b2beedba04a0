//! Checks that a read at an old revision touches few rows, however often its keys have changed since.

use std::ops::ControlFlow;

use prost::Message as _;

use super::costs::{assert_touches_at_most, fill, fixture};
use super::{Fixture, delete, get, list, put};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::etcdserverpb::range_request::SortOrder;
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::indexes::history_sizes::remove_subs;
use crate::state::mvcc::{ReadError, Reads as _, Store};
use crate::state::storage::{Batch, Column, Engine, if_cached, keys, rows_touched};

/// Puts the keys `a/0000` and following in one revision, from the highest down.
fn put_together(fixture: &mut Fixture, keys: usize) -> i64 {
    fixture.command(|staged| {
        for key in (0..keys).rev() {
            put(staged, &format!("a/{key:04}"), "value");
        }
    });
    fixture.store.revision()
}

/// Merges the history index, and flushes, because a read steps over overwritten rows in the memtable.
fn settle(fixture: &mut Fixture) {
    while fixture.writer.can_merge() {
        fixture.writer.merge_step(100).unwrap();
    }
    fixture.engine.flush().unwrap();
}

/// Opens the store again, on the same engine.
fn reload(fixture: &mut Fixture) {
    (fixture.store, fixture.writer) = Store::open(fixture.engine.clone()).unwrap();
}

fn versions(fixture: &Fixture, request: &RangeRequest) -> Vec<i64> {
    let kvs = fixture.store.range(request).unwrap().kvs;
    let version = |record| KeyValue::decode(record).unwrap().version;
    kvs.into_iter().map(version).collect()
}

fn versions_at(fixture: &Fixture, revision: i64) -> Vec<i64> {
    versions(fixture, &list("a/", "a0", revision, 0))
}

fn first_key_at(revision: i64) -> RangeRequest {
    RangeRequest {
        revision,
        ..get("a/0000")
    }
}

#[test]
fn each_version_of_a_hot_key() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 1, 500);
    settle(&mut fixture);

    assert_touches_at_most(20, || assert!(versions_at(&fixture, 1).is_empty()));
    for version in 1..500 {
        let read = || assert_eq!(versions_at(&fixture, version + 1), [version]);
        assert_touches_at_most(25, read);
    }
}

#[test]
fn a_key_that_became_hot_much_later() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 1, 1);
    for _ in 0..1000 {
        fill(&mut fixture, "0", 1, 1);
        fill(&mut fixture, "b", 1, 1);
    }
    fill(&mut fixture, "a", 1, 1000);
    settle(&mut fixture);

    assert_touches_at_most(30, || assert_eq!(versions_at(&fixture, 2), [1]));
}

#[test]
fn many_hot_keys_in_both_orders() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 100, 50);
    settle(&mut fixture);

    assert_touches_at_most(1300, || assert_eq!(versions_at(&fixture, 101), [1; 100]));
    let descending = RangeRequest {
        sort_order: SortOrder::Descend.into(),
        ..list("a/", "a0", 101, 100)
    };
    let read = || assert_eq!(versions(&fixture, &descending), [1; 100]);
    assert_touches_at_most(1600, read);
}

#[test]
fn keys_that_have_changed_once_need_no_search() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 100, 2);
    settle(&mut fixture);

    assert_touches_at_most(210, || assert_eq!(versions_at(&fixture, 101), [1; 100]));
}

#[test]
fn keys_that_have_changed_together_are_read_in_one_pass() {
    let mut fixture = fixture();
    let revision = put_together(&mut fixture, 200);
    put_together(&mut fixture, 200);
    settle(&mut fixture);

    let read = || assert_eq!(versions_at(&fixture, revision), [1; 200]);
    assert!(Engine::look_ups_and_seeks(read) < 30);
}

#[test]
fn keys_that_were_deleted_together_are_counted_in_one_pass() {
    let mut fixture = fixture();
    let revision = put_together(&mut fixture, 200);
    fixture.delete("a/", "a0");
    settle(&mut fixture);
    let count = RangeRequest {
        count_only: true,
        ..list("a/", "a0", revision, 0)
    };
    let read = || assert_eq!(fixture.store.range(&count).unwrap().count, 200);
    assert!(Engine::look_ups_and_seeks(read) < 60);
}

#[test]
fn a_pass_seeks_over_the_rest_of_long_transactions() {
    let mut fixture = fixture();
    let revision = put_together(&mut fixture, 20);
    for key in 0..20 {
        fixture.command(|staged| {
            put(staged, &format!("a/{key:04}"), "");
            (0..100).for_each(|other| put(staged, &format!("b/{other}"), ""));
        });
    }
    settle(&mut fixture);

    assert_touches_at_most(120, || assert_eq!(versions_at(&fixture, revision), [1; 20]));
}

#[test]
fn a_page_reads_no_log_row_beyond_its_limit() {
    let mut fixture = fixture();
    let revision = put_together(&mut fixture, 100);
    put_together(&mut fixture, 100);
    // A page of 17 keys needs one more, for `more`. The keys were put from the highest down.
    let mut batch = Batch::new();
    batch.put(Column::Log, &keys::log(revision + 1, 99 - 18), b"malformed");
    fixture.engine.write(batch).unwrap();

    let page = |limit| list("a/", "a/0020", revision, limit);
    assert_eq!(versions(&fixture, &page(17)), [1; 17]);
    assert!(fixture.store.range(&page(18)).is_err());
}

#[test]
fn old_records_that_are_too_large_to_read_ahead_are_read_again() {
    let mut fixture = fixture();
    let value = |key: usize| format!("{key:0900}");
    for key in 0..64 {
        fixture.put(&format!("a/{key:04}"), &value(key));
    }
    let revision = fixture.store.revision();
    put_together(&mut fixture, 64);
    settle(&mut fixture);

    let rows = rows_touched(|| {
        let listed = fixture.store.range(&list("a/", "a0", revision, 0)).unwrap();
        let decode = |record| KeyValue::decode(record).unwrap().value;
        let values = Vec::from_iter(listed.kvs.into_iter().map(decode));
        assert_eq!(values, Vec::from_iter((0..64).map(value)));
    });
    assert!((2 * 64 + 20..3 * 64).contains(&rows), "{rows} rows");
}

#[test]
fn a_list_whose_rows_a_compaction_drops_meanwhile_fails() {
    let mut fixture = fixture();
    let revision = put_together(&mut fixture, 100);
    put_together(&mut fixture, 100);
    // Only files below level 0 are dropped.
    fixture.engine.rewrite_all();
    fixture.put("b", "");
    let view = fixture.store.view().unwrap();
    let request = list("a/", "a0", revision, 0);
    assert_eq!(view.range(&request).unwrap().count, 100);

    let listed = view.range_while(&request, &mut |so_far| {
        if so_far.records == 40 {
            fixture.compact(revision + 2);
            fixture.engine.flush().unwrap();
        }
        ControlFlow::Continue(())
    });
    assert_eq!(listed, Err(ReadError::Compacted));
}

#[test]
fn after_a_hot_key_the_next_ones_take_no_step_before_their_search() {
    let mut fixture = fixture();
    let rounds = Vec::from_iter((0..3).map(|_| put_together(&mut fixture, 100)));
    settle(&mut fixture);

    let read = || assert_eq!(versions_at(&fixture, rounds[0]), [1; 100]);
    assert_touches_at_most(720, read);
}

/// The search keeps no cursors among such keys.
#[test]
fn hot_keys_that_are_longer_than_a_page_of_the_index() {
    let mut fixture = fixture();
    fill(&mut fixture, &format!("a/{}", "x".repeat(100)), 5, 100);
    settle(&mut fixture);

    assert_touches_at_most(100, || assert_eq!(versions_at(&fixture, 11), [2; 5]));
}

#[test]
fn a_key_that_changes_late_in_long_transactions() {
    let mut fixture = fixture();
    let rounds = Vec::from_iter((0..30).map(|_| put_together(&mut fixture, 200)));
    settle(&mut fixture);

    let read = || assert_eq!(versions(&fixture, &first_key_at(rounds[0])), [1]);
    assert_touches_at_most(25, read);
}

#[test]
fn the_saved_tail_keeps_the_places_of_changes_in_their_transactions() {
    let mut fixture = fixture();
    for round in 0..12 {
        // A creation adds nothing to the tail.
        fixture.command(|staged| {
            for key in 0..20 {
                put(staged, &format!("b/{round}/{key}"), "");
            }
            put(staged, "a/0000", "");
        });
    }
    fixture.writer.prepare_close().unwrap();
    reload(&mut fixture);
    settle(&mut fixture);

    let read = || assert_eq!(versions(&fixture, &first_key_at(2)), [1]);
    assert_touches_at_most(8, read);
}

#[test]
fn an_index_of_release_0_6_costs_two_look_ups_for_each_change_of_a_transaction() {
    let mut fixture = fixture();
    let rounds = Vec::from_iter((0..200).map(|_| put_together(&mut fixture, 10)));
    settle(&mut fixture);
    fixture.writer.prepare_close().unwrap();
    remove_subs(&fixture.engine);
    reload(&mut fixture);

    for (revision, version) in rounds.into_iter().zip(1..) {
        let read = || assert_eq!(versions(&fixture, &first_key_at(revision)), [version]);
        assert_touches_at_most(50, read);
    }
    assert_eq!(fixture.store.usage(b"a/").unwrap().history_versions, 1990);
}

#[test]
fn a_wrong_suggestion_costs_no_more_than_the_walk() {
    let mut fixture = fixture();
    let rounds = Vec::from_iter((0..3).map(|_| put_together(&mut fixture, 300)));
    fixture.writer.prepare_close().unwrap();
    remove_subs(&fixture.engine);
    reload(&mut fixture);
    settle(&mut fixture);

    let read = || assert_eq!(versions(&fixture, &first_key_at(rounds[0])), [1]);
    assert_touches_at_most(30, read);
}

#[test]
fn a_long_walk_leaves_the_serving_thread() {
    let mut fixture = fixture();
    let rounds = Vec::from_iter((0..110).map(|_| put_together(&mut fixture, 110)));
    let read = |fixture: &Fixture| if_cached(|| fixture.store.range(&first_key_at(rounds[0])));
    assert!(read(&fixture).is_some());

    fixture.writer.prepare_close().unwrap();
    remove_subs(&fixture.engine);
    reload(&mut fixture);
    assert!(read(&fixture).is_none());
    assert_eq!(versions(&fixture, &first_key_at(rounds[0])), [1]);
}

/// The sweep's segment precedes the key's earlier changes, which are still in the tail.
#[test]
fn changes_just_before_a_large_deletion() {
    let mut fixture = fixture();
    put_together(&mut fixture, 1);
    fill(&mut fixture, "0", 3, 1);
    fill(&mut fixture, "a", 1, 5);
    fixture.delete("0", "b");
    settle(&mut fixture);

    let read = || assert_eq!(versions(&fixture, &first_key_at(2)), [1]);
    assert_touches_at_most(9, read);
}

#[test]
fn a_key_that_large_deletions_remove_again_and_again() {
    let mut fixture = fixture();
    for _ in 0..100 {
        put_together(&mut fixture, 10);
        fixture.delete("a/", "a0");
    }
    settle(&mut fixture);

    let last_key = RangeRequest {
        revision: 2,
        ..get("a/0009")
    };
    assert_touches_at_most(30, || assert_eq!(versions(&fixture, &last_key), [1]));
}

/// The index assumes that a sweep deletes in key order, so it suggests wrong rows here.
#[test]
fn keys_that_became_hot_after_a_large_deletion_of_descending_ranges() {
    for hot_key in ["a/0000", "b/0003", "b/0004"] {
        let mut fixture = fixture();
        fill(&mut fixture, "a", 2, 1);
        fill(&mut fixture, "b", 5, 1);
        let request = RangeRequest {
            revision: fixture.store.revision(),
            ..get(hot_key)
        };
        fixture.command(|staged| {
            delete(staged, "b/", "b0");
            delete(staged, "a/", "a0");
        });
        for _ in 0..500 {
            fixture.put(hot_key, "");
        }
        settle(&mut fixture);

        assert_touches_at_most(80, || assert_eq!(versions(&fixture, &request), [1]));
    }
}

#[test]
fn a_count_reads_no_history_of_keys_that_were_created_earlier() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 100, 20);
    settle(&mut fixture);
    let count = RangeRequest {
        count_only: true,
        ..list("a/", "a0", 101, 0)
    };

    let read = || assert_eq!(fixture.store.range(&count).unwrap().count, 100);
    assert_touches_at_most(110, read);
}

#[test]
fn a_count_does_not_undo_more_changes_than_its_range_has_keys() {
    let mut fixture = fixture();
    let revision = put_together(&mut fixture, 100);
    for _ in 0..20 {
        put_together(&mut fixture, 100);
    }
    settle(&mut fixture);
    let count = RangeRequest {
        count_only: true,
        ..list("a/", "a0", revision, 0)
    };

    let read = || assert_eq!(fixture.store.range(&count).unwrap().count, 100);
    assert_touches_at_most(220, read);
}
