//! stele must open data directories in each of its own formats and in etcd's, in place and without
//! losing data.
//!
//! Each `.tar.gz` file in `archives` holds a directory written by a real release, and that
//! release's responses to queries about the data. `make.sh` and `make-cluster.sh` create the
//! archives. Each new format needs new archives, and a row in `src/formats/earlier/mod.rs`.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_REFERENCE_ETCD | etcd 3.4 to 3.7, see `scripts/fetch-etcd.sh` | `etcd` |
//! | STELE_FORMER_BINARY | the release to upgrade from, see `scripts/build-former.sh` | `stele` |
//! | STELE_IMPORT_ROUNDS | how often real etcd is killed | 3 |

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod admission;
mod cluster;
mod convert;
mod counters;
mod etcd;
mod live_copy;
mod real_servers;
#[path = "../support/mod.rs"]
mod support;
mod upgrade;
mod writers;

use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;
use stele::internals::storage::data_dir::FORMAT_VERSION;
use stele::proto::client::etcdserverpb::{
    AuthDisableRequest, HashKvRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest,
};
use stele::proto::client::mvccpb::KeyValue;
use support::child::Command;
use support::process::{Program, Server, Settings};
use support::requests::get_request;
use tonic::Code;

#[tokio::test]
async fn a_server_has_everything_and_can_write() {
    for format in 1..=FORMAT_VERSION {
        let mut server = unpack(&format!("format-{format}"));
        server.restart().await;
        if format > 1 {
            check_users_and_disable_auth(&server).await;
        }
        check_contents(&server).await;
        let marker = fs::read_to_string(server.data_dir().join("member/FORMAT")).unwrap();
        assert!(marker.ends_with(&format!("format {FORMAT_VERSION}\n")));

        let value = "new".repeat(1000);
        server.client().put("overwritten", value.clone()).await;
        // Kill the server before it has flushed anything in the current format.
        server.kill();
        server.restart().await;
        check_contents(&server).await;

        server.terminate().await;
        tool(&server, &["defrag", "--data-dir"], &[]);
        assert!(tool(&server, &["inspect"], &["check"]).ends_with("rows are sound\n"));
        server.restart().await;
        check_contents(&server).await;
        let found = server
            .client()
            .call(get_request("overwritten"))
            .await
            .unwrap();
        assert_eq!(found.kvs[0].value, value);
    }
}

#[tokio::test]
async fn an_upgrade_that_ended_after_its_first_step_is_finished() {
    let mut server = unpack("format-1");
    drop(stele::internals::storage::open_data_dir(&server.data_dir()).unwrap());
    tool(&server, &["inspect"], &["check"]);
    server.restart().await;
    check_contents(&server).await;
}

#[cfg(feature = "failpoints")]
#[tokio::test]
async fn an_upgrade_survives_a_crash_at_each_step() {
    for step in 0.. {
        let mut server = unpack("format-1");
        let has_crashed = start_after_crash(&mut server, step).await;
        check_contents(&server).await;
        assert_eq!(fs::read_dir(server.data_dir()).unwrap().count(), 1);
        if !has_crashed {
            break;
        }
    }
}

#[test]
fn defragmenting_frees_the_blob_files_of_format_1() {
    let server = unpack("format-1");
    assert!(checksums(&server).contains(".blob"));
    tool(&server, &["defrag", "--data-dir"], &[]);
    assert!(!checksums(&server).contains(".blob"));
}

fn assert_defragmenting_is_refused(server: &Server) {
    let before = checksums(server);
    let mut command = Command::new(Program::Stele.path());
    command.args(["defrag", "--data-dir"]);
    let output = command.arg(server.data_dir()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("start the server on it first"), "{error}");
    assert_eq!(checksums(server), before);
}

/// The store gets an earlier manifest, so only the raft log shows that later records are lost.
#[tokio::test]
async fn defragmenting_keeps_the_tables_that_a_truncated_manifest_has_lost() {
    let settings = Settings::new(Program::Stele)
        .argument("--snapshot-count=5")
        .argument("--snapshot-catchup-entries=1");
    let mut server = Server::start(settings).await;
    server.terminate().await;
    let path = support::manifest::path_in(&server.data_dir());
    let mut at_the_start = Vec::new();
    for entry in fs::read_dir(path.parent().unwrap()).unwrap() {
        let file = entry.unwrap().path();
        at_the_start.push((fs::read(&file).unwrap(), file));
    }

    server.restart().await;
    let first_segment = server
        .data_dir()
        .join("member/wal/0000000000000000-0000000000000000.wal");
    assert!(first_segment.exists());
    let wait = support::wait::Wait::until("the log is trimmed").every_ms(1);
    while first_segment.exists() {
        server.client().put("key", vec![1; 500_000]).await;
        wait.again(()).await;
    }
    server.terminate().await;
    // The earlier tables come back too, or their absence would show the damage.
    for (content, file) in at_the_start {
        fs::write(file, content).unwrap();
    }

    assert_defragmenting_is_refused(&server);
}

#[tokio::test]
async fn defragmenting_waits_for_a_start_if_rocksdb_would_skip_a_record() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    server.client().put("key", "value").await;
    server.terminate().await;

    let state = server.data_dir().join("member/snap/state");
    let name = fs::read_to_string(state.join("CURRENT")).unwrap();
    let path = state.join(name.trim_end());
    let mut manifest = fs::read(&path).unwrap();
    manifest.truncate(manifest.len() - 1);
    fs::write(path, manifest).unwrap();

    assert_defragmenting_is_refused(&server);

    server.restart().await;
    let found = server.client().call(get_request("key")).await.unwrap();
    assert_eq!(found.kvs[0].value, "value");
    server.terminate().await;
    tool(&server, &["defrag", "--data-dir"], &[]);
}

#[test]
fn inspect_reads_the_flushed_state_and_changes_nothing() {
    for format in 1..=FORMAT_VERSION {
        let server = unpack(&format!("format-{format}"));
        let before = checksums(&server);
        let inspect = |arguments| tool(&server, &["inspect"], arguments);
        assert!(inspect(&["check"]).ends_with("rows are sound\n"));
        assert!(inspect(&[]).starts_with("revision 20, 188 keys\n"));
        assert!(inspect(&["list"]).contains("7000  flushed/large\n"));
        assert_eq!(checksums(&server), before);
    }
}

/// Creates a stopped server whose data directory is extracted from the archive.
fn unpack(archive: &str) -> Server {
    let server = Server::create(Settings::new(Program::Stele).argument("--bcrypt-cost=4"));
    extract(archive, server.data_dir().parent().unwrap());
    server
}

fn extract(archive: &str, into: &Path) {
    let archive = format!("tests/formats/archives/{archive}.tar.gz");
    run(Command::new("tar").args(["-xzf", &archive, "-C"]).arg(into));
}

/// Checks that the start fails and changes no file. Returns the end of the log.
async fn refusal(server: &mut Server) -> String {
    let before = checksums(server);
    server.spawn();
    assert!(!server.wait_for_exit().await.unwrap().success());
    assert_eq!(checksums(server), before);
    server.log_tail()
}

/// Crashes the server at the given step of converting its data directory, and starts it again.
/// Returns false if the conversion has no such step.
#[cfg(feature = "failpoints")]
async fn start_after_crash(server: &mut Server, step: usize) -> bool {
    server.spawn_with_failpoint(&format!("data_dir_step={step}*off->return"));
    let Err(reason) = server.wait_until_ready().await else {
        assert!(step > 0, "the failpoint was not reached");
        return false;
    };
    assert!(reason.contains("SIGABRT"), "{reason}");
    server.restart().await;
    true
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs stele. Its command line consists of the arguments in `before`, then the data directory,
/// then the arguments in `after`.
fn tool(server: &Server, before: &[&str], after: &[&str]) -> String {
    let mut command = Command::new(Program::Stele.path());
    run(command.args(before).arg(server.data_dir()).args(after))
}

/// The checksum and name of every file in the data directory.
fn checksums(server: &Server) -> String {
    let arguments = ["-type", "f", "-exec", "cksum", "{}", "+"];
    run(Command::new("find").arg(server.data_dir()).args(arguments))
}

fn recorded(server: &Server, name: &str) -> Value {
    serde_json::from_slice(&fs::read(server.data_dir().with_file_name(name)).unwrap()).unwrap()
}

fn recorded_pairs(server: &Server, name: &str) -> Vec<KeyValue> {
    let number = |field: &Value| field.as_i64().unwrap_or(0);
    let bytes = |field: &Value| BASE64_STANDARD.decode(field.as_str().unwrap()).unwrap();
    let pair = |kv: &Value| KeyValue {
        key: bytes(&kv["key"]).into(),
        create_revision: number(&kv["create_revision"]),
        mod_revision: number(&kv["mod_revision"]),
        version: number(&kv["version"]),
        value: bytes(&kv["value"]).into(),
        lease: number(&kv["lease"]),
    };
    let list = recorded(server, name);
    list["kvs"].as_array().unwrap().iter().map(pair).collect()
}

/// Compares history, keys, counts and leases with the recorded answers.
async fn check_contents(server: &Server) {
    let client = server.client();
    let expected = &recorded(server, "hash.json")[0]["HashKV"];
    let revision = expected["header"]["revision"].as_i64().unwrap();
    let hash = client.call(HashKvRequest { revision });
    let hash = hash.await.unwrap();
    assert_eq!(hash.hash, expected["hash"]);
    assert_eq!(hash.compact_revision, expected["compact_revision"]);

    for (name, revision) in [
        ("present.json", revision),
        ("past.json", hash.compact_revision),
    ] {
        let pairs = recorded_pairs(server, name);
        // With a small limit, the server takes the count from its count index.
        for limit in [1, pairs.len()] {
            let list = RangeRequest {
                range_end: "\0".into(),
                revision,
                limit: limit as i64,
                ..get_request("\0")
            };
            let found = client.call(list).await.unwrap();
            assert_eq!(found.kvs, pairs[..limit]);
            assert_eq!(found.count, pairs.len() as i64);
        }
    }

    let mut leased = recorded_pairs(server, "present.json");
    leased.retain(|kv| kv.lease != 0);
    let listed = client.call(LeaseLeasesRequest {}).await;
    assert_eq!(listed.unwrap().leases.len(), leased.len());
    for KeyValue { key, lease: id, .. } in leased {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let lease = client.call(request).await;
        let lease = lease.unwrap();
        assert_eq!((lease.granted_ttl, lease.keys), (100_000, vec![key]));
    }
}

async fn check_users_and_disable_auth(server: &Server) {
    let alice = server.client().log_in("alice").await.unwrap();
    alice.call(get_request("overwritten")).await.unwrap();
    let refusal = alice.call(get_request("recreated")).await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied);
    let root = server.client().log_in("root").await.unwrap();
    root.call(AuthDisableRequest {}).await.unwrap();
}
