//! Rules for full disks in a cluster that the library's simulation checks too. CI skips these tests.

use std::time::Duration;

use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::{CompactionRequest, StatusRequest};
use tokio::time::sleep;
use tonic::Code;

use crate::majority::start_on;
use crate::requests::{LARGE, WRITE_BYTES};
use crate::support::process::Server;
use crate::support::volume::Volume;
use crate::support::wait::Wait;
use crate::support::web::{fetch, metric};

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_rolling_restart_beside_a_tight_disk_refuses_no_put() {
    let volumes = [Volume::new(400)];
    let mut cluster = start_on(&volumes).await;
    volumes[0].wait_for_reserve().await;
    volumes[0].fill(0);
    let tight = &cluster.servers[0];
    let wait = Wait::until("the member warns");
    while !tight.log_tail().contains("the disk is nearly full") {
        tight.client().write(0, LARGE).await.unwrap();
        wait.again(tight.log_tail()).await;
    }
    let warning = metric(&tight.address(), "stele_space_disk_full").await;
    assert_eq!(warning.unwrap(), 1.0);

    for (stopped, serving) in [(1, 2), (2, 1), (0, 1)] {
        cluster.servers[stopped].stop().await;
        cluster.wait_until_ready(serving).await;
        let server = &cluster.servers[serving];
        for _ in 0..30 {
            server.client().put_bystander().await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
        let (code, body) = fetch(&server.address(), "GET", "/health").await.unwrap();
        assert_eq!(code, 200, "{body}");
        cluster.servers[stopped].restart().await;
    }
}

/// The store stays tiny, so only a trim of the log can end an alarm.
#[tokio::test]
#[ignore = "mounts volumes"]
async fn the_raft_log_does_not_keep_the_alarm_up() {
    const WRITES_PER_COMPACTION: usize = (4 << 20) / WRITE_BYTES;
    let volumes = [(); 3].map(|()| Volume::new(100));
    let mut cluster = start_on(&volumes).await;
    let client = cluster.servers[0].client();
    for number in 1..=(150 << 20) / WRITE_BYTES {
        if client.write(0, LARGE).await.is_ok() && number % WRITES_PER_COMPACTION != 0 {
            continue;
        }
        let compaction = CompactionRequest {
            revision: client.must(StatusRequest {}).await.header.unwrap().revision,
            physical: true,
        };
        if let Err(status) = client.insist(compaction).await {
            // An attempt during a handover may have taken effect.
            assert_eq!(status.code(), Code::OutOfRange, "{status}");
        }
        client.wait_for_room().await;
    }
    cluster.assert_running();
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_full_member_refuses_puts_only_while_another_is_down() {
    let volumes = [Volume::new(300)];
    let mut cluster = start_on(&volumes).await;
    let client = cluster.servers[1].client();
    volumes[0].wait_for_reserve().await;
    cluster.servers[2].stop().await;
    volumes[0].fill(0);
    volumes[0].spend_reserve();
    client.wait_for_alarm(true).await;
    // The others must end the alarm without the member that has raised it.
    cluster.servers[0].kill();
    cluster.servers[2].restart().await;
    client.wait_for_room().await;
}

#[tokio::test]
#[ignore = "mounts volumes"]
async fn a_leader_with_a_full_disk_hands_over_and_the_others_go_on() {
    let volumes = [(); 3].map(|()| Volume::new(300));
    let mut cluster = start_on(&volumes).await;
    let members = &mut cluster.servers;
    let clients = Vec::from_iter(members.iter().map(Server::client));
    let mut sick = 0;
    while !clients[sick].is_leader().await {
        sick = (sick + 1) % 3;
    }
    volumes[sick].wait_for_reserve().await;
    volumes[sick].fill(1);
    volumes[sick].spend_reserve();
    let wait = Wait::until("the leader has handed over");
    while clients[sick].is_leader().await {
        wait.again(sick).await;
    }
    let healthy = &clients[(sick + 1) % 3];
    healthy.wait_for_room().await;
    for number in 0..(70 << 20) / WRITE_BYTES {
        healthy.write(number, LARGE).await.unwrap();
    }
    assert!(members[sick].wait_for_exit().await.is_some());
    healthy.put_bystander().await.unwrap();
    assert_eq!(healthy.alarm(AlarmAction::Get, 0).await, [0; 0]);
}
