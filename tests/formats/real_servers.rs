//! Tests that stele takes over from real etcd servers.

use std::fs;
use std::time::Instant;

use crate::counters::{Counters, with_turns};
use crate::refusal;
use crate::support::cluster::Cluster;
use crate::support::operation::Change;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{op, txn_request};
use crate::support::settings::setting;
use crate::support::web::metric;
use crate::writers::{Acknowledged, Writers, check_acknowledged, summary};

fn rounds() -> std::ops::Range<u32> {
    0..setting("STELE_IMPORT_ROUNDS", 3)
}

/// Makes etcd take snapshots often, so that some kills interrupt a snapshot.
fn etcd() -> Settings {
    Settings::new(Program::Etcd).argument("--snapshot-count=100")
}

async fn kill_under_load(members: &mut [Server]) -> Acknowledged {
    let writers = Writers::start(members, 2000);
    writers.wait_for(rand::random_range(1..500)).await;
    for member in members {
        member.kill();
    }
    writers.acknowledged()
}

pub async fn restart_as(program: Program, members: &mut [Server]) {
    for member in &mut *members {
        member.kill();
        member.settings_mut().program = program;
    }
    Server::restart_all(members).await.unwrap();
}

pub async fn check_agreement(members: &[Server], acknowledged: &Acknowledged) {
    let first = summary(&members[0], 0).await;
    for member in members {
        check_acknowledged(member, acknowledged).await;
        assert_eq!(summary(member, first.revision).await.hash, first.hash);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs real etcd: make compat"]
async fn after_a_kill_stele_has_the_same_data_as_etcd() {
    let settings = etcd()
        .argument("--heartbeat-interval=10")
        .argument("--election-timeout=100");
    let mut members = [Server::start(settings.clone()).await];
    for round in rounds() {
        let acknowledged = kill_under_load(&mut members).await;
        restart_as(Program::Stele, &mut members).await;
        check_acknowledged(&members[0], &acknowledged).await;
        let imported = summary(&members[0], 0).await;

        // The kept files are unchanged, so etcd still starts on them.
        members[0].kill();
        let dir = members[0].data_dir();
        fs::remove_dir_all(dir.join("member")).unwrap();
        fs::rename(dir.join("member.before-stele"), dir.join("member")).unwrap();
        restart_as(Program::Etcd, &mut members).await;
        assert_eq!(imported, summary(&members[0], 0).await, "round {round}");
        if round % 10 == 9 {
            members = [Server::start(settings.clone()).await];
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs real etcd: make compat"]
async fn three_killed_members_of_etcd_agree() {
    for _ in rounds() {
        let mut cluster = Cluster::start(&[Program::Etcd; 3], etcd()).await;
        let members = &mut cluster.servers;
        let ids = summary(&members[0], 0).await.cluster_and_member;
        let acknowledged = kill_under_load(members).await;
        restart_as(Program::Stele, members).await;
        check_agreement(members, &acknowledged).await;
        assert_eq!(summary(&members[0], 0).await.cluster_and_member, ids);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs real etcd: make compat"]
async fn counters_match_when_clients_take_turns_beside_etcd() {
    let programs = [Program::Stele, Program::Stele, Program::Etcd];
    let mut cluster = Cluster::start(&programs, with_turns(Program::Stele)).await;
    for leader in [0, 2] {
        cluster.lead(leader).await;
        let counters = Counters::start(&cluster.servers);
        counters.wait_for(30).await;
        cluster.servers[leader].kill();
        counters.wait_for(10).await;
        cluster.restart(leader, None).await;
        counters.check(&cluster.servers).await;
    }
    cluster.assert_agreement().await;

    let survivor = cluster.servers[1].address();
    let waits = metric(&survivor, "stele_turn_waits_total").await.unwrap();
    assert!(waits > 0.0);
}

#[tokio::test]
#[ignore = "needs real etcd: make compat"]
async fn steles_directory_is_refused_by_etcd() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    server.kill();
    server.settings_mut().program = Program::Etcd;
    refusal(&mut server).await;
    let log = fs::read_to_string(server.log_path()).unwrap();
    assert!(log.contains("invalid database"), "{log}");
}

/// Prints how long a large import takes, and checks the hash and the memory use.
#[tokio::test]
#[ignore = "needs real etcd and 5 GB of disk: make compat-long"]
async fn a_million_keys() {
    const BATCH: u64 = 1000;
    let settings = Settings::new(Program::Etcd)
        .argument("--quota-backend-bytes=8000000000")
        .argument(&format!("--max-txn-ops={BATCH}"));
    let mut members = [Server::start(settings).await];
    let client = members[0].client();
    for _ in 0..1_000_000 / BATCH {
        let put = |_| {
            let key = format!("/registry/pods/default/{:016x}", rand::random::<u64>());
            let mut value = vec![0_u8; 900];
            rand::fill(&mut value[..450]);
            op(&Change::put(key, value, 0))
        };
        client.call(txn_request((0..BATCH).map(put))).await.unwrap();
    }
    let expected = summary(&members[0], 0).await;
    members[0].terminate().await;
    let database = members[0].data_dir().join("member/snap/db");
    let gigabytes = fs::metadata(database).unwrap().len() as f64 / 1e9;

    let begun = Instant::now();
    restart_as(Program::Stele, &mut members).await;
    let seconds_per_gigabyte = begun.elapsed().as_secs_f64() / gigabytes;
    let peak_megabytes = members[0].process_status("VmHWM").unwrap() * 1024 / 1_000_000;
    println!(
        "{gigabytes:.2} GB, {seconds_per_gigabyte:.1} s per GB, {peak_megabytes} MB of memory"
    );
    assert_eq!(summary(&members[0], 0).await, expected);
    assert!(peak_megabytes < 300);
}
