//! Starts a cluster from the data directories of three killed members, whose logs and databases
//! differ. After the start, all members must have the same data.

use std::path::Path;

use serde_json::Value;
use stele::proto::client::etcdserverpb::HashKvRequest;

use crate::extract;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::get_request;

#[tokio::test]
async fn raft_decides_the_ends_of_the_logs() {
    for release in ["format-1", "format-2", "etcd-3.4", "etcd-3.5", "etcd-3.7"] {
        println!("{release}");
        let dir = tempfile::tempdir().unwrap();
        extract(&format!("{release}-cluster"), dir.path());
        let expected = std::fs::read(dir.path().join("hash.json")).unwrap();
        let expected: Value = serde_json::from_slice(&expected).unwrap();
        // Start m2 last, because only its database is up to date. Without m2, the members m1 and m3
        // must rebuild the data from m3's log.
        let mut first = ["m1", "m3"].map(|name| spawn(dir.path(), name));
        for member in &mut first {
            check(member, &expected).await;
        }
        let mut last = spawn(dir.path(), "m2");
        check(&mut last, &expected).await;
        last.client().put("new", "value").await;
    }
}

#[tokio::test]
async fn a_lost_database_is_rebuilt_from_a_whole_log() {
    let dir = tempfile::tempdir().unwrap();
    extract("etcd-3.5-cluster", dir.path());
    let expected = std::fs::read(dir.path().join("hash.json")).unwrap();
    let expected: Value = serde_json::from_slice(&expected).unwrap();
    std::fs::remove_dir_all(dir.path().join("m1/member/snap")).unwrap();
    std::fs::write(dir.path().join("m2/member/snap/db"), "").unwrap();
    for member in &mut ["m1", "m2"].map(|name| spawn(dir.path(), name)) {
        check(member, &expected).await;
    }
}

fn spawn(dir: &Path, name: &str) -> Server {
    let mut settings = Settings::new(Program::Stele)
        .argument(&format!("--data-dir={name}"))
        .argument(&format!("--listen-peer-urls=unix://{name}:1"));
    settings.working_dir = Some(dir.to_owned());
    let mut member = Server::create(settings);
    member.spawn();
    member
}

async fn check(member: &mut Server, expected: &Value) {
    member.wait_until_ready().await.unwrap();
    let client = member.client();
    let lost = client.call(get_request("lost")).await.unwrap();
    assert_eq!(lost.count, 0);
    let hash = client.call(HashKvRequest { revision: 0 });
    assert_eq!(hash.await.unwrap().hash, expected[0]["HashKV"]["hash"]);
}
