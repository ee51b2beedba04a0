//! Sequences of events that random runs rarely produce, played step by step.
//!
//! The seed still decides which member leads, and how long each message and sync takes.

mod differing;
mod leases;
mod planted;
mod shortcuts;
mod wipes;

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use stele::internals::auth::AuthInfo;
use stele::internals::consensus::ProposeError;
use stele::internals::machine::command::{
    AuthChange, MemberChange, MemberChangeKind, Origin, Request,
};
use stele::internals::proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};

use super::accounts::USERS;
use super::clock::{MILLISECOND, SECOND};
use super::host::Life;
use super::sessions::{LAST_KEY, last_change};
use super::world::{Event, World, member};
use super::{Fault, idle_runtime};

pub const SEEDS: u64 = 4;

/// Simulated time that is enough for several elections.
pub const PATIENCE: u64 = 10 * SECOND;

/// etcd issue 22652: the leader of a two-member cluster removes itself, which leaves a single
/// voter. With a single voter, raft confirms a read without contacting any peer. The removed leader
/// could therefore serve a stale read.
#[test]
fn a_leader_that_removed_itself_answers_no_stale_read() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in 0..SEEDS {
        let (mut world, old) = led(seed, 2);
        let new = 1 - old;
        let (old_id, new_id) = (world.hosts[old].id, world.hosts[new].id);
        // In half of the runs, the old leader does not apply its removal until the read is waiting.
        let applies_late = seed % 2 == 1;
        life(&mut world, old).is_apply_planned = applies_late;
        // Slow down the old leader's clock, so that it does not notice the loss of its quorum.
        world.hosts[old].tick *= 10;
        let removal = MemberChange {
            kind: MemberChangeKind::Remove.into(),
            member: Some(member(old_id)),
            ..MemberChange::default()
        };
        let _removing = Call::propose(&mut world, old, removal);
        let published = life(&mut world, new).stepped.machine().published();
        assert!(world.run_until(PATIENCE, |_| published.is_removed(old_id)));
        world.network.block(old_id, new_id);
        world.network.block(new_id, old_id);
        assert!(world.run_until(PATIENCE, |world| world.leader() == Some(new)));
        let mut write = Call::put(&mut world, new);
        assert_eq!(write.wait(&mut world), Some(Ok(())));

        let consensus = life(&mut world, old).consensus.clone();
        assert_eq!(consensus.status().is_leader, applies_late, "seed {seed}");
        let mut read = Call::begin(
            &mut world,
            old,
            async move { consensus.read_barrier().await },
        );
        life(&mut world, old).is_apply_planned = false;
        world.settle(old);
        assert_ne!(read.wait(&mut world), Some(Ok(())), "seed {seed}");
        assert!(life(&mut world, old).stepped.is_removed());
    }
}

/// Writes forwarded by followers must not starve the leader's own proposals. Lease expiry depends
/// on this too, because the leader itself proposes the revocation of expired leases.
#[test]
fn forwarded_writes_do_not_starve_a_slow_leaders_own() {
    const MAX_SYNC: u64 = 300 * MILLISECOND;
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in 0..SEEDS {
        let (mut world, leader) = led(seed, 3);
        world.hosts[leader].max_sync = MAX_SYNC;
        let forward = |world: &mut World| {
            let mut write = Call::put(world, (leader + 1) % 3);
            assert_eq!(write.wait(world), Some(Ok(())));
        };
        forward(&mut world);
        let mut own = Call::put(&mut world, leader);
        // Allow for three syncs: the one in progress, the next queued one, and the one for this
        // put.
        let deadline = world.now() + 3 * MAX_SYNC + 50 * MILLISECOND;
        while own.poll().is_none() && world.now() < deadline {
            forward(&mut world);
        }
        assert_eq!(own.poll(), Some(Ok(())), "seed {seed}");
    }
}

/// While some member may run etcd, a transaction's reads are authorized before it is proposed. The
/// permission has been granted here, but the proposing member has not applied that change yet.
#[test]
fn a_lagging_member_denies_no_allowed_transaction() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    let (mut world, leader) = led(0, 3);
    let (lagging, oracle) = ((leader + 1) % 3, world.around.oracle.clone());
    let permissions = |world: &mut World, at| life(world, at).authorizer.permissions();
    let next_change = || last_change(oracle.lock().accounts.latest());
    while let change @ Some(_) = next_change() {
        let mut call = Call::propose(&mut world, leader, AuthChange { change });
        assert_eq!(call.wait(&mut world), Some(Ok(())));
        world.run_until(SECOND / 4, |_| false);
        if permissions(&mut world, lagging).is_enabled() {
            world.hosts[lagging].applies_from = u64::MAX;
        }
    }
    let origin = Origin::User(AuthInfo {
        user: USERS[0].into(),
        auth_revision: permissions(&mut world, leader).revision(),
    });
    let get = RangeRequest {
        key: LAST_KEY.into(),
        ..RangeRequest::default()
    };
    let request = Some(request_op::Request::RequestRange(get));
    let txn = TxnRequest {
        success: vec![RequestOp { request }],
        ..TxnRequest::default()
    };
    let consensus = life(&mut world, lagging).consensus.clone();
    let proposing = async move { consensus.propose(origin, txn).await.map(drop) };
    let mut call = Call::begin(&mut world, lagging, proposing);
    // The member waits to catch up, instead of proposing or refusing.
    let committed = |world: &mut World| life(world, leader).consensus.status().committed_index;
    let before = committed(&mut world);
    world.run_until(SECOND, |_| call.poll().is_some());
    assert_eq!((call.poll(), committed(&mut world)), (None, before));
    world.hosts[lagging].applies_from = 0;
    assert_eq!(call.wait(&mut world), Some(Ok(())));
}

/// Each put becomes a batch of its own in the apply queue.
#[test]
fn many_small_writes_behind_a_slow_apply_cause_no_election() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    let (mut world, leader) = led(0, 3);
    let consensus = life(&mut world, leader).consensus.clone();
    let term = consensus.status().term;
    for host in &mut world.hosts {
        host.applies_from = u64::MAX;
    }
    let mut writes = Vec::new();
    for _ in 0..400 {
        writes.push(Call::put(&mut world, leader));
        world.run_until(20 * MILLISECOND, |_| false);
    }
    world.run_until(4 * SECOND, |_| false);
    for host in &mut world.hosts {
        host.applies_from = 0;
    }
    for write in &mut writes {
        assert_eq!(write.wait(&mut world), Some(Ok(())));
    }
    world.run_until(SECOND, |_| false);
    assert_eq!(consensus.caught_up_leader_term(), Some(term));
}

#[test]
fn a_leader_that_alone_applies_nothing_hands_over() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    let (mut world, leader) = led(0, 3);
    world.hosts[leader].applies_from = u64::MAX;
    let mut write = Call::put(&mut world, (leader + 1) % 3);
    assert_eq!(write.wait(&mut world), Some(Ok(())));

    let has_changed = |world: &World| world.leader().is_some_and(|other| other != leader);
    assert!(world.run_until(4 * SECOND, has_changed));
}

/// The leader's only follower needs a snapshot from that disk, so nothing commits. A leader in
/// that state takes no more entries, and would never sync again.
#[test]
fn a_stuck_leader_with_a_hung_disk_is_replaced() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in 0..SEEDS {
        // With these seeds, no member behaves like etcd.
        let (mut world, leader) = led(4 * seed, 3);
        let world = &mut world;
        let (lagging, cut_off) = ((leader + 1) % 3, (leader + 2) % 3);
        let lagging_index = life(world, lagging).log.last_index();
        world.crash_host(lagging);
        idle(world, 5);
        while life(world, leader).log.base().index <= lagging_index {
            assert_eq!(Call::put(world, leader).wait(world), Some(Ok(())));
            flush(world, leader);
        }

        // The disk hangs only after it has synced the last entry.
        separate(world, leader, cut_off);
        let _stuck = Call::put(world, leader);
        world.run_until(20 * MILLISECOND, |_| false);
        world.hosts[leader].is_disk_hung = true;
        world.start_host(lagging);
        idle(world, 5);

        assert_progress(world, vec![lagging, cut_off]);
    }
}

/// Starts an idle cluster, and returns it with the index of its leader.
pub fn led(seed: u64, members: u64) -> (World, usize) {
    led_with(seed, members, None)
}

fn led_with(seed: u64, members: u64, fault: Option<Fault>) -> (World, usize) {
    let mut world = World::calm(seed, members, fault);
    assert!(world.run_until(PATIENCE, |world| world.leader().is_some()));
    world.run_until(SECOND, |_| false);
    // Keep removed members running, so that tests can still send them requests.
    for at in 0..world.hosts.len() {
        life(&mut world, at).is_leaving = true;
    }
    let leader = world.leader().expect("nothing disturbs it");
    (world, leader)
}

pub fn life(world: &mut World, at: usize) -> &mut Life {
    world.hosts[at].life.as_mut().expect("the member runs")
}

fn idle(world: &mut World, seconds: u64) {
    world.run_until(seconds * SECOND, |_| false);
}

fn hand_over(world: &mut World, from: usize, to: usize) {
    let (consensus, id) = (life(world, from).consensus.clone(), world.hosts[to].id);
    let transfer = async move { consensus.transfer_leadership(id).await };
    assert_eq!(Call::begin(world, from, transfer).wait(world), Some(Ok(())));
    assert!(world.run_until(PATIENCE, |world| world.leader() == Some(to)));
}

/// Cuts the link between two members, in both directions.
fn separate(world: &mut World, one: usize, other: usize) {
    let (one, other) = (world.hosts[one].id, world.hosts[other].id);
    world.network.cut(one, other);
    world.network.cut(other, one);
}

/// Lets a member flush its store and trim its log, unless the store is ahead of the log.
fn flush(world: &mut World, at: usize) {
    let life = life(world, at);
    let applied = life.stepped.machine().last_applied().index;
    life.flushing = Some(applied);
    world.plan(0, Event::Flushed(at, world.hosts[at].lives));
    world.run_until(SECOND / 10, |_| false);
}

/// Requires a write through one of these members, within the limit for a sound majority.
fn assert_progress(world: &mut World, sound: Vec<usize>) {
    world.probe_through(sound);
    assert!(world.run_until(2 * PATIENCE, World::is_healed));
}

pub type Response = Result<(), ProposeError>;

/// A request to one member.
pub struct Call {
    future: Pin<Box<dyn Future<Output = Response>>>,
    response: Option<Response>,
}

impl Call {
    pub fn begin(
        world: &mut World,
        at: usize,
        future: impl Future<Output = Response> + 'static,
    ) -> Call {
        let mut call = Call {
            future: Box::pin(future),
            response: None,
        };
        call.poll();
        world.settle(at);
        call
    }

    pub fn propose(world: &mut World, at: usize, request: impl Request + 'static) -> Call {
        let consensus = life(world, at).consensus.clone();
        let future = async move { consensus.propose(Origin::Member, request).await.map(drop) };
        Call::begin(world, at, future)
    }

    pub fn put(world: &mut World, at: usize) -> Call {
        let request = PutRequest {
            key: "key".into(),
            // The oracle tells writes apart by their values.
            value: format!("{at}-{}", world.now()).into(),
            ..PutRequest::default()
        };
        Call::propose(world, at, request)
    }

    pub fn poll(&mut self) -> Option<Response> {
        let mut context = Context::from_waker(Waker::noop());
        if self.response.is_none()
            && let Poll::Ready(response) = self.future.as_mut().poll(&mut context)
        {
            self.response = Some(response);
        }
        self.response
    }

    pub fn wait(&mut self, world: &mut World) -> Option<Response> {
        world.run_until(PATIENCE, |_| self.poll().is_some());
        self.response
    }
}
