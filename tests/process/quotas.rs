//! Tests the sizes and quotas of prefixes, through the tools, the gateway and the metrics.

use serde_json::{Value, json};

use crate::calls::{self, http, post};
use crate::support::client::PASSWORD;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{delete_request, put_request};

/// Runs a stele command. Returns stdout, or stderr if it fails. Repeated spaces are collapsed.
pub fn stele(server: &Server, line: &str) -> Result<String, String> {
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n";
    let text = |text: String| text.lines().map(words).collect();
    calls::stele(&server.url(), line).map(text).map_err(text)
}

/// Adds root and the user "a", and turns auth on. That user may read and write "/a/".
pub async fn enable_auth(server: &Server) {
    // "/a/" and "/a0" in base64.
    let perm = json!({"permType": "READWRITE", "key": "L2Ev", "range_end": "L2Ew"});
    for (path, body) in [
        ("user/add", json!({"name": "root", "password": PASSWORD})),
        ("user/grant", json!({"user": "root", "role": "root"})),
        ("user/add", json!({"name": "a", "password": PASSWORD})),
        ("role/add", json!({"name": "a"})),
        ("role/grant", json!({"name": "a", "perm": perm})),
        ("user/grant", json!({"user": "a", "role": "a"})),
        ("enable", json!({})),
    ] {
        let response = post(server, &format!("auth/{path}"), body).await;
        assert!(response["header"].is_object(), "{response}");
    }
}

async fn put(server: &Server, key: &'static str) -> tonic::Result<()> {
    let request = put_request(&key.into(), &"value".into(), 0);
    server.client().call(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_refuses_only_its_prefix_and_survives_a_kill_and_a_restore() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    put(&server, "/a/1").await.unwrap();
    stele(&server, "quota set /a/ --keys 2 --bytes 2GB").unwrap();
    put(&server, "/a/2").await.unwrap();
    server.kill();
    server.restart().await;
    let raft_index =
        async || post(&server, "maintenance/status", json!({})).await["raftIndex"].clone();
    let before = raft_index().await;
    let refused = put(&server, "/a/3").await.unwrap_err();
    assert_eq!(raft_index().await, before, "a refused write is not logged");
    assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
    let text = "stele: prefix quota exceeded: the prefix would have 3 keys, but its limit is 2;";
    assert!(refused.message().starts_with(text), "{refused}");
    put(&server, "/b/1").await.unwrap();
    let delete = delete_request(&"/a/1".into(), &"".into());
    server.client().call(delete).await.unwrap();
    put(&server, "/a/3").await.unwrap();

    let list = "KEYS MAX KEYS BYTES MAX BYTES PREFIX\n2 2 18 B 2.0 GB /a/\n";
    assert_eq!(stele(&server, "quota list").unwrap(), list);
    let metrics = http(&server, "GET", "/metrics", String::new()).await;
    for line in [
        "stele_quota_used_bytes{prefix=\"/a/\"} 18\n",
        "stele_quota_max_keys{prefix=\"/a/\"} 2\n",
        "stele_quota_refusals_total 1\n",
        "stele_data_live_bytes 27\n",
        "stele_data_history_bytes 13\n",
    ] {
        assert!(metrics.contains(line), "{line}");
    }

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snapshot.db").display().to_string();
    stele(&server, &format!("snapshot save {file}")).unwrap();
    let mut restored = Server::create(Settings::new(Program::Stele));
    let data = restored.data_dir().display().to_string();
    stele(
        &server,
        &format!("snapshot restore {file} --data-dir {data}"),
    )
    .unwrap();
    for path in [file, data] {
        let inspected = stele(&server, &format!("inspect {path} quotas"));
        assert_eq!(inspected.unwrap(), list);
    }
    restored.restart().await;
    let again = put(&restored, "/a/4").await.unwrap_err();
    assert_eq!(again.message(), refused.message());

    stele(&server, "quota remove /a/").unwrap();
    put(&server, "/a/4").await.unwrap();
    let metrics = http(&server, "GET", "/metrics", String::new()).await;
    assert!(!metrics.contains("prefix=\"/a/\""));
    for (line, error) in [
        ("quota remove /a/", "this prefix has no quota"),
        ("quota set /a/", "required arguments"),
        ("quota set /a/ --bytes much", "expected a positive size"),
        (&format!("quota set {:01025} --keys 1", 0), "at most 1024"),
        (&format!("top --separator {:017}", 0), "at most 16"),
    ] {
        assert!(stele(&server, line).unwrap_err().contains(error), "{line}");
    }
    for quota in [json!({}), json!({"max_keys": 1, "max_bytes": -1})] {
        let response = post(&server, "stele/quota/set", json!({"quota": quota})).await;
        assert_eq!(response["code"], 3, "{response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_write_above_a_quota_is_counted_once() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    let assert_counted = async |count: u64| {
        let metrics = http(&server, "GET", "/metrics", String::new()).await;
        let line = format!("stele_quota_refusals_total {count}\n");
        assert!(metrics.contains(&line), "{line}");
    };
    stele(&server, "quota set /a/ --keys 1").unwrap();
    put(&server, "/a/1").await.unwrap();
    put(&server, "/a/2").await.unwrap_err();
    assert_counted(1).await;

    // The member cannot predict a transaction that compares a value, so only the state machine
    // refuses this one. The key is "/a/2" in base64.
    let txn = json!({
        "compare": [{"key": "L2EvMg==", "target": "VALUE", "value": "dg=="}],
        "failure": [{"request_put": {"key": "L2EvMg=="}}],
    });
    let response = post(&server, "kv/txn", txn).await;
    assert_eq!(response["code"], 8, "{response}");
    assert_counted(2).await;

    stele(&server, "quota remove /b/").unwrap_err();
    assert_counted(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sizes_are_shown_to_the_users_who_may_read_the_prefix() {
    let server = Server::start(Settings::new(Program::Stele)).await;
    for key in ["/a/1", "/b/1", "/b/1", "/b/2"] {
        put(&server, key).await.unwrap();
    }
    let top = stele(&server, "top --depth 1 --interval 0s").unwrap();
    assert_eq!(
        top.split_once('\n').unwrap().1,
        "KEYS BYTES HISTORY GROWTH PREFIX\n\
         3 27 B 9 B 0 (all keys)\n3 27 B 9 B 0 /\n2 18 B 9 B 0 /b/\n1 9 B 0 B 0 /a/\n"
    );
    put(&server, "/a/2").await.unwrap();
    // "/a/" in base64.
    let key = "L2Ev";
    let response = post(&server, "stele/usage", json!({"prefix": key})).await;
    assert_eq!(response["usage"], json!({"keys": "2", "bytes": "18"}));
    assert_eq!(response["growth"]["change"]["bytes"], "9");

    enable_auth(&server).await;
    let by = |user, line| stele(&server, &format!("{line} --user {user}:{PASSWORD}"));
    by("root", "quota set /a/ --keys 5").unwrap();
    by("root", "quota set /b/ --keys 5").unwrap();
    by("a", "top /a/ --interval 0s").unwrap();
    let listed: Value = serde_json::from_str(&by("a", "quota list -w json").unwrap()).unwrap();
    assert_eq!(listed["prefix"], key);
    for line in ["top /a", "quota set /a/ --keys 9", "quota remove /a/"] {
        assert!(by("a", line).unwrap_err().contains("permission denied"));
    }
    // The put below writes "/b/3", whose prefix is at its quota. The error must not reveal the
    // usage of that prefix.
    by("root", "quota set /b/ --keys 2").unwrap();
    for (path, body) in [
        ("stele/usage", json!({})),
        ("stele/children", json!({})),
        ("stele/quota/list", json!({})),
        ("stele/capacity", json!({})),
        ("kv/put", json!({"key": "L2IvMw=="})),
    ] {
        let response = post(&server, path, body).await;
        assert_eq!(response["message"], "etcdserver: user name is empty");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn top_shows_the_limit_and_the_alarm() {
    for (quota, shown, limit) in [
        (50_000_000, " of 50 MB (0 %); disk: ", json!(50_000_000)),
        (-1, ", no limit; disk: ", Value::Null),
    ] {
        let quota = format!("--quota-backend-bytes={quota}");
        let server = Server::start(Settings::new(Program::Stele).argument(&quota)).await;
        put(&server, "/a/1").await.unwrap();
        let top = || stele(&server, "top --interval 10ms -w json").unwrap();
        let top = || serde_json::from_str::<Value>(&top()).unwrap();
        let measured = (0..1000).find(|_| top()["store"]["used_bytes"].as_i64().unwrap() > 0);
        assert!(measured.is_some());
        assert_eq!(top()["store"]["alarms"], json!([]));

        let alarm = json!({"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 171});
        post(&server, "maintenance/alarm", alarm).await;
        let text = stele(&server, "top --interval 0s").unwrap();
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[0].contains(shown), "{text}");
        assert_eq!(lines[1], "Alarm: NOSPACE on member ab");
        let top = top();
        assert_eq!(top["store"]["limit_bytes"], limit);
        assert_eq!(top["store"]["alarms"][0]["member_id"], 171);
        assert_eq!(top["prefixes"][0]["keys"], 1);
    }
}
