//! Tests what a command reads before its commit, and what a very large one leaves behind. The random
//! histories are too small for these cases.

use super::{Fixture, all_at, delete, list, put};
use crate::proto::etcdserverpb::RangeRequest;
use crate::state::mvcc::{KeyRange, ReadBudget, Reads as _};
use crate::state::storage::{Column, Lookup as _, rows_touched};

/// Has the keys k10 to k49, which fill several blocks of the index of counts.
fn forty_keys() -> Fixture {
    let mut fixture = Fixture::new();
    for number in 10..50 {
        fixture.put(&format!("k{number}"), "");
    }
    fixture
}

fn count_of(key: &str, range_end: &str) -> RangeRequest {
    RangeRequest {
        count_only: true,
        ..list(key, range_end, 0, 0)
    }
}

#[test]
fn a_count_includes_the_staged_changes_inside_its_range() {
    let mut fixture = forty_keys();
    for new_key in ["a", "k20+", "k21+", "k22+", "k48+"] {
        let mut staged = fixture.writer.begin();
        put(&mut staged, new_key, "");
        staged.finish();
    }

    let mut staged = fixture.writer.begin();
    put(&mut staged, "k25", "changed");
    delete(&mut staged, "k30", "");
    assert_eq!(staged.range(&count_of("k10", "k40")).unwrap().count, 32);

    // The apply thread counts with the index, and reads only the blocks at the ends.
    let rows = rows_touched(|| assert_eq!(staged.range(&count_of("\0", "\0")).unwrap().count, 44));
    assert!(rows < 20, "{rows} rows were touched");
}

#[test]
fn a_count_leaves_out_the_keys_of_a_very_large_deletion() {
    let mut fixture = forty_keys();

    let mut staged = fixture.writer.begin();
    delete(&mut staged, "k15", "k45");
    assert_eq!(staged.range(&count_of("\0", "\0")).unwrap().count, 10);
}

/// The records that were read until then must not pass for the whole list.
#[test]
fn a_list_above_the_budget_of_bytes_has_no_answer() {
    let mut fixture = Fixture::with(usize::MAX);
    for key in ["a", "b", "c"] {
        fixture.put(key, &"v".repeat(10 << 10));
    }

    let staged = fixture.writer.begin();
    let answer = staged.range_within(&list("a", "z", 0, 0), &mut ReadBudget::default());
    assert_eq!(answer, Ok(None));
}

/// A watcher gets the events of such a deletion only if its range overlaps the changed keys.
#[test]
fn a_very_large_deletion_concerns_a_range_without_an_end() {
    let mut fixture = forty_keys();
    let mut staged = fixture.writer.begin();
    delete(&mut staged, "k10", "k40");
    staged.finish();

    let index = fixture.writer.last_applied().index + 1;
    let events = fixture.writer.commit(index, 1).unwrap();
    let changed = events[0].in_log.as_ref().unwrap();
    assert!(changed.overlaps(&KeyRange::new(b"k35", b"\0")));
    assert!(!changed.overlaps(&KeyRange::new(b"k45", b"\0")));
}

#[test]
fn a_very_large_deletion_that_fails_leaves_no_row() {
    let mut fixture = forty_keys();
    let rows_of = |fixture: &Fixture, column| fixture.engine.scan_prefix(column, b"").unwrap();
    let history = rows_of(&fixture, Column::Log);
    let keys = fixture.store.range(&all_at(0)).unwrap();

    let mut staged = fixture.writer.begin();
    delete(&mut staged, "k10", "k50");
    drop(staged);
    fixture.commit();

    assert_eq!(rows_of(&fixture, Column::Deleted), []);
    assert_eq!(rows_of(&fixture, Column::Log), history);
    assert_eq!(fixture.store.range(&all_at(0)).unwrap(), keys);
}

#[test]
fn a_key_that_one_command_has_put_twice_keeps_its_earlier_versions() {
    let mut fixture = Fixture::new();
    fixture.put("a", "first");
    fixture.command(|staged| {
        put(staged, "a", "second");
        put(staged, "a", "third");
    });

    let page = fixture.store.view().unwrap().versions(b"a", 0, 10).unwrap();
    let revisions = Vec::from_iter(page.versions.iter().map(|version| version.revision));
    assert_eq!(revisions.first(), Some(&3));
    assert_eq!(revisions.last(), Some(&2));
    assert!(page.versions.iter().all(|version| !version.is_deletion));
}

/// A deletion skips the check of its disk space if this bound fits.
#[test]
fn no_deletion_writes_more_than_the_bound_for_all_keys() {
    let fixture = forty_keys();
    let everything = [("\0".into(), "\0".into())];
    let size = fixture.store.deletion_size(&everything).unwrap();

    // This is the least that a store with these keys could measure.
    assert!(fixture.store.max_deletion_bytes(size.bytes) >= size.written_bytes);
}
