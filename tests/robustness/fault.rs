//! The faults that are injected into a cluster under load, one at a time.
//!
//! Each fault ends with a repair, after which every member serves again. [`Fault::JumpClock`]
//! changes only one member's clock ([`crate::clock`]), never the machine's.

use std::time::{Duration, Instant};

use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use stele::proto::client::etcdserverpb::{
    LeaseGrantRequest, LeaseTimeToLiveRequest, MoveLeaderRequest,
};

use crate::clock::WallClock;
use crate::plan::Plan;
use crate::support::cluster::Cluster;
use crate::support::process::Server;
use crate::support::proxy::Mode;
use crate::support::wait::Wait;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    KillLeader,
    KillFollower,
    KillAll,
    TerminateLeader,
    PauseLeader,
    PauseFollower,
    /// The member's packets are lost in both directions.
    LoseLeader,
    LoseFollower,
    /// The member's peer connections are closed.
    CutLeader,
    CutFollower,
    /// The member's outgoing packets are lost.
    MuteLeader,
    MuteFollower,
    /// The member's incoming packets are lost.
    DeafLeader,
    DeafFollower,
    /// Links fail and come back at random.
    Flap,
    Delay,
    MoveLeader,
    /// The member is removed, wiped, added and started again.
    ReplaceLeader,
    ReplaceFollower,
    /// The cluster shrinks to one member and grows back.
    ShrinkAndGrow,
    /// One member's log writes are slow. Needs a failpoint.
    SlowDisk,
    /// The leader's log stalls for several election timeouts. Needs a failpoint.
    StallDisk,
    /// One member's wall clock jumps twice by minutes or hours, in either direction, and is then
    /// reset. Its monotonic clock is unaffected. Leases must still expire, and not early.
    JumpClock,
}

impl Fault {
    /// The faults that apply to the plan's programs and cluster size.
    pub fn possible(plan: &Plan) -> Vec<Fault> {
        use Fault::*;
        let members = plan.members;
        let mut faults = vec![KillAll, TerminateLeader, PauseLeader];
        if members > 1 {
            faults.extend([
                KillLeader,
                KillFollower,
                PauseFollower,
                LoseLeader,
                LoseFollower,
                CutLeader,
                CutFollower,
                MuteLeader,
                MuteFollower,
                DeafLeader,
                DeafFollower,
                Flap,
                Delay,
                MoveLeader,
                ReplaceLeader,
                ReplaceFollower,
                ShrinkAndGrow,
            ]);
        }
        if !plan.has_etcd() && cfg!(feature = "failpoints") {
            faults.push(SlowDisk);
            if members > 1 {
                faults.push(StallDisk);
            }
        }
        // Clock jumps need several members that all run stele. They do not work on etcd, whose Go
        // runtime bypasses the preloaded clock library. They need a peer, because the test confirms
        // a jump by the clock difference that the member logs.
        if !plan.has_etcd() && members > 1 && cfg!(target_os = "linux") {
            faults.push(JumpClock);
        }
        faults
    }

    /// Whether the fault suddenly takes the leader away. The write outage is measured for such
    /// faults.
    pub fn is_loss_of_leader(self) -> bool {
        use Fault::*;
        matches!(
            self,
            KillLeader | TerminateLeader | PauseLeader | LoseLeader | CutLeader | MuteLeader
        )
    }

    /// Whether the fault takes more than a few seconds. Adding a member must wait for a healthy
    /// cluster. A clock jump must wait until the members compare their clocks, which they do every
    /// few seconds.
    pub fn is_slow(self) -> bool {
        use Fault::*;
        matches!(
            self,
            ReplaceLeader | ReplaceFollower | ShrinkAndGrow | JumpClock
        )
    }

    fn is_of_leader(self) -> bool {
        self.is_loss_of_leader() || matches!(self, Fault::DeafLeader | Fault::ReplaceLeader)
    }
}

/// Chooses the member that a fault will hit.
pub async fn victim(fault: Fault, cluster: &Cluster, random: &mut StdRng) -> usize {
    let leader = cluster.leader().await;
    let mut others = cluster.voters();
    others.retain(|number| *number != leader);
    if fault.is_of_leader() {
        leader
    } else if fault == Fault::JumpClock && random.random_bool(0.5) {
        // Prefer the leader for clock jumps, because the leader decides when leases expire.
        leader
    } else {
        others.choose(random).copied().unwrap_or(leader)
    }
}

/// Injects a fault and then repairs it. `timeout` is the election timeout.
pub async fn inject(
    fault: Fault,
    victim: usize,
    cluster: &mut Cluster,
    timeout: Duration,
    random: &mut StdRng,
) {
    let time = timeout.mul_f64(random.random_range(2.0..6.0));
    match fault {
        Fault::KillLeader | Fault::KillFollower => {
            cluster.servers[victim].kill();
            tokio::time::sleep(time).await;
            cluster.servers[victim].spawn();
        }
        Fault::KillAll => cluster.restart_all().await,
        Fault::TerminateLeader => {
            cluster.servers[victim].terminate().await;
            tokio::time::sleep(time).await;
            cluster.servers[victim].spawn();
        }
        Fault::PauseLeader | Fault::PauseFollower => {
            cluster.servers[victim].pause();
            tokio::time::sleep(time).await;
            cluster.servers[victim].resume();
        }
        Fault::LoseLeader | Fault::LoseFollower => {
            links(cluster, victim, Mode::Hold, Mode::Hold, time).await;
        }
        Fault::CutLeader | Fault::CutFollower => {
            links(cluster, victim, Mode::Cut, Mode::Cut, time).await;
        }
        Fault::MuteLeader | Fault::MuteFollower => {
            links(cluster, victim, Mode::Hold, Mode::Pass, time).await;
        }
        Fault::DeafLeader | Fault::DeafFollower => {
            links(cluster, victim, Mode::Pass, Mode::Hold, time).await;
        }
        Fault::Flap => flap(cluster, timeout, random).await,
        Fault::Delay => {
            let delay = Mode::Delay(timeout.mul_f64(random.random_range(0.02..0.15)));
            for number in cluster.voters() {
                cluster.set_links(number, delay, delay);
            }
            tokio::time::sleep(time).await;
            cluster.network.heal();
        }
        Fault::MoveLeader => move_leader(cluster, victim).await,
        Fault::ReplaceLeader | Fault::ReplaceFollower => {
            remove(cluster, victim).await;
            tokio::time::sleep(time).await;
            cluster.join_as_voter(victim, cluster.voters()[0]).await;
        }
        Fault::ShrinkAndGrow => shrink_and_grow(cluster, random, time).await,
        Fault::SlowDisk => slow_disk(cluster, victim, time).await,
        Fault::StallDisk => stall_disk(cluster, victim, 4 * timeout, time).await,
        Fault::JumpClock => jump_clock(&cluster.servers[victim], random, time).await,
    }
    for number in cluster.voters() {
        cluster.wait_until_ready(number).await;
    }
    cluster.assert_running();
}

async fn links(cluster: &Cluster, victim: usize, outgoing: Mode, incoming: Mode, time: Duration) {
    cluster.set_links(victim, outgoing, incoming);
    tokio::time::sleep(time).await;
    cluster.network.heal();
}

async fn flap(cluster: &Cluster, timeout: Duration, random: &mut StdRng) {
    const CHANGES: usize = 15;
    let present = cluster.voters();
    for _ in 0..CHANGES {
        for from in &present {
            let mode = match random.random_range(0..4) {
                0 => Mode::Hold,
                1 => Mode::Cut,
                _ => Mode::Pass,
            };
            let others: Vec<usize> = present.iter().copied().filter(|to| to != from).collect();
            if let Some(to) = others.choose(random) {
                cluster.network.set(*from, *to, mode);
            }
        }
        let pause = timeout.mul_f64(random.random());
        tokio::time::sleep(pause).await;
    }
    cluster.network.heal();
}

/// Requests a leader transfer. A refusal is acceptable, because the follower may be lagging.
async fn move_leader(cluster: &Cluster, to: usize) {
    let leader = cluster.leader().await;
    if to == leader {
        return;
    }
    let client = cluster.servers[leader].client();
    let target_id = cluster.id(to, &client).await;
    if let Err(status) = client.call(MoveLeaderRequest { target_id }).await {
        println!("  leadership stays: {}", status.message());
    }
}

/// Removes a member and stops it.
async fn remove(cluster: &mut Cluster, number: usize) {
    let other = cluster.voters().into_iter().find(|other| *other != number);
    cluster
        .remove(number, other.expect("there is another member"))
        .await;
    // Kill the process, because it exits by itself only if it has learned of its removal.
    cluster.servers[number].kill();
}

async fn shrink_and_grow(cluster: &mut Cluster, random: &mut StdRng, time: Duration) {
    let mut removed = Vec::new();
    while cluster.voters().len() > 1 {
        let present = cluster.voters();
        let number = *present.choose(random).expect("some are present");
        remove(cluster, number).await;
        removed.push(number);
    }
    tokio::time::sleep(time).await;
    for number in removed {
        cluster.join_as_voter(number, cluster.voters()[0]).await;
    }
}

/// Makes the victim the leader, with a failpoint that stalls 1% of its log writes.
async fn stall_disk(cluster: &mut Cluster, victim: usize, stall: Duration, time: Duration) {
    let point = format!("raft_before_save=1%sleep({})", stall.as_millis());
    cluster.restart(victim, Some(&point)).await;
    move_leader(cluster, victim).await;
    tokio::time::sleep(time + stall).await;
    cluster.restart(victim, None).await;
}

/// Delays one in twenty of the victim's log writes by 100 ms.
async fn slow_disk(cluster: &mut Cluster, victim: usize, time: Duration) {
    for point in [Some("raft_before_save=5%sleep(100)"), None] {
        cluster.restart(victim, point).await;
        tokio::time::sleep(time).await;
    }
}

async fn jump_clock(victim: &Server, random: &mut StdRng, time: Duration) {
    const JUMPS: usize = 2;
    const SECONDS: std::ops::Range<i64> = 60..12 * 3_600;
    let clock = WallClock::of(victim);
    for _ in 0..JUMPS {
        let ahead = random.random_range(SECONDS);
        let ahead = if random.random() { ahead } else { -ahead };
        println!("    {ahead} s ahead");
        // Grant one lease while the clock jumps, and another after the member has seen the new
        // time.
        tokio::join!(outlive_lease(victim), clock.jump(ahead));
        outlive_lease(victim).await;
        tokio::time::sleep(time).await;
    }
    clock.set(0);
}

/// Grants a short lease through a member and checks that it expires, but not early.
async fn outlive_lease(member: &Server) {
    let wait = Wait::until("a lease is granted");
    let (granted, lease) = loop {
        let granted = Instant::now();
        match member
            .client()
            .call(LeaseGrantRequest { ttl: 1, id: 0 })
            .await
        {
            Ok(lease) => break (granted, lease),
            Err(status) => wait.again(status).await,
        }
    };
    let (wait, id, keys) = (Wait::until("the lease expires"), lease.id, false);
    loop {
        match member
            .client()
            .call(LeaseTimeToLiveRequest { id, keys })
            .await
        {
            Ok(reply) if reply.ttl == -1 => break,
            other => wait.again(other).await,
        }
    }
    let (seconds, lived) = (u64::try_from(lease.ttl).unwrap(), granted.elapsed());
    let is_in_time = lived >= Duration::from_secs(seconds);
    assert!(is_in_time, "a lease of {seconds} s is gone after {lived:?}");
}
