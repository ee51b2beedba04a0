//! Moves a cluster from etcd to stele and back, one member at a time and under load.

use crate::load::Load;
use crate::support::cluster::Cluster;
use crate::support::process::Program::{self, Etcd, Stele};
use crate::support::process::Settings;
use crate::support::settings::{is_set, setting};
use crate::support::web::fetch;
use crate::{hasty_settings, settings, with_short_log};

const MEMBERS: usize = 3;

/// The number of writes before the first replacement. It exceeds what the log keeps under
/// [`with_short_log`], so that the first member to join needs a snapshot.
const WRITES_BEFORE: usize = 200;

/// A joining member replays the log if the leader still has all of it. etcd 3.5 keeps the whole
/// log, but later releases drop the first entry once a hundred more follow it. This test's flags
/// keep the entries of only a few rounds of replacements, because replaying an ever longer log
/// would make each round slower than the last.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn members_are_replaced_with_a_long_log() {
    let settings = chosen_settings().argument("--snapshot-count=20000");
    replace_all(settings.argument("--snapshot-catchup-entries=20000"), false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn members_are_replaced_with_a_short_log() {
    replace_all(with_short_log(chosen_settings()), true).await;
}

fn chosen_settings() -> Settings {
    match is_set("STELE_MIXED_HASTY") {
        true => hasty_settings(),
        false => settings(),
    }
}

async fn replace_all(settings: Settings, has_short_log: bool) {
    let rounds: usize = setting("STELE_MIXED_ROUNDS", 1);
    let label = if has_short_log { "short" } else { "long" };
    let mut cluster = Cluster::start(&[Etcd; MEMBERS], settings).await;
    let mut load = Load::start(&cluster).await;
    load.wait_for_writes(WRITES_BEFORE).await;
    for round in 1..=rounds {
        for program in [Stele, Etcd] {
            for number in 0..MEMBERS {
                // Alternate the leader between the other two members. This covers both kinds of
                // leader: while member 1 is replaced, one of them runs etcd and one runs stele.
                let leader = (number + 1 + (round + usize::from(has_short_log)) % 2) % MEMBERS;
                let got_snapshot = replace(&mut cluster, number, program, leader).await;
                if has_short_log && (round, program, number) == (1, Stele, 0) {
                    assert!(got_snapshot, "stele joined by log");
                }
                let way = if got_snapshot { "snapshot" } else { "log" };
                let leader = cluster.servers[leader].program();
                let step = format!(
                    "{label} log, round {round}: {program:?} {number} joined {leader:?} by {way}"
                );
                load.check(&mut cluster, &step).await;
            }
        }
    }
    load.finish(&mut cluster).await;
}

/// Replaces a member on the same addresses. Returns whether the new member got a snapshot.
async fn replace(cluster: &mut Cluster, number: usize, program: Program, leader: usize) -> bool {
    let mut voters = cluster.voters().into_iter();
    let follower = voters.find(|other| ![number, leader].contains(other));
    let follower = follower.expect("there is a third member");
    cluster.lead(leader).await;
    cluster.remove(number, follower).await;
    // Stop the removed member, as systemd would. It may have exited by itself already.
    cluster.servers[number].terminate().await;
    cluster.join(number, program, follower).await;
    // Early releases of etcd 3.5 cannot forward a promotion while auth is on.
    cluster.promote(number, leader).await;
    has_got_snapshot(cluster, number).await
}

/// Whether the metrics of any voter show that it has sent a snapshot to this member.
pub async fn has_got_snapshot(cluster: &Cluster, number: usize) -> bool {
    let id = cluster.id(number, &cluster.root(number).await).await;
    let name = format!("etcd_network_snapshot_send_success{{To=\"{id:x}\"}} ");
    for voter in cluster.voters() {
        let address = cluster.servers[voter].address();
        let (_, metrics) = fetch(&address, "GET", "/metrics").await.unwrap();
        let mut counts = metrics.lines().filter_map(|line| line.strip_prefix(&name));
        if counts.any(|count| count != "0") {
            return true;
        }
    }
    false
}
