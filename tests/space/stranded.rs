//! A member that cannot catch up, because the leader's snapshot does not fit its disk.

use std::fs;
use std::time::Duration;

use crate::requests::{LARGE, WRITE_BYTES};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::volume::Volume;
use crate::support::wait::Wait;

const STRANDED: usize = 0;
const SMALL_DISK: usize = 1;
const LARGE_DISK: usize = 2;

#[tokio::test]
#[ignore = "mounts volumes"]
async fn a_member_whose_snapshot_does_not_fit_has_no_room() {
    const GROUPS: usize = (40 << 20) / WRITE_BYTES;
    let volumes = [Volume::new(100), Volume::new(400)];
    let place = |number: usize, member: &mut Server| {
        let flag = volumes.get(number).map(Volume::flag);
        member.settings_mut().arguments.extend(flag);
    };
    let settings = Settings::new(Program::Stele).argument("--snapshot-count=100");
    let mut cluster = Cluster::start_with(&[Program::Stele; 3], settings, place).await;
    cluster.lead(LARGE_DISK).await;
    cluster.servers[STRANDED].stop().await;

    // The leader keeps entries for a peer that it has heard from recently.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let client = cluster.servers[LARGE_DISK].client();
    for number in 0..GROUPS {
        client.write(number, LARGE).await.unwrap();
    }
    volumes[STRANDED].fill(8);
    cluster.servers[STRANDED].spawn();

    let leader = &cluster.servers[LARGE_DISK];
    let wait = Wait::until("the snapshot is refused");
    while !leader.log_tail().contains("no space left on the receiver") {
        wait.again(leader.log_tail()).await;
    }
    let checkpoints = leader.data_dir().join("member/snap/outgoing");
    let wait = Wait::until("the leader drops its checkpoint").within(Duration::from_secs(9));
    while fs::read_dir(&checkpoints).unwrap().count() > 0 {
        wait.again(&checkpoints).await;
    }

    volumes[SMALL_DISK].exhaust().await;
    client.wait_for_alarm(true).await;
    client.delete_prefix("runaway/000000/").await.unwrap();

    volumes[STRANDED].make_room();
    client.wait_for_alarm(false).await;
    cluster.assert_running();
}
