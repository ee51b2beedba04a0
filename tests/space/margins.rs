//! The margins that a member keeps when space is short. Each test checks one rule, where the tests under
//! load would notice its loss only by a race.

use std::fs;

use crate::requests::{LARGE, WRITE_BYTES};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::put_request;
use crate::support::volume::Volume;
use crate::support::wait::Wait;
use crate::support::web::metric;

/// Waits for the member's first measurement of its disk, and returns the free space with the reserve.
async fn measured_free_mib(server: &Server) -> u64 {
    let wait = Wait::until("the member has measured its disk");
    loop {
        let bytes = metric(&server.address(), "stele_space_disk_free_bytes").await;
        match bytes.unwrap() as u64 >> 20 {
            0 => wait.again(server.log_tail()).await,
            mib => return mib,
        }
    }
}

/// Members that share a volume flush at about the same time.
#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_flush_uses_the_reserve_if_the_free_space_is_enough_for_only_one_flush() {
    let volume = Volume::new(300);
    let mut server = Server::start(Settings::new(Program::Stele).argument(&volume.flag())).await;
    volume.wait_for_reserve().await;
    server.client().put_bystander().await.unwrap();
    volume.fill(10);

    // A refill may replace a piece. An open file shows whether its own piece was deleted.
    let pieces = volume.open_reserve();
    server.stop().await;
    let has_no_name = |piece: &fs::File| rustix::fs::fstat(piece).unwrap().st_nlink == 0;
    assert!(pieces.iter().any(has_no_name));
}

/// The regular trim needs writes, which the alarm refuses. So the log could keep the alarm up.
#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_full_member_trims_its_log_without_further_writes() {
    let volume = Volume::new(300);
    let server = Server::start(Settings::new(Program::Stele).argument(&volume.flag())).await;
    volume.wait_for_reserve().await;
    let files = fs::read_dir(volume.path("data/member/wal")).unwrap();
    let mut paths = files.map(|file| file.unwrap().path());
    let first_segment = paths.find(|path| path.extension().is_some_and(|kind| kind == "wal"));
    let first_segment = first_segment.unwrap();

    // These writes need a second segment.
    for _ in 0..(10 << 20) / WRITE_BYTES {
        server.client().write(0, LARGE).await.unwrap();
    }
    assert!(first_segment.exists());

    volume.fill(0);
    volume.spend_reserve();
    let wait = Wait::until("the first segment is trimmed");
    while first_segment.exists() {
        wait.again(server.log_tail()).await;
    }
}

/// ext4 can reserve them for another user than root.
#[tokio::test]
#[ignore = "mounts a volume"]
async fn the_reserved_blocks_of_ext4_do_not_count_as_free() {
    let volume = Volume::with_reserved_blocks(300, 40);
    let free_mib = volume.free_mib();
    let server = Server::start(Settings::new(Program::Stele).argument(&volume.flag())).await;

    let measured_mib = measured_free_mib(&server).await;
    assert!(measured_mib <= free_mib, "{measured_mib} of {free_mib} MiB");
}

/// Otherwise a burst could use up the reserve before the alarm is raised.
#[tokio::test]
#[ignore = "mounts a volume"]
async fn near_a_full_disk_a_put_waits_for_the_puts_in_flight() {
    let volume = Volume::new(64);
    let place = |number: usize, member: &mut Server| {
        if number == 0 {
            member.settings_mut().arguments.push(volume.flag());
        }
    };
    // A put in flight then outlasts the wait of the next one.
    let settings = Settings::new(Program::Stele).argument("--election-timeout=20000");
    let cluster = Cluster::start_with(&[Program::Stele; 2], settings, place).await;
    measured_free_mib(&cluster.servers[0]).await;

    // No put can commit. One of this size uses up the allowance of so small a disk.
    cluster.servers[1].pause();
    let client = cluster.servers[0].client();
    let put = put_request(&"key".into(), &vec![0; 1 << 20].into(), 0);
    let first_outcome = tokio::select! {
        outcome = client.call(put.clone()) => outcome,
        outcome = client.call(put) => outcome,
    };
    let refusal = first_outcome.unwrap_err();
    assert!(
        refusal.message().ends_with("too many requests"),
        "{refusal}"
    );
}
