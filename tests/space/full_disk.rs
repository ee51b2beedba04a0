//! Tests a member whose disk is small, or is filled by another program.

use std::iter::repeat;
use std::time::Duration;

use stele::proto::client::etcdserverpb::DefragmentRequest;

use crate::requests::{LARGE, NO_SPACE, SMALL, WRITE_BYTES};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::volume::Volume;
use crate::support::wait::Wait;

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_member_refuses_writes_until_there_is_room_again() {
    let volume = Volume::new(100);
    let server = Server::start(Settings::new(Program::Stele).argument(&volume.flag())).await;
    let client = server.client();
    for (written, left_mib) in [(1, 1), (2, 0)] {
        client.write(written - 1, LARGE).await.unwrap();
        volume.wait_for_reserve().await;
        volume.fill(left_mib);
        // The member measures its disk several times, and still has its reserve.
        tokio::time::sleep(Duration::from_secs(1)).await;
        client.put_bystander().await.unwrap();

        volume.spend_reserve();
        client.wait_for_alarm(true).await;
        assert_eq!(
            client.put_bystander().await.unwrap_err().message(),
            NO_SPACE
        );
        assert_eq!(client.count_at(0).await.unwrap(), written);
        volume.make_room();
        client.wait_for_room().await;
    }
    assert!(server.log_tail().contains("no more room on its disk"));
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn an_archive_on_the_same_disk_pauses_before_the_store_is_short() {
    expect_archive_to_pause(&Volume::new(300)).await;
}

pub async fn expect_archive_to_pause(volume: &Volume) {
    let archive = format!("--stele-archive={}", volume.path("archive").display());
    let settings = Settings::new(Program::Stele).argument(&volume.flag());
    let server = Server::start(settings.argument(&archive)).await;
    volume.fill(140);
    let wait = Wait::until("the archive pauses");
    while !server.log_tail().contains("the archive pauses") {
        server.client().put_bystander().await.unwrap();
        wait.again(server.log_tail()).await;
    }
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_pause_of_merges_and_its_end_are_logged() {
    let volume = Volume::new(100);
    let settings = Settings::new(Program::Stele).log_level("info");
    let server = Server::start(settings.argument(&volume.flag())).await;
    let log = || std::fs::read_to_string(server.log_path()).unwrap();
    server.client().write(0, LARGE).await.unwrap();

    // The member's first flush may still give space back, and its tiny merges would fit into that.
    let wait = Wait::until("the pause is logged");
    while !log().contains("paused RocksDB's compactions") {
        volume.fill(0);
        wait.again(server.log_tail()).await;
    }

    volume.make_room();
    let wait = Wait::until("the end of the pause is logged");
    while !log().contains("resumed RocksDB's compactions") {
        wait.again(server.log_tail()).await;
    }
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_member_survives_if_the_disk_fills_during_a_flush() {
    const GROUPS: usize = (20 << 20) / WRITE_BYTES;
    let volume = Volume::new(400);
    let mut server = Server::start(Settings::new(Program::Stele).argument(&volume.flag())).await;
    let newest_table = || {
        let files = volume.path("data/member/snap/state").read_dir().unwrap();
        let paths = files.map(|file| file.unwrap().path());
        paths
            .filter(|path| path.extension().is_some_and(|kind| kind == "sst"))
            .max()
    };
    // On a busy machine, the flush may end before the server is paused.
    let wait = Wait::until("a flush has failed").every_ms(1);
    while !std::fs::read_to_string(server.log_path())
        .unwrap()
        .contains("No space left")
    {
        let client = server.client();
        for number in 0..GROUPS {
            client.write(number, SMALL).await.unwrap();
        }
        let before = newest_table();
        client.must(DefragmentRequest {}).await;
        while newest_table() == before {
            wait.again(()).await;
        }
        server.pause();
        volume.fill(0);
        server.resume();
        tokio::time::sleep(Duration::from_secs(3)).await;

        server.wait_until_ready().await.unwrap();
        assert_eq!(
            server.client().count_at(0).await.unwrap(),
            GROUPS * WRITE_BYTES / SMALL
        );
        volume.make_room();
        client.wait_for_room().await;
    }
}

/// The test turns off stele's disk reserve, so no alarm is raised and a write fails on the full
/// disk. This simulates another program that fills the disk before the alarm can stop writes.
#[tokio::test]
#[ignore = "mounts a volume and needs real etcd"]
async fn a_failed_write_stops_the_server_as_it_stops_etcd_and_loses_nothing() {
    for (program, cause) in [
        (Program::Etcd, "no space left on device"),
        (Program::Stele, "make room and start again"),
    ] {
        let volume = Volume::new(250);
        let settings = Settings::new(program)
            .argument(&volume.flag())
            .variable("ETCD_STELE_DISK_RESERVE_BYTES", "-1");
        let mut server = Server::start(settings).await;
        let expect_stop = async |server: &mut Server| {
            let exit = server.wait_for_exit().await.expect("the server stops");
            let log = std::fs::read_to_string(server.log_path()).unwrap();
            let line = log.lines().rfind(|line| line.contains(cause));
            assert!(!exit.success() && line.is_some(), "{exit}\n{log}");
            println!("{program:?}: {exit}: {:.300}", line.unwrap());
            std::fs::write(server.log_path(), "").unwrap();
        };
        volume.fill(4);
        let (written, _) = server.client().fill(0.., LARGE).await;
        expect_stop(&mut server).await;

        // etcd does not always exit here.
        if program == Program::Stele {
            volume.fill(0);
            server.spawn();
            expect_stop(&mut server).await;
        }

        volume.make_room();
        server.restart().await;
        let client = server.client();
        assert!(written > 0);
        assert_eq!(client.count_at(written as i64 + 1).await.unwrap(), written);
        client.put_bystander().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_volume_below_the_quota_keeps_all_history_until_it_is_full() {
    let volume = Volume::new(300);
    let settings = Settings::new(Program::Stele).argument(&volume.flag());
    let server = Server::start(settings.argument("--quota-backend-bytes=400000000")).await;
    let client = server.client();
    let (written, status) = client.fill(repeat(0), LARGE).await;
    assert_eq!(status.message(), NO_SPACE);
    assert!(written * WRITE_BYTES > 150 << 20, "{written}");
    assert_eq!(client.count_at(2).await.unwrap(), 1);
    let log = std::fs::read_to_string(server.log_path()).unwrap();
    assert_eq!(
        log.matches("the disk cannot hold twice the quota").count(),
        1
    );
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn an_unreadable_foreign_folder_does_not_turn_the_alarm_off() {
    // Otherwise root can read every folder.
    const LAUNCHER: &[&str] = &[
        "setpriv",
        "--bounding-set=-dac_override,-dac_read_search",
        "--inh-caps=-dac_override,-dac_read_search",
    ];
    let volume = Volume::new(100);
    let settings = Settings::new(Program::Stele).launcher(LAUNCHER);
    let server = Server::start(settings.argument(&volume.flag())).await;
    volume.run("cd disk/data/member && mkdir -m 0 snap/foreign wal/foreign");

    volume.exhaust().await;
    server.client().wait_for_alarm(true).await;
    volume.make_room();
    server.client().wait_for_room().await;
}

/// Half of the keys are deleted, so every file has both garbage and live data.
#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_store_that_takes_most_of_its_disk_is_rewritten_in_slices() {
    const GROUPS: usize = (400 << 20) / WRITE_BYTES;
    let volume = Volume::new(800);
    let mut server = Server::start(Settings::new(Program::Stele).argument(&volume.flag())).await;
    let client = server.client();
    for number in 0..GROUPS {
        client.write(number, LARGE).await.unwrap();
    }
    server.stop().await;
    volume.fill(140 - volume.reserve_mib());
    server.restart().await;
    let client = server.client();
    for number in (0..GROUPS).step_by(2) {
        client
            .delete_prefix(&format!("runaway/{number:06}/"))
            .await
            .unwrap();
    }
    let revision = client.put_bystander().await.unwrap();
    client.compact(revision).await;
    let wait = Wait::until("the space is free").every_ms(50);
    loop {
        client.put_bystander().await.unwrap();
        match volume.free_mib() + volume.reserve_mib() {
            free_mib @ ..=300 => wait.again(free_mib).await,
            _ => break,
        }
    }
    assert_eq!(client.count_at(0).await.unwrap(), GROUPS / 2);
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_member_on_a_tight_shared_disk_takes_puts_and_leaves_room() {
    let volume = Volume::new(300);
    volume.fill(60);
    let server = Server::start(Settings::new(Program::Stele).argument(&volume.flag())).await;
    let client = server.client();
    for number in 0..(4 << 20) / WRITE_BYTES {
        client.write(number, LARGE).await.unwrap();
    }
    let wait = Wait::until("the member has a reserve");
    while volume.reserve_mib() < 12 {
        wait.again(volume.reserve_mib()).await;
    }
    assert!(volume.free_mib() > 20, "{}", volume.free_mib());
}

/// `statfs` shows no free space, although every write succeeds.
#[tokio::test]
#[ignore = "mounts a volume"]
async fn root_may_use_the_reserved_blocks_of_ext4() {
    assert!(
        Volume::may_mount_ext4(),
        "mounting ext4 needs root and a loop device"
    );
    let volume = Volume::with_reserved_blocks(600, 40);
    volume.occupy(volume.free_mib() - 5);
    let settings = || Settings::new(Program::Stele).argument(&volume.flag());

    // In about half of all first starts, the first measurement falls into a flush.
    for _ in 0..10 {
        volume.occupy(1);
        let mut server = Server::start(settings()).await;
        server.client().put_bystander().await.unwrap();
        server.stop().await;
        let log = std::fs::read_to_string(server.log_path()).unwrap();
        assert!(!log.contains("nearly full"), "{log}");
        std::fs::remove_dir_all(volume.path("data")).unwrap();
    }

    assert_eq!(volume.free_mib(), 0);
    let server = Server::start(settings()).await;
    let client = server.client();
    for number in 0..(40 << 20) / WRITE_BYTES {
        client.write(number, LARGE).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_log_that_fills_its_own_volume_is_trimmed() {
    let volume = Volume::new(40);
    let wal_dir = format!("--wal-dir={}", volume.path("wal").display());
    let server = Server::start(Settings::new(Program::Stele).argument(&wal_dir)).await;
    let client = server.client();
    for _ in 0..(35 << 20) / WRITE_BYTES {
        client.wait_for_room().await;
    }
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_snapshot_may_use_the_reserve() {
    const GROUPS: usize = (30 << 20) / WRITE_BYTES;
    let volume = Volume::new(300);
    let place = |number: usize, member: &mut Server| {
        member
            .settings_mut()
            .arguments
            .extend((number == 0).then(|| volume.flag()));
    };
    let settings = Settings::new(Program::Stele)
        .argument("--snapshot-count=10")
        .log_level("info");
    let mut cluster = Cluster::start_with(&[Program::Stele; 3], settings, place).await;
    volume.wait_for_reserve().await;
    cluster.servers[0].stop().await;
    let client = cluster.servers[1].client();
    client.wait_for_room().await;
    for number in 0..GROUPS {
        client.write(number, LARGE).await.unwrap();
    }
    // The leader keeps entries for a peer that it has heard from recently.
    tokio::time::sleep(Duration::from_secs(3)).await;
    for _ in 0..50 {
        client.put_bystander().await.unwrap();
    }
    volume.fill(10);
    let server = &mut cluster.servers[0];
    server.restart().await;
    assert_eq!(server.client().count_at(0).await.unwrap(), GROUPS);
    assert!(
        std::fs::read_to_string(server.log_path())
            .unwrap()
            .contains("installed a snapshot")
    );
}
