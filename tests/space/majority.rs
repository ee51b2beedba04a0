//! Three members with default options, of which no majority has room.

use std::time::Duration;

use futures_util::future::join_all;
use stele::proto::client::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, StatusRequest};
use tokio::time::sleep;

use crate::requests::{LARGE, NO_SPACE, SMALL, WRITE_BYTES};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::volume::Volume;
use crate::support::wait::Wait;
use crate::support::web::metric;

/// The first members get the volumes.
pub async fn start_on(volumes: &[Volume]) -> Cluster {
    let place = |number: usize, member: &mut Server| {
        member
            .settings_mut()
            .arguments
            .extend(volumes.get(number).map(Volume::flag));
    };
    Cluster::start_with(&[Program::Stele; 3], Settings::new(Program::Stele), place).await
}

#[tokio::test]
#[ignore = "mounts volumes"]
async fn equal_volumes_raise_the_alarm_and_recover_after_a_deletion() {
    run_away_on([(); 3].map(|()| Volume::new(400))).await;
}

pub async fn run_away_on(volumes: [Volume; 3]) {
    /// Together they have 20 MiB in flight.
    const WRITERS: usize = 320;
    let mut cluster = start_on(&volumes).await;
    let client = cluster.servers[0].client();
    for _ in 0..2 {
        let fill = async |first: usize| {
            let mut written = 0;
            loop {
                match client.write(first + written * WRITERS, LARGE).await {
                    Ok(()) => written += 1,
                    Err(status) if status.message() == NO_SPACE => return written,
                    // On a busy machine, a put can wait for too long near a full disk.
                    Err(status) => {
                        assert!(status.message().ends_with("too many requests"), "{status}");
                    }
                }
            }
        };
        let total: usize = join_all((0..WRITERS).map(fill)).await.into_iter().sum();
        assert!(total * WRITE_BYTES > 110 << 20, "{total}");
        assert_eq!(client.count_at(0).await.unwrap(), total);
        let revision = client.delete_runaway().await;
        client.try_compact(revision).await.unwrap();
        let wait = Wait::until("the compaction has freed the space");
        for volume in &volumes {
            while volume.free_mib() < 200 {
                wait.again(volume.free_mib()).await;
            }
        }
        client.wait_for_room().await;
        cluster.assert_running();
    }
    for server in &cluster.servers {
        let log = std::fs::read_to_string(server.log_path()).unwrap();
        assert!(!log.contains("fatal error"), "a member has restarted");
    }
}

/// A merge that loses its space restarts the member, which then chooses a smaller reserve.
pub async fn wait_for_merges(server: &Server) {
    let wait = Wait::until("RocksDB has finished its merges").every_ms(100);
    for name in ["compaction_backlog_bytes", "running_compactions"] {
        let name = format!("stele_storage_{name}");
        while metric(&server.address(), &name).await.unwrap() > 0.0 {
            wait.again(&name).await;
        }
    }
}

#[tokio::test]
#[ignore = "mounts volumes"]
async fn a_member_with_room_does_not_fill_the_full_majority() {
    let volumes = [(); 2].map(|()| Volume::new(400));
    let mut cluster = start_on(&volumes).await;
    let client = cluster.servers[2].client();
    let written = (50 << 20) / WRITE_BYTES;
    for number in 0..written {
        client.write(number, SMALL).await.unwrap();
    }
    // A restart leaves nothing to flush.
    for server in &mut cluster.servers[..2] {
        server.stop().await;
        server.restart().await;
        wait_for_merges(server).await;
    }
    join_all(volumes.iter().map(Volume::exhaust)).await;
    let wait = Wait::until("the member with room leads");
    while !client.is_leader().await {
        wait.again(()).await;
    }
    client.wait_for_alarm(true).await;

    let raft_index = async || client.must(StatusRequest {}).await.raft_index;
    let before = raft_index().await;
    for _ in 0..1000 {
        assert_eq!(
            client.write(0, LARGE).await.unwrap_err().message(),
            NO_SPACE
        );
    }
    assert!(
        raft_index().await < before + 100,
        "the refused puts are in the log"
    );

    let refusal = client.delete_prefix("runaway/").await.unwrap_err();
    assert!(refusal.message().contains("delete fewer keys"), "{refusal}");
    client.delete_prefix("runaway/000000/").await.unwrap();
    assert_eq!(
        client.count_at(0).await.unwrap(),
        (written - 1) * WRITE_BYTES / SMALL
    );
    cluster.assert_running();
}

#[tokio::test]
#[ignore = "mounts volumes"]
async fn the_end_of_a_lease_fits_the_disks_that_its_keys_have_filled() {
    let volumes = [(); 3].map(|()| Volume::new(400));
    let mut cluster = start_on(&volumes).await;
    let client = cluster.servers[0].client();
    let id = client.must(LeaseGrantRequest { id: 0, ttl: 3600 }).await.id;
    // An alarm during a flush may end again.
    let mut number = 0;
    loop {
        let before = number;
        while client.write_leased(number, SMALL, id).await.is_ok() {
            number += 1;
        }
        if number == before {
            break;
        }
        sleep(Duration::from_secs(4)).await;
    }
    client.wait_for_alarm(true).await;

    // On a busy machine this times out, and still takes effect.
    let revoked = client.call(LeaseRevokeRequest { id }).await;
    let wait = Wait::until("the keys are deleted");
    while client.count_at(0).await.ok() != Some(0) {
        cluster.assert_running();
        wait.again(&revoked).await;
    }
    client.compact(client.delete_runaway().await).await;
    client.wait_for_room().await;
    cluster.assert_running();
}
