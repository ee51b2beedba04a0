//! Members compare their hashes in each scrub period. These tests cover the schedule, and who is
//! named. [`crate::healing`] covers what a named member does.

use std::collections::BTreeSet;
use std::fs;

use stele::proto::client::etcdserverpb::MoveLeaderRequest;

use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::rows::{falsify_value, raise_revision};
use crate::support::wait::Wait;
use crate::support::web::{fetch, metric};

const COMPARISONS: &str = "stele_hash_comparisons_total";
const OVERDUE: &str = "stele_hash_comparison_overdue_seconds";
const INCONSISTENCY: &str = "data inconsistency";

pub const SHORT_PERIOD: &str = "--stele-scrub-period=1s";

/// Keeps a wrong member in quarantine, so that a test can look at it.
pub const NO_REPAIR: &str = "--stele-max-repairs=0";

fn settings() -> Settings {
    Settings::new(Program::Stele).argument(SHORT_PERIOD)
}

/// A stopped cluster in which `key` has the value `right`. Only the peers know that value, because the
/// history is compacted.
pub async fn stopped_cluster(size: usize) -> Cluster {
    let settings = Settings::new(Program::Stele).log_level("info");
    let mut cluster = Cluster::start(&vec![Program::Stele; size], settings).await;
    let client = cluster.root(0).await;
    client.put("key", "right").await;
    client.compact(client.put("later", "").await).await;
    stop_all(&mut cluster).await;
    cluster
}

/// Stops all members, once each has applied all writes.
pub async fn stop_all(cluster: &mut Cluster) {
    for number in cluster.voters() {
        cluster.wait_until_ready(number).await;
    }
    for server in &mut cluster.servers {
        server.stop().await;
    }
}

pub fn add_arguments(server: &mut Server, arguments: &[&str]) {
    let arguments = arguments.iter().map(ToString::to_string);
    server.settings_mut().arguments.extend(arguments);
}

/// Starts all members. Only `comparer` compares, and it is a follower, so nothing is found yet.
pub async fn start_with_comparer(cluster: &mut Cluster, comparer: usize, arguments: &[&str]) {
    let mut others = cluster.voters();
    others.retain(|number| *number != comparer);
    for number in &others {
        add_arguments(&mut cluster.servers[*number], &["--stele-scrub-period=0"]);
        cluster.servers[*number].spawn();
    }
    for number in others {
        cluster.wait_until_ready(number).await;
    }

    add_arguments(&mut cluster.servers[comparer], &[SHORT_PERIOD]);
    add_arguments(&mut cluster.servers[comparer], arguments);
    cluster.restart(comparer, None).await;
}

/// Unlike [`Cluster::lead`], this does not need the member to keep the leadership.
pub async fn hand_over_to(cluster: &Cluster, number: usize) {
    let target_id = cluster.id(number, &cluster.servers[number].client()).await;
    let leader = cluster.leader().await;
    let moved = cluster.ask(leader, MoveLeaderRequest { target_id }).await;
    moved.expect("the leadership moves");
}

pub async fn compare_under(cluster: &mut Cluster, leader: usize, arguments: &[&str]) {
    start_with_comparer(cluster, leader, arguments).await;
    hand_over_to(cluster, leader).await;
}

pub async fn hex_id(cluster: &Cluster, number: usize) -> String {
    let id = cluster.id(number, &cluster.servers[number].client()).await;
    format!("{id:x}")
}

/// The members that the metric of this server names.
async fn named_by(server: &Server) -> BTreeSet<String> {
    let (_, page) = fetch(&server.address(), "GET", "/metrics").await.unwrap();
    let label = |line: &str| {
        let rest = line.strip_prefix("stele_member_data_differs{member=\"")?;
        Some(rest.strip_suffix("\"} 1")?.to_owned())
    };
    page.lines().filter_map(label).collect()
}

pub async fn wait_until_named(server: &Server, expected: &[&str]) {
    let wait = Wait::until("the metric names these members");
    while let named = named_by(server).await
        && !named.iter().eq(expected)
    {
        wait.again((named, expected)).await;
    }
}

/// Waits until the server has completed two more comparisons, so that one has begun after this call.
pub async fn wait_for_comparisons(server: &Server) {
    let count = async || metric(&server.address(), COMPARISONS).await.unwrap();
    let wanted = count().await + 2.0;
    let wait = Wait::until("the members are compared");
    while count().await < wanted {
        wait.again(server.log_tail()).await;
    }
}

pub fn log_of(server: &Server) -> String {
    fs::read_to_string(server.log_path()).unwrap()
}

pub async fn wait_for_log(server: &Server, words: &str) {
    let wait = Wait::until("the log has these words");
    while !log_of(server).contains(words) {
        wait.again((words, server.log_tail())).await;
    }
}

/// Checks that the log and the metric of `leader` name `odd`, and no other member.
async fn assert_found(cluster: &Cluster, leader: usize, odd: usize) {
    let id = hex_id(cluster, odd).await;
    wait_until_named(&cluster.servers[leader], &[&id]).await;

    let log = log_of(&cluster.servers[leader]);
    let named = log.lines().filter(|line| line.contains("hash differs"));
    let named = Vec::from_iter(named);
    assert!(!named.is_empty(), "{log}");
    for line in named {
        assert!(line.contains(r#""level":"error""#), "{line}");
        assert!(line.contains(&id) && line.contains(&format!("member{odd}")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_another_value_is_named_until_it_is_replaced() {
    let mut cluster = stopped_cluster(3).await;
    falsify_value(&cluster.servers[2], "key", "right", "wrong");
    for server in &mut cluster.servers {
        add_arguments(server, &[SHORT_PERIOD, NO_REPAIR]);
        server.spawn();
    }
    cluster.wait_until_ready(0).await;
    let id = hex_id(&cluster, 2).await;
    for server in &cluster.servers {
        wait_until_named(server, &[&id]).await;
    }

    // The finding outlasts a restart of all members, although the odd one can no longer be compared.
    cluster.kill_all();
    Server::restart_all(&mut cluster.servers[..2])
        .await
        .unwrap();
    for server in &cluster.servers[..2] {
        wait_until_named(server, &[&id]).await;
    }

    cluster.remove(2, 0).await;
    cluster.join(2, Program::Stele, 0).await;
    for server in &cluster.servers[..2] {
        wait_until_named(server, &[]).await;
    }
}

/// A stopped cluster whose members' revisions are higher by these amounts.
pub async fn with_raised_revisions(amounts: [i64; 3]) -> Cluster {
    let cluster = stopped_cluster(3).await;
    for (server, amount) in cluster.servers.iter().zip(amounts) {
        raise_revision(server, amount);
    }
    cluster
}

/// Without further writes, the member with the lower revision has no hash at the higher one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_another_revision_is_named_in_an_idle_cluster() {
    for amounts in [[0, 0, 1], [1, 1, 0]] {
        for leader in [0, 2] {
            let mut cluster = with_raised_revisions(amounts).await;
            compare_under(&mut cluster, leader, &[NO_REPAIR]).await;
            assert_found(&cluster, leader, 2).await;
        }
    }
}

/// The members with the lower revision refuse that compaction, so no hash is comparable afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_to_the_higher_revision_hides_no_member() {
    for (amounts, higher) in [([0, 0, 1], 2), ([1, 1, 0], 0)] {
        for leader in [0, 2] {
            let mut cluster = with_raised_revisions(amounts).await;
            cluster.restart_all().await;
            let client = cluster.servers[higher].client();
            client.compact(4).await;
            client.put("later", "write").await;
            stop_all(&mut cluster).await;

            compare_under(&mut cluster, leader, &[NO_REPAIR]).await;
            assert_found(&cluster, leader, 2).await;
        }
    }
}

/// The leader may be the only member that has all writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_different_lower_revisions_are_no_majority() {
    let mut cluster = with_raised_revisions([6, 3, 0]).await;
    compare_under(&mut cluster, 0, &[]).await;
    wait_until_named(&cluster.servers[0], &["unknown"]).await;
    assert!(!log_of(&cluster.servers[0]).contains("hash differs"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_the_same_lower_revision_and_other_keys_are_no_majority() {
    let mut cluster = with_raised_revisions([3, 0, 0]).await;
    falsify_value(&cluster.servers[2], "key", "right", "wrong");
    compare_under(&mut cluster, 0, &[]).await;
    wait_until_named(&cluster.servers[0], &["unknown"]).await;
    assert!(!log_of(&cluster.servers[0]).contains("hash differs"));
}

/// The operator finds that the majority is wrong.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_from_which_the_cluster_is_rebuilt_serves_and_is_no_longer_named() {
    let mut cluster = stopped_cluster(3).await;
    for server in &cluster.servers[1..] {
        falsify_value(server, "key", "right", "wrong");
    }
    compare_under(&mut cluster, 0, &[NO_REPAIR]).await;
    wait_for_log(&cluster.servers[0], "this member is damaged").await;
    cluster.force_new(0).await;

    // This member never starts, so no complete comparison can withdraw the finding.
    cluster.add_learner(1, 0).await;
    let survivor = &cluster.servers[0];
    let wait = Wait::until("the survivor has missed the learner");
    while metric(&survivor.address(), OVERDUE).await.unwrap() == 0.0 {
        wait.again(survivor.log_tail()).await;
    }
    assert_eq!(named_by(survivor).await, BTreeSet::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_stop_ends_the_call_for_a_hash() {
    let settings = settings().variable("FAILPOINTS", "background_hash=sleep(3000)");
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    cluster.lead(0).await;

    // The members hash nearly all the time.
    let wait = Wait::until("a stop has met a hash").every_ms(1500);
    let is_refusal = |line: &str| line.contains("member's hash") && line.contains("is stopping");
    while !log_of(&cluster.servers[0]).lines().any(is_refusal) {
        wait.again(()).await;
        cluster.servers[1].stop().await;
        cluster.servers[1].restart().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_leader_does_not_blame_its_only_follower() {
    let mut cluster = stopped_cluster(3).await;
    falsify_value(&cluster.servers[0], "key", "right", "wrong");
    add_arguments(&mut cluster.servers[0], &[SHORT_PERIOD, NO_REPAIR]);
    Server::restart_all(&mut cluster.servers[..2])
        .await
        .unwrap();
    let target_id = cluster.id(0, &cluster.servers[0].client()).await;
    // This fails if the first member leads already.
    let _ = cluster.ask(1, MoveLeaderRequest { target_id }).await;

    let wait = Wait::until("the difference is undecided");
    while !named_by(&cluster.servers[0]).await.contains("unknown") {
        wait.again(cluster.servers[0].log_tail()).await;
    }
    let healthy = hex_id(&cluster, 1).await;
    assert!(!named_by(&cluster.servers[0]).await.contains(&healthy));

    cluster.servers[2].restart().await;
    assert_found(&cluster, 0, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_down_makes_the_comparison_overdue_but_is_not_named() {
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings()).await;
    cluster.lead(0).await;
    cluster.servers[2].kill();
    cluster.servers[0].client().put("missed", "").await;

    let wait = Wait::until("the comparison is overdue");
    for server in &cluster.servers[..2] {
        while metric(&server.address(), OVERDUE).await.unwrap() < 2.0 {
            wait.again(server.log_tail()).await;
        }
    }

    cluster.servers[2].restart().await;
    cluster.lead(0).await;
    wait_for_comparisons(&cluster.servers[0]).await;
    for server in &cluster.servers {
        while metric(&server.address(), OVERDUE).await.unwrap() > 0.0 {
            wait.again(server.log_tail()).await;
        }
        assert!(!log_of(server).contains(INCONSISTENCY));
    }
}

/// Only the first member compares, and it is restarted several times in each period.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarts_do_not_delay_a_comparison() {
    let settings = Settings::new(Program::Stele).log_level("info");
    let prepare = |number: usize, server: &mut Server| {
        let period = if number == 0 { "4s" } else { "0" };
        let arguments = &mut server.settings_mut().arguments;
        arguments.push(format!("--stele-scrub-period={period}"));
    };
    let mut cluster = Cluster::start_with(&[Program::Stele; 3], settings, prepare).await;

    let wait = Wait::until("the members are compared").every_ms(1000);
    while !log_of(&cluster.servers[0]).contains("all members have the same hash") {
        cluster.servers[0].stop().await;
        cluster.servers[0].restart().await;
        cluster.lead(0).await;
        wait.again(()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_learn_that_the_comparison_is_done() {
    let cluster = Cluster::start(&[Program::Stele; 3], settings()).await;
    cluster.lead(0).await;
    wait_for_comparisons(&cluster.servers[0]).await;

    let wait = Wait::until("no comparison is due on the followers");
    for server in &cluster.servers[1..] {
        while metric(&server.address(), OVERDUE).await.unwrap() > 0.0 {
            wait.again(()).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn compactions_during_a_slow_hash_do_not_prevent_the_comparison() {
    let settings = settings().variable("FAILPOINTS", "background_hash=sleep(1500)");
    let cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    cluster.lead(0).await;

    let client = cluster.servers[0].client();
    let compacting = async {
        loop {
            client.compact(client.put("key", "value").await).await;
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        }
    };
    tokio::select! {
        () = wait_for_comparisons(&cluster.servers[0]) => {}
        () = compacting => {}
    }
    assert!(!log_of(&cluster.servers[0]).contains(INCONSISTENCY));
}

#[tokio::test]
async fn a_sole_member_compares_nothing() {
    let server = Server::start(settings()).await;
    let wait = Wait::until("two periods have passed");
    while metric(&server.address(), "stele_scrub_passes_total")
        .await
        .unwrap()
        < 3.0
    {
        wait.again(()).await;
    }

    assert_eq!(metric(&server.address(), COMPARISONS).await.unwrap(), 0.0);
    assert_eq!(metric(&server.address(), OVERDUE).await.unwrap(), 0.0);
    assert!(!server.data_dir().join("member/snap/compared").exists());
}
