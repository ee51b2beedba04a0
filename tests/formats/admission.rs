//! Tests the checks before a member enters a cluster, and `stele check move`. Mock peers on Unix
//! sockets take the place of etcd.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixListener;

use serde_json::{Value, json};
use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::{AlarmRequest, AlarmType};
use tempfile::TempDir;

use crate::support::child::Command;
use crate::support::process::{Membership, Program, Server, Settings};
use crate::support::wait::Wait;
use crate::{checksums, extract, refusal, unpack};

const SAFE: &str = "3.7.1";

/// How a mock peer answers.
#[derive(Clone, Copy, Debug, PartialEq)]
enum MockPeer {
    /// It has the same keys, and runs this release.
    Runs(&'static str),
    Down,
    /// It accepts connections and never answers.
    Hangs,
    OtherHash,
    /// It has another hash, because it has compacted.
    Compacted,
    /// It runs etcd 3.4 in another cluster.
    Foreign,
    HasRemovedUs,
    /// It has not applied the entry that adds this member.
    Lags,
}
use MockPeer::*;

/// The stopped member m2 of a recorded cluster, with mock peers as m1 and m3.
fn beside(peers: [MockPeer; 2]) -> (Server, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    extract("etcd-3.7-cluster", dir.path());
    let hash = fs::read(dir.path().join("hash.json")).unwrap();
    let hash = serde_json::from_slice::<Value>(&hash).unwrap()[0]["HashKV"].take();
    let ids = ["m1", "m2", "m3"].map(|name| {
        let log = stele::internals::wal::metadata(&dir.path().join(name).join("member/wal"));
        (name, log.unwrap().unwrap())
    });
    for (name, peer) in ["m1:1", "m3:1"].into_iter().zip(peers) {
        let mut members = ids.to_vec();
        members.retain(|(name, _)| *name != "m2" || !matches!(peer, HasRemovedUs | Lags));
        let members = members.iter().map(
            |(name, log)| json!({"id": log.member_id, "peerURLs": [format!("unix://{name}:1")]}),
        );
        if peer != Down {
            let socket = UnixListener::bind(dir.path().join(name)).unwrap();
            let (cluster_id, members, hash) =
                (ids[0].1.cluster_id, members.collect(), hash.clone());
            std::thread::spawn(move || serve(&socket, peer, cluster_id, &members, hash));
        }
    }
    let mut settings = Settings::new(Program::Stele).log_level("info");
    settings.working_dir = Some(dir.path().to_owned());
    let server = Server::create(settings);
    fs::rename(dir.path().join("m2"), server.data_dir()).unwrap();
    (server, dir)
}

fn serve(socket: &UnixListener, peer: MockPeer, cluster_id: u64, members: &Value, mut hash: Value) {
    let (cluster_id, release) = match peer {
        Runs(release) => (cluster_id, release),
        Foreign => (cluster_id ^ 1, "3.4.23"),
        _ => (cluster_id, SAFE),
    };
    if matches!(peer, OtherHash | Compacted) {
        hash["hash"] = 1.into();
    }
    if peer == Compacted {
        hash["compact_revision"] = 2.into();
    }
    // Connections stay open, because the body of a request is not read.
    let mut open = Vec::new();
    for connection in socket.incoming() {
        open.push(connection.unwrap());
        let mut connection = open.last().unwrap();
        let mut line = String::new();
        if BufReader::new(connection).read_line(&mut line).is_err() || peer == Hangs {
            continue;
        }
        let (status, body) = match line.split(' ').nth(1).unwrap_or_default() {
            "/version" => (200, json!({"etcdserver": release, "etcdcluster": "3.7.0"})),
            "/members" => (200, members.clone()),
            "/members/hashkv" => (200, hash.clone()),
            _ if peer == HasRemovedUs => (410, Value::Null),
            _ => (404, Value::Null),
        };
        let (len, head) = (
            body.to_string().len(),
            format!("X-Etcd-Cluster-ID: {cluster_id:x}"),
        );
        let response =
            format!("HTTP/1.1 {status} -\r\n{head}\r\nContent-Length: {len}\r\n\r\n{body}");
        // The server may have exited.
        let _ = connection.write_all(response.as_bytes());
    }
}

/// Starts the server, and waits until it has taken over the data directory.
async fn assert_enters(server: &mut Server) {
    server.spawn();
    let wait = Wait::until("the data directory is taken over").every_ms(10);
    while !server.data_dir().join("member/FORMAT").exists() {
        assert!(server.is_running(), "{}", server.log_tail());
        wait.again(server.log_tail()).await;
    }
}

#[tokio::test]
async fn the_peers_can_stop_an_import() {
    for (peers, words) in [
        ([Runs(SAFE), Runs("3.4.23")], "3.4.23, which crashes"),
        ([Runs("3.5.16"), Runs("3.4.23")], "which crashes"),
        ([OtherHash, Compacted], "no peer agrees"),
        ([HasRemovedUs, Lags], "has been removed"),
    ] {
        let (mut server, _dir) = beside(peers);
        let log = refusal(&mut server).await;
        assert!(log.contains(words), "{peers:?}: {log}");
    }
}

#[tokio::test]
async fn doubtful_answers_do_not_stop_an_import() {
    for (peers, flag) in [
        ([OtherHash, Runs(SAFE)], None),
        ([Compacted, Hangs], None),
        ([Lags, Foreign], None),
        ([Runs("3.5.0"), Runs("3.6.13")], None),
        ([Runs("3.5.16"), Down], None),
        ([Runs("3.4.23"), OtherHash], Some("--force-new-cluster")),
    ] {
        println!("{peers:?}");
        let (mut server, _dir) = beside(peers);
        server
            .settings_mut()
            .arguments
            .extend(flag.map(String::from));
        assert_enters(&mut server).await;
    }
}

/// Like [`beside`], but m2 has no data, and joins a peer that runs `release`.
fn joining(release: &'static str) -> (Server, TempDir) {
    let (mut server, dir) = beside([Runs(release), Down]);
    fs::remove_dir_all(server.data_dir().join("member")).unwrap();
    server.settings_mut().membership = Some(Membership {
        name: "m2".to_owned(),
        advertised_peer_url: "unix://m2:1".to_owned(),
        initial_cluster: "m1=unix://m1:1,m2=unix://m2:1,m3=unix://m3:1".to_owned(),
        is_new_cluster: false,
    });
    (server, dir)
}

#[tokio::test]
async fn a_member_joins_every_patch_but_not_etcd_3_4() {
    let (mut server, _dir) = joining("3.4.23");
    assert!(refusal(&mut server).await.contains("which crashes"));

    let (mut server, _dir) = joining("3.5.0");
    assert_enters(&mut server).await;
}

#[tokio::test]
async fn wrong_options_are_noticed_before_an_import() {
    let mut server = unpack("etcd-3.7");
    let port = std::net::TcpListener::bind(&server.peer_url()["http://".len()..]).unwrap();
    assert!(refusal(&mut server).await.contains("already in use"));
    drop(port);
    let flag = "--auth-token=jwt,sign-method=RS256,priv-key=no-such.key";
    server.settings_mut().arguments.push(flag.to_owned());
    assert!(refusal(&mut server).await.contains("no-such.key"));
}

#[tokio::test]
async fn check_move_reports_on_a_running_member() {
    let mut server = unpack("format-1");
    server.restart().await;
    let check = |flags: &[&str]| {
        let mut command = Command::new(Program::Stele.path());
        command.args(["check", "move", "--endpoints", &server.url(), "--"]);
        let output = command.args(flags).output().unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stdout).unwrap(),
        )
    };
    let etcd = unpack("etcd-3.7");
    let (before, dir) = (checksums(&etcd), etcd.data_dir().display().to_string());
    let (code, text) = check(&["--data-dir", &dir]);
    assert!(code == Some(0) && text.contains("pass  hash"), "{text}");
    assert!(text.contains("the given member has"), "{text}");
    assert_eq!(checksums(&etcd), before);

    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 1,
        alarm: AlarmType::Nospace.into(),
    };
    server.client().call(alarm).await.unwrap();
    let (code, text) = check(&["--discovery=x", "--data-dir=no-such-directory"]);
    assert!(code == Some(1) && text.contains("fail  alarms"), "{text}");
    assert!(text.contains("fail  options"), "{text}");
}
