//! Simulates a cluster on one thread. The real code runs on a simulated network, log disk and
//! clock.
//!
//! A seed determines a run. Up to five members serve clients through crashes, power loss,
//! pauses, partitions, slow disks, membership changes and snapshots. Then everything is
//! repaired, and all members must serve again with equal data. In every second run the
//! clients are users whose permissions keep changing. In half of the runs some members behave like
//! etcd ([`mixed`]). Members are up to 50 ms apart. In every sixth run slow applies are the only
//! fault, and a client with many leases must get each renewal answered in time ([`holder`]).
//! In half of the other runs, members also lose their store, their log's end or both ([`damage`]).
//! In every fourth run, faults last until a sound majority has taken a write ([`lasting`]).
//! One client waits for a deposed leader, and asks it about newer changes ([`follow_up`]).
//!
//! [`oracle`] checks each response against the order of revisions. [`cases`] plays fixed sequences
//! of events, and [`log`] tests the raft log alone.
//!
//! When you add a check, also add a [`Fault`] that it must detect. A fixed case in
//! `tests/sim/cases/planted.rs` shows that the check can fail, and [`search`] shows that random runs
//! find the fault. The invariants are:
//!
//! | invariant | checked in | from |
//! |---|---|---|
//! | an acknowledged write is on every member, in the same revision | `tests/sim/oracle.rs`: `published` | Raft paper 5.4, state machine safety |
//! | a write takes effect once and atomically; its revision is higher than any revision seen before the write started | `tests/sim/oracle.rs`: `wrote` | Herlihy and Wing, linearizability |
//! | a refused or withdrawn write leaves no trace | `tests/sim/oracle.rs`: `refused`, `withdrawn` | PUT-9, GEN-13 |
//! | a linearizable read is never stale; a member's revision never decreases | `tests/sim/oracle.rs`: `sees` | Raft thesis 6.4, reads by index |
//! | a read shows the key as it was at the requested revision, or at the header's revision if none was requested | `tests/sim/oracle.rs`: `read` | GEN-16 |
//! | a lease does not end before the time that a client was promised | `tests/sim/oracle.rs`: `lease_promised`, `lease_ended` | the TTL in the response |
//! | slow applies of a follower or of all members cause no election, and each renewal is answered within two round trips | `tests/sim/holder.rs` | invariant 12 of ARCHITECTURE.md |
//! | a lease's keys are deleted when it ends | `tests/sim/oracle.rs`: `lease_ended` | LEA-13 |
//! | a watch gets each revision once, whole and in order, even when it resumes on another member | `tests/sim/watches.rs`: `events` | WAT-21, WAT-22 |
//! | the header of a watch's events is not ahead of the events that follow | `tests/sim/watches.rs`: `events` | invariant 6 of ARCHITECTURE.md |
//! | a progress notification means that all events up to its revision were sent | `tests/sim/watches.rs`: `progress` | WAT-38 |
//! | users, roles and permissions are the same on every member after each entry | `tests/sim/accounts.rs`: `compare` | Raft paper 5.4 |
//! | a request is allowed or denied according to the users and roles that existed while it ran | `tests/sim/accounts.rs`: `allows` | AUT-28, AUT-37 |
//! | a token works on every member until it is invalidated | `tests/sim/accounts.rs`: `may_be_lost` | AUT-24 |
//! | a wiped member stops before it votes or acknowledges anything | `tests/sim/damage.rs`: `check_silence` | Raft paper, figure 2: persistent state |
//! | members with different histories exchange no message; a member with wrong data answers no read | `tests/sim/cases/differing.rs` | invariants 13 and 23 of ARCHITECTURE.md |
//! | a truncated log is refused; a log after a crash never is, even if the store was ahead of it | `tests/sim/damage.rs`: `check_start` | the same |
//! | while faults last, a sound majority takes a write within ten election timeouts | `tests/sim/lasting.rs`: `probe` | invariant 17 of ARCHITECTURE.md |
//! | once all faults are repaired, every member serves clients, and all have the same data | `tests/sim/ending.rs`: `compare_members` | MNT-22 |
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_SIM_SEEDS | the number of runs | 200 |
//! | STELE_SIM_FIRST_SEED | the first run's seed | 0 |
//! | STELE_SIM_SEED | run only this seed, and print its last steps | |
//!
//! RocksDB's files, threads and the transport are not simulated. `tests/robustness` covers them.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod accounts;
mod cases;
mod clients;
mod clock;
mod damage;
mod disk;
mod edge;
mod ending;
mod follow_up;
#[path = "../../src/state/auth/go_sort.rs"]
mod go_sort;
mod holder;
mod host;
mod lasting;
mod log;
mod mixed;
mod network;
mod oracle;
mod search;
mod sessions;
mod steps;
#[path = "../support/mod.rs"]
mod support;
mod traffic;
mod troubles;
mod watches;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::thread;
use std::time::Instant;

use self::oracle::Counts;
use self::support::settings::{seed_or, setting, share_of};
use self::world::{Outcome, run};

/// Deliberate bugs that the checks must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A write is acknowledged before it is durable (etcd issue 14370).
    AcknowledgeBeforeSync,
    /// A member that considers itself the leader serves reads without a read index.
    ReadWithoutIndex,
    /// Raft confirms reads with a clock-based leader lease instead of asking a quorum.
    LeaseReads,
    /// A former leader may revoke leases that expired in its term (etcd issue 15247).
    ExpireInAnyTerm,
    /// A renewal is acknowledged before the leadership is confirmed (etcd issue 20615).
    RenewUnconfirmed,
    /// A renewal is acknowledged only when all committed entries are applied.
    RenewAfterApply,
    /// Each keep-alive on a stream waits for the response to the one before it.
    RenewOneByOne,
    /// A progress response reports the store's revision instead of the last revision that was sent
    /// to the watcher (etcd issue 15220).
    ProgressAhead,
    /// Events have the store's revision in their header, although more events follow.
    HeaderAhead,
    /// One member skips one change of a permission.
    SkipPermission,
    /// A forwarded command loses its term, so the leader of a later term may append it.
    ForwardInAnyTerm,
    /// Requests do not tell a wiped member that it has started before.
    NoReminder,
    /// A write whose deadline has passed is reported as not written.
    WithdrawAtDeadline,
    /// Heartbeat responses do not tell the leader of a late disk.
    HideLateDisk,
    /// A store is flushed although its log lacks applied entries.
    FlushBeforeLog,
    /// Messages do not say how their sender's history began.
    NoHistoryId,
}

impl Fault {
    /// The faults that random runs can find. They never wipe a majority, which `NoHistoryId` needs.
    const ALL: [Fault; 15] = [
        Fault::AcknowledgeBeforeSync,
        Fault::ReadWithoutIndex,
        Fault::LeaseReads,
        Fault::ExpireInAnyTerm,
        Fault::RenewUnconfirmed,
        Fault::RenewAfterApply,
        Fault::RenewOneByOne,
        Fault::ProgressAhead,
        Fault::HeaderAhead,
        Fault::SkipPermission,
        Fault::ForwardInAnyTerm,
        Fault::NoReminder,
        Fault::WithdrawAtDeadline,
        Fault::HideLateDisk,
        Fault::FlushBeforeLog,
    ];
}

fn first_seed() -> u64 {
    seed_or("STELE_SIM_FIRST_SEED", 0)
}

fn seeds() -> Range<u64> {
    let first = first_seed();
    first..first + u64::from(setting("STELE_SIM_SEEDS", share_of(200)))
}

/// A runtime whose timers never fire.
fn idle_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap()
}

fn run_seed(seed: u64, fault: Option<Fault>, is_traced: bool) -> Outcome {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    run(seed, fault, is_traced)
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

fn run_on_all_cores(seeds: Range<u64>) -> BTreeMap<u64, Outcome> {
    let cores = cores();
    let run_share = |core| {
        let share = seeds.clone().skip(core).step_by(cores);
        share
            .map(|seed| (seed, run_seed(seed, None, false)))
            .collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..cores)
            .map(|core| scope.spawn(move || run_share(core)))
            .collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    })
}

#[test]
fn no_seed_violates_anything() {
    if std::env::var_os("STELE_SIM_SEED").is_some() {
        let seed = setting("STELE_SIM_SEED", 0);
        let outcome = run_seed(seed, None, true);
        println!("{}", outcome.trace.join("\n"));
        println!("seed {seed}: {:?}", outcome.counts);
        assert_eq!(outcome.violation, None, "seed {seed}");
        return;
    }
    let began = Instant::now();
    let mut failed = Vec::new();
    let mut total = Counts::default();
    for (seed, outcome) in run_on_all_cores(seeds()) {
        total.add(&outcome.counts);
        if let Some(violation) = outcome.violation {
            println!("seed {seed}: {violation}");
            failed.push(seed);
        }
    }
    if let Some(seed) = failed.first() {
        let outcome = run_seed(*seed, None, true);
        println!(
            "{}\nseed {seed}: {:?}",
            outcome.trace.join("\n"),
            outcome.violation
        );
    }
    println!("seeds {:?} in {:?}: {total:?}", seeds(), began.elapsed());
    assert!(
        failed.is_empty(),
        "violations in seeds {failed:?}; STELE_SIM_SEED=<seed> shows the steps"
    );
    let damages = [
        total.replaced_stores,
        total.refused_logs,
        total.stopped_wipes,
        total.crashes_ahead,
    ];
    assert!(
        seeds().count() < 200 || !damages.contains(&0),
        "a kind of damage never occurs"
    );
    assert!(
        seeds().count() < 200 || total.withdrawn > 0 && total.slowest_probe > 1000,
        "no write is withdrawn, or no lasting fault needs an election"
    );
}

/// A crash is the hardest thing to repeat, because what survives it must not depend on RocksDB's
/// threads. The last seed is a run without crashes, in which many leases are renewed.
#[test]
fn a_seed_repeats_exactly() {
    let crashes: fn(Counts) -> bool = |counts| counts.crashes > 0;
    let renews: fn(Counts) -> bool = |counts| counts.crashes == 0 && counts.renewals > 100;
    let crashing = [0, 1, 2, 3].map(|seed| (seed, crashes));
    for (seed, is_reached) in crashing.into_iter().chain([(10113, renews)]) {
        let Outcome { digest, counts, .. } = run_seed(seed, None, false);
        assert!(is_reached(counts), "replace seed {seed}: {counts:?}");
        assert_eq!(run_seed(seed, None, false).digest, digest, "seed {seed}");
    }
}
