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

use std::time::Duration;

use rand::Rng;
use stele::proto::client::etcdserverpb::{AlarmRequest, AlarmType};
use stele::proto::client::mvccpb::event::EventType;

use crate::fault::Fault;
use crate::plan::{Plan, first_seed};
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::history::revision_of;
use crate::support::process::{Program, Server, Settings};
use crate::support::proxy::Mode;
use crate::support::read_back;
use crate::support::rows::falsify_value;
use crate::support::settings::random;
use crate::support::wait::Wait;
use crate::support::web::metric;
use crate::trial::Trial;

/// These flags keep the log so short that a member needs a snapshot after even a brief absence.
const TINY_SNAPSHOTS: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=5"];

/// Runs a plan with these faults and checks it.
async fn run(plan: Plan, faults: &[Fault]) {
    let mut trial = Trial::start(plan).await;
    for fault in faults {
        trial.inject(*fault).await;
    }
    trial.finish().await;
}

/// Under load, the applied index reached the disk before the entry's data. After a crash the entry
/// was skipped, and the member diverged permanently. The final comparison of members detects this.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn issue_13766_members_agree_after_crashes_under_load() {
    let mut plan = Plan::new(first_seed());
    plan.pause = Duration::from_millis(4);
    plan.reads = 0.1;
    run(plan, &[Fault::KillAll; 4]).await;
}

/// A single member responded before its log was synced, so a crash lost acknowledged writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn issue_14370_a_single_member_keeps_what_it_acknowledged() {
    let mut plan = Plan::new(first_seed());
    plan.members = 1;
    plan.pause = Duration::from_millis(4);
    run(plan, &[Fault::KillAll; 6]).await;
}

/// A requested progress response overtook queued events. The test sends many progress requests
/// while events flow and watchers fall behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn issue_15220_progress_is_never_ahead_of_events() {
    let mut plan = Plan::new(first_seed());
    plan.watchers = 18;
    plan.progress_requests = Duration::from_millis(7);
    plan.reads = 0.0;
    run(plan, &[Fault::PauseFollower, Fault::Delay]).await;
}

/// After a member installed a snapshot, its watchers got old events again. The test keeps watchers
/// on a member that is partitioned until it needs a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn issue_15271_watches_do_not_travel_back_in_time() {
    let mut plan = Plan::new(first_seed());
    plan.arguments.extend(TINY_SNAPSHOTS);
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
#[ignore = "slow; `make robustness` runs it"]
async fn issue_17247_no_event_comes_twice_around_snapshots() {
    let mut plan = Plan::new(first_seed());
    plan.arguments.extend(TINY_SNAPSHOTS);
    let faults = [
        Fault::KillFollower,
        Fault::ReplaceFollower,
        Fault::KillLeader,
    ];
    run(plan, &faults).await;
}

/// Compacting at the revision of a deletion removed that deletion, although a watch may start at
/// that revision. Such a watch missed the event, either after the compaction (18089) or during it
/// (19179).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn issue_18089_a_deletion_at_the_compacted_revision_is_watched() {
    let plan = Plan::new(first_seed());
    let mut cluster = plan.start_cluster().await;
    for round in 0..4 {
        let client = cluster.servers[round % cluster.voters().len()].client();
        let deleted = put_and_delete(&client, round).await;
        client.put("after", "value").await;
        client.compact(deleted).await;
        if round % 2 == 1 {
            cluster.restart_all().await;
        }
        for number in cluster.voters() {
            cluster.wait_until_ready(number).await;
            let client = cluster.servers[number].client();
            let events = read_back::events(&client, deleted - 1, deleted + 1).await;
            let events = events.expect("the compacted revision can be watched");
            let revisions: Vec<i64> = events.iter().map(revision_of).collect();
            assert_eq!(revisions, [deleted, deleted + 1], "at member {number}");
            assert_eq!(events[0].r#type(), EventType::Delete, "at member {number}");
        }
    }
}

/// After a crash during a compaction whose newest revision was a deletion, the store restarted at a
/// lower revision and reused revision numbers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn issue_17780_the_revision_never_falls() {
    let plan = Plan::new(first_seed());
    let mut random = random(plan.seed);
    let mut cluster = plan.start_cluster().await;
    for round in 0..8 {
        let client = cluster.servers[round % cluster.voters().len()].client();
        let deleted = put_and_delete(&client, round).await;
        let compaction = client.compact(deleted);
        let moment = Duration::from_millis(random.random_range(0..20));
        // Ignore the response. The kill may come before, during or after the compaction.
        drop(tokio::time::timeout(moment, compaction).await);
        cluster.restart_all().await;
        for number in cluster.voters() {
            let (revision, _) = read_back::everything(&cluster.servers[number].client(), 0)
                .await
                .expect("it serves");
            assert_eq!(revision, deleted, "at member {number}");
        }
    }
}

/// On a lagging member, a watch with a future start revision got earlier revisions, after a
/// snapshot or a progress request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn issue_20221_a_watch_of_the_future_gets_nothing_of_the_past() {
    let mut plan = Plan::new(first_seed());
    plan.arguments.extend(TINY_SNAPSHOTS);
    let mut trial = Trial::start(plan).await;
    for _ in 0..3 {
        let leader = trial.cluster.leader().await;
        let behind = (leader + 1) % trial.cluster.voters().len();
        trial.cluster.set_links(behind, Mode::Hold, Mode::Hold);
        for _ in 0..3 {
            let ahead = trial.random.random_range(20..300);
            trial.watch_ahead(behind, ahead);
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        trial.cluster.network.heal();
        trial.cluster.wait_until_ready(behind).await;
    }
    trial.finish().await;
}

/// A member retried ReadIndex with the same context. After a pause, it mistook a late response to
/// the first attempt for the response to the retry, so a linearizable read was stale.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn issue_20418_pauses_make_no_read_stale() {
    let mut plan = Plan::new(first_seed());
    plan.reads = 0.7;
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

/// A member obtained a read index before a leader change and used it after the change, so a read
/// was stale.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn issue_21375_no_read_is_stale_after_a_change_of_leader() {
    let mut plan = Plan::new(first_seed());
    plan.reads = 0.7;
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
#[ignore = "slow; `make robustness` runs it"]
async fn issue_15247_an_old_leader_ends_no_lease() {
    let mut plan = Plan::new(first_seed());
    plan.leases = 0.6;
    let mut trial = Trial::start(plan).await;
    let longer = Duration::from_secs(2 + trial.shared.plan.ttl_seconds as u64);
    let leader = trial.cluster.leader().await;
    trial.cluster.servers[leader].pause();
    tokio::time::sleep(longer).await;
    trial.cluster.servers[leader].resume();
    tokio::time::sleep(Duration::from_secs(2)).await;
    let leader = trial.cluster.leader().await;
    trial.cluster.set_links(leader, Mode::Hold, Mode::Hold);
    tokio::time::sleep(longer).await;
    trial.cluster.network.heal();
    trial.cluster.wait_until_ready(leader).await;
    trial.finish().await;
}

/// A renewal found its lease, waited, and then succeeded although the lease had been revoked. The
/// test sends renewals to random members right after revokes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn issue_20615_nobody_renews_a_revoked_lease() {
    let mut plan = Plan::new(first_seed());
    plan.reads = 0.0;
    plan.leases = 0.95;
    plan.pause = Duration::from_millis(5);
    plan.lease_tolerance = 0;
    if plan.has_etcd() {
        // By default, etcd may renew a revoked lease for the sake of speed. Turn that off.
        let gate = "--feature-gates=FastLeaseKeepAlive=false";
        plan.arguments.push(gate);
    }
    let faults = [Fault::MoveLeader, Fault::KillLeader, Fault::MoveLeader];
    run(plan, &faults).await;
}

/// One member has a wrong value. The periodic check must raise an alarm, and the initial check must
/// stop the member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn a_member_with_different_data_is_detected() {
    let mut plan = Plan::new(first_seed());
    plan.arguments.push("--corrupt-check-time=1s");
    let mut cluster = plan.start_cluster().await;
    let odd = 0;
    let client = cluster.servers[odd].client();
    client.put("key", "right").await;
    client.compact(client.put("later", "").await).await;
    cluster.servers[odd].stop().await;
    falsify_value(&cluster.servers[odd], "key", "right", "wrong");
    cluster.servers[odd].restart().await;
    let leader = cluster.servers[cluster.leader().await].client();
    let odd_id = cluster.id(odd, &leader).await;
    let wait = Wait::until("an alarm is raised").every_ms(100);
    let alarmed = loop {
        match leader.call(AlarmRequest::default()).await {
            Ok(mut reply) if !reply.alarms.is_empty() => break reply.alarms.pop().unwrap(),
            other => wait.again(other).await,
        }
    };
    assert_eq!(alarmed.alarm(), AlarmType::Corrupt);
    assert_eq!(alarmed.member_id, odd_id);
    cluster.servers[odd].kill();
    let gate = "--feature-gates=InitialCorruptCheck=true".to_owned();
    cluster.servers[odd].settings_mut().arguments.push(gate);
    cluster.servers[odd].spawn();
    let status = cluster.servers[odd].wait_for_exit().await;
    assert!(status.is_some_and(|status| !status.success()), "{status:?}");
}

/// A peer's hash of a large store takes longer than the minute that a small one gets.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness-short` runs it"]
async fn a_hash_that_takes_over_a_minute_is_compared() {
    let slow = |number: usize, server: &mut Server| {
        let seconds = if number == 0 { 3 } else { 70 };
        let point = format!("background_hash=sleep({seconds}000)");
        // Only the first member compares.
        let period = if number == 0 { "1s" } else { "0" };
        let settings = server.settings_mut();
        settings.environment.push(("FAILPOINTS".to_owned(), point));
        settings
            .arguments
            .push(format!("--stele-scrub-period={period}"));
    };
    let settings = Settings::new(Program::Stele);
    let cluster = Cluster::start_with(&[Program::Stele; 3], settings, slow).await;
    cluster.lead(0).await;

    let address = cluster.servers[0].address();
    let wait = Wait::until("the members are compared").every_ms(500);
    while metric(&address, "stele_hash_comparisons_total")
        .await
        .unwrap()
        == 0.0
    {
        wait.again(cluster.servers[0].log_tail()).await;
    }
}

/// Puts some keys and deletes one. Returns the revision of the deletion.
async fn put_and_delete(client: &Client, round: usize) -> i64 {
    const KEYS: usize = 20;
    for number in 0..KEYS {
        client.put(format!("{round}/{number}"), "value").await;
    }
    client.delete(format!("{round}/0"), "").await
}
