//! Tests the write rates of prefixes, through the tools, gRPC, the gateway and the metrics.
//!
//! Most rates are 1 byte per second. One large write then passes and blocks its prefix for hours,
//! so the tests do not depend on timing.

use serde_json::{Value, json};

use crate::calls::{http, post};
use crate::quotas::{enable_auth, stele};
use crate::support::client::{Client, PASSWORD};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{delete_request, get_request, put_if_unchanged, put_request};
use crate::support::wait::Wait;

const REFUSAL: &str = "etcdserver: too many requests";

const HEADER: &str = "KEYS MAX KEYS BYTES MAX BYTES WRITE RATE PREFIX\n";

/// Writes 100 kB. Returns the message of an error.
async fn put(client: &Client, key: &'static str) -> Result<(), String> {
    let request = put_request(&key.into(), &vec![b'x'; 100_000 - key.len()].into(), 0);
    let outcome = client.call(request).await;
    outcome.map(drop).map_err(|error| error.message().into())
}

async fn assert_only_one_put_passes(client: &Client, key: &'static str) {
    put(client, key).await.unwrap();
    assert_eq!(put(client, key).await.unwrap_err(), REFUSAL);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rate_refuses_only_puts_under_its_prefix_before_the_log() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let client = server.client();
    let metrics = async || http(&server, "GET", "/metrics", String::new()).await;
    let refusals = |count| format!("stele_write_rate_refusals_total{{prefix=\"/a/\"}} {count}\n");
    stele(&server, "quota set /a/ --write-rate 1").unwrap();
    assert!(metrics().await.contains(&refusals(0)));
    let lease = post(&server, "lease/grant", json!({"ID": 7, "TTL": 3600})).await;
    assert_eq!(lease["ID"], "7");
    let oversized = put_request(&"/a/1".into(), &vec![0; 1_600_000].into(), 0);
    let error = client.call(oversized).await.unwrap_err();
    assert_eq!(error.message(), "etcdserver: request is too large");
    put(&client, "/a/1").await.unwrap();

    let status = async || post(&server, "maintenance/status", json!({})).await;
    let before = status().await["raftIndex"].clone();
    for _ in 0..20 {
        assert_eq!(put(&client, "/a/2").await.unwrap_err(), REFUSAL);
    }
    let txn = put_if_unchanged(&"/a/2".into(), 0, &"".into());
    assert_eq!(client.call(txn).await.unwrap_err().message(), REFUSAL);
    // "/a/2" in base64.
    let key = "L2EvMg==";
    let nested = json!({"request_txn": {"success": [{"request_put": {"key": key}}]}});
    for (path, body) in [
        ("kv/txn", json!({"failure": [nested]})),
        ("lock/lock", json!({"name": key, "lease": 7})),
    ] {
        assert_eq!(post(&server, path, body).await["message"], REFUSAL);
    }
    assert_eq!(status().await["raftIndex"], before);
    let text = metrics().await;
    assert!(text.contains(&refusals(23)));
    assert!(text.contains("stele_too_many_requests_total{reason=\"write_rate\"} 23\n"));
    assert!(text.contains("stele_write_rate_max_bytes_per_second{prefix=\"/a/\"} 1\n"));
    let warnings = || {
        let log = std::fs::read_to_string(server.log_path()).unwrap();
        log.matches("above its write rate").count()
    };
    let wait = Wait::until("the refusal is logged");
    while warnings() == 0 {
        wait.again("no warning").await;
    }
    assert_eq!(warnings(), 1);

    put(&client, "/a").await.unwrap();
    put(&client, "/b/1").await.unwrap();
    assert_eq!(client.must(get_request("/a/1")).await.count, 1);
    let deleting = json!({"success": [{"request_delete_range": {"key": key}}]});
    assert_eq!(post(&server, "kv/txn", deleting).await["succeeded"], true);
    let delete = delete_request(&"/a/1".into(), &"".into());
    assert_eq!(client.must(delete).await.deleted, 1);

    stele(&server, "quota set /a/ --write-rate 2").unwrap();
    assert_only_one_put_passes(&client, "/a/1").await;
    stele(&server, "quota remove /a/").unwrap();
    put(&client, "/a/1").await.unwrap();
    assert!(!metrics().await.contains("prefix=\"/a/\""));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tool_changes_rates_and_size_limits_independently() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    put(&server.client(), "/a/1").await.unwrap();
    let with_rate = |row| format!("{HEADER}1 {row} /a/\n");
    let plain = |rows| format!("KEYS MAX KEYS BYTES MAX BYTES PREFIX\n{rows}");
    for (line, list) in [
        ("set --write-rate 5MB", with_rate("- 100 kB - 5.0 MB/s")),
        ("set --keys 2", with_rate("2 100 kB - 5.0 MB/s")),
        ("set --write-rate 1kB/s", with_rate("2 100 kB - 1.0 kB/s")),
        ("remove --only size", with_rate("- 100 kB - 1.0 kB/s")),
        ("set --keys 3 --write-rate 9", with_rate("3 100 kB - 9 B/s")),
        ("remove --only write-rate", plain("1 3 100 kB - /a/\n")),
        ("set --write-rate 9", with_rate("3 100 kB - 9 B/s")),
        ("remove", plain("")),
    ] {
        stele(&server, &format!("quota {line} /a/")).unwrap();
        assert_eq!(stele(&server, "quota list").unwrap(), list, "{line}");
    }

    stele(&server, "quota set /a/ --write-rate 1KiB").unwrap();
    let listed = stele(&server, "quota list -w json").unwrap();
    let expected = json!({
        "prefix": "L2Ev", "keys": 1, "max_keys": 0, "bytes": 100_000, "max_bytes": 0,
        "write_bytes_per_second": 1024,
    });
    assert_eq!(serde_json::from_str::<Value>(&listed).unwrap(), expected);
    let rates = post(&server, "stele/write-rate/list", json!({})).await;
    let expected = json!([{"prefix": "L2Ev", "bytes_per_second": "1024"}]);
    assert_eq!(rates["rates"], expected);
    let quotas = post(&server, "stele/quota/list", json!({})).await;
    assert!(quotas["header"].is_object() && quotas["quotas"].is_null());

    for (line, error) in [
        ("remove /a/ --only size", "this prefix has no quota"),
        ("remove /b/ --only write-rate", "has no write rate"),
        ("set /a/ --write-rate 0", "expected a positive number"),
        ("set /a/ --write-rate 5MB/min", "expected a positive number"),
        (&format!("set {:01025} --write-rate 1", 0), "at most 1024"),
    ] {
        let text = stele(&server, &format!("quota {line}")).unwrap_err();
        assert!(text.contains(error), "{line}: {text}");
    }
    for body in [json!({}), json!({"rate": {"bytes_per_second": -1}})] {
        let response = post(&server, "stele/write-rate/set", body).await;
        assert_eq!(response["code"], 3, "{response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rate_survives_a_kill_and_a_restore() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    stele(&server, "quota set /a/ --write-rate 1").unwrap();
    server.kill();
    server.restart().await;
    assert_only_one_put_passes(&server.client(), "/a/1").await;

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snapshot.db").display().to_string();
    stele(&server, &format!("snapshot save {file}")).unwrap();
    let mut restored = Server::create(Settings::new(Program::Stele));
    let data = restored.data_dir().display().to_string();
    let restore = format!("snapshot restore {file} --data-dir {data}");
    stele(&server, &restore).unwrap();
    for path in [file, data] {
        let inspected = stele(&server, &format!("inspect {path} quotas")).unwrap();
        assert_eq!(inspected, format!("{HEADER}1 - 100 kB - 1 B/s /a/\n"));
    }
    restored.restart().await;
    assert_only_one_put_passes(&restored.client(), "/a/1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_range_waits_for_the_rate() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let client = server.client();
    put(&client, "/a/1").await.unwrap();
    stele(&server, "quota set /a/ --write-rate 50kB").unwrap();
    // This uses up the rate for two seconds.
    put(&client, "/a/2").await.unwrap();
    let delete = delete_request(&"/a/".into(), &"/a0".into());
    client.must(delete).await;
    stele(&server, "restore-range /a/ --revision 2").unwrap();
    assert_eq!(client.must(get_request("/a/1")).await.count, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compared_value_counts_where_the_transaction_writes() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    stele(&server, "quota set /a/ --write-rate 1").unwrap();
    // "/a/2" and "/b/2" in base64.
    let compare = json!([{"key": "L2EvMg==", "target": "VALUE", "value": "A".repeat(1_000_000)}]);
    let txn = async |body| post(&server, "kv/txn", body).await["message"].clone();
    // A new rate has no debt. Its burst is enough for the key alone.
    for (rate, op) in [(200, "request_put"), (201, "request_delete_range")] {
        stele(&server, &format!("quota set /b/ --write-rate {rate}")).unwrap();
        let write = json!({"compare": compare, "failure": [{op: {"key": "L2IvMg=="}}]});
        assert_eq!(txn(write.clone()).await, Value::Null);
        assert_eq!(txn(write).await, REFUSAL);
    }
    assert_only_one_put_passes(&server.client(), "/a/1").await;
    assert_eq!(txn(json!({"compare": compare})).await, Value::Null);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_permitted_writes_count_and_only_root_changes_a_rate() {
    let server = Server::start(Settings::new(Program::Stele).argument("--bcrypt-cost=4")).await;
    enable_auth(&server).await;
    let by = |user, line| stele(&server, &format!("quota {line} --user {user}:{PASSWORD}"));
    by("root", "set /a/ --write-rate 1").unwrap();
    by("root", "set /b/ --write-rate 1").unwrap();
    let listed = by("a", "list").unwrap();
    assert_eq!(listed, format!("{HEADER}0 - 0 B - 1 B/s /a/\n"));
    for line in ["set /a/ --write-rate 9", "remove /a/ --only write-rate"] {
        assert!(by("a", line).unwrap_err().contains("permission denied"));
    }

    let user = server.client().log_in("a").await.unwrap();
    let assert_denied = async || {
        let denied = "etcdserver: permission denied";
        assert_eq!(put(&user, "/b/1").await.unwrap_err(), denied);
        let txn = put_if_unchanged(&"/b/1".into(), 0, &vec![0; 100_000].into());
        assert_eq!(user.call(txn).await.unwrap_err().message(), denied);
        let anonymous = put(&server.client(), "/b/1").await.unwrap_err();
        assert_eq!(anonymous, "etcdserver: user name is empty");
    };
    assert_denied().await;
    let root = server.client().log_in("root").await.unwrap();
    assert_only_one_put_passes(&root, "/b/1").await;
    assert_denied().await;
    assert_only_one_put_passes(&user, "/a/1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_member_has_the_rate_and_a_budget_of_its_own() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], Settings::new(Program::Stele)).await;
    let wait = Wait::until("member 0 knows that all members run stele");
    while let Err(error) = stele(&cluster.servers[0], "quota set /a/ --write-rate 1") {
        wait.again(error).await;
    }
    // A member that joins gets the rate in a raft snapshot.
    let joiner = cluster.reserve();
    cluster.join(joiner, Program::Stele, 0).await;
    cluster.promote(joiner, 0).await;
    // `list` is linearizable, so the member has applied the change when it returns.
    for server in &cluster.servers {
        let listed = stele(server, "quota list").unwrap();
        assert!(listed.ends_with(" 1 B/s /a/\n"), "{listed}");
        assert_only_one_put_passes(&server.client(), "/a/1").await;
    }
    stele(&cluster.servers[joiner], "quota remove /a/").unwrap();
    for server in &cluster.servers {
        assert!(!stele(server, "quota list").unwrap().contains("/a/"));
        put(&server.client(), "/a/1").await.unwrap();
    }
    cluster.assert_agreement().await;
}
