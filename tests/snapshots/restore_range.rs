//! `stele restore-range` restores a prefix to an earlier revision, but keeps concurrent changes.

use std::process::Stdio;

use stele::proto::client::mvccpb::KeyValue;

use crate::support::child::Command;
use crate::support::process::{Program, Server, Settings};
use crate::support::read_back;
use crate::support::requests::put_request;
use crate::support::wait::Wait;
use crate::tools::{Tool, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_is_restored() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let client = server.client();
    client.grant(7, 1000).await;
    // More keys than fit in one page or one transaction.
    let many = (0..450).map(|number| (format!("many/{number}"), 0));
    let others = [("fruit/apple", 0), ("many/with a lease", 7)];
    let others = others.map(|(key, lease)| (key.to_owned(), lease));
    for (key, lease) in many.chain(others) {
        let put = put_request(&key.into(), &"old".into(), lease);
        client.call(put).await.expect("a put");
    }
    let (revision, before) = read_back::everything(&client, 0).await.expect("all keys");

    client.delete("many/1", "many/2").await;
    client.delete("fruit/", "fruit0").await;
    for key in ["many/3", "many/new", "many/with a lease"] {
        client.put(key, "new").await;
    }
    let endpoint = format!("--endpoints={}", server.url());
    let then = format!("--revision={revision}");
    let restore = |prefix, more: &[&str]| {
        let arguments = [&["restore-range", prefix, &then, &endpoint], more].concat();
        let told = run(Tool::Stele, &arguments);
        told.lines().last().expect("a sum").to_owned()
    };
    let (last, _) = read_back::everything(&client, 0).await.expect("all keys");
    assert_eq!(
        restore("many/", &["--dry-run"]),
        "113 would be put back, 1 would be deleted"
    );
    let (revision, _) = read_back::everything(&client, 0).await.expect("all keys");
    assert_eq!(revision, last, "a dry run changes nothing");
    assert_eq!(restore("many/", &[]), "113 put back, 1 deleted");
    assert_eq!(restore("many/", &[]), "0 put back, 0 deleted");
    assert_eq!(restore("", &[]), "1 put back, 0 deleted");
    let (_, after) = read_back::everything(&client, 0).await.expect("all keys");
    let content = |kv: &KeyValue| (kv.key.clone(), kv.value.clone(), kv.lease);
    assert!(after.iter().map(content).eq(before.iter().map(content)));
}

/// The tool prints each restored key. The test does not read that output at first, so the tool
/// blocks on a full pipe. At that point it has fetched a page of keys, but has restored only some
/// of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_was_changed_meanwhile_is_left_alone() {
    const KEYS: usize = 200;
    /// A hundred keys of this size fill a pipe's buffer.
    const KEY_BYTES: usize = 1000;
    let server = Server::start(Settings::new(Program::Stele)).await;
    let client = server.client();
    let key = |number: usize| format!("{number:0KEY_BYTES$}");
    for value in ["old", "new"] {
        for number in 0..KEYS {
            client.put(key(number), value).await;
        }
    }
    let then = format!("--revision={}", 1 + KEYS);
    let endpoint = format!("--endpoints={}", server.url());
    let arguments = ["restore-range", "", &then, &endpoint];
    let restoring = Command::new(Program::Stele.path())
        .args(arguments)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("a program of ours");
    let wait = Wait::until("the tool has restored the first key");
    loop {
        let (_, all) = read_back::everything(&client, 0).await.expect("all keys");
        if all[0].value == "old" {
            assert_eq!(all[KEYS - 1].value, "new", "the tool did not block");
            break;
        }
        wait.again(&all[0].value).await;
    }
    client.put(key(KEYS - 1), "newer").await;
    let ended = restoring.wait_with_output().expect("it ends");
    let reason = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(1), "{reason}");
    assert!(
        reason.contains("199 put back, 0 deleted, 1 skipped as somebody changed them"),
        "{reason}"
    );
    let (_, all) = read_back::everything(&client, 0).await.expect("all keys");
    assert_eq!(all[KEYS - 1].value, "newer");

    let told = run(Tool::Stele, &arguments);
    assert!(told.ends_with("1 put back, 0 deleted\n"), "{told}");
}
