//! The messages that stele leaves out: heartbeats for a follower's read, and the response to a
//! commit notice. With these seeds, no member behaves like etcd.

use super::{Call, PATIENCE, SEEDS, led, life};
use crate::clock::{MILLISECOND, SECOND};
use crate::idle_runtime;
use crate::world::World;

fn read(world: &mut World, at: usize) -> Call {
    let consensus = life(world, at).consensus.clone();
    Call::begin(world, at, async move { consensus.read_barrier().await })
}

#[test]
fn a_followers_read_takes_one_round_trip_among_three() {
    const LATENCY: u64 = 40 * MILLISECOND;
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for (members, round_trips) in [(3, 1), (5, 2)] {
        let (mut world, leader) = led(0, members);
        world.network.latency = LATENCY;
        let began = world.now();
        let mut read = read(&mut world, usize::from(leader == 0));
        assert_eq!(read.wait(&mut world), Some(Ok(())));
        assert_eq!((world.now() - began) / (2 * LATENCY), round_trips);
    }
}

#[test]
fn a_deposed_leader_and_one_follower_of_five_answer_no_read() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in 0..SEEDS {
        let (mut world, old) = led(4 * seed, 5);
        let [loyal, others @ ..] = [1, 2, 3, 4].map(|step| (old + step) % 5);
        for at in [old, loyal] {
            // With slow clocks, the two do not notice the loss of their quorum.
            world.hosts[at].tick *= 100;
            for other in others {
                let (id, other) = (world.hosts[at].id, world.hosts[other].id);
                world.network.block(id, other);
                world.network.block(other, id);
            }
        }
        let mut write = Call::put(&mut world, others[0]);
        assert_eq!(write.wait(&mut world), Some(Ok(())));
        assert!(life(&mut world, old).consensus.status().is_leader);
        let mut read = read(&mut world, loyal);
        assert_eq!(read.wait(&mut world), None, "seed {seed}");
    }
}

#[test]
fn an_idle_leader_learns_of_an_acknowledgement_that_was_lost() {
    let runtime = idle_runtime();
    let _entered = runtime.enter();
    for seed in 0..SEEDS {
        let (mut world, leader) = led(4 * seed, 3);
        let unheard = world.hosts[(leader + 1) % 3].id;
        world.network.block(unheard, world.hosts[leader].id);
        let mut write = Call::put(&mut world, leader);
        assert_eq!(write.wait(&mut world), Some(Ok(())));
        world.run_until(SECOND / 4, |_| false);
        let is_matched = |world: &mut World| {
            let life = life(world, leader);
            let committed = life.consensus.status().committed_index;
            life.stepped.matched(unheard).unwrap() == committed
        };
        assert!(!is_matched(&mut world));
        world.network.unblock();
        world.run_until(PATIENCE, |_| false);
        assert!(is_matched(&mut world), "seed {seed}");
    }
}
