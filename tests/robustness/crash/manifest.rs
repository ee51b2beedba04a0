//! A power loss can tear the last write of RocksDB's manifest. A sole member must start all the same.

use std::fs;

use crate::support::process::{Program, Server, Settings};
use crate::support::read_back;

#[tokio::test]
async fn a_torn_manifest_loses_nothing() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    server.client().put("flushed", "value").await;
    server.stop().await;
    server.restart().await;
    server.client().put("only in the log", "value").await;
    let before = read_back::hash(&server.client()).await.unwrap();
    server.kill();

    let state = server.data_dir().join("member/snap/state");
    let name = fs::read_to_string(state.join("CURRENT")).unwrap();
    let path = state.join(name.trim_end());
    let mut manifest = fs::read(&path).unwrap();
    // The record's checksum, length and kind have reached the disk, but its content has not.
    manifest.extend([1, 2, 3, 4]);
    manifest.extend(1024_u16.to_le_bytes());
    manifest.push(1);
    manifest.extend([0; 1024]);
    fs::write(path, manifest).unwrap();

    server.restart().await;
    assert_eq!(read_back::hash(&server.client()).await.unwrap(), before);
}
