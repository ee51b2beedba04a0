//! Tests that stele imports etcd's data directories in place.

use std::fs::{self, File};

use stele::proto::client::etcdserverpb::{AuthRoleGetRequest, MemberListRequest};

use crate::support::process::Server;
use crate::support::requests::get_request;
use crate::{check_contents, check_users_and_disable_auth, checksums, recorded, refusal, unpack};

const SEGMENT: &str = "member/wal/0000000000000000-0000000000000000.wal";

#[tokio::test]
async fn every_release_is_imported_and_its_files_are_kept() {
    for release in ["etcd-3.4", "etcd-3.5", "etcd-3.6", "etcd-3.7"] {
        println!("{release}");
        let mut server = unpack(release);
        let before = checksums(&server).replace("/member/", "/member.before-stele/");
        server.restart().await;
        check_import(&server).await;
        server.kill();
        let after = checksums(&server);
        assert!(before.lines().all(|file| after.contains(file)));
        server.restart().await;
        check_contents(&server).await;
    }
}

async fn check_import(server: &Server) {
    check_users_and_disable_auth(server).await;
    check_contents(server).await;
    let client = server.client();
    let denied = client.call(get_request("denied")).await.unwrap();
    assert_eq!(denied.count, 0);

    let expected = recorded(server, "members.json");
    let list = client.call(MemberListRequest::default());
    let list = list.await.unwrap();
    let header = list.header.unwrap();
    assert_eq!(header.cluster_id, expected["header"]["cluster_id"]);
    assert_eq!(header.member_id, expected["header"]["member_id"]);
    let expected = expected["members"].as_array().unwrap();
    assert_eq!(list.members.len(), expected.len());
    for (member, expected) in list.members.iter().zip(expected) {
        assert_eq!(member.id, expected["ID"]);
        assert_eq!(member.peer_ur_ls[0], expected["peerURLs"][0]);
        assert_eq!(member.is_learner, expected["isLearner"] == true);
    }

    let request = AuthRoleGetRequest {
        role: "reader".to_owned(),
    };
    let role = client.call(request).await;
    let expected = recorded(server, "role.json")["perm"]
        .as_array()
        .unwrap()
        .len();
    assert_eq!(role.unwrap().perm.len(), expected);
}

#[tokio::test]
async fn a_received_but_uninstalled_database_is_imported() {
    let mut server = unpack("etcd-3.7");
    let snap = server.data_dir().join("member/snap");
    let names = fs::read_dir(&snap)
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    let received = names
        .filter_map(|name| Some(format!("{}.db", name.to_str()?.split_once('-')?.1)))
        .max();
    fs::rename(snap.join("db"), snap.join(received.unwrap())).unwrap();
    // Simulate an outdated `db` file. Any database with a lower applied index will do.
    let other = unpack("etcd-3.7-cluster");
    fs::copy(
        other.data_dir().with_file_name("m3/member/snap/db"),
        snap.join("db"),
    )
    .unwrap();
    server.restart().await;
    check_import(&server).await;
}

/// Before 3.6.12, a change of a learner's URLs cleared the flag in its row, but not in raft. With one
/// more voter, this member would have no quorum.
#[tokio::test]
async fn a_learner_that_etcd_3_6_lists_as_a_voter_stays_a_learner() {
    const FLAG: &[u8] = br#","isLearner":true"#;
    let mut server = unpack("etcd-3.6");
    let path = server.data_dir().join("member/snap/db");
    let mut database = fs::read(&path).unwrap();
    let places = Vec::from_iter(memchr::memmem::find_iter(&database, FLAG));
    assert!(!places.is_empty());
    for place in places {
        database[place..place + FLAG.len()].fill(b' ');
    }
    fs::write(path, database).unwrap();

    // The later entries remove that learner.
    end_log_before(&server, b"unflushed");
    server.restart().await;
    let list = server.client().must(MemberListRequest::default()).await;
    let learners = list.members.iter().filter(|member| member.is_learner);
    let urls = Vec::from_iter(learners.map(|learner| &learner.peer_ur_ls[0]));
    assert_eq!(urls, ["unix://first:1"]);
}

/// Erases etcd's log from the first record that contains `text`.
fn end_log_before(server: &Server, text: &[u8]) {
    let path = server.data_dir().join(SEGMENT);
    let mut log = fs::read(&path).unwrap();
    let place = memchr::memmem::find(&log, text).unwrap();

    // A record follows its length of eight bytes, and is padded to a multiple of eight.
    let mut start = 0;
    loop {
        let len = u32::from_le_bytes(log[start..start + 4].try_into().unwrap());
        let end = start + 8 + len.next_multiple_of(8) as usize;
        if end > place {
            break;
        }
        start = end;
    }
    log[start..].fill(0);
    fs::write(path, log).unwrap();
}

#[tokio::test]
async fn a_damaged_snapshot_file_is_skipped() {
    let mut server = unpack("etcd-3.5");
    let newest = "member/snap/0000000000000002-000000000000001a.snap";
    File::create(server.data_dir().join(newest)).unwrap();
    server.restart().await;
    check_import(&server).await;
}

#[tokio::test]
async fn a_backup_of_etcdctl_starts_as_a_new_cluster() {
    let mut server = unpack("etcd-3.4-backup");
    refusal(&mut server).await;
    let flag = "--force-new-cluster".to_owned();
    server.settings_mut().arguments.push(flag);
    server.restart().await;
    assert!(server.log_tail().contains("v2 API are not imported"));
    let client = server.client();
    client.put("k6", "value").await;
    let found = client.call(get_request("k5")).await.unwrap();
    assert_eq!((found.count, found.header.unwrap().revision), (1, 7));
    let list = client.call(MemberListRequest::default());
    let members = list.await.unwrap().members;
    let urls = Vec::from_iter(members.into_iter().map(|member| member.peer_ur_ls));
    assert_eq!(urls, [[server.peer_url()]]);
}

#[tokio::test]
async fn a_refused_import_changes_nothing() {
    type Damage = fn(&std::path::Path);
    let flip: Damage = |path| {
        let mut bytes = fs::read(path).unwrap();
        let value = bytes.windows(9).position(|word| word == b"unflushed");
        bytes[value.unwrap()] ^= 1;
        fs::write(path, bytes).unwrap();
    };
    let remove: Damage = |path| fs::remove_file(path).unwrap();
    let cut: Damage = |path| fs::write(path, &fs::read(path).unwrap()[..9000]).unwrap();
    let link: Damage = |path| {
        fs::rename(path, path.with_file_name("elsewhere")).unwrap();
        std::os::unix::fs::symlink("elsewhere", path).unwrap();
    };
    for (file, damage, message) in [
        ("member/wal", link, "is a link or a mount point"),
        (SEGMENT, flip, SEGMENT),
        (SEGMENT, remove, "start with the --wal-dir"),
        ("member/snap/db", remove, "db is missing"),
        ("member/snap/db", cut, "the file is truncated"),
    ] {
        let mut server = unpack("etcd-3.7");
        damage(&server.data_dir().join(file));
        let log = refusal(&mut server).await;
        assert!(log.contains(message), "{log}");
    }

    let mut server = unpack("etcd-3.7");
    let port = std::net::TcpListener::bind(&server.url()["http://".len()..]).unwrap();
    assert!(refusal(&mut server).await.contains("already in use"));
    drop(port);
    let database = File::open(server.data_dir().join("member/snap/db")).unwrap();
    database.lock().unwrap();
    assert!(
        refusal(&mut server)
            .await
            .contains("in use by another process")
    );
}

#[cfg(feature = "failpoints")]
#[tokio::test]
async fn an_import_survives_a_crash_at_each_step() {
    for step in 0.. {
        let mut server = unpack("etcd-3.7");
        let wal_dir = server.data_dir().with_file_name("wal");
        fs::rename(server.data_dir().join("member/wal"), &wal_dir).unwrap();
        server.settings_mut().arguments.extend([
            format!("--wal-dir={}", wal_dir.display()),
            "--stele-keep-etcd-files=false".to_owned(),
        ]);
        let has_crashed = crate::start_after_crash(&mut server, step).await;
        check_import(&server).await;
        assert_eq!(fs::read_dir(server.data_dir()).unwrap().count(), 1);
        assert!(
            fs::read_dir(wal_dir)
                .unwrap()
                .all(|entry| !entry.unwrap().path().is_dir())
        );
        if !has_crashed {
            break;
        }
    }
}

#[cfg(feature = "failpoints")]
#[tokio::test]
async fn an_import_with_little_room_has_the_same_result() {
    let mut server = unpack("etcd-3.7");
    let point = ("FAILPOINTS".into(), "restore_short_of_room=return".into());
    server.settings_mut().environment.push(point);
    server.restart().await;
    check_import(&server).await;
}
