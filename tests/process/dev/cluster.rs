//! `stele dev` as a test cluster, and the server inside a test's process.

use std::fs;

use rustix::process::Signal;

use super::{Sandbox, endpoints, stop};
use crate::command_line::output_of;
use crate::support::web::Web;

fn run(sandbox: &Sandbox, options: &str, script: &str) -> String {
    let mut dev = sandbox.dev(&format!("--port 0 {options} -- sh -ec"));
    let (code, text) = output_of(dev.arg(script).env("ETCDCTL_COMMAND_TIMEOUT", "60s"));
    assert_eq!(code, 0, "{text}");
    sandbox.assert_empty();
    text
}

#[test]
fn a_test_kills_and_restarts_members() {
    for (count, all) in [(1, "dev1"), (3, "dev1,dev2,dev3")] {
        let script = format!(
            r#""$STELE" put key kept; "$STELE" dev --kill {all}
            if "$STELE" get key || "$STELE" dev --kill dev4; then exit 9; fi
            "$STELE" dev --restart dev1; "$STELE" dev --restart {all}; "$STELE" get key"#
        );
        let text = run(&Sandbox::new(), &format!("--members {count}"), &script);
        assert!(
            text.contains("key\nkept\n") && text.contains("no member \"dev4\""),
            "{text}"
        );
    }
}

#[test]
fn the_output_of_a_get_loads_as_utf_16_into_a_server_with_tls() {
    let sandbox = Sandbox::new();
    run(
        &sandbox,
        "--members 1",
        r#""$STELE" put /k é; "$STELE" get / --prefix -w json >keys"#,
    );
    let text = format!("\u{feff}{}", sandbox.read("keys"));
    fs::write(
        sandbox.path("keys"),
        Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)),
    )
    .unwrap();
    let text = run(
        &sandbox,
        "--load keys --host 127.0.0.2 --server-option --auto-tls",
        r#""$STELE" get /k --insecure-skip-tls-verify"#,
    );
    assert!(
        text.contains("/k\né\n") && text.contains("https://127.0.0.2:"),
        "{text}"
    );
}

#[test]
fn the_summary_names_what_never_fired() {
    let script = r#""$STELE" fault add delay --duration 1ms; "$STELE" fault add error --prefix /none
        "$STELE" put a 1; "$STELE" fault clear"#;
    let text = run(&Sandbox::new(), "--members 1", script);
    let summary = "Calls: 1. Faults: 1 delay.\nNever fired: error --prefix /none\n";
    assert!(text.contains(summary), "{text}");
    let (code, text) =
        output_of(&mut Sandbox::new().dev("--port 0 --replay error:Put:a:2 -- true"));
    assert!(
        code == 1 && text.contains("Never fired: error:Put:a:2"),
        "{text}"
    );
}

#[tokio::test]
async fn only_the_pages_of_this_machine_are_answered() {
    let sandbox = Sandbox::new();
    let (dev, printed) = sandbox.serve("--members 1");
    let mut web = Web::connect(endpoints(&printed)[0].trim_start_matches("http://"))
        .await
        .unwrap();
    for (origin, status) in [
        ("http://localhost:3000", 200),
        ("http://[::1]", 200),
        ("http://localhost.example", 403),
        ("null", 403),
    ] {
        let response = web
            .send(
                "OPTIONS",
                "/v3/kv/put",
                &[("origin".into(), origin.into())],
                "",
            )
            .await;
        assert_eq!(response.unwrap().status(), status, "{origin}");
    }
    stop(dev, Signal::TERM);
}

#[tokio::test]
async fn one_more_origin_does_not_admit_all_others() {
    let sandbox = Sandbox::new();
    let (dev, printed) = sandbox.serve("--server-option=--cors=http://shop.example:80");
    let mut web = Web::connect(endpoints(&printed)[0].trim_start_matches("http://"))
        .await
        .unwrap();
    for (origin, status) in [
        ("http://shop.example:80", 200),
        ("http://other.example", 403),
    ] {
        let headers = [("origin".into(), origin.into())];
        let response = web.send("POST", "/v3/kv/put", &headers, r#"{"key":"YQ=="}"#);
        assert_eq!(response.await.unwrap().status(), status, "{origin}");
    }
    stop(dev, Signal::TERM);
}
