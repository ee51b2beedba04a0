//! Tests the warnings about clients' mistakes: each has the details, and is not repeated.

use std::fs;

use serde_json::{Value, json};
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{WatchCreateRequest, WatchRequest};

use crate::calls::post;
use crate::support::process::{Program, Server, Settings};

/// Stops the server, and returns the only line of its log that contains `text`.
async fn only_line(mut server: Server, text: &str) -> Value {
    server.stop().await;
    let log = fs::read_to_string(server.log_path()).unwrap();
    let lines = Vec::from_iter(log.lines().filter(|line| line.contains(text)));
    assert_eq!(lines.len(), 1, "{log}");
    serde_json::from_str(lines[0]).unwrap()
}

/// Like [`only_line`], for a warning that names the client.
async fn only_warning(server: Server, text: &str) -> Value {
    let warning = only_line(server, text).await;
    let client = warning["client"].as_str().unwrap();
    assert!(client.starts_with("127."), "{warning}");
    warning
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_with_too_many_operations_is_logged() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    // The first transaction is refused only because its operations are empty.
    for count in [127, 128, 500] {
        let nested = json!({"request_txn": {"failure": vec![json!({}); count]}});
        let refusal = post(&server, "kv/txn", json!({"success": [nested]})).await;
        assert_eq!(refusal["code"], 3);
    }
    let warning = only_warning(server, "--max-txn-ops").await;
    assert_eq!(warning["operations"], 129);
    assert_eq!(warning["limit"], 128);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_far_in_the_future_is_logged() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let client = server.client();
    // etcd's gRPC proxy watches from `i64::MAX - 2`.
    for start_revision in [i64::MIN, 0, i64::MAX - 2, 1001, 1002, 5000] {
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "a".into(),
            start_revision,
            ..WatchCreateRequest::default()
        }));
        let mut stream = client.stream(WatchRequest { request_union }).await.unwrap();
        assert!(stream.message().await.unwrap().unwrap().created);
    }
    let warning = only_warning(server, "a future revision").await;
    assert_eq!(warning["start_revision"], 1002);
    assert_eq!(warning["revision"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compare_whose_operand_does_not_fit_is_logged_and_answered_as_in_etcd() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    for (compare, succeeds) in [
        (
            json!({"key": "eA==", "target": "MOD", "mod_revision": 7}),
            false,
        ),
        (json!({"key": "eA==", "target": "CREATE"}), true),
        (json!({"key": "eA==", "create_revision": 0}), true),
        (json!({"key": "YQ==", "mod_revision": 7}), true),
        (json!({"key": "Yg==", "mod_revision": 8}), true),
    ] {
        let nested = json!({"request_txn": {"compare": [compare]}});
        let response = post(&server, "kv/txn", json!({"success": [nested]})).await;
        assert_eq!(
            response["responses"][0]["response_txn"]["succeeded"] == true,
            succeeds
        );
    }
    let warning = only_warning(server, "has a mistake").await;
    assert_eq!(warning["key"], "a");
    assert!(
        warning["mistake"]
            .as_str()
            .unwrap()
            .contains("set the target to MOD")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_json_field_is_logged() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    for request in [
        json!({"TTL": 100}),
        json!({"ttl": 100}),
        json!({"ttl": 200}),
    ] {
        let response = post(&server, "lease/grant", request).await;
        assert!(response["ID"].is_string(), "{response}");
    }
    let warning = only_warning(server, "has a mistake").await;
    let expected = "LeaseGrantRequest has no field 'ttl', so it is ignored; use one of TTL, ID";
    assert_eq!(warning["mistake"], expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_is_too_large_is_logged() {
    let settings = Settings::new(Program::Stele).argument("--max-request-bytes=1000");
    let server = Server::start(settings).await;
    // Four characters of base64 are three bytes.
    for (bytes, is_refused) in [(900, false), (3000, true), (6000, true)] {
        let request = json!({"key": "YQ==", "value": "AAAA".repeat(bytes / 3)});
        let response = post(&server, "kv/put", request).await;
        assert_eq!(response["code"] == 3, is_refused, "{response}");
    }
    let warning = only_line(server, "raise --max-request-bytes").await;
    let bytes = warning["bytes"].as_u64().unwrap();
    assert!((3000..3100).contains(&bytes), "{warning}");
    assert_eq!(warning["limit"], 1000);
}
