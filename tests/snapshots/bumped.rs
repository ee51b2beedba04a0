//! Tests that a restore bumps the revision by default, and the row that a bump leaves, which counts
//! in HashKV.

use stele::proto::client::etcdserverpb::{CompactionRequest, DeleteRangeRequest, HashKvRequest};

use crate::differing::wait_for_comparisons;
use crate::support::child::Command;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::put_if_unchanged;
use crate::support::rows::remove_history_id;
use crate::tools::{Tool, run};
use crate::workload::Workload;
use crate::{restored, save};

const BUMP: [&str; 2] = ["--bump-revision=1000000", "--mark-compacted"];

/// The revision and the hash.
async fn hash_of(server: &Server) -> (i64, u32) {
    let answer = server.client().call(HashKvRequest { revision: 0 }).await;
    let answer = answer.unwrap();
    (answer.header.unwrap().revision, answer.hash)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compare_from_before_a_restore_fails_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let (file, copy) = (dir.path().join("saved.db"), dir.path().join("copy"));
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    let saved = server.client().put("stock", "10").await;
    save(Tool::Stele, &server, &file);
    server.stop().await;
    let data_dir = server.data_dir().display().to_string();
    let copied = Command::new("cp")
        .args(["-a", &data_dir])
        .arg(&copy)
        .status();
    assert!(copied.unwrap().success());
    server.restart().await;
    let seen = server.client().put("stock", "9").await;

    for source in [file, copy] {
        server.stop().await;
        server.wipe().unwrap();
        let source = source.to_str().unwrap();
        run(
            Tool::Stele,
            &["snapshot", "restore", source, "--data-dir", &data_dir],
        );
        server.restart().await;
        let client = server.client();
        let hash = client.must(HashKvRequest { revision: 0 }).await;
        assert_eq!(hash.compact_revision, saved + 1_000_000_000, "{source}");

        client.put("stock", "500").await;
        let stale = put_if_unchanged(&"stock".into(), seen, &"8".into());
        assert!(!client.must(stale).await.succeeded, "{source}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bump_needs_mark_compacted_only_under_the_name_etcdutl() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(Settings::new(Program::Stele)).await;
    server.client().put("key", "").await;
    save(Tool::Stele, &server, &dir.path().join("db"));
    for name in ["stele", "etcdutl"] {
        std::os::unix::fs::symlink(Program::Stele.path(), dir.path().join(name)).unwrap();
    }

    let cases = [
        ("stele", "--bump-revision=7", "at revision 9 "),
        ("stele", "--bump-revision=0", "at revision 2 "),
        ("stele", "--mark-compacted", "at revision 1000000002 "),
        (
            "stele",
            "--bump-revision=0 --mark-compacted",
            "leave out one",
        ),
        ("etcdutl", "", "at revision 2 "),
        ("etcdutl", "--bump-revision=7", "--mark-compacted required"),
        ("etcdutl", "--mark-compacted", "--mark-compacted required"),
    ];
    for (number, (name, options, expected)) in cases.into_iter().enumerate() {
        let line = format!("snapshot restore db --data-dir={number} {options}");
        let mut command = Command::new(dir.path().join(name));
        command.args(line.split_whitespace()).current_dir(&dir);
        let said = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(said.contains(expected), "{name} {line}: {said}");
    }
}

/// etcdutl makes no bump by default, and its member has no history id that would keep it out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_options_give_etcdutls_cluster_id_only_with_etcdutls_revision() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(Settings::new(Program::Stele)).await;
    save(Tool::Stele, &server, &dir.path().join("db"));
    for name in ["stele", "etcdutl"] {
        std::os::unix::fs::symlink(Program::Stele.path(), dir.path().join(name)).unwrap();
    }
    let cluster_id = |name: &str, options: &str| {
        let data_dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(dir.path().join(name));
        command
            .args(["snapshot", "restore", "db"])
            .current_dir(&dir);
        command.arg("--initial-cluster=default=http://localhost:2380,b=http://localhost:1");
        command.arg("--data-dir").arg(data_dir.path());
        command.args(options.split_whitespace());
        let said = String::from_utf8(command.output().unwrap().stderr).unwrap();
        said.split_once(" to cluster ").expect(&said).1.to_owned()
    };

    assert_ne!(cluster_id("stele", ""), cluster_id("etcdutl", ""));
    for options in ["--bump-revision=0", "--bump-revision=7 --mark-compacted"] {
        assert_eq!(cluster_id("stele", options), cluster_id("etcdutl", ""));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd and its tools: make compat"]
async fn both_tools_bump_alike() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("saved.db");
    let mut etcd = Server::start(Settings::new(Program::Etcd)).await;
    // The first snapshot has no keys, and the second has the row of the first bump.
    for is_first in [true, false] {
        save(Tool::Etcdctl, &etcd, &file);
        let stele = restored(Tool::Stele, &file, &BUMP).await;
        etcd = restored(Tool::Etcdutl, &file, &BUMP).await;
        assert_eq!(hash_of(&stele).await, hash_of(&etcd).await);
        save(Tool::Stele, &stele, &file);
        let back = restored(Tool::Etcdutl, &file, &[]).await;
        assert_eq!(hash_of(&back).await, hash_of(&etcd).await);
        if is_first {
            Workload::new(1).run(&etcd).await;
        }
    }
    let expected = hash_of(&etcd).await;
    etcd.stop().await;
    etcd.settings_mut().program = Program::Stele;
    etcd.restart().await;
    assert_eq!(hash_of(&etcd).await, expected, "after an import");
}

/// Earlier releases dropped the row, so a member that they have imported or restored lacks it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_the_row_is_not_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let files = ["at-2.db", "compacted-at-4.db"].map(|name| dir.path().join(name));
    let source = Server::start(Settings::new(Program::Stele)).await;
    let client = source.client();
    client.put("kept", "").await;
    save(Tool::Stele, &source, &files[0]);
    client.put("gone", "").await;
    let deletion = DeleteRangeRequest {
        key: "gone".into(),
        ..DeleteRangeRequest::default()
    };
    client.call(deletion).await.unwrap();
    let compaction = CompactionRequest {
        revision: 4,
        physical: false,
    };
    client.call(compaction).await.unwrap();
    save(Tool::Stele, &source, &files[1]);

    let restore = |number: usize, server: &mut Server| {
        let flags = [&["--bump-revision=2", "--mark-compacted"][..], &[]];
        let (file, flags) = (&files[number], flags[number]);
        let mut arguments = server.member_restore_arguments(file);
        arguments.extend(flags.iter().map(ToString::to_string));
        run(Tool::Stele, &arguments);
        remove_history_id(server);
    };
    let settings = Settings::new(Program::Stele).log_level("info");
    let settings = settings.argument("--feature-gates=InitialCorruptCheck=true");
    let settings = settings.argument("--stele-scrub-period=1s");
    let cluster = Cluster::start_with(&[Program::Stele; 2], settings, restore).await;
    let members = &cluster.servers;
    let (with, without) = (hash_of(&members[0]).await, hash_of(&members[1]).await);
    assert!(with.0 == without.0 && with.1 != without.1);
    for (number, member) in members.iter().enumerate() {
        cluster.lead(number).await;
        wait_for_comparisons(member).await;

        let log = std::fs::read_to_string(member.log_path()).unwrap();
        assert!(log.contains(r#""answered":1"#), "{log}");
        assert!(!log.contains("data inconsistency"), "{log}");
    }
}
