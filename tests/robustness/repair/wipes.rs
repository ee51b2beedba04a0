//! Empties two or three directories of a cluster that runs with `auto`, and starts the members in
//! every order under every partition. A cluster may be founded only if all three are empty and the
//! one with the lowest URL can ask both others.

use std::time::Duration;

use tokio::time::sleep;

use super::files::{self, SEGMENT};
use super::keys::{self, IN_TABLES};
use super::member::{self, AUTO, check_keys, defaults, start_filled, wait_for_voters};
use crate::support::cluster::Cluster;
use crate::support::proxy::Mode;
use crate::support::settings::is_set;

/// An empty member warns only after three grace periods.
const WAITING: &str = "waiting to enter the cluster";

const ORDERS: [[usize; 3]; 6] = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
];

/// The broken links: none, those of one member, or one.
const PARTITIONS: [&[[usize; 2]]; 7] = [
    &[],
    &[[0, 1], [0, 2]],
    &[[0, 1], [1, 2]],
    &[[0, 2], [1, 2]],
    &[[0, 1]],
    &[[0, 2]],
    &[[1, 2]],
];

/// Long enough for waiting members to ask each other again.
const RETRY_TIME: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Case {
    order: [usize; 3],
    partition: &'static [[usize; 2]],
    mode: Mode,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn three_wiped_members_found_one_cluster() {
    let mut cluster = start().await;
    let mut former = cluster_id(&cluster).await;
    for case in cases([0, 3, 6]) {
        println!("three wiped: {case:?}");
        case.play(&mut cluster, &[0, 1, 2]).await;
        cluster.network.heal();
        wait_for_voters(&mut cluster).await;
        let id = cluster_id(&cluster).await;
        assert_ne!(id, former, "the new cluster passes for the old one");
        former = id;
        keys::write_both(&cluster.root(case.order[0]).await).await;
        check_keys(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn two_wiped_members_wait_for_the_first() {
    wipe_all_but(0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn two_wiped_members_wait_for_the_second() {
    wipe_all_but(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn two_wiped_members_wait_for_the_third() {
    wipe_all_but(2).await;
}

async fn wipe_all_but(survivor: usize) {
    let mut cluster = start().await;
    let id = cluster_id(&cluster).await;
    let wiped = [(survivor + 1) % 3, (survivor + 2) % 3];
    // The short run isolates the survivor.
    for case in cases([1 + survivor]) {
        println!("{wiped:?} wiped: {case:?}");
        case.play(&mut cluster, &wiped).await;
        cluster.network.heal();
        sleep(RETRY_TIME).await;
        assert_empty(&cluster, &wiped);
        cluster.assert_running();
    }
    if !is_set("STELE_REPAIR_SHORT") {
        let server = &mut cluster.servers[wiped[0]];
        server.kill();
        member::spawn(server).wait_for(server, WAITING).await;
        assert_empty(&cluster, &wiped);
    }

    // Only the operator can accept the loss of a majority.
    let force = "--force-new-cluster".to_owned();
    cluster.servers[survivor]
        .settings_mut()
        .arguments
        .push(force);
    cluster.restart(survivor, None).await;
    wait_for_voters(&mut cluster).await;
    assert_eq!(cluster_id(&cluster).await, id);
    check_keys(&cluster).await;
}

async fn start() -> Cluster {
    start_filled(3, defaults().behind_proxy().argument(AUTO)).await
}

/// Each order under each partition. The short run has only the cases with the given numbers.
fn cases<const N: usize>(short: [usize; N]) -> Vec<Case> {
    // The two lengths are coprime, so the numbers reach every pair.
    let case = |number: usize| Case {
        order: ORDERS[number % ORDERS.len()],
        partition: PARTITIONS[number % PARTITIONS.len()],
        mode: [Mode::Cut, Mode::Hold][number / 2 % 2],
    };
    match is_set("STELE_REPAIR_SHORT") {
        true => short.map(case).into(),
        false => (0..ORDERS.len() * PARTITIONS.len()).map(case).collect(),
    }
}

impl Case {
    /// Leaves all members running, and the partition in place.
    async fn play(&self, cluster: &mut Cluster, wiped: &[usize]) {
        cluster.kill_all();
        for &number in wiped {
            files::empty(&cluster.servers[number]);
        }
        for &[one, other] in self.partition {
            cluster.network.set(one, other, self.mode);
            cluster.network.set(other, one, self.mode);
        }
        let url = |number: &usize| cluster.servers[*number].advertised_peer_url();
        let founder = (0..3).min_by_key(url).unwrap();
        let may_found = wiped.len() == 3 && !self.partition.as_flattened().contains(&founder);
        for number in self.order {
            let server = &mut cluster.servers[number];
            let log = member::spawn(server);
            if may_found && number == self.order[2] {
                return cluster.wait_until_ready(founder).await;
            }
            let words = if wiped.contains(&number) {
                member::EMPTY
            } else {
                "opened the store"
            };
            log.wait_for(server, words).await;
            if number != self.order[0] {
                sleep(RETRY_TIME).await;
            }
            assert_empty(cluster, wiped);
        }
    }
}

/// A member that has founded or joined a cluster has a log, even before it serves clients.
fn assert_empty(cluster: &Cluster, wiped: &[usize]) {
    for &number in wiped {
        let segments = files::of_kind(&cluster.servers[number], SEGMENT);
        assert!(segments.is_empty(), "member {number} is in a cluster");
    }
}

/// Panics unless all members are in the same cluster.
async fn cluster_id(cluster: &Cluster) -> u64 {
    let mut ids = Vec::new();
    for server in &cluster.servers {
        let response = server.client().must(IN_TABLES.list_request()).await;
        ids.push(response.header.unwrap().cluster_id);
    }
    assert_eq!(ids, [ids[0]; 3], "there are two clusters");
    ids[0]
}
