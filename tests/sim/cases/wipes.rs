//! A wiped member must not help a lagging one to become the leader.
//!
//! Two of three members acknowledge a write. Then the leader crashes, and the other one starts on
//! an empty directory. Only the crashed leader still has the write.

use stele::internals::proto::etcdserverpb::LeaseGrantRequest;

use super::{Call, PATIENCE, SEEDS, led, life};
use crate::clock::SECOND;
use crate::world::World;
use crate::{Fault, idle_runtime};

/// The store's revision with the write.
const WRITTEN: i64 = 2;

#[test]
fn a_wiped_member_stops_instead_of_voting() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in 0..SEEDS {
        let mut scene = Scene::new(seed);
        scene.write_and_wipe();
        scene.assert_no_loss();
    }
}

#[test]
fn without_the_reminder_the_write_is_lost() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    let mut scene = Scene::new(0);
    scene.world.around.fault = Some(Fault::NoReminder);
    scene.write_and_wipe();
    assert_eq!(scene.read_revision(), WRITTEN - 1);
}

/// The lagging member has restarted, and only its log knows that the wiped member has run before.
#[test]
fn a_member_that_replays_its_log_asks_no_wiped_member_for_a_vote() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in 0..SEEDS {
        let mut scene = Scene::new(seed);
        let (world, lagging) = (&mut scene.world, scene.lagging);
        world.crash_host(lagging);
        world.hosts[lagging].applies_from = world.now() + PATIENCE / 2;
        world.start_host(lagging);
        world.run_until(SECOND / 2, |_| false);
        scene.write_and_wipe();
        scene.world.refuse_connections(scene.leader);
        scene.assert_no_loss();
    }
}

struct Scene {
    world: World,
    leader: usize,
    lagging: usize,
    wiped: usize,
}

impl Scene {
    fn new(seed: u64) -> Scene {
        // With these seeds, no member behaves like etcd.
        let (mut world, leader) = led(4 * seed, 3);
        // The commit index of the members' publications becomes durable with the next entry.
        let mut grant = Call::propose(&mut world, leader, LeaseGrantRequest { id: 1, ttl: 1000 });
        assert_eq!(grant.wait(&mut world), Some(Ok(())));
        world.run_until(SECOND, |_| false);
        Scene {
            world,
            leader,
            lagging: (leader + 1) % 3,
            wiped: (leader + 2) % 3,
        }
    }

    fn write_and_wipe(&mut self) {
        let world = &mut self.world;
        world
            .network
            .block(self.leader as u64 + 1, self.lagging as u64 + 1);
        assert_eq!(Call::put(world, self.leader).wait(world), Some(Ok(())));
        world.crash_host(self.leader);
        world.crash_host(self.wiped);
        world.wipe(self.wiped);
        world.start_host(self.wiped);
        world.network.unblock();
    }

    fn assert_no_loss(&mut self) {
        let world = &mut self.world;
        let is_led = world.run_until(PATIENCE, |world| world.leader().is_some());
        assert!(!is_led, "seed {}: the wiped member has voted", world.seed);
        assert!(world.hosts[self.wiped].is_gone, "seed {}", world.seed);
        world.start_host(self.leader);
        assert_eq!(self.read_revision(), WRITTEN);
    }

    /// A linearizable read through the lagging member.
    fn read_revision(&mut self) -> i64 {
        let (world, at) = (&mut self.world, self.lagging);
        assert!(world.run_until(PATIENCE, |world| world.leader().is_some()));
        world.run_until(SECOND, |_| false);
        let consensus = life(world, at).consensus.clone();
        let mut read = Call::begin(world, at, async move { consensus.read_barrier().await });
        assert_eq!(read.wait(world), Some(Ok(())));
        life(world, at).store.revision()
    }
}
