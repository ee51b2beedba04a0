//! Tests a member whose disk is filled by another program.

use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;

use crate::client::{Client, LARGE, NO_SPACE, eventually};
use crate::support::process::{Program, Server, Settings};
use crate::support::volume::Volume;

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_member_refuses_writes_until_there_is_room_again() {
    let volume = Volume::new(100);
    let server = Server::start(Settings::new(Program::Stele).argument(&volume.flag())).await;
    let mut client = Client::of(&server);
    for (written, left_mib) in [(1, 1), (2, 0)] {
        client.write(written - 1, LARGE).await.unwrap();
        volume.fill(left_mib);
        let has_alarm = async || !client.alarm(AlarmAction::Get, 0).await.is_empty();
        eventually("the alarm is raised", has_alarm).await;
        assert_eq!(client.put().await.unwrap_err().message(), NO_SPACE);
        assert_eq!(client.count_at(0).await.unwrap(), written);
        volume.make_room();
        client.wait_for_room().await;
    }
    assert!(server.log_tail().contains("no more room on its disk"));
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
        let (written, _) = Client::of(&server).fill(0.., LARGE).await;
        expect_stop(&mut server).await;

        volume.fill(0);
        server.spawn();
        expect_stop(&mut server).await;

        volume.make_room();
        server.restart().await;
        let mut client = Client::of(&server);
        assert!(written > 0);
        assert_eq!(client.count_at(written as i64 + 1).await.unwrap(), written);
        client.put().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_store_that_outgrew_the_reserve_before_an_upgrade_stays_writable() {
    let volume = Volume::new(200);
    let settings = Settings::new(Program::Stele).argument(&volume.flag());
    let mut server = Server::start(settings.argument("--stele-disk-reserve-bytes=-1")).await;
    let mut client = Client::of(&server);
    // Write 70 MiB. That exceeds the size limit that stele derives from the disk by default, which
    // here is a third of the volume.
    for number in 0..70 * 16 {
        client.write(number, LARGE).await.unwrap();
    }
    server.stop().await;
    server.settings_mut().arguments.pop();
    server.restart().await;
    let has_warned = async || server.log_tail().contains("no room for a second copy");
    eventually("the member warns", has_warned).await;
    Client::of(&server).put().await.unwrap();
}
