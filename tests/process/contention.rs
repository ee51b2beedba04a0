//! Tests the counters of compares, the hot keys and the conflicts, through `top`, the gateway, the
//! metrics and the audit log.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::calls::{self, stele};
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::put_if_unchanged;
use crate::support::web::fetch;

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Runs `stele top`. Returns stdout, or stderr if it fails.
fn top(server: &Server, line: &str) -> Result<String, String> {
    stele(&server.url(), &format!("top {line}"))
}

fn top_json(server: &Server, line: &str) -> Value {
    serde_json::from_str(&top(server, &format!("{line} -w json")).unwrap()).unwrap()
}

/// One field of each item in a list.
fn column(list: &Value, field: &str) -> Value {
    let items = list.as_array().unwrap().iter();
    items.map(|item| item[field].clone()).collect()
}

/// Makes a call that must succeed.
async fn post(server: &Server, path: &str, body: Value) -> Value {
    let body = calls::post(server, path, body).await;
    assert!(body["header"].is_object(), "{path}: {body}");
    body
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_counter_equals_the_failures_that_clients_saw() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("audit.log");
    let flag = format!("--stele-audit-log={}", log.display());
    let server = Server::start(Settings::new(Program::Stele).argument(&flag)).await;
    let client = server.client();
    let mut seen = client.put("/quota", "0").await;
    let (mut failures, mut last) = (0, json!(null));
    // In each round, eight clients race with the same revision.
    for _ in 0..20 {
        let race =
            (0..8).map(|_| client.call(put_if_unchanged(&"/quota".into(), seen, &"1".into())));
        let replies = futures_util::future::try_join_all(race).await.unwrap();
        failures += replies.iter().filter(|reply| !reply.succeeded).count();
        let winner = replies.iter().find(|reply| reply.succeeded).unwrap();
        let won = winner.header.as_ref().unwrap().revision;
        last = json!([seen, won, won]);
        seen = won;
        client.put("/other", "x".repeat(100)).await;
    }
    assert_eq!(failures, 140);
    let address = server.url().replace("http://", "");
    let (_, metrics) = fetch(&address, "GET", "/metrics").await.unwrap();
    assert!(metrics.contains("\nstele_compares_failed_total 140\n"));
    assert!(metrics.contains("\nstele_compares_succeeded_total 20\n"));

    let report = top_json(&server, "--conflicts --limit 500");
    assert_eq!(report["failed_compares"], failures);
    let keys = column(&report["conflicts"], "key");
    assert_eq!(keys, json!(vec![base64("/quota"); 100]));
    let newest = &report["conflicts"][0];
    let numbers = ["expected", "found", "mod_revision"].map(|field| &newest[field]);
    assert_eq!(json!(numbers), last);
    let text = top(&server, "--conflicts --once --limit 1").unwrap();
    let words: Vec<_> = text.lines().nth(2).unwrap().split_whitespace().collect();
    let expected = format!("mod_revision = {} {seen} -", last[0]);
    assert_eq!(words[1..6].join(" "), expected, "{text}");
    assert!(words[6].starts_with("127.0.0.1:"), "{text}");
    assert_eq!((words[7], text.lines().count()), ("/quota", 3));

    let hot = top_json(&server, "--hot");
    assert_eq!(column(&hot["by_writes"], "amount"), json!([21, 20]));
    assert_eq!(
        column(&hot["by_bytes"], "amount"),
        json!([20 * 106, 21 * 7])
    );
    assert_eq!(column(&hot["by_failed_compares"], "amount"), json!([140]));
    let text = top(&server, "--hot --once /q").unwrap();
    assert!(
        text.contains(" 140  /quota\n") && !text.contains("/other"),
        "{text}"
    );
    let refusal = top(&server, "--hot --conflicts").unwrap_err();
    assert!(refusal.contains("cannot be used with"), "{refusal}");

    let lines = |text| std::fs::read_to_string(&log).unwrap().matches(text).count();
    let wait = crate::support::wait::Wait::until("the audit log has all transactions");
    while lines("KV/Txn") < 160 {
        wait.try_again(()).await.unwrap();
    }
    assert_eq!(lines(r#""succeeded":false"#), failures);
    assert_eq!(lines(r#""succeeded":true"#), 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conflict_names_the_compare_that_failed() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let [a, b, c] = ["a", "b", "c"].map(base64);
    assert_eq!(server.client().put("a", "1").await, 2);
    assert_eq!(server.client().put("b", "1").await, 3);
    let holds = json!({"key": a, "range_end": b, "target": "MOD", "mod_revision": 2});
    let put = json!([{"request_put": {"key": b}}]);
    for (failing, expected) in [
        (
            json!({"key": b, "target": "CREATE", "create_revision": 0}),
            json!([b, "create_revision", 0, 3, 3, false]),
        ),
        // The failure branch of each transaction rewrites the key. The conflict has its old state.
        (
            json!({"key": b, "target": "VERSION", "result": "GREATER", "version": 7}),
            json!([b, "version", 7, 2, 4, false]),
        ),
        (
            json!({"key": c, "target": "VALUE"}),
            json!([c, "value", null, null, 0, false]),
        ),
        (
            json!({"key": c, "range_end": base64("d"), "target": "MOD", "mod_revision": 1}),
            json!([c, "mod_revision", 1, 0, 0, true]),
        ),
        // The compare holds for the range's first key.
        (
            json!({"key": a, "range_end": c, "target": "MOD", "mod_revision": 2}),
            json!([b, "mod_revision", 2, 7, 7, false]),
        ),
    ] {
        let compare = [holds.clone(), failing];
        post(
            &server,
            "kv/txn",
            json!({"compare": compare, "failure": put}),
        )
        .await;
        let newest = &top_json(&server, "--conflicts")["conflicts"][0];
        let fields = [
            "key",
            "target",
            "expected",
            "found",
            "mod_revision",
            "is_range",
        ];
        assert_eq!(json!(fields.map(|field| &newest[field])), expected);
    }

    // None of these counts: no write, no compare, and a lock that is taken twice.
    let read_only = json!({"compare": [{"key": a, "target": "MOD", "mod_revision": 9}]});
    post(&server, "kv/txn", read_only).await;
    post(&server, "kv/txn", json!({"success": put})).await;
    post(&server, "lease/grant", json!({"ID": 7, "TTL": 600})).await;
    for _ in 0..2 {
        post(&server, "lock/lock", json!({"name": c, "lease": 7})).await;
        post(&server, "kv/deleterange", json!({"key": a})).await;
    }
    let report = post(&server, "stele/conflicts", json!({"limit": 1})).await;
    assert_eq!(column(&report["conflicts"], "key"), json!([b]));
    assert_eq!(report["conflicts"][0]["revision"], "7");
    assert_eq!(report["failed_compares"], "5");
    assert_eq!(report["succeeded_compares"], Value::Null);
    let hot = post(&server, "stele/hot", json!({})).await;
    assert_eq!(
        column(&hot["by_writes"], "key"),
        json!([b, a, base64("c/7")])
    );
    assert_eq!(column(&hot["by_writes"], "amount"), json!(["7", "2", "1"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_sees_only_keys_that_it_may_read() {
    let server = Server::start(Settings::new(Program::Stele).argument("--bcrypt-cost=4")).await;
    // Ann may read the key `start`, but not the longer key that is truncated to it.
    let start = "x".repeat(256);
    let folder = json!({"permType": "READ", "key": base64("/a/"), "range_end": base64("/a0")});
    let single = json!({"permType": "READ", "key": base64(&start)});
    for (path, body) in [
        ("user/add", json!({"name": "root", "password": "secret"})),
        ("user/grant", json!({"user": "root", "role": "root"})),
        ("user/add", json!({"name": "ann", "password": "p"})),
        ("role/add", json!({"name": "ann"})),
        ("role/grant", json!({"name": "ann", "perm": folder})),
        ("role/grant", json!({"name": "ann", "perm": single})),
        ("user/grant", json!({"user": "ann", "role": "ann"})),
        ("enable", json!({})),
    ] {
        post(&server, &format!("auth/{path}"), body).await;
    }
    let root = server.client().log_in("root").await.unwrap();
    for key in ["/a/1", "/b/1", "/b/1", &format!("{start}y")] {
        root.put(key.to_owned(), "v").await;
        let late = put_if_unchanged(&key.to_owned().into(), 0, &"w".into());
        assert!(!root.call(late).await.unwrap().succeeded);
    }
    let all = top_json(&server, "--conflicts --user root:secret");
    let truncated = column(&all["conflicts"], "is_truncated");
    assert_eq!(truncated, json!([true, false, false, false]));
    assert_eq!(all["conflicts"][0]["key"], base64(&start));
    assert_eq!(all["conflicts"][0]["user"], "root");

    let readable = json!([base64("/a/1")]);
    for limit in [1, 20] {
        let own = top_json(
            &server,
            &format!("--conflicts --limit {limit} --user ann:p"),
        );
        assert_eq!(column(&own["conflicts"], "key"), readable);
        let hot = top_json(&server, &format!("--hot --limit {limit} --user ann:p"));
        for list in ["by_writes", "by_bytes", "by_failed_compares"] {
            assert_eq!(column(&hot[list], "key"), readable, "{list}");
        }
    }
    for flag in ["--hot", "--conflicts"] {
        assert!(
            top(&server, flag)
                .unwrap_err()
                .contains("user name is empty")
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_compares_of_rivals_and_resets_do_not_count() {
    let server = Server::start(Settings::new(Program::Stele).argument("--stele-faults")).await;
    let (client, url) = (server.client(), server.url());
    stele(&url, "mark").unwrap();
    stele(&url, "fault add conflict").unwrap();
    let create = put_if_unchanged(&"/a".into(), 0, &"v".into());
    assert!(!client.must(create).await.succeeded);
    assert!(stele(&url, "reset").unwrap().contains("1 deleted"));
    let report = top_json(&server, "--conflicts");
    assert_eq!(report["failed_compares"], 1);
    assert_eq!(report["succeeded_compares"], 0);
}
