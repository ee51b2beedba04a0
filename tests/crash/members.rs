//! kill -9 around the two changes of a state that are not in the raft log:
//! `--force-new-cluster`, and the install of another member's state.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::Rng;
use rand::rngs::StdRng;
use stele::proto::client::etcdserverpb::MemberListRequest;

use crate::support::process::{Program, Server, Settings};
use crate::support::read_back;
use crate::support::requests::put_request;
use crate::support::settings::{random, seed, setting};
use crate::{Stop, Trial, subject};

const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_new_cluster_survives_a_kill() {
    let rounds = setting("STELE_CRASH_FORCED_ROUNDS", 2);
    let mut trial = Trial::begin(subject());
    for round in 0..rounds {
        let mut members = Server::start_cluster(&Settings::new(subject()), 3).await;
        trial.server = members.swap_remove(trial.random.random_range(0..3));
        trial.history = crate::History::default();
        drop(members);
        trial.server.kill();

        let arguments = &mut trial.server.settings_mut().arguments;
        arguments.push("--force-new-cluster".to_owned());
        trial.restart().await;
        trial.server.settings_mut().arguments.pop();
        trial.round(round, Stop::Kill).await;

        let mut cluster = trial.server.clients().cluster;
        let list = cluster.member_list(MemberListRequest::default()).await;
        assert_eq!(list.unwrap().get_ref().members.len(), 1, "round {round}");
    }
    println!(
        "{rounds} rounds, {} acknowledged requests",
        trial.acknowledged
    );
}

/// How a receiver ends, in turn: killed some time after the transfer has begun,
/// or by itself at one of these failpoints.
const ENDS: &[Option<&str>] = &[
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
async fn a_member_killed_while_it_receives_a_state_catches_up() {
    let rounds = setting("STELE_CRASH_TRANSFER_ROUNDS", ENDS.len());
    let seed = seed("STELE_CRASH_SEED");
    println!("STELE_CRASH_SEED={seed}");
    let mut random = random(seed);
    let settings = Settings::new(Program::Stele)
        .log_level("info")
        .argument("--snapshot-count=5")
        .argument("--snapshot-catchup-entries=1");
    let mut members = Server::start_cluster(&settings, 3).await;
    for (round, end) in ENDS.iter().cycle().take(rounds).enumerate() {
        members.swap(0, random.random_range(0..3));
        let [receiver, other, _] = &mut members[..] else {
            unreachable!("three were started")
        };
        // A leader keeps its log for a member that it has heard lately, so it may
        // take another attempt until the member needs a state.
        let began = Instant::now();
        loop {
            assert!(began.elapsed() < 2 * PATIENCE, "no state was sent");
            receiver.terminate().await;
            write(other, &mut random).await;
            if crash_in_transfer(receiver, *end, &mut random).await {
                break;
            }
        }
        receiver.restart().await;
        // Is ordered after any put in doubt, and shows that the receiver takes part.
        put(receiver, &mut random).await;
        other.wait_until_ready().await.unwrap();
        assert_eq!(
            read_back::hash(&receiver.clients()).await.unwrap(),
            read_back::hash(&other.clients()).await.unwrap(),
            "round {round}, {end:?}\n{}",
            receiver.log_tail()
        );
    }
}

/// Writes for longer than two election timeouts, after which a leader cuts its
/// log without regard to a silent member.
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
    let began = Instant::now();
    while let Err(status) = server.clients().kv.put(request.clone()).await {
        assert!(
            began.elapsed() < PATIENCE,
            "{status}\n{}",
            server.log_tail()
        );
    }
}

/// Starts a member and ends it during a transfer. Returns false, and leaves it
/// running, if it has caught up without one.
async fn crash_in_transfer(
    server: &mut Server,
    failpoint: Option<&str>,
    random: &mut StdRng,
) -> bool {
    if let Some(point) = failpoint {
        server.settings_mut().environment = vec![("FAILPOINTS".to_owned(), point.to_owned())];
        server.spawn();
        server.settings_mut().environment.clear();
        let Err(reason) = server.wait_until_ready().await else {
            return false;
        };
        assert!(
            reason.contains("SIGABRT"),
            "{reason}\n{}",
            server.log_tail()
        );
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
