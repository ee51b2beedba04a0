//! A fixed case for each planted fault, which shows that its check can fail.
//!
//! Each case must pass without the fault, and violate that check with it. With these seeds, no
//! member behaves like etcd.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use stele::internals::auth::ROOT;
use stele::internals::machine::command::AuthChange;

use super::{Call, PATIENCE, assert_progress, flush, hand_over, idle, led_with, life, separate};
use crate::clients::{Client, Op};
use crate::clock::{MILLISECOND, SECOND};
use crate::sessions::last_change;
use crate::watches::Watch;
use crate::world::{Event, World};
use crate::{Fault, idle_runtime};

/// Each seed plays a case twice.
const SEEDS: u64 = 2;

pub(super) const KEY: Bytes = Bytes::from_static(b"key");
const LEASE: i64 = 7;

#[test]
fn acknowledging_before_the_sync_is_found() {
    let expected = "has lost what clients were shown";
    check(Fault::AcknowledgeBeforeSync, expected, 1, |world, at| {
        // With the fault, the writes of the start take seconds to reach the disk.
        idle(world, 5);
        world.hosts[at].is_disk_hung = true;
        ask(world, at, put("first"));

        world.hosts[at].disk.lose_pending();
        world.crash_host(at);
        world.hosts[at].is_disk_hung = false;
        world.start_host(at);
        ask(world, at, put("second"));
    });
}

#[test]
fn a_read_without_read_index_is_found() {
    let fault = Fault::ReadWithoutIndex;
    check(fault, "had been shown", 3, read_through_a_paused_leader);
}

#[test]
fn a_read_by_the_clock_is_found() {
    let fault = Fault::LeaseReads;
    check(fault, "had been shown", 3, read_through_a_paused_leader);
}

fn read_through_a_paused_leader(world: &mut World, old: usize) {
    let new = pause_leader(world, old);
    ask(world, new, put("newer"));

    let get = Op::Get {
        key: KEY,
        revision: 0,
        is_serializable: false,
    };
    wait_until_it_resumes_in(world, old, SECOND / 10);
    send(world, old, get);
    resume(world, old);
}

/// The lease ends during the pause, and the old leader gets a keep-alive before it knows that.
#[test]
fn an_unconfirmed_renewal_is_found() {
    check(Fault::RenewUnconfirmed, "but had ended", 3, |world, old| {
        ask(world, old, Op::Grant { id: LEASE, ttl: 60 });
        let new = pause_leader(world, old);
        ask(world, new, Op::Revoke { id: LEASE });

        wait_until_it_resumes_in(world, old, SECOND / 10);
        send(world, old, Op::Renew { id: LEASE });
        resume(world, old);
    });
}

/// The old leader's deadline passes during the pause, but the new leader has renewed the lease.
#[test]
fn a_deposed_leaders_revocation_is_found() {
    check(Fault::ExpireInAnyTerm, "promised until", 3, |world, old| {
        ask(world, old, Op::Grant { id: LEASE, ttl: 6 });
        let new = pause_leader(world, old);

        wait_until_it_resumes_in(world, old, 2 * SECOND);
        ask(world, new, Op::Renew { id: LEASE });
        resume(world, old);
    });
}

#[test]
fn a_renewal_that_waits_for_the_apply_thread_is_found() {
    let fault = Fault::RenewAfterApply;
    check(fault, "is unanswered", 3, |world, leader| {
        hold_leases(world);
        for host in &mut world.hosts {
            host.applies_from = u64::MAX;
        }
        let _slow = Call::put(world, leader);
        idle(world, 2);
    });
}

#[test]
fn renewals_that_wait_for_each_other_are_found() {
    check(Fault::RenewOneByOne, "is unanswered", 3, |world, _| {
        world.network.latency = 25 * MILLISECOND;
        hold_leases(world);
    });
}

/// A follower's command reaches the old leader only after the follower has proposed it again.
#[test]
fn a_command_that_commits_twice_is_found() {
    let fault = Fault::ForwardInAnyTerm;
    check(fault, "is committed twice", 3, |world, old| {
        world.network.latency = SECOND;
        let mut write = Call::put(world, (old + 1) % 3);
        world.network.latency = 0;

        hand_over(world, old, (old + 2) % 3);
        assert_eq!(write.wait(world), Some(Ok(())));
        idle(world, 2);
    });
}

#[test]
fn the_vote_of_a_wiped_member_is_found() {
    let expected = "sends MsgRequestVoteResponse";
    check(Fault::NoReminder, expected, 3, |world, leader| {
        let wiped = (leader + 1) % 3;
        world.crash_host(leader);
        world.crash_host(wiped);
        world.wipe(wiped);
        world.record_loss(wiped, true);
        world.start_host(wiped);
        idle(world, 5);
    });
}

#[test]
fn a_withdrawn_write_that_is_applied_is_found() {
    check(Fault::WithdrawAtDeadline, "refused", 1, |world, at| {
        world.hosts[at].applies_from = u64::MAX;
        ask(world, at, put("late"));
        world.hosts[at].applies_from = 0;
        idle(world, 1);
    });
}

/// The leader reaches only two of its four followers, and the disk of one of them hangs.
#[test]
fn a_leader_that_cannot_commit_is_found() {
    check(Fault::HideLateDisk, "takes no write", 5, |world, leader| {
        let [hung, loyal, cut_off @ ..] = [1, 2, 3, 4].map(|step| (leader + step) % 5);
        world.hosts[hung].is_disk_hung = true;
        for at in cut_off {
            separate(world, leader, at);
        }
        assert_progress(world, vec![loyal, cut_off[0], cut_off[1]]);
    });
}

#[test]
fn a_flush_before_the_log_is_found() {
    let expected = "lacks entries that the store has applied";
    check(Fault::FlushBeforeLog, expected, 3, |world, leader| {
        // The follower's log takes no further write, so the follower applies the put early.
        let follower = (leader + 1) % 3;
        life(world, follower).is_syncing = true;
        ask(world, leader, put("early"));
        world.run_until(SECOND / 4, |_| false);
        flush(world, follower);

        world.crash_host(follower);
        world.start_host(follower);
    });
}

#[test]
fn a_skipped_permission_is_found() {
    check(Fault::SkipPermission, "auth as", 3, |world, leader| {
        // The fault is in the appends that the second member receives.
        if leader != 0 {
            hand_over(world, leader, 0);
        }
        let oracle = world.around.oracle.clone();
        let next_change = || last_change(oracle.lock().accounts.latest());
        while let change @ Some(_) = next_change() {
            let mut call = Call::propose(world, 0, AuthChange { change });
            assert_eq!(call.wait(world), Some(Ok(())));
        }
        idle(world, 1);
    });
}

#[test]
fn a_header_ahead_of_events_is_found() {
    check(Fault::HeaderAhead, "gets the header", 1, read_a_watch_late);
}

#[test]
fn progress_ahead_of_events_is_found() {
    let fault = Fault::ProgressAhead;
    check(fault, "told of progress", 1, read_a_watch_late);
}

/// A watcher asks for progress while two responses with events are unread.
fn read_a_watch_late(world: &mut World, at: usize) {
    let mut watch = Watch::new(at, false);
    let lives = world.hosts[at].lives;
    watch.open(at, lives, &life(world, at).hub);
    ask(world, at, put("first"));
    ask(world, at, put("second"));

    let store = life(world, at).store.clone();
    watch.ask_progress(&store, world.around.fault, &mut world.around.oracle.lock());
    world.watches.push(watch);
    idle(world, 1);
}

/// Plays `case` on new clusters, without the fault and with it. `case` gets the leader's index.
fn check(fault: Fault, expected: &str, members: u64, case: impl Fn(&mut World, usize)) {
    assert!(Fault::ALL.contains(&fault), "`make sim-faults` lacks it");
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in (0..SEEDS).map(|number| 4 * number) {
        let (mut world, leader) = led_with(seed, members, None);
        case(&mut world, leader);
        assert_eq!(world.around.oracle.lock().violation, None, "seed {seed}");

        // A violation usually ends the case with a panic.
        let (mut world, leader) = led_with(seed, members, Some(fault));
        let _ = catch_unwind(AssertUnwindSafe(|| case(&mut world, leader)));
        let violation = world.around.oracle.lock().violation.clone();
        let is_found = violation.as_ref().is_some_and(|it| it.contains(expected));
        assert!(is_found, "seed {seed}: {violation:?}");
    }
}

pub(super) fn put(value: &'static str) -> Op {
    Op::Put {
        key: KEY,
        value: value.into(),
        lease: 0,
    }
}

/// Starts an operation whose answer the oracle checks. Returns the index of its client.
fn send(world: &mut World, at: usize, op: Op) -> usize {
    let number = world.clients.len();
    world.clients.push(Client::new(number as u64 + 1, at, ROOT));
    assert!(world.ask(number, at, op));
    number
}

/// Like [`send`], and waits until the client has its answer or has given up.
pub(super) fn ask(world: &mut World, at: usize, op: Op) {
    let number = send(world, at, op);
    assert!(world.run_until(PATIENCE, |world| world.clients[number].in_flight.is_none()));
}

/// Pauses the leader for eight seconds, and returns its successor. The messages to it are lost.
fn pause_leader(world: &mut World, old: usize) -> usize {
    world.hosts[old].paused_until = world.now() + 8 * SECOND;
    separate(world, old, (old + 1) % 3);
    separate(world, old, (old + 2) % 3);
    assert!(world.run_until(PATIENCE, |world| world.leader() != Some(old)));
    world.leader().expect("another member leads")
}

fn wait_until_it_resumes_in(world: &mut World, at: usize, time: u64) {
    let rest = world.hosts[at].paused_until - world.now();
    world.run_until(rest - time, |_| false);
}

/// Lets the paused leader run for a moment before it hears of its successor.
fn resume(world: &mut World, at: usize) {
    wait_until_it_resumes_in(world, at, 0);
    world.run_until(SECOND / 4, |_| false);
    world.network.mend_cuts();
    idle(world, 3);
}

/// Starts the [holder](crate::holder), with the checks of a steady run, and lets it get its leases.
fn hold_leases(world: &mut World) {
    world.await_repair();
    world.troubles.is_steady = true;
    world.plan(0, Event::Holder);
    idle(world, 1);
}
