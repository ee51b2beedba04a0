//! Tests that snapshots transfer data between real etcd and stele, in both directions. History,
//! leases and users must be unchanged after each transfer. The submodules test stele's own tools.
//!
//! etcdctl and etcdutl must be in the same directory as `STELE_REFERENCE_ETCD`.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod bumped;
mod corruption_checks;
mod damaged_restore;
mod differing;
mod healing;
mod histories;
mod inspect;
mod kills;
mod no_hard_links;
mod restore_range;
mod salvage;
mod saving;
#[path = "../support/mod.rs"]
mod support;
mod tools;
mod workload;

use std::fs;
use std::path::Path;

use stele::proto::client::etcdserverpb::{
    HashKvRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest,
};
use support::child::Command;
use support::cluster::Cluster;
use support::process::{Program, Server, Settings};
use support::read_back;
use tools::{Tool, run};
use workload::Workload;

/// The data that must survive a save and a restore.
#[derive(Debug, PartialEq)]
struct Content {
    revision: i64,
    compact_revision: i64,
    /// The results of HashKV at several revisions, including the latest.
    hashes: Vec<(i64, u32)>,
    keys: usize,
    /// Each user with its roles, and each role with its permissions.
    accounts: String,
    /// Each lease's id, granted TTL and keys.
    leases: Vec<(i64, i64, Vec<bytes::Bytes>)>,
}

async fn content(server: &Server) -> Content {
    let client = server.client();
    let hash = async |revision| {
        let request = HashKvRequest { revision };
        let answer = client.call(request).await;
        answer.expect("HashKV is answered")
    };
    let last = hash(0).await;
    let revision = last.header.expect("a header").revision;
    let mut hashes = vec![(revision, last.hash)];
    // Skip the compacted revision, for which etcd may return a cached hash (MNT-23).
    let first = last.compact_revision.max(1) + 1;
    if first <= revision {
        for part in 0..5 {
            let at = first + (revision - first) * part / 5;
            hashes.push((at, hash(at).await.hash));
        }
    }
    let (_, keys) = read_back::everything(&client, 0).await.unwrap();
    let listed = client.call(LeaseLeasesRequest {}).await;
    let mut leases = Vec::new();
    for lease in listed.expect("all leases").leases {
        let request = LeaseTimeToLiveRequest {
            id: lease.id,
            keys: true,
        };
        let lease = client.call(request).await;
        let mut lease = lease.expect("a lease that exists");
        lease.keys.sort();
        leases.push((lease.id, lease.granted_ttl, lease.keys));
    }
    leases.sort();
    let accounts = workload::accounts(server).await;
    Content {
        revision,
        compact_revision: last.compact_revision,
        hashes,
        keys: keys.len(),
        accounts,
        leases,
    }
}

/// Runs the workload on a new server and saves a snapshot to `file`. Returns the server's content.
async fn saved_workload(seed: u64, file: &Path) -> Content {
    let server = Server::start(Settings::new(Program::Stele)).await;
    Workload::new(seed).run(&server).await;
    save(Tool::Stele, &server, file);
    content(&server).await
}

/// Restores `file` with `tool` and starts a server on the result.
async fn restored(tool: Tool, file: &Path, more: &[&str]) -> Server {
    let program = match tool {
        Tool::Etcdutl => Program::Etcd,
        _ => Program::Stele,
    };
    let mut server = Server::create(Settings::new(program));
    let mut arguments = restore_arguments(&server, file);
    arguments.extend(more.iter().copied().map(str::to_owned));
    match tool {
        Tool::Stele => kills::restore_after_kills(&arguments),
        _ => {
            run(tool, &arguments);
        }
    }
    server.restart().await;
    server
}

/// The arguments that restore `file` into a server's data directory, with its revision and history.
fn restore_arguments(server: &Server, file: &Path) -> Vec<String> {
    vec![
        "snapshot".to_owned(),
        "restore".to_owned(),
        file.display().to_string(),
        format!("--data-dir={}", server.data_dir().display()),
        "--name=test".to_owned(),
        format!("--initial-cluster=test={}", server.peer_url()),
        format!("--initial-advertise-peer-urls={}", server.peer_url()),
        "--bump-revision=0".to_owned(),
    ]
}

fn save(tool: Tool, server: &Server, file: &Path) {
    let endpoints = format!("--endpoints={}", server.url());
    let file = file.to_str().expect("a path of our own");
    let answer = run(tool, &["snapshot", "save", file, &endpoints]);
    assert!(
        answer.starts_with(&format!("Snapshot saved at {file}\nServer version 3.7.")),
        "{answer}"
    );
}

/// stele and etcdutl must print the same output for a snapshot file, in every output format.
fn check_tools_agree(file: &Path, content: &Content) {
    let dir = file.parent().expect("a file in a directory");
    // Hash a copy of the file, because etcdutl modifies the file that it hashes.
    let copy = dir.join("copy.db");
    let path = file.to_str().expect("a path of our own");
    for form in ["simple", "json", "fields", "table"] {
        let arguments = ["snapshot", "status", path, "-w", form];
        assert_eq!(run(Tool::Stele, &arguments), run(Tool::Etcdutl, &arguments));
    }
    for (revision, hash) in &content.hashes {
        fs::copy(file, &copy).expect("a copy");
        let copy = copy.to_str().expect("a path of our own");
        let revision = format!("--rev={revision}");
        for form in ["simple", "json", "fields", "table"] {
            let hashkv = |tool, file| run(tool, &["hashkv", file, &revision, "-w", form]);
            let ours = hashkv(Tool::Stele, path);
            assert_eq!(ours, hashkv(Tool::Etcdutl, copy));
            assert!(ours.contains(&hash.to_string()), "{hash}: {ours}");
        }
    }
}

/// Moves the data from etcd to stele and back three times.
async fn round_trips(seed: u64) {
    println!("seed {seed}");
    let etcd = Server::start(Settings::new(Program::Etcd)).await;
    Workload::new(seed).run(&etcd).await;
    let expected = content(&etcd).await;
    assert!(expected.keys > 10 && expected.leases.len() > 1);
    let mut server = etcd;
    // Alternate between the tools, so that each tool saves a snapshot from both etcd and stele.
    for saver in [Tool::Stele, Tool::Etcdctl, Tool::Stele] {
        for restorer in [Tool::Stele, Tool::Etcdutl] {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("saved.db");
            save(saver, &server, &file);
            check_tools_agree(&file, &expected);
            server = restored(restorer, &file, &[]).await;
            assert_eq!(content(&server).await, expected, "{saver:?}, {restorer:?}");
        }
    }
    // Also restore from the database file of a stopped etcd, which has no checksum.
    server.terminate().await;
    let database = server.data_dir().join("member/snap/db");
    let server = restored(Tool::Stele, &database, &["--skip-hash-check"]).await;
    assert_eq!(content(&server).await, expected, "from a stopped etcd");
}

#[test]
#[ignore = "needs real etcd and its tools: make compat"]
fn data_move_between_etcd_and_stele() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for seed in [1, 2] {
        runtime.block_on(round_trips(seed));
    }
}

/// Runs the commands from Kubernetes' manual, with stele installed as etcdutl.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_of_manuals_run_unchanged() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("snapshot.db");
    let expected = saved_workload(2, &file).await;

    let etcdutl = dir.path().join("etcdutl");
    std::os::unix::fs::symlink(Program::Stele.path(), &etcdutl).expect("a link");
    let mut server = Server::create(Settings::new(Program::Stele));
    let data_dir = server.data_dir();
    for command in [
        "--write-out=table snapshot status snapshot.db".to_owned(),
        format!(
            "--data-dir {} snapshot restore snapshot.db",
            data_dir.display()
        ),
    ] {
        let output = Command::new(&etcdutl)
            .args(command.split(' '))
            .current_dir(dir.path())
            .output()
            .expect("a link to a program");
        let reason = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command}: {reason}");
    }
    server.restart().await;
    assert_eq!(content(&server).await, expected);
}

/// The environment variables of Bitnami's etcd image can name a snapshot file to start from. Each
/// member must restore that file with a bump at its first start, but not after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_begins_with_a_snapshot() {
    let dir = tempfile::tempdir().expect("a directory");
    let expected = saved_workload(3, &dir.path().join("db")).await;

    let settings = Settings::new(Program::Stele)
        .variable("STELE_BITNAMI_VARIABLES", "yes")
        .variable("ALLOW_NONE_AUTHENTICATION", "yes")
        .variable("ETCD_START_FROM_SNAPSHOT", "yes")
        .variable("ETCD_INIT_SNAPSHOTS_DIR", &dir.path().to_string_lossy())
        .variable("ETCD_INIT_SNAPSHOT_FILENAME", "db");
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    let members = &mut cluster.servers;
    for member in &*members {
        let found = content(member).await;
        assert_eq!(found.revision, expected.revision + 1_000_000_000);
        assert_eq!(found.compact_revision, found.revision);
        assert_eq!(found.keys, expected.keys);
        assert_eq!(found.accounts, expected.accounts);
        assert_eq!(found.leases, expected.leases);
    }
    members[0].client().put("after", "kept").await;
    members[0].terminate().await;
    members[0].restart().await;
    assert_eq!(content(&members[0]).await.keys, expected.keys + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd and its tools: make compat"]
async fn one_member_starts_after_etcdutl_has_restored_it_with_a_log_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("db");
    let expected = saved_workload(4, &file).await;

    let option = format!("--wal-dir={}", dir.path().join("log").display());
    let mut server = Server::create(Settings::new(Program::Stele).argument(&option));
    let mut arguments = restore_arguments(&server, &file);
    arguments.push(option);
    run(Tool::Etcdutl, &arguments);

    server.restart().await;
    assert_eq!(content(&server).await, expected);
}

/// kubeasz passes `--wal-dir` to the member, but not to etcdutl.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd and its tools: make compat"]
async fn a_log_directory_takes_the_log_of_etcdutl_only_if_no_member_has_run_since() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("db");
    let expected = saved_workload(4, &file).await;

    let log = dir.path().join("log");
    let option = format!("--wal-dir={}", log.display());
    let mut server = Server::create(Settings::new(Program::Stele).argument(&option));
    let arguments = restore_arguments(&server, &file);
    let empty_log = || {
        fs::remove_dir_all(&log).unwrap();
        fs::create_dir(&log).unwrap();
    };

    // Each member that is restored without its options would be a cluster of its own.
    run(Tool::Etcdutl, &arguments[..4]);
    assert_refused(&mut server, "restore again with this member's").await;
    server.wipe().unwrap();

    run(Tool::Etcdutl, &arguments);
    server.restart().await;
    assert_eq!(content(&server).await, expected);
    server.client().put("later/key", "").await;
    server.kill();
    server.restart().await;
    assert_eq!(server.client().count("later", 0).await, 1);

    server.kill();
    server.wipe().unwrap();
    run(Tool::Etcdutl, &arguments);
    assert_refused(&mut server, "empty --wal-dir").await;
    empty_log();
    server.restart().await;
    assert_eq!(content(&server).await, expected);

    // etcd starts too, but leaves the restore's log in member/wal, where it becomes stale.
    server.kill();
    server.wipe().unwrap();
    empty_log();
    run(Tool::Etcdutl, &arguments);
    server.settings_mut().program = Program::Etcd;
    server.restart().await;
    assert_eq!(content(&server).await.keys, expected.keys);
    server.client().put("later/key", "").await;
    server.terminate().await;

    // The log's volume is late.
    let away = dir.path().join("away");
    fs::rename(&log, &away).unwrap();
    server.settings_mut().program = Program::Stele;
    assert_refused(&mut server, "member/wal may be outdated").await;
    fs::rename(&away, &log).unwrap();
    server.restart().await;
    assert_eq!(server.client().count("later", 0).await, 1);
}

async fn assert_refused(server: &mut Server, words: &str) {
    server.spawn();
    assert!(!server.wait_for_exit().await.unwrap().success());
    assert!(server.log_tail().contains(words), "{}", server.log_tail());
}
