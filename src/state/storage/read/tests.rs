//! Tests of reads among dead rows: their results, their cost, and the work that they start.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use rocksdb::statistics::Ticker;

use crate::state::storage::rewrite::Rewrite;
use crate::state::storage::tests::work::counting_options;
use crate::state::storage::tests::{
    files_of, open, open_with_fixed_files, put, wait_for_compactions,
};
use crate::state::storage::{
    Batch, Bounds, Column, Columns, Engine, RewriteScope, if_cached, keys, rows_touched,
};

impl Engine {
    /// Runs `work` and counts its look-ups and seeks, in all stores that this thread has opened.
    pub(crate) fn look_ups_and_seeks(work: impl FnOnce()) -> u64 {
        let counters = counting_options();
        let count = || {
            counters.get_ticker_count(Ticker::NumberKeysRead)
                + counters.get_ticker_count(Ticker::NumberDbSeek)
        };
        let before = count();
        work();
        count() - before
    }
}

fn item(number: u32) -> Vec<u8> {
    [&b"q"[..], &number.to_be_bytes()].concat()
}

/// Puts the keys, or deletes them if there is no value.
fn write(engine: &Engine, keys: &[Vec<u8>], value: Option<&[u8]>) {
    let mut batch = Batch::new();
    batch.put(Column::Current, keys::REVISION, b"");
    for key in keys {
        match value {
            Some(value) => batch.put(Column::Current, key, value),
            None => batch.delete(Column::Current, key),
        }
    }
    engine.write(batch).unwrap();
}

fn list(columns: Columns<'_>, from: &[u8], end: Option<Vec<u8>>) -> Vec<Vec<u8>> {
    let bounds = end.map(Bounds::until).unwrap_or_default();
    let (mut rows, mut found) = (columns.rows(Column::Current, bounds), Vec::new());
    rows.seek(from);
    while let Some((key, _)) = rows.row().unwrap() {
        found.push(key.to_vec());
        rows.step();
    }
    found
}

/// Lists all items, and waits for the background work that this starts.
fn items(engine: &Engine) -> Vec<Vec<u8>> {
    let found = list(engine.generation().snapshot().columns(), b"q", None);
    engine.merge_if_listed().unwrap();
    wait_for_compactions(engine);
    found
}

/// Puts, reads and deletes 20 items. Their numbers are `stride` apart, and may wrap around.
fn pass_items(engine: &Engine, round: u32, stride: u32) {
    let numbers = 20 * round..20 * (round + 1);
    let mut keys: Vec<_> = numbers.map(|it| item(it.wrapping_mul(stride))).collect();
    keys.sort();
    write(engine, &keys, Some(&[7; 100]));
    assert_eq!(items(engine), keys);
    write(engine, &keys, None);
}

#[test]
fn a_queue_costs_the_same_at_any_age_and_its_reads_start_no_flush() {
    for stride in [1, 0x9e37_79b1] {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        for other in 0..10_000_u32 {
            let value: [u8; 100] = rand::random();
            put(&engine, Column::Current, &other.to_be_bytes(), &value);
        }
        engine.rewrite_all();
        let files = files_of(&engine, Column::Current);
        for round in 0..300 {
            let rows = rows_touched(|| pass_items(&engine, round, stride));
            assert!(rows < 500, "round {round} touched {rows} rows");
        }
        assert_eq!(files_of(&engine, Column::Current), files);
        engine.flush().unwrap();
        assert!(rows_touched(|| pass_items(&engine, 300, stride)) < 500);
    }
}

#[test]
fn a_read_from_memory_jumps_over_dead_rows_but_not_after_a_miss() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open_with_fixed_files(dir.path());
    let keys: Vec<_> = (0..20).map(item).collect();
    write(&engine, &keys, Some(b""));
    write(&engine, &keys[..19], None);
    let generation = engine.generation();
    let first_key = |from: &[u8]| {
        let mut rows = generation.rows(Column::Current, Bounds::default());
        rows.seek(from);
        rows.row().map(|row| row.map(|(key, _)| key.to_vec()))
    };
    assert_eq!(if_cached(|| first_key(b"q")), Some(Ok(Some(item(19)))));

    engine.flush().unwrap();
    let miss = || assert_eq!(if_cached(|| first_key(&item(19))), None);
    assert_eq!(rows_touched(miss), 1);
    assert_eq!(generation.damage.last_failure(), None);
}

#[test]
fn a_queue_on_a_tight_disk_keeps_few_files() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let generation = engine.generation();
    generation.fit_merges(0).unwrap();
    let files = || files_of(&engine, Column::Current).len();
    for round in 0..24 {
        pass_items(&engine, round, 1);
        engine.flush().unwrap();
        assert!(files() <= 9, "{} files after round {round}", files());
    }
    let without_room = Rewrite {
        generation: &generation,
        scope: RewriteScope::Garbage,
        current_bytes: u64::MAX,
        budget: &|| crate::state::storage::DiskBudget::with_free(90 << 20),
    };
    without_room.crowded_level_0(Column::Current).unwrap();
    assert_eq!(files(), 9);
}

#[test]
fn lists_of_hot_keys_start_a_flush_only_after_enough_writes() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let keys: Vec<_> = (0..300).map(item).collect();
    let files_after = |versions, lists| {
        (0..versions).for_each(|_| write(&engine, &keys, Some(&[7; 200])));
        (0..lists).for_each(|_| assert_eq!(items(&engine), keys));
        files_of(&engine, Column::Current).len()
    };
    assert_eq!(files_after(10, 20), 0);
    assert_eq!(files_after(10, 20), 1);
    files_after(20, 1);
    assert_ne!(engine.unflushed_bytes(), 0, "one list is not worth a flush");
}

#[test]
fn long_lists_among_scattered_deletions_become_cheap_again() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let keys: Vec<_> = (0..15_000).map(item).collect();
    write(&engine, &keys, Some(b""));
    engine.rewrite_all();
    let dead = keys.chunks(3).flat_map(|three| &three[1..]);
    write(&engine, &Vec::from_iter(dead.cloned()), None);
    let cost = || rows_touched(|| assert_eq!(items(&engine).len(), 5000));
    let costs = [(); 4].map(|()| cost());
    assert!(costs[3] < costs[0] / 2, "{costs:?}");
}

#[test]
fn snapshots_of_any_age_see_exactly_their_rows() {
    for seed in 0..5 {
        let dir = tempfile::tempdir().unwrap();
        let (engine, mut random) = (open(dir.path()), StdRng::seed_from_u64(seed));
        let generation = engine.generation();
        let mut live = BTreeSet::new();
        let mut views = [(); 4].map(|()| (generation.snapshot(), live.clone()));
        // Every second key is the direct successor of another.
        let key = |number: u32| [item(number / 2), vec![0; number as usize % 2]].concat();
        for step in 1..3000 {
            let changed = [key(random.random_range(0..60))];
            let is_put = random.random_ratio(1, 5);
            write(&engine, &changed, is_put.then_some(b""));
            live.remove(&changed[0]);
            live.extend(changed.into_iter().filter(|_| is_put));
            if step % 1000 == 0 {
                engine.flush().unwrap();
            }
            if let Some(view) = views.get_mut(random.random_range(0..20_usize)) {
                *view = (generation.snapshot(), live.clone());
            }
            let view = views.get(random.random_range(0..6_usize));
            let latest = (generation.columns(), &live);
            let (columns, keys) = view.map_or(latest, |view| (view.0.columns(), &view.1));
            let first = random.random_range(0..60);
            let end = random.random_range(first..80);
            let expected: Vec<_> = keys.range(key(first)..key(end)).cloned().collect();
            let found = list(columns, &key(first), (end < 70).then(|| key(end)));
            assert_eq!(found, expected, "seed {seed}, step {step}");
        }
    }
}
