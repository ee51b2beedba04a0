//! A full memory budget shows in the metrics and in the log.

use serde_json::json;

use crate::calls::{http, post};
use crate::support::process::{Program, Server, Settings};
use crate::support::web::Web;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_that_a_paused_client_keeps_out_names_the_budget() {
    let settings = Settings::new(Program::Stele).argument("--stele-max-inflight-bytes=16777216");
    let mut server = Server::start(settings).await;
    let client = server.client();
    for number in 0..24 {
        client.put(format!("k{number}"), vec![0; 1_000_000]).await;
    }

    let used = r#"stele_memory_budget_used_bytes{budget="large_responses"}"#;
    let limit = r#"stele_memory_budget_limit_bytes{budget="large_responses"}"#;
    let refused = r#"stele_too_many_requests_total{reason="response_memory"}"#;
    assert_metrics(&server, [(limit, 12 << 20), (used, 0), (refused, 0)]).await;

    // From "k" to "l", in base64.
    let list = json!({"key": "aw==", "range_end": "bA=="});
    let mut paused = Web::connect(&server.address()).await.unwrap();
    let unread = paused.send("POST", "/v3/kv/range", &[], list.to_string());
    let unread = unread.await.unwrap();
    let refusal = post(&server, "kv/range", list).await;
    assert_eq!(refusal["message"], "etcdserver: too many requests");
    assert_metrics(&server, [(limit, 12 << 20), (used, 12 << 20), (refused, 1)]).await;

    drop((unread, paused));
    server.stop().await;
    let log = std::fs::read_to_string(server.log_path()).unwrap();
    assert_eq!(log.matches("response_memory").count(), 1, "{log}");
}

async fn assert_metrics(server: &Server, expected: [(&str, u64); 3]) {
    let text = http(server, "GET", "/metrics", String::new()).await;
    for (series, value) in expected {
        let line = text.lines().find(|line| line.starts_with(series));
        assert_eq!(line, Some(format!("{series} {value}").as_str()));
    }
}
