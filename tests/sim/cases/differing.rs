//! Members whose data differs from the others': one with a wrong row, and the survivor of a wipe.
//!
//! Each case also runs without its protection, and must then fail. The tasks of `node` are not
//! simulated, so the first case takes their steps itself.

use std::panic::{AssertUnwindSafe, catch_unwind};

use stele::internals::storage::{StorageError, WrongData};

use super::planted::{KEY, ask, put};
use super::{Call, PATIENCE, SEEDS, flush, hand_over, idle, led_with, life};
use crate::clients::Op;
use crate::mixed::MemberList;
use crate::oracle::Oracle;
use crate::support::rows::falsify_value_in;
use crate::world::World;
use crate::{Fault, idle_runtime};

#[test]
fn a_wrong_leader_answers_no_read_and_heals() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in 0..SEEDS {
        let (mut world, wrong) = with_wrong_leader(seed);
        let world = &mut world;
        scrub(world, wrong);
        read(world, wrong);

        life(world, wrong).consensus.step_aside();
        world.settle(wrong);
        let has_changed = |world: &World| world.leader().is_some_and(|other| other != wrong);
        assert!(world.run_until(PATIENCE, has_changed));
        let leader = world.leader().unwrap();

        world.crash_host(wrong);
        idle(world, 1);
        let sound = life(world, leader).engine.clone();
        world.hosts[wrong].adopt(&sound);
        world.start_host(wrong);
        idle(world, 2);

        scrub(world, wrong);
        let answered = world.around.oracle.lock().counts.reads;
        read(world, wrong);
        assert_eq!(world.around.oracle.lock().counts.reads, answered + 1);
        assert_eq!(world.around.oracle.lock().violation, None, "seed {seed}");
    }
}

#[test]
fn without_the_quarantine_the_wrong_value_is_read() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    let (mut world, wrong) = with_wrong_leader(0);
    let _ = catch_unwind(AssertUnwindSafe(|| read(&mut world, wrong)));
    let violation = world.around.oracle.lock().violation.clone();
    assert!(violation.is_some_and(|text| text.contains("wrong")));
}

/// The row is edited before a restart, because the member has the right one in its cache.
fn with_wrong_leader(seed: u64) -> (World, usize) {
    // With these seeds, no member behaves like etcd.
    let (mut world, leader) = led_with(4 * seed, 3, None);
    // Only this member keeps short values in `Current`.
    let wrong = 2;
    ask(&mut world, leader, put("right"));
    idle(&mut world, 1);
    falsify_value_in(&life(&mut world, wrong).engine, "key", "right", "wrong");
    flush(&mut world, wrong);
    world.crash_host(wrong);
    world.start_host(wrong);
    idle(&mut world, 2);
    let leader = world.leader().expect("a member leads");
    if leader != wrong {
        hand_over(&mut world, leader, wrong);
    }
    (world, wrong)
}

/// Like the tasks `scrub` and `containing`.
fn scrub(world: &mut World, at: usize) {
    let life = life(world, at);
    let no_pause = || Ok::<(), StorageError>(());
    let state = life.store.changes().unwrap();
    if !state.current_keys_match_history(&no_pause).unwrap() {
        let finding = "found by the scrub".to_owned();
        let majority = Vec::new();
        let wrong = WrongData { finding, majority };
        life.engine.mark_wrong(wrong).unwrap();
    }
    let is_wrong = life.engine.wrong_data().is_some();
    life.consensus.set_quarantined(is_wrong);
}

fn read(world: &mut World, at: usize) {
    let get = Op::Get {
        key: KEY,
        revision: 0,
        is_serializable: false,
    };
    ask(world, at, get);
}

#[test]
fn the_survivor_of_a_wiped_majority_takes_nothing_from_it() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in 0..SEEDS {
        // The survivor's log is first shorter than the new one, and then longer.
        for (old_writes, new_writes) in [(2, 10), (10, 2)] {
            let (mut world, survivor) = with_wiped_majority(seed, old_writes, new_writes, None);
            let world = &mut world;
            world.start_host(survivor);
            idle(world, 5);

            let leader = world.leader().expect("the new cluster goes on");
            assert_eq!(Call::put(world, leader).wait(world), Some(Ok(())));
            idle(world, 1);
            let survivor = life(world, survivor);
            assert_eq!(survivor.consensus.status().leader, 0, "seed {seed}");
            assert_eq!(survivor.store.revision(), 1 + old_writes, "seed {seed}");
        }
    }
}

#[test]
fn without_the_history_id_the_survivor_mixes_both_histories() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    let (mut world, survivor) = with_wiped_majority(0, 2, 10, Some(Fault::NoHistoryId));
    world.start_host(survivor);
    let _ = catch_unwind(AssertUnwindSafe(|| idle(&mut world, 5)));
    let violation = world.around.oracle.lock().violation.clone();
    assert!(violation.is_some_and(|text| text.contains("has another history")));
}

/// Two members found a new cluster while the third is down. Returns that third member.
fn with_wiped_majority(
    seed: u64,
    old_writes: i64,
    new_writes: i64,
    fault: Option<Fault>,
) -> (World, usize) {
    let (mut world, survivor) = led_with(4 * seed, 3, fault);
    write(&mut world, old_writes);
    flush(&mut world, survivor);
    for at in 0..3 {
        world.crash_host(at);
    }

    let mut oracle = Oracle::default();
    oracle.members = MemberList::of_founders(3);
    *world.around.oracle.lock() = oracle;
    for at in (0..3).filter(|at| *at != survivor) {
        world.wipe(at);
        world.start_host(at);
    }
    assert!(world.run_until(PATIENCE, |world| world.leader().is_some()));
    idle(&mut world, 1);
    write(&mut world, new_writes);
    (world, survivor)
}

fn write(world: &mut World, count: i64) {
    let leader = world.leader().expect("a member leads");
    for _ in 0..count {
        assert_eq!(Call::put(world, leader).wait(world), Some(Ok(())));
    }
    idle(world, 1);
}
