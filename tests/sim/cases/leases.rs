//! Leases on members that are behind with applying, played step by step.

use std::cell::Cell;
use std::future::{pending, ready};
use std::rc::Rc;

use stele::internals::machine::command::{LeaseCheckpoint, LeaseCheckpoints, Request};
use stele::internals::proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use stele::internals::rpc::renew_as_leader;

use super::{Call, SEEDS, hand_over, idle, led, life};
use crate::clock::SECOND;
use crate::idle_runtime;
use crate::world::World;

const LEASE: i64 = 7;

/// The old leader has cleared the lease's checkpoint, but the new one has not applied that yet.
#[test]
fn a_lagging_leader_does_not_restart_a_lease_from_an_outdated_checkpoint() {
    on_each_seed(3, |world, old| {
        grant(world, old, LEASE, 350);
        checkpoint(world, old, 5);
        let new = (old + 1) % 3;
        world.hosts[new].applies_from = u64::MAX;
        assert_eq!(Renewing::begin(world, old, LEASE).wait(world), Some(350));
        hand_over(world, old, new);
        idle(world, 2);
        world.hosts[new].applies_from = 0;
        idle(world, 20);
        assert!(exists(world, new, LEASE));
    });
}

/// The new leader renews the lease before it has applied the old leader's checkpoint.
#[test]
fn a_lagging_leader_clears_a_checkpoint_that_it_has_not_applied() {
    on_each_seed(3, |world, old| {
        grant(world, old, LEASE, 350);
        let new = (old + 1) % 3;
        world.hosts[new].applies_from = u64::MAX;
        checkpoint(world, old, 5);
        hand_over(world, old, new);
        assert_eq!(Renewing::begin(world, new, LEASE).wait(world), Some(350));
        hand_over(world, new, old);
        idle(world, 20);
        assert!(exists(world, old, LEASE));
    });
}

#[test]
fn a_lease_does_not_expire_while_the_log_is_replayed() {
    on_each_seed(1, |world, at| {
        grant(world, at, LEASE, 4);
        life(world, at).engine.flush().unwrap();
        world.crash_host(at);
        world.hosts[at].applies_from = u64::MAX;
        world.start_host(at);
        idle(world, 9);
        world.hosts[at].applies_from = 0;
        idle(world, 3);
        assert_eq!(Renewing::begin(world, at, LEASE).wait(world), Some(4));
        idle(world, 6);
        assert!(!exists(world, at, LEASE), "it expires without renewals");
    });
}

#[test]
fn a_restarted_leader_renews_before_it_has_applied_its_log() {
    const UNAPPLIED: i64 = 8;
    on_each_seed(3, |world, old| {
        grant(world, old, LEASE, 3);
        let new = (old + 1) % 3;
        life(world, new).engine.flush().unwrap();
        world.hosts[new].applies_from = u64::MAX;
        grant(world, old, UNAPPLIED, 60);
        world.crash_host(new);
        world.start_host(new);
        hand_over(world, old, new);
        assert_eq!(Renewing::begin(world, new, LEASE).wait(world), Some(3));
        let mut impatient = Renewing::with(world, new, UNAPPLIED, || ready(()));
        assert_eq!(impatient.wait(world), Some(60));
    });
}

#[test]
fn renewals_are_answered_through_an_election_while_nothing_is_applied() {
    on_each_seed(3, |world, old| {
        grant(world, old, LEASE, 2);
        for host in &mut world.hosts {
            host.applies_from = u64::MAX;
        }
        let _slow = Call::put(world, old);
        let new = (old + 1) % 3;
        hand_over(world, old, new);
        for _ in 0..6 {
            assert_eq!(Renewing::begin(world, new, LEASE).wait(world), Some(2));
            idle(world, 1);
        }
    });
}

/// A follower has acknowledged a revocation and a grant that the leader has not applied yet.
#[test]
fn a_renewal_waits_only_for_the_entries_of_its_own_lease() {
    const OTHER: i64 = 8;
    const NEW: i64 = 9;
    on_each_seed(3, |world, leader| {
        grant(world, leader, LEASE, 60);
        grant(world, leader, OTHER, 60);
        world.hosts[leader].applies_from = u64::MAX;
        let follower = (leader + 1) % 3;
        let mut oracle = world.around.oracle.lock();
        oracle.leases.entry(LEASE).or_default().is_revoking = true;
        drop(oracle);
        run(world, follower, LeaseRevokeRequest { id: LEASE });
        grant(world, follower, NEW, 30);
        let mut revoked = Renewing::begin(world, leader, LEASE);
        let mut granted = Renewing::begin(world, leader, NEW);
        assert_eq!(Renewing::begin(world, leader, OTHER).wait(world), Some(60));
        assert_eq!(Renewing::begin(world, leader, 404).wait(world), Some(0));
        assert_eq!((revoked.call.poll(), granted.call.poll()), (None, None));
        // Without patience, the revocation is not done yet, and the grant is.
        for (id, ttl) in [(LEASE, 60), (NEW, 30)] {
            let mut impatient = Renewing::with(world, leader, id, || ready(()));
            assert_eq!(impatient.wait(world), Some(ttl));
        }
        world.hosts[leader].applies_from = 0;
        assert_eq!(revoked.wait(world), Some(0));
        assert_eq!(granted.wait(world), Some(30));
    });
}

/// Runs `case` on new clusters. It gets the index of the leader.
fn on_each_seed(members: u64, case: impl Fn(&mut World, usize)) {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in 0..SEEDS {
        let (mut world, leader) = led(seed, members);
        case(&mut world, leader);
    }
}

/// Runs a command, and lets the other members apply it.
fn run(world: &mut World, at: usize, request: impl Request + 'static) {
    assert_eq!(Call::propose(world, at, request).wait(world), Some(Ok(())));
    world.run_until(SECOND / 4, |_| false);
}

fn grant(world: &mut World, at: usize, id: i64, ttl: i64) {
    run(world, at, LeaseGrantRequest { ttl, id });
}

fn checkpoint(world: &mut World, leader: usize, remaining_seconds: i64) {
    let life = life(world, leader);
    let checkpoints = LeaseCheckpoints {
        checkpoints: vec![LeaseCheckpoint {
            id: LEASE,
            remaining_seconds,
        }],
        term: life.consensus.status().term,
        sequence: life.lessor.next_sequence(),
    };
    run(world, leader, checkpoints);
}

fn exists(world: &mut World, at: usize, id: i64) -> bool {
    life(world, at).lessor.list().contains(&id)
}

/// A keep-alive that was sent to the leader.
struct Renewing {
    call: Call,
    ttl: Rc<Cell<Option<i64>>>,
}

impl Renewing {
    fn begin(world: &mut World, at: usize, id: i64) -> Renewing {
        Renewing::with(world, at, id, pending)
    }

    fn with<Timer: Future<Output = ()> + 'static>(
        world: &mut World,
        at: usize,
        id: i64,
        patience: fn() -> Timer,
    ) -> Renewing {
        let clock = world.around.clock.clone();
        let life = life(world, at);
        let (consensus, lessor) = (life.consensus.clone(), life.lessor.clone());
        let ttl = Rc::new(Cell::new(None));
        let answer = ttl.clone();
        let call = Call::begin(world, at, async move {
            let ttls =
                renew_as_leader(&consensus, &lessor, || clock.instant(), patience, &[id]).await?;
            answer.set(Some(ttls[0]));
            Ok(())
        });
        Renewing { call, ttl }
    }

    /// The TTL in the response, or `None` after a failure or a timeout.
    fn wait(&mut self, world: &mut World) -> Option<i64> {
        self.call.wait(world);
        self.ttl.get()
    }
}
