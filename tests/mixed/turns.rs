//! Runs a cluster of etcd and stele members under load, while the two kinds take turns to lead.

use std::time::{Duration, Instant};

use stele::proto::client::etcdserverpb::StatusRequest;

use crate::load::Load;
use crate::load::leases::Lease;
use crate::support::cluster::Cluster;
use crate::support::process::Program::{Etcd, Stele};
use crate::support::settings::setting;
use crate::support::wait::PATIENCE;

/// How long each member leads. A change of leader extends all leases, so this must be long enough
/// for the clients' leases to expire under one leader.
const TURN: Duration = Duration::from_secs(5);

/// Neither kind has a majority of the four members, so each commit needs both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn both_kinds_lead_in_turn() {
    let length = Duration::from_secs(setting("STELE_MIXED_SECONDS", 15));
    let programs = [Etcd, Stele, Etcd, Stele];
    let mut cluster = Cluster::start(&programs, crate::settings()).await;
    let mut load = Load::start(&cluster).await;
    let started = Instant::now();
    for turn in 0.. {
        if turn >= 2 && started.elapsed() >= length {
            break;
        }
        let leader = turn % programs.len();
        tokio::join!(expire_under(&cluster, leader), tokio::time::sleep(TURN));
        let step = format!("{:.0?}: {:?} led", started.elapsed(), programs[leader]);
        load.check(&mut cluster, &step).await;
    }
    load.finish(&mut cluster).await;
}

/// Makes a member the leader, grants a lease without keeping it alive, and waits until that leader
/// has revoked the lease.
pub async fn expire_under(cluster: &Cluster, leader: usize) {
    let root = cluster.root(leader).await;
    let id = cluster.id(leader, &root).await;
    let expiry = async {
        loop {
            cluster.lead(leader).await;
            let before = root.must(StatusRequest {}).await;
            let lease = Lease::grant(&cluster.urls(), leader + 1).await.unwrap();
            lease.expire().await.unwrap();
            let after = root.must(StatusRequest {}).await;
            // Try again if the leader has changed meanwhile, which can happen on a busy machine.
            if (before.leader, before.raft_term) == (id, after.raft_term) {
                return;
            }
        }
    };
    let expired = tokio::time::timeout(PATIENCE, expiry).await;
    assert!(expired.is_ok(), "no lease expires under member {leader}");
}
