//! Replaces three members of the former release one at a time, while clients write and renew leases
//! through each member, and while leaders are killed under compare-and-swap counters.
//!
//! `make upgrade` builds that release once from git's history, and runs the tests. It therefore needs
//! a full clone, or the release's binary in STELE_FORMER_BINARY.

use std::fs;

use crate::counters::{Counters, with_turns};
use crate::real_servers::{check_agreement, restart_as};
use crate::refusal;
use crate::support::client::Client;
use crate::support::client::keeper::Keeper;
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::{printed, run_stele};
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{get_request, put_request};
use crate::support::wait::{PATIENCE, Wait};
use crate::support::web::metric;
use crate::writers::{Writers, check_acknowledged};

/// Long enough for a renewal to be repeated on another member, on a busy machine.
const TTL_SECONDS: i64 = 15;

const LEASES_PER_STREAM: usize = 50;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs the former release: make upgrade"]
async fn a_rolling_upgrade_loses_nothing() {
    let (old, new) = (Program::FormerStele, Program::Stele);
    let settings = Settings::new(old)
        .argument("--snapshot-count=100")
        .argument("--snapshot-catchup-entries=10");
    let mut cluster = Cluster::start(&[old; 3], settings).await;
    let old_format = format_of(&cluster.servers[0]);
    let keepers = keep_leases_through_each(&cluster.servers).await;
    let mut acknowledged = Vec::new();
    // While it is down, each member misses enough writes to need a snapshot. The last member first
    // restarts on the old release, so that the old release also receives a snapshot.
    for (number, program) in [(0, new), (1, new), (2, old), (2, new)] {
        let writers = Writers::start(&cluster.servers, 2000);
        writers.wait_for(50).await;
        cluster.servers[number].terminate().await;
        writers.wait_for(400).await;
        restart_as(program, &mut cluster.servers[number..=number]).await;
        acknowledged.extend(writers.acknowledged());
        drop(writers);
        check_forwarded_renewals(&cluster).await;
    }
    for keeper in keepers {
        let kept = keeper.confirm(PATIENCE).await;
        assert_eq!(kept.lost, 0, "{kept:?}");
    }
    let members = &mut cluster.servers;
    check_agreement(members, &acknowledged).await;

    // The way back is open only if the data format is the same.
    members[0].kill();
    members[0].settings_mut().program = old;
    if format_of(&members[0]) == old_format {
        members[0].restart().await;
        check_acknowledged(&members[0], &acknowledged).await;
    } else {
        refusal(&mut members[0]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs the former release: make upgrade"]
async fn counters_match_when_leaders_are_killed_at_each_stage() {
    let (old, new) = (Program::FormerStele, Program::Stele);
    let mut cluster = Cluster::start(&[old; 3], with_turns(old)).await;
    for upgraded in 0..3 {
        let counters = Counters::start(&cluster.servers);
        counters.wait_for(10).await;
        cluster.servers[upgraded].terminate().await;
        restart_as(new, &mut cluster.servers[upgraded..=upgraded]).await;
        counters.check(&cluster.servers).await;
        // Member 0 runs this release, and member 2 the former one until the last stage.
        for leader in [0, 2] {
            cluster.lead(leader).await;
            let counters = Counters::start(&cluster.servers);
            counters.wait_for(10).await;
            cluster.servers[leader].kill();
            counters.wait_for(10).await;
            cluster.restart(leader, None).await;
            counters.check(&cluster.servers).await;
        }
    }

    // After a kill, the former release replays this release's entries.
    for member in 0..3 {
        let counters = Counters::start(&cluster.servers);
        counters.wait_for(10).await;
        restart_as(old, &mut cluster.servers[member..=member]).await;
        counters.check(&cluster.servers).await;
    }
    cluster.assert_agreement().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs the former release: make upgrade"]
async fn both_releases_enforce_the_write_rates_that_either_has_set() {
    let (old, new) = (Program::FormerStele, Program::Stele);
    let mut cluster = Cluster::start(&[new, old, old], Settings::new(old)).await;
    let urls = cluster.urls();
    let quota = async |number: usize, words: &str| {
        printed(&run_stele(&format!("quota {words}"), &urls[number..=number], false).await)
    };
    cluster.lead(1).await;
    for (number, prefix) in [(0, "/a/"), (1, "/b/")] {
        let wait = Wait::until("the member knows that all members run stele");
        while quota(number, &format!("set {prefix} --write-rate 1")).await != "OK\n" {
            wait.again("the rate is refused").await;
        }
        assert_eq!(quota(number, "set /gone/ --write-rate 1").await, "OK\n");
        assert_eq!(quota(number, "remove /gone/").await, "OK\n");
    }
    check_write_rates(&mut cluster).await;
    let listed = quota(0, "list").await;
    assert!(listed.ends_with("1 B/s  /b/\n"), "{listed}");

    // Member 0 goes back to the former release, and opens a directory that has rates.
    let is_reversible = format_of(&cluster.servers[0]) == format_of(&cluster.servers[1]);
    let back = is_reversible.then_some((0, old));
    for (number, program) in back.into_iter().chain([(1, new), (2, new), (0, new)]) {
        restart_as(program, &mut cluster.servers[number..=number]).await;
    }
    for number in cluster.voters() {
        assert_eq!(quota(number, "list").await, listed);
    }
    check_write_rates(&mut cluster).await;
}

/// The founders run the former release, both releases, or this one. Each member then runs the other
/// release and its own again, and misses enough writes to need a snapshot each time.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs the former release: make upgrade"]
async fn constant_comparisons_find_nothing_during_an_upgrade_and_the_way_back() {
    let (old, new) = (Program::FormerStele, Program::Stele);
    for founders in [[old; 3], [new, old, old], [new; 3]] {
        let settings = Settings::new(old)
            .argument("--stele-scrub-period=500ms")
            .argument("--snapshot-count=50")
            .argument("--snapshot-catchup-entries=10");
        let mut cluster = Cluster::start(&founders, settings).await;
        let client = cluster.root(0).await;
        client
            .compact(client.put("compacted", vec![1; 2000]).await)
            .await;

        let others = founders.map(|program| if program == old { new } else { old });
        for programs in [others, founders] {
            for (number, program) in programs.into_iter().enumerate() {
                let writers = Writers::start(&cluster.servers, 2000);
                cluster.servers[number].terminate().await;
                writers.wait_for(150).await;
                restart_as(program, &mut cluster.servers[number..=number]).await;
                cluster.lead(number).await;
                wait_for_comparison(&cluster.servers[number]).await;
            }
        }
        cluster.assert_no_findings();
    }
}

async fn wait_for_comparison(leader: &Server) {
    let comparisons = async || metric(&leader.address(), "stele_hash_comparisons_total").await;
    let wait = Wait::until("the members are compared");
    while comparisons().await.unwrap() == 0.0 {
        wait.again(leader.log_tail()).await;
    }
}

/// Each member accepts one burst below `/a/` and `/b/`, and refuses the next write.
async fn check_write_rates(cluster: &mut Cluster) {
    for server in &cluster.servers {
        // A linearizable read waits until the member has applied the rates.
        server.client().must(get_request("/a/1")).await;
        for key in ["/a/1", "/b/1"] {
            let put = put_request(&key.into(), &vec![0; 10_000].into(), 0);
            server.client().must(put.clone()).await;
            let refusal = server.client().call(put).await.unwrap_err();
            assert_eq!(refusal.message(), "etcdserver: too many requests");
        }
    }
    cluster.assert_agreement().await;
}

fn format_of(member: &Server) -> String {
    let marker = fs::read_to_string(member.data_dir().join("member/FORMAT")).unwrap();
    marker.lines().last().unwrap().to_owned()
}

/// Starts one stream of renewals on each member.
async fn keep_leases_through_each(members: &[Server]) -> Vec<Keeper> {
    let urls: Vec<String> = members.iter().map(Server::url).collect();
    let mut keepers = Vec::new();
    for (number, url) in urls.iter().enumerate() {
        let keeper = Keeper::start(&urls, number, TTL_SECONDS);
        let client = Client::new(url).timeout(PATIENCE);
        keeper.grant_many(&client, LEASES_PER_STREAM).await.unwrap();
        keepers.push(keeper);
    }
    keepers
}

/// Each member leads in turn, and every member must then answer renewals on its own stream. This
/// covers forwarding in both directions between the releases.
async fn check_forwarded_renewals(cluster: &Cluster) {
    let members = &cluster.servers;
    let programs: Vec<Program> = members.iter().map(Server::program).collect();
    for leader in cluster.voters() {
        cluster.lead(leader).await;
        for (number, keeper) in keep_leases_through_each(members).await.iter().enumerate() {
            let kept = keeper.confirm(PATIENCE).await;
            assert!(
                kept.lost == 0 && kept.breaks.is_empty(),
                "through member {number} to leader {leader} of {programs:?}: {kept:?}"
            );
        }
    }
}
