//! Tests a store that reaches its quota: which alarms clear themselves, and which history is kept.

use std::iter::repeat;
use std::time::Duration;

use stele::proto::client::etcdserverpb::alarm_request::AlarmAction::{Activate, Deactivate, Get};
use stele::proto::client::etcdserverpb::{MemberRemoveRequest, StatusRequest};

use crate::requests::{LARGE, NO_SPACE, SMALL, WRITE_BYTES};
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;

pub const QUOTA_BYTES: i64 = 900_000;

pub async fn start() -> (Server, Client) {
    start_with(Settings::new(Program::Stele)).await
}

async fn start_always() -> (Server, Client) {
    start_with(Settings::new(Program::Stele).argument("--stele-compact-when-full=always")).await
}

async fn start_with(settings: Settings) -> (Server, Client) {
    let settings = settings.argument(&format!("--quota-backend-bytes={QUOTA_BYTES}"));
    let server = Server::start(settings).await;
    let client = server.client();
    (server, client)
}

/// Gives the server time to measure its disk usage several times. Then checks that it has not
/// cleared the alarm.
pub async fn assert_stays_refused(client: &Client) {
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(
        client.put_bystander().await.unwrap_err().message(),
        NO_SPACE
    );
}

async fn wait_until_small(client: &Client) {
    const SMALL_BYTES: i64 = QUOTA_BYTES / 3;
    let wait = Wait::until("the store has shrunk").every_ms(50);
    while let size @ SMALL_BYTES.. = client.call(StatusRequest {}).await.unwrap().db_size {
        wait.again(size).await;
    }
}

#[tokio::test]
async fn a_deletion_during_the_alarm_keeps_the_history_and_a_compaction_clears_the_alarm() {
    for value_bytes in [SMALL, LARGE] {
        let (_server, client) = start().await;
        assert_eq!(client.fill(0.., value_bytes).await.1.message(), NO_SPACE);
        let keys = client.count_at(0).await.unwrap();

        let revision = client.delete_runaway().await;
        assert_stays_refused(&client).await;
        assert_eq!(client.count_at(revision - 1).await.unwrap(), keys);
        assert_eq!(client.count_at(2).await.unwrap(), WRITE_BYTES / value_bytes);

        client.compact(revision).await;
        client.wait_for_room().await;
    }
}

#[tokio::test]
async fn history_stays_until_a_client_compacts_and_a_restart_does_not_matter() {
    let (mut server, client) = start().await;
    let (written, _) = client.fill(repeat(0), LARGE).await;
    server.kill();
    server.restart().await;
    let client = server.client();
    assert_stays_refused(&client).await;
    assert_eq!(client.count_at(2).await.unwrap(), 1);
    client.compact(written as i64 + 1).await;
    client.wait_for_room().await;
}

#[tokio::test]
async fn an_operators_alarm_stays() {
    let (_server, client) = start().await;
    client.fill(repeat(0), LARGE).await;
    let member_id = client.alarm(Get, 0).await[0];
    client.alarm(Deactivate, member_id).await;
    client.alarm(Activate, member_id).await;
    let revision = client.delete_runaway().await;
    client.compact(revision).await;
    wait_until_small(&client).await;
    assert_stays_refused(&client).await;
    client.alarm(Deactivate, member_id).await;
    client.put_bystander().await.unwrap();
}

#[tokio::test]
async fn an_alarm_for_no_member_does_not_excuse_a_repeated_compaction() {
    let (_server, client) = start_always().await;
    let revision = client.put_bystander().await.unwrap();
    client.compact(revision).await;
    client.alarm(Activate, 42).await;
    assert_stays_refused(&client).await;
    let refusal = client.try_compact(revision).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::OutOfRange);
}

#[tokio::test]
async fn always_gives_up_old_history_and_keeps_recent_history() {
    let (_server, client) = start_always().await;
    for _ in 0..40 {
        client.wait_for_room().await;
    }
    client.count_at(2).await.unwrap_err();
    client.count_at(40).await.unwrap();
}

/// The files have each small value twice, in the current keys and in the history.
#[tokio::test]
async fn small_values_fill_the_whole_quota_with_their_exact_size() {
    let (_server, client) = start().await;
    let (written, _) = client.fill(0.., SMALL).await;
    let bytes = (written * WRITE_BYTES) as i64;
    assert!(
        (QUOTA_BYTES * 8 / 10..QUOTA_BYTES).contains(&bytes),
        "{bytes}"
    );
}

#[tokio::test]
async fn every_member_logs_an_alarm_and_a_removed_members_alarm_goes() {
    let settings = Settings::new(Program::Stele).argument("--strict-reconfig-check=false");
    let cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    let members = &cluster.servers;
    let client = members[0].client();
    let status = members[2].client().call(StatusRequest {}).await;
    let id = status.unwrap().header.unwrap().member_id;
    client.alarm(Activate, id).await;
    for member in members {
        let wait = Wait::until("the alarm is logged");
        while !member.log_tail().contains("alarm raised") {
            wait.again(member.log_tail()).await;
        }
    }
    assert_stays_refused(&client).await;
    // The response is lost if the removed member was the leader.
    let removal = client.call(MemberRemoveRequest { id }).await;
    println!("{removal:?}");
    client.wait_for_room().await;
}

#[tokio::test]
async fn always_makes_room_after_a_deletion_and_excuses_the_operators_compaction() {
    for value_bytes in [SMALL, LARGE] {
        let (_server, client) = start_always().await;
        assert_eq!(client.fill(0.., value_bytes).await.1.message(), NO_SPACE);
        let revision = client.delete_runaway().await;
        client.wait_for_room().await;
        // In etcd's recovery procedure, the operator compacts next. That compaction must succeed.
        client.compact(revision).await;
    }
}
