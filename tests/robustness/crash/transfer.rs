//! Kills a member while it receives or installs a snapshot. It must catch up after a restart.

use std::time::Duration;

use bytes::Bytes;
use rand::Rng;
use rand::rngs::StdRng;

use crate::plan::first_seed;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::read_back;
use crate::support::requests::put_request;
use crate::support::settings::{random, setting};
use crate::support::wait::Wait;

/// The failpoint of each round. `None` kills the receiver at a random moment of the transfer.
const FAILPOINTS: &[Option<&str>] = &[
    None,
    #[cfg(feature = "failpoints")]
    Some("receive_before_chunk=2*off->return"),
    #[cfg(feature = "failpoints")]
    Some("install_before_open=return"),
    #[cfg(feature = "failpoints")]
    Some("install_before_switch=return"),
    #[cfg(feature = "failpoints")]
    Some("install_after_switch=return"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_killed_while_it_receives_a_snapshot_catches_up() {
    let rounds = setting("STELE_CRASH_TRANSFER_ROUNDS", FAILPOINTS.len());
    let seed = first_seed();
    println!("STELE_ROBUSTNESS_SEED={seed}");
    let mut random = random(seed);
    let settings = Settings::new(Program::Stele)
        .log_level("info")
        .argument("--snapshot-count=5")
        .argument("--snapshot-catchup-entries=1");
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    let members = &mut cluster.servers;
    for (round, end) in FAILPOINTS.iter().cycle().take(rounds).enumerate() {
        members.swap(0, random.random_range(0..3));
        let [receiver, other, _] = &mut members[..] else {
            unreachable!("three were started")
        };
        // Retry until a snapshot is sent. A leader keeps the log entries that a recently active
        // member needs, so the first attempt may not cause a snapshot.
        let wait = Wait::until("a snapshot is sent");
        loop {
            receiver.terminate().await;
            write(other, &mut random).await;
            if crash_in_transfer(receiver, *end, &mut random).await {
                break;
            }
            wait.again((round, end)).await;
        }
        receiver.restart().await;
        // Earlier puts that got no response are ordered before this put, so they cannot change the
        // hashes afterwards. This put also shows that the receiver serves requests.
        put(receiver, &mut random).await;
        other.wait_until_ready().await.unwrap();
        assert_eq!(
            read_back::hash(&receiver.client()).await.unwrap(),
            read_back::hash(&other.client()).await.unwrap(),
            "round {round}, {end:?}\n{}",
            receiver.log_tail()
        );
    }
}

/// Writes for more than two election timeouts. After that, a leader stops keeping log entries for a
/// member that does not respond.
async fn write(server: &Server, random: &mut StdRng) {
    for _ in 0..50 {
        put(server, random).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Repeats a put until it is acknowledged.
async fn put(server: &Server, random: &mut StdRng) {
    let key = Bytes::from(format!("key/{}", random.random_range(0..100)));
    let mut value = vec![0; random.random_range(0..8000)];
    random.fill(&mut value[..]);
    let request = put_request(&key, &value.into(), 0);
    let wait = Wait::until("a put succeeds");
    while let Err(status) = server.client().call(request.clone()).await {
        wait.again(status).await;
    }
}

/// Starts a member and crashes it during a snapshot transfer. If the member catches up without a
/// snapshot, this returns false and leaves it running.
async fn crash_in_transfer(
    server: &mut Server,
    failpoint: Option<&str>,
    random: &mut StdRng,
) -> bool {
    if let Some(point) = failpoint {
        server.spawn_with_failpoint(point);
        let Err(reason) = server.wait_until_ready().await else {
            return false;
        };
        assert!(reason.contains("SIGABRT"), "{reason}");
        return true;
    }
    let incoming = server.data_dir().join("member/snap/incoming");
    let is_receiving = || std::fs::read_dir(&incoming).is_ok_and(|dirs| dirs.count() > 0);
    let moment = async {
        while !is_receiving() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(random.random_range(0..30))).await;
    };
    tokio::select! {
        biased;
        () = server.restart() => return false,
        () = moment => {}
    }
    server.kill();
    true
}
