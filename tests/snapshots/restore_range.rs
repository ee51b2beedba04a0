//! `stele restore-range` and the console's undo put keys back, but keep locks, leased keys and
//! other clients' changes.

use std::process::Stdio;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use stele::proto::client::mvccpb::KeyValue;

use crate::support::child::Command;
use crate::support::client::Client;
use crate::support::process::{Program, Server, Settings};
use crate::support::read_back;
use crate::support::requests::{get_request, put_request};
use crate::support::wait::Wait;
use crate::support::web::Web;
use crate::tools::{Tool, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_is_restored() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let client = server.client();
    // More keys than fit in one page or one transaction.
    for number in 0..450 {
        client.put(format!("many/{number}"), "old").await;
    }
    client.put("fruit/apple", "old").await;
    let (revision, before) = read_back::everything(&client, 0).await.expect("all keys");

    client.delete("many/1", "many/2").await;
    client.delete("fruit/", "fruit0").await;
    for key in ["many/3", "many/new"] {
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
        restore("many/", &["--dry-run", "--delete-later-keys"]),
        "112 would be put back, 1 would be deleted"
    );
    let (revision, _) = read_back::everything(&client, 0).await.expect("all keys");
    assert_eq!(revision, last, "a dry run changes nothing");
    assert_eq!(
        restore("many/", &[]),
        "112 put back, 0 deleted, 1 skipped as they were created later"
    );
    assert_eq!(client.must(get_request("many/new")).await.count, 1);
    assert_eq!(
        restore("many/", &["--delete-later-keys"]),
        "0 put back, 1 deleted"
    );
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

/// Ann releases a lock, and Bob takes it. Ann also resigns as the leader, whose key has a fixed name,
/// as in Patroni. Meanwhile a setting is deleted by mistake. Both leases live on. Returns the revisions
/// before and after all that.
async fn hand_over_a_lock(client: &Client) -> (i64, i64) {
    const ANN: i64 = 0xa;
    const BOB: i64 = 0xb;
    let put = async |key: &'static str, lease| {
        let answer = client
            .must(put_request(&key.into(), &"".into(), lease))
            .await;
        answer.header.unwrap().revision
    };
    client.grant(ANN, 1000).await;
    client.grant(BOB, 1000).await;
    put("app/lock/a", ANN).await;
    put("app/leader", ANN).await;
    let before = put("app/setting", 0).await;

    client.delete("app/", "app0").await;
    put("app/lock/b", BOB).await;
    (before, put("app/worker", BOB).await)
}

async fn keys(client: &Client) -> Vec<Bytes> {
    let (_, all) = read_back::everything(client, 0).await.expect("all keys");
    all.into_iter().map(|kv| kv.key).collect()
}

/// Undoes the changes of all keys after `from` and up to `to`. Returns the counts.
async fn undo_in_console(server: &Server, from: i64, to: i64) -> Value {
    let mut web = Web::connect(&server.address()).await.unwrap();
    let headers = [("stele-console".to_owned(), "1".to_owned())];
    let differences =
        json!({"key": "AA==", "range_end": "AA==", "from_revision": from, "to_revision": to});
    let body = json!({ "differences": differences }).to_string();
    let response = web.send("POST", "/console/api/Console.Restore", &headers, body);
    let body = response.await.unwrap().into_body().collect().await;
    let mut counts: Value = serde_json::from_slice(&body.unwrap().to_bytes()).unwrap();
    counts.as_object_mut().unwrap().remove("skipped");
    counts
}

async fn start_with_console() -> Server {
    Server::start(Settings::new(Program::Stele).argument("--stele-console=write")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_option_revives_a_released_lock_or_deletes_a_held_one() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let client = server.client();
    let (before, _) = hand_over_a_lock(&client).await;

    let line = format!(
        "restore-range app/ --revision={before} --delete-later-keys --overwrite --endpoints={}",
        server.url()
    );
    let told = run(Tool::Stele, &Vec::from_iter(line.split(' ')));
    assert_eq!(
        keys(&client).await,
        ["app/lock/b", "app/setting", "app/worker"]
    );
    for line in [
        "skip app/lock/a: it has or had a lease\n",
        "skip app/lock/b: it has or had a lease\n",
    ] {
        assert!(told.contains(line), "{told}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_consoles_undo_leaves_locks_alone() {
    let server = start_with_console().await;
    let client = server.client();
    let (before, after) = hand_over_a_lock(&client).await;

    let counts = undo_in_console(&server, before, after).await;
    assert_eq!(
        keys(&client).await,
        ["app/lock/b", "app/setting", "app/worker"]
    );
    assert_eq!(counts, json!({"put": "1", "leased": "4"}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_consoles_undo_skips_a_key_that_was_written_and_deleted_again() {
    let server = start_with_console().await;
    let client = server.client();
    client.put("job/done", "queued").await;
    client.put("job/open", "queued").await;
    let mistake = client.delete("job/", "job0").await;
    client.put("job/done", "running").await;
    client.delete("job/done", "").await;

    let counts = undo_in_console(&server, mistake - 1, mistake).await;
    assert_eq!(keys(&client).await, ["job/open"]);
    assert_eq!(counts, json!({"put": "1", "changed_meanwhile": "1"}));
}
