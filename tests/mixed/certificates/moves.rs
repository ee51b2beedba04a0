//! A move from etcd either works with the members' certificates, or `check move` fails before it.

use std::process::Output;
use std::slice;

use super::case::{Case, Policy, Store};
use super::der::oid;
use super::draft::{EXTENDED_USAGE, HOST, SERVER_AUTH, dns, ip, leaf, list, names};
use super::site::Site;
use super::{Role, cases, limits};
use crate::in_place::start_as;
use crate::load::Load;
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::printed;
use crate::support::process::Program::{Etcd, Stele};
use crate::support::process::{Server, Settings};

/// The number of writes before each member moves.
const WRITES: usize = 50;

/// Like one from a public CA, the certificate is not valid for clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn members_move_with_their_ca_in_the_system_store() {
    let leaf = leaf().with(list(EXTENDED_USAGE, &[oid(SERVER_AUTH)]));
    let case = Case {
        store: Store::System,
        policy: Policy::NoCaFile,
        ..Case::of_leaf("public", leaf)
    };
    move_under_load(&case, &[HOST; 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn members_move_with_a_short_wildcard() {
    let case = Case::of_leaf("wildcard", leaf().with(names(&[dns("*.etcd")])));
    move_under_load(&case, &["etcd-0.etcd", "etcd-1.etcd", "etcd-2.etcd"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn check_move_names_each_limit_between_peers() {
    let control = check_move_with(&Case::of_leaf("ordinary", leaf())).await;
    assert!(control.status.success(), "{}", printed(&control));

    let cases = cases::all();
    let mut missed = Vec::new();
    for limit in limits::read() {
        let (name, cause) = (&limit.case, &limit.cause);
        let case = cases.iter().find(|case| case.name == *name);
        let case = case.unwrap_or_else(|| panic!("the limit {name:?} has no case"));
        if limit.roles == [Role::Client] {
            continue;
        }
        let output = check_move_with(case).await;
        let failures = failures(&output);
        if output.status.success() || !failures.contains(cause) {
            missed.push(format!("{name}: expected {cause:?}, got {failures:?}"));
        }
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

/// rustls refuses such a server name from etcd, so a cluster cannot move one member at a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn check_move_names_a_host_that_ends_in_a_number() {
    let host = "etcd.1";
    let case = Case::of_leaf(host, leaf().with(names(&[dns(host), ip("127.0.0.1")])));
    let output = check_move_with(&Case { host, ..case }).await;
    assert!(!output.status.success(), "{}", printed(&output));
    assert!(failures(&output).contains(host), "{}", printed(&output));
}

async fn move_under_load(case: &Case, hosts: &[&str]) {
    let site = Site::new(slice::from_ref(case), hosts);
    let settings = site.settings(Etcd, case.policy, &site.install(case));
    let mut cluster = start_etcd(settings, hosts).await;
    let output = site.check_move(&cluster.servers[0]).await;
    assert!(output.status.success(), "{}", printed(&output));

    let mut load = Load::start(&cluster).await;
    for number in cluster.voters() {
        load.wait_for_writes(WRITES).await;
        cluster.servers[number].stop().await;
        start_as(&mut cluster.servers[number], Stele).await;
        let step = format!("member {number} runs stele");
        load.check(&mut cluster, &step).await;
    }
    load.finish(&mut cluster).await;
}

/// Runs `check move` beside a single etcd member that has the certificate of `case`.
async fn check_move_with(case: &Case) -> Output {
    let site = Site::new(slice::from_ref(case), cases::HOSTS);
    // Even a single member waits for an election.
    let settings = site
        .settings(Etcd, case.policy, &site.install(case))
        .argument("--heartbeat-interval=10")
        .argument("--election-timeout=50");
    let mut cluster = start_etcd(settings, &[case.host]).await;

    // Without a peer, a refused certificate would only be a warning.
    let learner = cluster.reserve();
    cluster.add_learner(learner, 0).await;
    site.check_move(&cluster.servers[0]).await
}

/// The lines of the checks that have failed.
fn failures(output: &Output) -> String {
    let text = printed(output);
    let lines = text.split_inclusive('\n');
    lines.filter(|line| line.starts_with("fail")).collect()
}

/// Starts one member for each host, with that host in its peer URL.
async fn start_etcd(settings: Settings, hosts: &[&str]) -> Cluster {
    let rename = |(url, host): (&str, &&str)| url.replace("127.0.0.1", host);
    let prepare = |number: usize, server: &mut Server| {
        let own = server.settings_mut().membership.as_mut().unwrap();
        let peers = Vec::from_iter(own.initial_cluster.split(',').zip(hosts).map(rename));
        own.initial_cluster = peers.join(",");
        own.advertised_peer_url = rename((&own.advertised_peer_url, &hosts[number]));
    };
    Cluster::start_with(&vec![Etcd; hosts.len()], settings, prepare).await
}
