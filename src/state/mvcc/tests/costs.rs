//! Checks that an operation's cost depends on the size of its result, not on the history's size.

use super::{Fixture, bytes, delete, get, list, put, temp_dir};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::etcdserverpb::range_request::SortOrder;
use crate::state::mvcc::{EventsRequest, ReadError, Reads as _, Staged, Store};
use crate::state::storage::{
    Batch, Column, Lookup as _, Settings, bytes_read, if_cached, keys, rows_touched,
};

/// A store that never flushes, so that every run touches the same number of rows.
pub(super) fn fixture() -> Fixture {
    let settings = Settings {
        is_stepped: true,
        ..Settings::default()
    };
    Fixture::open_with(temp_dir(), &settings)
}

/// Puts each key once per round. `keys` is the number of keys. Each put gets its own revision.
pub(super) fn fill(fixture: &mut Fixture, prefix: &str, keys: usize, rounds: usize) {
    for put in 0..keys * rounds {
        let key = format!("{prefix}/{:04}", put % keys);
        let mut staged = fixture.writer.begin();
        staged.put(key.into(), bytes("value"), 0).unwrap();
        staged.finish();
    }
    fixture.commit();
}

#[track_caller]
pub(super) fn assert_touches_at_most(max_rows: u64, work: impl FnOnce()) {
    let rows = rows_touched(work);
    assert!((1..=max_rows).contains(&rows), "{rows} rows were touched");
}

#[test]
fn a_key_that_was_overwritten_or_read_lately_needs_no_look_up() {
    let mut fixture = fixture();
    let get = get("key");
    let store = fixture.store.clone();
    let read = || assert_eq!(store.range(&get).unwrap().count, 1);
    fixture.put("key", "0");
    fixture.put("key", "1");
    assert_eq!(rows_touched(read), 0);
    // A large deletion (a sweep) empties the cache.
    fill(&mut fixture, "a", 10, 1);
    fixture.delete("a/", "a0");
    assert_eq!([rows_touched(read), rows_touched(read)], [1, 0]);
    let update = || {
        assert_eq!(fixture.writer.begin().range(&get).unwrap().count, 1);
        fixture.put("key", "2");
    };
    assert_eq!(rows_touched(update), 0);
}

#[test]
fn a_view_reads_its_revision_only_after_a_write_that_is_not_published() {
    let mut fixture = fixture();
    let store = fixture.store.clone();
    let cost_of_view =
        |revision| rows_touched(|| assert_eq!(store.view().unwrap().revision(), revision));
    fill(&mut fixture, "a", 1, 2);
    assert_eq!(cost_of_view(3), 0);
    fixture.writer.prepare_close().unwrap();
    assert_eq!(cost_of_view(3), 0);
    fixture.compact(3);
    assert_eq!(cost_of_view(3), 0);

    // This is the state between a commit's write and its publication.
    let mut batch = Batch::new();
    batch.put(Column::Current, keys::REVISION, &4_i64.to_be_bytes());
    fixture.engine.write(batch).unwrap();
    assert_eq!(cost_of_view(4), 1);
}

#[test]
fn only_a_long_list_without_values_leaves_the_cache_alone() {
    let keys_until = |end, limit| RangeRequest {
        keys_only: true,
        ..list("a/", end, 0, limit)
    };
    let cases = [
        (keys_until("a0", 0), false),
        (keys_until("a0", 2500), true),
        (keys_until("a/0900", 0), true),
        (list("a/", "a0", 0, 0), true),
    ];
    for (request, is_cached) in cases {
        let mut fixture = fixture();
        fill(&mut fixture, "a", 3000, 1);
        fixture.engine.flush().unwrap();

        let view = fixture.store.view().unwrap();
        assert!(view.range(&request).unwrap().kvs.len() >= 900);

        let again = if_cached(|| view.range(&request));
        assert_eq!(again.is_some(), is_cached, "{request:?}");
    }
}

#[test]
fn a_start_after_a_clean_stop_replays_no_log() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 2, 500);
    fixture.writer.prepare_close().unwrap();
    assert_touches_at_most(30, || drop(Store::open(fixture.engine.clone()).unwrap()));
}

#[test]
fn the_size_of_a_prefix_with_a_long_history() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 20, 300);
    while fixture.writer.can_merge() {
        fixture.writer.merge_step(100).unwrap();
    }
    for (compacted, versions) in [(21, 2990), (2021, 1990)] {
        fixture.compact(compacted);
        let usage = || fixture.store.usage(b"a/000").unwrap();
        assert_touches_at_most(60, || assert_eq!(usage().history_versions, versions));
    }
}

/// Visits all changes twice, as the export to a snapshot file does, and checks their revisions.
fn visit_twice(fixture: &Fixture, expected: impl Iterator<Item = i64> + Clone) {
    let changes = fixture.store.changes().unwrap();
    for mut expected in [expected.clone(), expected] {
        let visited = changes.visit(|change| {
            assert_eq!(Some(change.main), expected.next());
            Ok::<(), ReadError>(())
        });
        assert_eq!((visited, expected.next()), (Ok(()), None));
    }
}

#[test]
fn a_hash_and_a_snapshot_read_each_compacted_key_once() {
    let mut fixture = fixture();
    fill(&mut fixture, "b", 250, 1);
    fill(&mut fixture, "a", 250, 1);
    let hash = fixture.store.hash_kv(0).unwrap().hash;
    fixture.compact(501);
    let store = &fixture.store;
    assert_touches_at_most(520, || assert_eq!(store.hash_kv(0).unwrap().hash, hash));
    assert_touches_at_most(520, || visit_twice(&fixture, 2..=501));
}

#[test]
fn a_hash_and_a_snapshot_read_each_block_of_large_values_once() {
    let mut fixture = fixture();
    for round in 0..2 {
        for key in 0..300 {
            fixture.put(&format!("a/{round}/{key}"), &"large".repeat(500));
        }
    }
    // Half of the values are survivors of this compaction, and half are in the history.
    fixture.compact(301);
    fixture.engine.flush().unwrap();
    let store = &fixture.store;
    let max_bytes = 2 * store.total_bytes();

    let hashed_bytes = bytes_read(|| assert!(store.hash_kv(0).is_ok()));
    assert!((1..max_bytes).contains(&hashed_bytes), "{hashed_bytes}");
    let visited_bytes = bytes_read(|| visit_twice(&fixture, 2..=601));
    assert!(visited_bytes < 2 * max_bytes, "{visited_bytes}");
}

#[test]
fn a_snapshot_finds_replaced_puts_in_one_pass_over_the_log() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 10, 101);
    fixture.compact(11);
    assert_touches_at_most(3050, || visit_twice(&fixture, 2..=1011));
}

#[test]
fn measuring_a_snapshot_reads_no_large_value() {
    let mut fixture = fixture();
    for key in 0..100 {
        fixture.put(&format!("a/{key}"), &"large".repeat(500));
    }
    fixture.compact(51);
    let changes = fixture.store.changes().unwrap();
    let mut lens = Vec::new();
    let measure = |_, len| {
        lens.push(len);
        Ok::<(), ReadError>(())
    };
    assert_touches_at_most(210, || changes.visit_lens(|| Ok(()), measure).unwrap());
    assert_eq!(lens.iter().filter(|&&len| len > 2500).count(), 100);
}

#[test]
fn pages_at_an_old_revision_count_the_range_once() {
    for is_deleted in [false, true] {
        let mut fixture = fixture();
        fill(&mut fixture, "a", 500, 1);
        if is_deleted {
            fixture.delete("a/", "a0");
        } else {
            fill(&mut fixture, "b", 1, 600);
        }
        assert_touches_at_most(5000, || {
            for first in (0..500).step_by(10) {
                let page = list(&format!("a/{first:04}"), "a0", 501, 10);
                assert_eq!(fixture.store.range(&page).unwrap().count, 500 - first);
            }
        });
    }
}

#[test]
fn the_last_keys_are_read_backwards() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 2000, 1);
    for revision in [0, 1995] {
        let last_keys = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            ..list("a/", "a0", revision, 5)
        };
        let read = || assert_eq!(fixture.store.range(&last_keys).unwrap().kvs.len(), 5);
        assert_touches_at_most(100, read);
    }
}

#[test]
fn a_page_between_two_writes_of_a_command_is_counted_by_the_index() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 2000, 1);
    let mut staged = fixture.writer.begin();
    put(&mut staged, "a/new", "");
    let position = staged.position();
    put(&mut staged, "a/newer", "");
    staged.finish();
    fixture.commit();
    let view = fixture.store.view_with_history().unwrap();
    assert_touches_at_most(100, || {
        let go_on = &mut |_| std::ops::ControlFlow::Continue(());
        let page = view.range_at(position, &list("a/", "a0", 0, 1), go_on);
        assert_eq!(page.unwrap().0.count, 2001);
    });
}

#[test]
fn a_short_range_after_many_writes_of_a_command_is_counted_by_its_keys() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 10, 1);
    let mut staged = fixture.writer.begin();
    (0..2000).for_each(|key| put(&mut staged, &format!("b/{key}"), ""));
    let position = staged.position();
    put(&mut staged, "c", "");
    staged.finish();
    fixture.commit();
    let view = fixture.store.view_with_history().unwrap();
    assert_touches_at_most(100, || {
        let go_on = &mut |_| std::ops::ControlFlow::Continue(());
        let page = view.range_at(position, &list("a/", "a0", 0, 1), go_on);
        assert_eq!(page.unwrap().0.count, 10);
    });
}

#[test]
fn many_small_deletions_after_a_large_one_make_one_sweep() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 10, 1);
    fill(&mut fixture, "b", 300, 1);
    let segments = |fixture: &Fixture| fixture.engine.scan_prefix(Column::Meta, b"history/pages/");
    let before = segments(&fixture).unwrap().len();
    fixture.command(|staged| {
        delete(staged, "a/", "a0");
        for key in (0..300).rev() {
            delete(staged, &format!("b/{key:04}"), &format!("b/{key:04}0"));
        }
    });
    assert_eq!(fixture.store.keys_total(), 0);
    assert!(segments(&fixture).unwrap().len() - before < 200);
    assert_eq!(fixture.store.usage(b"b/01").unwrap().history_versions, 200);
}

#[test]
fn a_range_that_is_deleted_again_is_not_read_again() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 3, 1);
    let mut staged = fixture.writer.begin();
    delete(&mut staged, "a/", "a0");
    assert_eq!(rows_touched(|| delete(&mut staged, "a/", "a0")), 0);
    put(&mut staged, "a/0001", "");
    assert_eq!(staged.delete_range(b"a", b"b", drop), Ok(1));
}

#[test]
fn a_command_stages_few_bytes_and_leaves_no_value_if_it_fails() {
    let mut fixture = fixture();
    let value = "v".repeat(100_000);
    let put_all = |staged: &mut Staged<'_>| {
        for key in ["a", "b"] {
            put(staged, key, &value.repeat(3));
        }
        (0..25).for_each(|key| put(staged, &format!("k{key}"), &value));
        (0..25).for_each(|key| put(staged, &format!("l{key}"), &value[..1000]));
    };
    let values = |fixture: &Fixture| {
        fixture
            .engine
            .scan_prefix(Column::Values, b"")
            .unwrap()
            .len()
    };
    put_all(&mut fixture.writer.begin());
    assert_eq!(values(&fixture), 0);

    let mut staged = fixture.writer.begin();
    put_all(&mut staged);
    staged.finish();
    assert!(fixture.writer.staged_bytes() < 400_000);
    fixture.engine.flush().unwrap();
    let mut fixture = fixture.crash();
    assert_eq!(values(&fixture), 0);
    fixture.command(put_all);
    assert_eq!(values(&fixture), 52);
    assert_eq!(fixture.store.check().problems, []);
}

#[test]
fn events_hold_no_previous_value_unless_it_is_wanted() {
    let mut fixture = fixture();
    fixture.put("a", &"x".repeat(900));
    fixture.delete("a", "");
    let request = EventsRequest {
        with_prev: false,
        ..EventsRequest::all(3, 1, 1000)
    };
    let page = fixture.store.events(&request).unwrap();
    let event = &page.revisions[0].events[0];
    assert_eq!(event.encoded, event.without_prev());
    assert!(event.lacks_prev);
}

#[test]
fn a_compaction_starts_where_the_last_one_ended() {
    let mut fixture = fixture();
    for key in 0..100 {
        fixture.put(&format!("a/{key}"), &"large".repeat(500));
    }
    fixture.delete("a/", "a0");
    // A value that is put and deleted within the compacted revision must be kept, because a watch
    // from that revision needs it.
    let mut staged = fixture.writer.begin();
    staged.put(bytes("b"), vec![0; 2000].into(), 0).unwrap();
    staged.delete_range(b"b", b"", |_| ()).unwrap();
    staged.finish();
    fixture.put("c", "");
    let engine = fixture.engine.clone();
    let values = || engine.scan_prefix(Column::Values, b"").unwrap().len();
    fixture.compact(103);
    assert_eq!(values(), 1);
    assert_touches_at_most(10, || fixture.compact(104));
    assert_eq!(values(), 0);
}

#[test]
fn sizes_are_updated_and_queried_without_a_scan() {
    let mut fixture = fixture();
    fill(&mut fixture, "a", 1000, 1);
    // The key cache had room for the first keys only. A put of a cached key reads nothing, and a
    // put of another key needs one look-up. Tracking sizes must not add any reads.
    assert_eq!(rows_touched(|| fill(&mut fixture, "a", 20, 3)), 0);
    assert_touches_at_most(1, || {
        fixture.put("a/0999", "value");
    });
    fixture.delete("a/05", "a0");
    while fixture.writer.can_merge() {
        fixture.writer.merge_step(100).unwrap();
    }
    let store = fixture.store.clone();
    assert_touches_at_most(30, || assert_eq!(store.usage(b"a/00").unwrap().keys, 100));
    assert_touches_at_most(5, || assert_eq!(store.usage(b"").unwrap().keys, 500));

    let engine = fixture.engine.clone();
    let segment_rows = || engine.scan_prefix(Column::Meta, b"history/").unwrap().len();
    assert_ne!(segment_rows(), 0);
    fixture.compact(store.revision());
    assert_eq!(segment_rows(), 0);
}

#[test]
fn background_work_on_long_keys_takes_small_steps() {
    let mut fixture = Fixture::new();
    let padding = "x".repeat(150_000);
    // The old versions fill two segments of the history index, which make one merge.
    for put in 0..48 {
        fixture.put(&format!("{:02}{padding}", put % 24), "value");
    }
    let mut merge_steps = 0;
    while fixture.writer.can_merge() {
        fixture.writer.merge_step(usize::MAX).unwrap();
        merge_steps += 1;
    }
    assert!(merge_steps > 3, "the merge took {merge_steps} steps");

    fixture.delete("0", "9");
    let revision = fixture.store.revision();
    fixture.writer.compact(revision).unwrap();
    fixture.commit();
    let mut removal_steps = 0;
    while fixture.writer.compaction_step(usize::MAX).unwrap() {
        removal_steps += 1;
    }
    assert!(removal_steps >= 3, "the removal took {removal_steps} steps");
}

#[test]
fn a_descending_page_at_an_old_revision_after_deletions() {
    const KEYS: usize = 2000;
    let mut fixture = fixture();
    fill(&mut fixture, "a", KEYS, 1);
    fixture.delete("a/", "a0");
    fill(&mut fixture, "a", KEYS, 1);
    let request = RangeRequest {
        sort_order: SortOrder::Descend.into(),
        ..list("a/", "a0", fixture.store.revision(), KEYS as i64)
    };
    fixture.put("other", "");
    assert_touches_at_most(20 * KEYS as u64, || {
        assert_eq!(fixture.store.range(&request).unwrap().kvs.len(), KEYS);
    });
}
