//! `--trace`, and the likely mistakes in the summary.

use std::fs::File;

use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use super::{Sandbox, first_line};
use crate::support::web::Web;

#[tokio::test]
async fn each_call_is_shown_as_it_was_understood_and_the_summary_repeats_mistakes() {
    let sandbox = Sandbox::new();
    let mut dev = sandbox.dev("--port 0 -w json --trace");
    dev.stderr(File::create(sandbox.path("log")).unwrap());
    let (mut dev, announcement) = first_line(&mut dev);
    let announcement: Value = serde_json::from_str(&announcement).unwrap();
    let url = announcement["endpoints"][0].as_str().unwrap();

    let mistyped = json!({
        "compare": [{"key": "YQ==", "target": "mod", "mod_revision": 7}],
        "success": [{"request_put": {"key": "YQ==", "value": "G1sySg=="}}],
    });
    let watch = json!({"create_request": {"key": "YQ==", "start_revision": 2}});
    for (path, request, line) in [
        (
            "kv/txn",
            mistyped,
            r#"Txn if version("a") = 0 then Put "a" "\u{1b}[2J" -> OK succeeded=true revision=2"#,
        ),
        (
            "kv/range",
            json!({"key": "YQ==", "range_end": "Yg==", "limit": 5}),
            r#"Range prefix "a" limit=5 -> OK count=1 revision=2"#,
        ),
        ("watch", watch, r#"Event PUT "a" "\u{1b}[2J" revision=2"#),
        (
            "kv/txn",
            json!({"success": [{}]}),
            "-> InvalidArgument: etcdserver: key not found",
        ),
        (
            "lease/revoke",
            json!({"ID": 255}),
            "LeaseRevoke lease=ff -> NotFound: etcdserver: requested lease not found",
        ),
        (
            "auth/authenticate",
            json!({"name": "ann", "password": "secret"}),
            "Authenticate -> FailedPrecondition",
        ),
    ] {
        let mut web = Web::connect(url.trim_start_matches("http://"))
            .await
            .unwrap();
        let path = format!("/v3/{path}");
        let _response = web
            .send("POST", &path, &[], request.to_string())
            .await
            .unwrap();
        sandbox.wait_for_text("log", line).await;
    }

    kill_process(dev.pid(), Signal::TERM).unwrap();
    assert!(dev.wait().unwrap().success());
    let log = sandbox.read("log");
    assert_eq!(log.matches("dev1: 127.0.0.1:").count(), 7, "{log}");
    let summary: Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
    let mistakes = summary["mistakes"].to_string();
    assert!(mistakes.contains("transaction is empty"), "{log}");
    assert!(mistakes.contains("has no value 'mod'"), "{log}");
    assert!(
        mistakes.contains("ignores its operand mod_revision"),
        "{log}"
    );
}
