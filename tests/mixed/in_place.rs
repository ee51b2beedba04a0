//! Converts the members' data directories from etcd to stele and back.

use std::fs;
use std::process::Output;
use std::time::Duration;

use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::{
    CompactionRequest, PutRequest, RequestOp, StatusRequest, TxnRequest,
};

use crate::load::Load;
use crate::membership::assert_writes_are_read;
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::{compare, printed};
use crate::support::ports::free_port;
use crate::support::process::Program::{self, Etcd, Stele};
use crate::support::process::{Server, etcd_minor_version};
use crate::support::requests::{delete_request, put_request};
use crate::support::settings::setting;
use crate::support::wait::Wait;
use crate::{hasty_settings, settings};

const MEMBERS: usize = 3;

/// The number of writes between two steps.
const WRITES: usize = 50;

/// In each round one member is killed, one is stopped while it leads, and one while it follows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn members_move_in_place_under_load() {
    let mut cluster = Cluster::start(&[Etcd; MEMBERS], settings().tls()).await;
    let mut load = Load::start(&cluster).await;
    for round in 1..=setting("STELE_MIXED_ROUNDS", 1) {
        for program in [Stele, Etcd] {
            for number in 0..MEMBERS {
                let case = (round + number) % MEMBERS;
                let other = (number + 1 + round % 2) % MEMBERS;
                cluster.lead(if case == 0 { number } else { other }).await;
                load.wait_for_writes(WRITES).await;
                let server = &mut cluster.servers[number];
                match case {
                    1 => server.kill(),
                    _ => server.stop().await,
                }
                start_as(server, program).await;
                let how = ["stopped as leader", "killed", "stopped"][case];
                let step =
                    format!("round {round}: member {number} was {how}, and runs {program:?}");
                load.check(&mut cluster, &step).await;
            }
        }
    }
    load.finish(&mut cluster).await;
}

/// The last writes are only in the logs, and the members have been killed at different entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_killed_cluster_with_a_learner_goes_back() {
    let mut cluster = Cluster::start(&[Etcd; MEMBERS], hasty_settings()).await;
    for server in &mut cluster.servers {
        server.stop().await;
        start_as(server, Stele).await;
    }
    let learner = cluster.reserve();
    cluster.join(learner, Stele, 0).await;
    let mut load = Load::start(&cluster).await;
    load.wait_for_writes(WRITES).await;
    let term = cluster.root(0).await.must(StatusRequest {}).await.raft_term;
    cluster.servers.iter_mut().for_each(Server::kill);
    for server in &mut cluster.servers {
        assert_converted(&convert(server).await);
        server.settings_mut().program = Etcd;
        server.spawn();
    }
    for number in 0..=learner {
        cluster.wait_until_serving(number).await;
    }
    let status = cluster.root(0).await.must(StatusRequest {}).await;
    assert!(
        status.raft_term > term,
        "the members have forgotten their term"
    );
    load.check(&mut cluster, "all members run etcd again").await;
    cluster.lead(0).await;
    cluster.promote(learner, 0).await;
    assert_writes_are_read(&cluster).await;
}

/// The others count the stopped member as running stele, so they accept a transaction that crashes
/// etcd. The leader cannot dial etcd, which it therefore knows only by etcd's own connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_converted_member_does_not_get_a_transaction_that_would_crash_it() {
    let mut cluster = Cluster::start(&[Etcd; MEMBERS], settings()).await;
    for server in &mut cluster.servers {
        server.stop().await;
        start_as(server, Stele).await;
    }
    cluster.lead(0).await;
    cluster.assert_agreement().await;
    cluster.servers[2].stop().await;
    let root = cluster.root(0).await;
    let put = put_request(&"k".into(), &"".into(), 0);
    root.must(put.clone()).await;
    let ops = [
        Op::RequestDeleteRange(delete_request(&"k".into(), &"\0".into())),
        Op::RequestPut(PutRequest {
            ignore_value: true,
            ..put
        }),
    ];
    let success = ops.map(|op| RequestOp { request: Some(op) }).into();
    let refusal = root
        .call(TxnRequest {
            success,
            ..TxnRequest::default()
        })
        .await
        .unwrap_err();
    assert!(refusal.message().ends_with("key not found"), "{refusal}");

    let server = &mut cluster.servers[2];
    fs::write(server.log_path(), "").unwrap();
    assert_converted(&convert(server).await);
    server.settings_mut().program = Etcd;
    server.settings_mut().arguments.push(format!(
        "--listen-peer-urls=http://127.0.0.1:{}",
        free_port()
    ));
    server.spawn();
    let wait = Wait::until("etcd has heard from the leader");
    let has_leader = |log: String| log.contains("elected leader");
    while !has_leader(fs::read_to_string(server.log_path()).unwrap()) && server.is_running() {
        wait.again(server.log_tail()).await;
    }
    // The leader now has several heartbeats in which it could send the entry.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(server.is_running(), "{}", server.log_tail());
    server.kill();
    server.settings_mut().arguments.pop();
    server.restart().await;
    cluster.assert_agreement().await;
}

/// The peers answer with the hash from their compaction, which differs if the store has no keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn an_emptied_store_is_imported_after_its_peers_have_compacted() {
    let mut cluster = Cluster::start(&[Etcd; MEMBERS], settings()).await;
    cluster.lead(0).await;
    let root = cluster.root(0).await;
    let compaction = |revision| CompactionRequest {
        revision,
        physical: true,
    };
    for key in ["a", "a", "b", "c"] {
        root.must(put_request(&key.into(), &"".into(), 0)).await;
    }
    root.must(compaction(4)).await;
    let deleted = root.must(delete_request(&"a".into(), &"z".into())).await;

    // Without keys, etcd also hashes the rows that a follower's compaction has not yet removed.
    let wait = Wait::until("the members of etcd agree");
    while let Err(difference) = compare(&cluster.urls()).await {
        wait.again(difference).await;
    }

    cluster.servers[2].stop().await;
    root.must(compaction(deleted.header.unwrap().revision))
        .await;
    start_as(&mut cluster.servers[2], Stele).await;
    assert_writes_are_read(&cluster).await;
}

/// kubeadm adds each member as a learner. Before 3.5.20, etcd's database still lists it as one after
/// its promotion. Before 3.5.16, a compaction also drops a deletion at its own revision.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn promoted_members_move_after_a_compaction_at_a_deletion() {
    let mut cluster = Cluster::start(&[Etcd], hasty_settings()).await;
    for _ in 1..MEMBERS {
        let number = cluster.reserve();
        cluster.join(number, Etcd, 0).await;
        cluster.promote(number, 0).await;
    }
    cluster.root(0).await.put("kept", "").await;

    for program in [Stele, Etcd] {
        for number in 0..MEMBERS {
            let root = cluster.root(number).await;
            root.put("deleted", "").await;
            let deletion = root
                .must(delete_request(&"deleted".into(), &"".into()))
                .await;
            root.compact(deletion.header.unwrap().revision).await;

            cluster.servers[number].stop().await;
            start_as(&mut cluster.servers[number], program).await;
            cluster.assert_agreement().await;
        }
    }
}

/// Starts a stopped member as `program`.
pub async fn start_as(server: &mut Server, program: Program) {
    if program == Etcd {
        assert_converted(&convert(server).await);
    }
    server.settings_mut().program = program;
    server.restart().await;
}

async fn convert(server: &Server) -> Output {
    let mut command = server.convert_command();
    command.arg(format!("--etcd-version=3.{}", etcd_minor_version()));
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    output.unwrap().expect("stele can be run")
}

#[track_caller]
fn assert_converted(output: &Output) {
    assert!(printed(output).starts_with("converted "), "{output:?}");
}
