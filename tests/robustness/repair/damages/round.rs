//! One round: damages a member, and waits until three sound voters have equal hashes again.
//!
//! The test only restarts the victim when it exits. The other two members must keep their
//! processes and ids, need no repair, and acknowledge puts throughout.

use std::time::{Duration, Instant};

use anyhow::Result;
use stele::proto::client::etcdserverpb::HashKvRequest;

use super::damage::{Damage, State};
use crate::repair::keys::Keys;
use crate::repair::member::{self, NewLog, PASSES, REPAIRED_LOG, REPAIRED_STORE, wait_for_voters};
use crate::support::cluster::Cluster;
use crate::support::wait::Wait;

const PROBE: Keys = Keys {
    count: 1,
    value_bytes: 10,
};

/// The most thorough repair that a member has made.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Repair {
    None,
    Store,
    Log,
    Member,
}

pub struct Outcome {
    pub kind: String,
    pub repair: Repair,
    pub seconds: f64,
    /// The slowest put through one of the other members, with its retries.
    pub slowest_put: Duration,
}

struct Round<'a> {
    cluster: &'a mut Cluster,
    victim: usize,
    /// By member, from before the damage.
    ids: Vec<u64>,
    logs: Vec<NewLog>,
    slowest_put: Duration,
}

pub async fn play(cluster: &mut Cluster, damage: &Damage) -> Outcome {
    let victim = (cluster.leader().await + damage.after_leader) % 3;
    let mut round = Round {
        ids: wait_for_voters(cluster).await,
        logs: cluster.servers.iter().map(NewLog::of).collect(),
        slowest_put: Duration::ZERO,
        cluster,
        victim,
    };
    let (server, state) = (&mut round.cluster.servers[victim], damage.state);
    match state {
        State::Running => {}
        State::Stopped => server.stop().await,
        State::Killed => server.kill(),
    }
    let (kind, description) = damage.inflict(server).await;
    let role = if damage.after_leader == 0 {
        "leader"
    } else {
        "follower"
    };
    println!("  {state:?} {role} {victim}: {description}");
    let begun = Instant::now();
    let repair = round.supervise().await;
    let seconds = begun.elapsed().as_secs_f64();
    if state == State::Running && repair == Repair::None {
        // Caches and open files can hide damage until the next start.
        round.cluster.servers[victim].kill();
        assert_eq!(
            round.supervise().await,
            Repair::None,
            "the scrub has missed this: {description}"
        );
    }
    round.compare_members().await;
    Outcome {
        kind,
        repair,
        seconds,
        slowest_put: round.slowest_put,
    }
}

impl Round<'_> {
    /// Waits until the victim has been sound while two passes of its scrub ended. The first of them
    /// may have read the file before the damage.
    async fn supervise(&mut self) -> Repair {
        let wait = Wait::until("three voters are sound").every_ms(100);
        let mut first = None;
        loop {
            self.put_through_others().await;
            let server = &mut self.cluster.servers[self.victim];
            if !server.is_running() {
                server.kill();
                server.spawn();
                first = None;
            }
            let seen = self.observe().await;
            match (first, seen.as_ref().ok().copied()) {
                (Some((known, before)), Some((repair, passes))) if known == repair => {
                    if passes >= before + 2 {
                        return repair;
                    }
                }
                (_, now) => first = now,
            }
            wait.again(seen).await;
        }
    }

    /// The victim's repair and its number of passes. Fails unless there are three sound voters.
    async fn observe(&self) -> Result<(Repair, u64)> {
        let passes = member::metric(&self.cluster.servers[self.victim], PASSES).await?;
        for server in &self.cluster.servers {
            member::check_sound(server).await?;
        }
        let ids = member::voter_ids(self.cluster).await?;
        let repair = |number: usize| match self.logs[number].text(&self.cluster.servers[number]) {
            _ if ids[number] != self.ids[number] => Repair::Member,
            log if log.contains(REPAIRED_STORE) => Repair::Store,
            log if log.contains(REPAIRED_LOG) => Repair::Log,
            _ => Repair::None,
        };
        assert_eq!(
            self.others().map(repair),
            [Repair::None; 2],
            "the damage has spread"
        );
        Ok((repair(self.victim), passes))
    }

    /// Returns the revision of the last put.
    async fn put_through_others(&mut self) -> i64 {
        let mut revision = 0;
        for number in self.others() {
            let (server, begun) = (&mut self.cluster.servers[number], Instant::now());
            assert!(server.is_running(), "the sound member {number} exited");
            revision = server
                .client()
                .must(PROBE.put_request([0]))
                .await
                .header
                .unwrap()
                .revision;
            self.slowest_put = self.slowest_put.max(begun.elapsed());
        }
        revision
    }

    async fn compare_members(&mut self) {
        let revision = self.put_through_others().await;
        // These reads also make each member apply that revision.
        member::check_keys(self.cluster).await;
        let mut hashes = Vec::new();
        for server in &self.cluster.servers {
            hashes.push(server.client().must(HashKvRequest { revision }).await.hash);
        }
        assert_eq!(hashes, [hashes[0]; 3], "at revision {revision}");
    }

    fn others(&self) -> [usize; 2] {
        [(self.victim + 1) % 3, (self.victim + 2) % 3]
    }
}
