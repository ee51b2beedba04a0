//! Scenarios for known bugs of etcd, by issue number. Each test's comment describes etcd's bug.
//!
//! These are black-box tests, so most depend on timing, and only many runs give confidence. Two
//! things would need access to the internals and are not covered:
//!
//! - raft issue 397, the cause of 20418: a leader confuses the responses to two ReadIndex rounds
//!   with the same context. That needs duplicated or selectively delayed messages, which a TCP
//!   proxy cannot produce.
//! - The exact crash points of 13766 (data and applied index out of step) and 17780 (rows removed
//!   before the compaction is recorded as finished). We kill members near these points; hitting
//!   them would need a failpoint.

use std::time::{Duration, Instant};

use rand::Rng;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, PutRequest,
};
use stele::proto::client::mvccpb::event::EventType;

use crate::check::timeline::revision_of;
use crate::cluster::{Cluster, PATIENCE};
use crate::fault::Fault;
use crate::load::TTL_SECONDS;
use crate::proxy::Mode;
use crate::support::client::Clients;
use crate::support::process::Program;
use crate::support::read_back;
use crate::support::settings::{random, seed};
use crate::trial::{Plan, Trial};
use crate::{TURN, plan};

/// A log so short that a member needs a snapshot after even a brief absence.
const TINY_SNAPSHOTS: Option<(u64, u64)> = Some((10, 5));

/// Runs a plan with these faults and checks it.
async fn run(plan: Plan, faults: &[Fault]) {
    let mut trial = Trial::start(plan).await;
    for fault in faults {
        trial.suffer(*fault).await;
    }
    trial.finish().await;
}

fn drawn_plan(name: &str) -> Plan {
    let seed = seed("STELE_ROBUSTNESS_SEED");
    println!("{name}: STELE_ROBUSTNESS_SEED={seed}");
    plan(seed)
}

/// Under load, the applied index reached the disk before the entry's data. After a crash the entry
/// was skipped, and the member diverged permanently. The final comparison of members detects this.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_13766_members_agree_after_crashes_under_load() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("13766");
    plan.orders.pause = Duration::from_millis(4);
    plan.orders.reads = 0.1;
    run(plan, &[Fault::KillAll; 4]).await;
}

/// A single member responded before its log was synced, so a crash lost acknowledged writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_14370_a_single_member_keeps_what_it_acknowledged() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("14370");
    plan.layout.members = 1;
    plan.orders.pause = Duration::from_millis(4);
    run(plan, &[Fault::KillAll; 6]).await;
}

/// A requested progress response overtook queued events. The test sends many progress requests
/// while events flow and watchers fall behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_15220_progress_is_never_ahead_of_events() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("15220");
    plan.watchers = 18;
    plan.progress_requests = Duration::from_millis(7);
    plan.orders.reads = 0.0;
    run(plan, &[Fault::PauseFollower, Fault::Delay]).await;
}

/// After a member installed a snapshot, its watchers got old events again. The test keeps watchers
/// on a member that is partitioned until it needs a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_15271_watches_do_not_travel_back_in_time() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("15271");
    plan.layout.snapshot = TINY_SNAPSHOTS;
    let faults = [
        Fault::LoseFollower,
        Fault::CutFollower,
        Fault::DeafFollower,
        Fault::LoseLeader,
    ];
    run(plan, &faults).await;
}

/// Events were sent twice because of the read transaction cache, on a member that had just saved a
/// snapshot or joined.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_17247_no_event_comes_twice_around_snapshots() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("17247");
    plan.layout.snapshot = TINY_SNAPSHOTS;
    let faults = [
        Fault::KillFollower,
        Fault::ReplaceFollower,
        Fault::KillLeader,
    ];
    run(plan, &faults).await;
}

/// Compacting at the revision of a deletion removed that deletion, although a watch may start
/// there. The watch missed the event, either after the compaction (18089) or during it (19179).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_18089_a_deletion_at_the_compacted_revision_is_watched() {
    let _turn = TURN.lock().await;
    let plan = drawn_plan("18089");
    let mut cluster = Cluster::start(plan.layout).await;
    for round in 0..4 {
        let clients = cluster.clients(round % cluster.present().len());
        let deleted = put_and_delete(&clients, round).await;
        put(&clients, "after").await;
        compact(&clients, deleted).await.expect("it is compacted");
        if round % 2 == 1 {
            for number in cluster.present() {
                cluster.kill(number);
                cluster.spawn(number);
            }
        }
        for number in cluster.present() {
            cluster.wait_until_ready(number).await;
            let events = read_back::events(&cluster.clients(number), deleted - 1, deleted + 1)
                .await
                .expect("the compacted revision can be watched");
            let revisions: Vec<i64> = events.iter().map(revision_of).collect();
            assert_eq!(revisions, [deleted, deleted + 1], "at member {number}");
            assert_eq!(events[0].r#type(), EventType::Delete, "at member {number}");
        }
    }
}

/// After a crash during a compaction whose newest revision was a deletion, the store restarted at a
/// lower revision and reused revision numbers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_17780_the_revision_never_falls() {
    let _turn = TURN.lock().await;
    let plan = drawn_plan("17780");
    let mut random = random(plan.orders.seed);
    let mut cluster = Cluster::start(plan.layout).await;
    for round in 0..8 {
        let clients = cluster.clients(round % cluster.present().len());
        let deleted = put_and_delete(&clients, round).await;
        let compaction = compact(&clients, deleted);
        let moment = Duration::from_millis(random.random_range(0..20));
        // Ignore the response. The kill may come before, during or after the compaction.
        drop(tokio::time::timeout(moment, compaction).await);
        for number in cluster.present() {
            cluster.kill(number);
        }
        for number in cluster.present() {
            cluster.spawn(number);
        }
        for number in cluster.present() {
            cluster.wait_until_ready(number).await;
            let (revision, _) = read_back::everything(&cluster.clients(number), 0)
                .await
                .expect("it serves");
            assert_eq!(revision, deleted, "at member {number}");
        }
    }
}

/// On a lagging member, a watch with a future start revision got earlier revisions, after a
/// snapshot or a progress request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_20221_a_watch_of_the_future_gets_nothing_of_the_past() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("20221");
    plan.layout.snapshot = TINY_SNAPSHOTS;
    let mut trial = Trial::start(plan).await;
    for _ in 0..3 {
        let leader = trial.cluster.leader().await;
        let behind = (leader + 1) % trial.cluster.present().len();
        trial.cluster.set_links(behind, Mode::Hold, Mode::Hold);
        for _ in 0..3 {
            let ahead = trial.random.random_range(20..300);
            trial.watch_ahead(behind, ahead);
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        trial.cluster.heal_links();
        trial.cluster.wait_until_ready(behind).await;
    }
    trial.finish().await;
}

/// A member retried ReadIndex with the same context. After a pause, it mistook a late response to
/// the old round for one to the new round, and a linearizable read was stale.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_20418_pauses_make_no_read_stale() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("20418");
    plan.orders.reads = 0.7;
    let faults = [
        Fault::PauseLeader,
        Fault::PauseFollower,
        Fault::Delay,
        Fault::PauseLeader,
        Fault::Flap,
        Fault::PauseLeader,
    ];
    run(plan, &faults).await;
}

/// A read index from before a leader change was used after it, so a read was stale.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_21375_no_read_is_stale_after_a_change_of_leader() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("21375");
    plan.orders.reads = 0.7;
    let faults = [
        Fault::MoveLeader,
        Fault::MoveLeader,
        Fault::LoseLeader,
        Fault::MoveLeader,
        Fault::KillLeader,
        Fault::TerminateLeader,
    ];
    run(plan, &faults).await;
}

/// A leader was paused for longer than the lease TTL. When it resumed, it still acted as leader and
/// revoked leases that clients had renewed on the new leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_15247_an_old_leader_ends_no_lease() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("15247");
    plan.orders.leases = 0.6;
    let mut trial = Trial::start(plan).await;
    let longer = Duration::from_secs(2 + u64::try_from(TTL_SECONDS).expect("positive"));
    let leader = trial.cluster.leader().await;
    trial.cluster.pause(leader);
    tokio::time::sleep(longer).await;
    trial.cluster.resume(leader);
    tokio::time::sleep(Duration::from_secs(2)).await;
    let leader = trial.cluster.leader().await;
    trial.cluster.set_links(leader, Mode::Hold, Mode::Hold);
    tokio::time::sleep(longer).await;
    trial.cluster.heal_links();
    trial.cluster.wait_until_ready(leader).await;
    trial.finish().await;
}

/// A renewal found its lease, waited, and then succeeded although the lease had been revoked. The
/// test sends renewals to random members right after revokes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn issue_20615_nobody_renews_a_revoked_lease() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("20615");
    plan.orders.reads = 0.0;
    plan.orders.leases = 0.95;
    plan.orders.pause = Duration::from_millis(5);
    plan.lease_tolerance = Duration::ZERO;
    if plan.layout.program == Program::Etcd {
        // By default, etcd allows such renewals for the sake of speed.
        let gate = "--feature-gates=FastLeaseKeepAlive=false".to_owned();
        plan.layout.arguments.push(gate);
    }
    let faults = [Fault::MoveLeader, Fault::KillLeader, Fault::MoveLeader];
    run(plan, &faults).await;
}

/// Gives a member a data directory from another cluster with the same ids, so its log fits but its
/// keys differ. The periodic check must raise an alarm, and the initial check must stop the member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a cluster under faults takes long: make robustness"]
async fn a_member_with_other_data_is_found_out() {
    let _turn = TURN.lock().await;
    let mut plan = drawn_plan("other data");
    // The others must be a majority.
    plan.layout.members = plan.layout.members.max(3);
    let check = "--corrupt-check-time=1s".to_owned();
    plan.layout.arguments.push(check);
    let mut cluster = Cluster::start(plan.layout).await;
    let odd = 0;
    let saved = cluster.data_dir(odd).with_extension("saved");
    // The first history is shorter, so its member just looks like a lagging follower.
    for puts in [5, 50] {
        // Both clusters must be in the same term, or raft would notice the conflict.
        while cluster.term(odd).await != Some(2) {
            cluster.begin_anew().await;
        }
        let clients = cluster.clients(cluster.leader().await);
        for number in 0..puts {
            put(&clients, &format!("{puts}/{number}")).await;
        }
        cluster.kill(odd);
        if puts == 5 {
            std::fs::rename(cluster.data_dir(odd), &saved).expect("it does not run");
            std::fs::create_dir(cluster.data_dir(odd)).expect("it was there before");
            cluster.begin_anew().await;
        }
    }
    for number in cluster.running() {
        cluster.kill(number);
    }
    std::fs::remove_dir_all(cluster.data_dir(odd)).expect("it does not run");
    std::fs::rename(&saved, cluster.data_dir(odd)).expect("it does not run");
    cluster.spawn_all().await;
    let leader = cluster.leader().await;
    let odd_id = cluster.id_of(odd, &cluster.list(leader).await);
    let started = Instant::now();
    let alarmed = loop {
        let request = AlarmRequest::default();
        let reply = cluster.clients(leader).maintenance.alarm(request).await;
        if let Some(alarm) = reply.ok().and_then(|reply| reply.into_inner().alarms.pop()) {
            break alarm;
        }
        assert!(started.elapsed() < PATIENCE, "no alarm\n{}", cluster.logs());
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    assert_eq!(alarmed.alarm(), AlarmType::Corrupt);
    assert_eq!(Some(alarmed.member_id), odd_id);
    cluster.kill(odd);
    cluster.add_argument(odd, "--feature-gates=InitialCorruptCheck=true");
    cluster.spawn(odd);
    let status = cluster.wait_for_exit(odd).await;
    assert!(status.is_some_and(|status| !status.success()), "{status:?}");
}

async fn put(clients: &Clients, key: &str) -> i64 {
    let request = PutRequest {
        key: key.to_owned().into(),
        value: "value".into(),
        ..PutRequest::default()
    };
    let reply = clients.kv.clone().put(request).await.expect("it serves");
    reply
        .into_inner()
        .header
        .map_or(0, |header| header.revision)
}

/// Puts some keys and deletes one. Returns the revision of the deletion.
async fn put_and_delete(clients: &Clients, round: usize) -> i64 {
    const KEYS: usize = 20;
    for number in 0..KEYS {
        put(clients, &format!("{round}/{number}")).await;
    }
    let request = DeleteRangeRequest {
        key: format!("{round}/0").into(),
        ..DeleteRangeRequest::default()
    };
    let reply = clients.kv.clone().delete_range(request).await;
    let header = reply.expect("it serves").into_inner().header;
    header.map_or(0, |header| header.revision)
}

async fn compact(clients: &Clients, revision: i64) -> Result<(), tonic::Status> {
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    clients.kv.clone().compact(request).await.map(drop)
}
