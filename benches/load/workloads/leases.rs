//! Measures lease grants and keep-alives.

use std::sync::Arc;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use stele::internals::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
};
use tokio::task::JoinSet;

use crate::measure::{Client, Sample, Timing, closed_loop};
use crate::target::Target;
use crate::wire::{OpenStream, Wire};

#[derive(Clone, Copy, Debug)]
pub enum LeaseWork {
    Grant,
    /// Keep-alives for leases chosen at random.
    KeepAlive {
        leases: usize,
    },
}

/// TTL of leases that must not expire during a run.
const LONG_SECONDS: i64 = 24 * 3600;

const GRANTING_CLIENTS: usize = 64;

pub async fn run(target: &mut Target, work: LeaseWork, clients: usize, timing: Timing) -> Sample {
    match work {
        LeaseWork::Grant => {
            let clients = target.wires(clients).into_iter().map(Granting);
            closed_loop(clients.collect(), timing, target.processes()).await
        }
        LeaseWork::KeepAlive { leases } => keep_alive(target, leases, clients, timing).await,
    }
}

struct Granting(Wire);

impl Client for Granting {
    async fn operation(&mut self) {
        grant(&mut self.0, LONG_SECONDS).await;
    }
}

async fn grant(wire: &mut Wire, ttl_seconds: i64) -> i64 {
    let request = LeaseGrantRequest {
        ttl: ttl_seconds,
        id: 0,
    };
    let granted = wire.grant(request).await;
    assert!(
        granted.id != 0 && granted.ttl == ttl_seconds && granted.error.is_empty(),
        "a lease is granted: {granted:?}"
    );
    granted.id
}

/// Grants the leases, and returns their ids.
async fn grant_all(target: &Target, leases: usize) -> Vec<i64> {
    let mut tasks = JoinSet::new();
    for (number, mut wire) in target.wires(GRANTING_CLIENTS).into_iter().enumerate() {
        let share = leases / GRANTING_CLIENTS + usize::from(number < leases % GRANTING_CLIENTS);
        tasks.spawn(async move {
            let mut granted = Vec::with_capacity(share);
            for _ in 0..share {
                granted.push(grant(&mut wire, LONG_SECONDS).await);
            }
            granted
        });
    }
    tasks.join_all().await.concat()
}

async fn keep_alive(target: &mut Target, leases: usize, clients: usize, timing: Timing) -> Sample {
    if target.leases.is_empty() {
        target.leases = grant_all(target, leases).await;
    }
    let leases: Arc<[i64]> = target.leases.clone().into();
    let mut keeping = Vec::new();
    for (number, mut wire) in target.wires(clients).into_iter().enumerate() {
        let first = LeaseKeepAliveRequest { id: leases[0] };
        let mut stream = wire.keep_alive(first).await;
        stream.next().await;
        keeping.push(Keeping {
            stream,
            leases: Arc::clone(&leases),
            random: StdRng::seed_from_u64(number as u64),
            stores: target.kind.stores(),
        });
    }
    closed_loop(keeping, timing, target.processes()).await
}

/// A keep-alive stream with one request in flight.
struct Keeping {
    stream: OpenStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>,
    leases: Arc<[i64]>,
    random: StdRng,
    stores: bool,
}

impl Client for Keeping {
    async fn operation(&mut self) {
        let id = self.leases[self.random.random_range(0..self.leases.len())];
        self.stream.send(LeaseKeepAliveRequest { id }).await;
        let answer = self.stream.next().await;
        let is_kept = !self.stores || answer.ttl == LONG_SECONDS;
        assert!(answer.id == id && is_kept, "lease {id} is kept: {answer:?}");
    }
}
