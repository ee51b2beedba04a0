//! `stele inspect` shows a store's current and earlier contents.

use std::path::Path;

use super::{content, save};
use crate::support::process::{Program, Server, Settings};
use crate::tools::{Tool, run, try_run};
use crate::workload::Workload;

/// Starts a server and fills it up to revision 6.
async fn small() -> Server {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let client = server.client();
    client.put("fruit/apple", "red").await;
    client.put("fruit/apple", "green").await;
    client.put("fruit/plum", "blue").await;
    client.put("a b\n", "").await;
    client.delete("fruit/plum", "").await;
    server
}

fn inspect(path: &Path, arguments: &[&str]) -> String {
    let path = path.to_str().expect("a path of our own");
    run(Tool::Stele, &[&["inspect", path], arguments].concat())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_of_a_killed_member_is_not_shown_as_its_last_state() {
    let mut server = small().await;
    let path = server.data_dir();
    let warning = || try_run(Tool::Stele, &["inspect", path.to_str().unwrap()]).stderr;
    server.kill();
    assert!(warning().starts_with(b"Warning: the last writes may be missing"));

    server.restart().await;
    server.terminate().await;
    assert_eq!(warning(), b"");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_is_shown_as_it_was() {
    let mut server = small().await;
    let path = server.data_dir();
    let in_use = try_run(Tool::Stele, &["inspect", path.to_str().expect("a path")]);
    assert!(String::from_utf8_lossy(&in_use.stderr).contains("in use by another process"));
    server.terminate().await;
    let summary = "
revision 6, 2 keys
never compacted

      KEYS          BYTES  REVISIONS    THEIR BYTES  PREFIX
         1             16          4             54  fruit/
         1              4          1              4  (no prefix)
";
    assert_eq!(inspect(&path, &[]), summary.trim_start());
    assert_eq!(
        inspect(&path, &["list"]),
        "         5          0  a b\\n\n         3          5  fruit/apple\n"
    );
    assert_eq!(
        inspect(&path, &["list", "fruit/", "--revision=4"]),
        "         3          5  fruit/apple\n         4          4  fruit/plum\n"
    );
    assert_eq!(
        inspect(&path, &["history", "fruit/plum"]),
        "         4 blue\n         6 deleted\n"
    );
    assert_eq!(inspect(&path, &["get", "fruit/apple"]), "green\n");
    assert_eq!(
        inspect(&path, &["get", "fruit/plum", "--revision=5", "--raw"]),
        "blue"
    );
    let deleted = ["inspect", path.to_str().unwrap(), "get", "fruit/plum"];
    assert_eq!(
        try_run(Tool::Stele, &deleted).stderr,
        b"Error: fruit/plum does not exist at revision 6\n"
    );
    assert_eq!(
        inspect(&path, &["diff", "--from=2"]),
        "created a b\\n\nchanged fruit/apple\n"
    );
    assert_eq!(
        inspect(&path, &["diff", "--from=4", "fruit/", "-w", "json"]),
        "{\"key\":\"ZnJ1aXQvcGx1bQ==\",\"change\":\"deleted\",\"from_mod_revision\":4}\n"
    );
    let future = try_run(
        Tool::Stele,
        &[
            "inspect",
            path.to_str().expect("a path"),
            "list",
            "--revision=7",
        ],
    );
    assert!(String::from_utf8_lossy(&future.stderr).contains("in the future"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_protobuf_value_is_a_tree_or_its_exact_bytes() {
    let pod = "k8s\0\n\x09\n\x02v1\x12\x03Pod\x12\x07\n\x05\n\x03web";
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    server.client().put("pod", pod).await;
    server.terminate().await;
    assert_eq!(
        inspect(&server.data_dir(), &["get", "pod"]),
        "apiVersion: \"v1\"\nkind: \"Pod\"\nmetadata:\n  name: \"web\"\n"
    );
    assert_eq!(inspect(&server.data_dir(), &["get", "pod", "--raw"]), pod);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_and_its_snapshot_are_the_same() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved.db");
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    Workload::new(3).run(&server).await;
    let from = format!("--from={}", content(&server).await.compact_revision + 20);
    save(Tool::Stele, &server, &file);
    server.terminate().await;
    let views: [&[&str]; 5] = [
        &[],
        &["list"],
        &["list", "key1", "-w", "json"],
        &["history", "key12", "-w", "json"],
        &["diff", &from],
    ];
    for view in views {
        let shown = inspect(&server.data_dir(), view);
        assert_eq!(shown, inspect(&file, view), "{view:?}");
        assert!(!shown.is_empty(), "{view:?}");
    }
    let checked = inspect(&server.data_dir(), &["check"]);
    assert!(checked.ends_with("rows are sound\n"), "{checked}");
    let checked = inspect(&file, &["check"]);
    assert!(checked.contains("the checksum is right"), "{checked}");
}
