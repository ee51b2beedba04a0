//! Members compare their hashes in each scrub period. A member gets different data here by being
//! restored from another snapshot than its peers.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use stele::proto::client::etcdserverpb::AlarmRequest;

use crate::save;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;
use crate::support::web::{fetch, metric};
use crate::tools::{Tool, run};

const COMPARISONS: &str = "stele_hash_comparisons_total";
const OVERDUE: &str = "stele_hash_comparison_overdue_seconds";
const INCONSISTENCY: &str = "data inconsistency";

fn settings() -> Settings {
    Settings::new(Program::Stele).argument("--stele-scrub-period=1s")
}

/// Starts a cluster in which each member has had its own list of values put into one key.
async fn cluster_with(values: [&[&'static str]; 3]) -> Cluster {
    restore_each(&values, settings()).await
}

/// Like [`cluster_with`], for any size and settings.
pub async fn restore_each(values: &[&[&'static str]], settings: Settings) -> Cluster {
    let dir = tempfile::tempdir().unwrap();
    let file = |number: usize| dir.path().join(number.to_string());
    for (number, values) in values.iter().enumerate() {
        save_values(values, &file(number)).await;
    }

    let restore = |number: usize, server: &mut Server| {
        run(Tool::Stele, &server.member_restore_arguments(&file(number)));
    };
    Cluster::start_with(&vec![Program::Stele; values.len()], settings, restore).await
}

async fn save_values(values: &[&'static str], file: &Path) {
    let source = Server::start(Settings::new(Program::Stele)).await;
    for value in values {
        source.client().put("key", *value).await;
    }
    save(Tool::Stele, &source, file);
}

async fn hex_id(cluster: &Cluster, number: usize) -> String {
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

async fn wait_until_named(server: &Server, expected: &[&str]) {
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

/// Checks that the leader's log and the metrics of all members name `odd`, and no other member.
async fn assert_found(cluster: &Cluster, leader: usize, odd: usize) {
    cluster.lead(leader).await;
    wait_for_comparisons(&cluster.servers[leader]).await;

    let id = hex_id(cluster, odd).await;
    for server in &cluster.servers {
        wait_until_named(server, &[&id]).await;
    }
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
    let mut cluster = cluster_with([&["right"], &["right"], &["wrong"]]).await;
    assert_found(&cluster, 0, 2).await;
    assert_found(&cluster, 2, 2).await;

    for server in &cluster.servers {
        server.client().put("still", "writable").await;
        let alarms = server.client().must(AlarmRequest::default()).await.alarms;
        assert_eq!(alarms, []);
    }

    // The finding outlasts a restart of all members, although the odd one can no longer be compared.
    let id = hex_id(&cluster, 2).await;
    cluster.kill_all();
    Server::restart_all(&mut cluster.servers[..2])
        .await
        .unwrap();
    for server in &cluster.servers[..2] {
        wait_until_named(server, &[&id]).await;
    }

    cluster.remove(2, 0).await;
    cluster.join(2, Program::Stele, 0).await;
    cluster.lead(0).await;
    wait_for_comparisons(&cluster.servers[0]).await;
    for server in &cluster.servers {
        wait_until_named(server, &[]).await;
    }
}

/// Without further writes, the member with the lower revision has no hash at the higher one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_another_revision_is_named_in_an_idle_cluster() {
    let (short, long): (&[&str], &[&str]) = (&["a"], &["a", "a"]);
    for values in [[short, short, long], [long, long, short]] {
        let cluster = cluster_with(values).await;
        assert_found(&cluster, 0, 2).await;
        assert_found(&cluster, 2, 2).await;
    }
}

/// The members with the lower revision refuse that compaction, so no hash is comparable afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_to_the_higher_revision_hides_no_member() {
    let (short, long): (&[&str], &[&str]) = (&["a"], &["a", "a"]);
    for (values, higher) in [([short, short, long], 2), ([long, long, short], 0)] {
        let cluster = cluster_with(values).await;
        let client = cluster.servers[higher].client();
        client.compact(3).await;
        assert_found(&cluster, 0, 2).await;
        assert_found(&cluster, 2, 2).await;

        client.put("later", "write").await;
        assert_found(&cluster, 0, 2).await;
        assert_found(&cluster, 2, 2).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_from_which_the_cluster_is_rebuilt_is_no_longer_named() {
    let mut cluster = cluster_with([&["right"], &["wrong"], &["wrong"]]).await;
    assert_found(&cluster, 0, 0).await;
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
    let mut cluster = cluster_with([&["wrong"], &["right"], &["right"]]).await;
    cluster.lead(0).await;
    cluster.servers[2].kill();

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
