//! Tests that no new user can log in with the empty password, and that the log names each user with
//! an empty password. Also tests that the passwords among the options stay hidden.

use std::fs;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use stele::proto::client::etcdserverpb::AuthUserAddRequest;
use stele::proto::client::etcdserverpb::auth_client::AuthClient;
use tonic::Code;

use crate::calls::post;
use crate::support::process::{Program, Server, Settings};
use crate::support::web::fetch;

async fn start() -> Server {
    Server::start(Settings::new(Program::Stele).argument("--bcrypt-cost=4")).await
}

fn hash(password: &str) -> String {
    BASE64_STANDARD.encode(bcrypt::hash(password, 4).unwrap())
}

async fn must(server: &Server, call: &str, request: Value) {
    let response = post(server, &format!("auth/{call}"), request).await;
    assert!(response["header"].is_object(), "{call}: {response}");
}

pub async fn enable_auth(server: &Server) {
    must(server, "user/add", json!({"name": "root", "password": "a"})).await;
    must(
        server,
        "user/grant",
        json!({"user": "root", "role": "root"}),
    )
    .await;
    must(server, "enable", json!({})).await;
}

async fn can_log_in(server: &Server, name: &str, password: &str) -> bool {
    let request = json!({"name": name, "password": password});
    post(server, "auth/authenticate", request).await["token"].is_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hash_alone_adds_no_user_but_changes_a_password() {
    let server = start().await;
    let hashed = hash("secret");

    let request = AuthUserAddRequest {
        name: "ann".to_owned(),
        hashed_password: hashed.clone(),
        ..AuthUserAddRequest::default()
    };
    let added = AuthClient::new(server.channel()).user_add(request).await;
    let refusal = added.unwrap_err();
    assert_eq!(refusal.code(), Code::InvalidArgument);
    assert!(refusal.message().contains("hashedPassword"), "{refusal}");

    for request in [
        json!({"name": "ann", "hashedPassword": hashed}),
        json!({"name": "ann", "hashedPassword": hashed, "password": null}),
        json!({"name": "ann", "hashedPassword": hashed, "options": {}}),
    ] {
        let response = post(&server, "auth/user/add", request).await;
        assert_eq!(response["message"], refusal.message());
    }

    let options = json!({"no_password": true});
    let request = json!({"name": "ben", "hashedPassword": hashed, "options": options});
    must(&server, "user/add", request).await;
    must(&server, "user/add", json!({"name": "ann", "password": "a"})).await;
    let request = json!({"name": "ann", "hashedPassword": hashed});
    must(&server, "user/changepw", request).await;

    enable_auth(&server).await;
    assert!(can_log_in(&server, "ann", "secret").await);
    assert!(!can_log_in(&server, "ann", "").await);
    assert!(!can_log_in(&server, "ben", "").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_without_a_password_logs_in_only_after_getting_one() {
    let server = start().await;
    for name in ["ann", "ben"] {
        must(&server, "user/add", json!({"name": name})).await;
    }
    let request = json!({"name": "ben", "password": "b"});
    must(&server, "user/changepw", request).await;

    enable_auth(&server).await;
    assert!(!can_log_in(&server, "ann", "").await);
    assert!(!can_log_in(&server, "ben", "").await);
    assert!(can_log_in(&server, "ben", "b").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authentication_stays_off_while_root_could_not_log_in() {
    let server = start().await;
    must(&server, "user/add", json!({"name": "root"})).await;
    let request = json!({"user": "root", "role": "root"});
    must(&server, "user/grant", request).await;
    let refusal = post(&server, "auth/enable", json!({})).await.to_string();
    assert!(refusal.contains("etcdctl user passwd root"), "{refusal}");

    let request = json!({"name": "root", "password": "a"});
    must(&server, "user/changepw", request).await;
    must(&server, "enable", json!({})).await;
    assert!(can_log_in(&server, "root", "a").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_empty_password_is_logged() {
    let mut server = start().await;
    for name in ["ann", "ben"] {
        must(&server, "user/add", json!({"name": name})).await;
    }
    let request = json!({"name": "cid", "options": {"no_password": true}});
    must(&server, "user/add", request).await;
    must(&server, "user/changepw", json!({"name": "ben"})).await;
    // etcd and 0.7.0 store this hash for a user who is added without a password.
    let request = json!({"name": "ann", "hashedPassword": hash("")});
    must(&server, "user/changepw", request).await;

    enable_auth(&server).await;
    for (name, is_admitted) in [("ann", true), ("ann", true), ("ben", false)] {
        assert_eq!(can_log_in(&server, name, "").await, is_admitted, "{name}");
    }
    assert!(can_log_in(&server, "root", "a").await);
    server.stop().await;

    let mut warnings = Vec::new();
    for line in fs::read_to_string(server.log_path()).unwrap().lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        let message = line["msg"].as_str().unwrap();
        if let Some((event, _)) = message.split_once(" the empty password") {
            warnings.push(format!("{}: {event}", line["user"].as_str().unwrap()));
        }
    }
    let expected = [
        "ann: added a user with",
        "ben: added a user with",
        "ben: changed to",
        "ann: a user logged in with",
    ];
    assert_eq!(warnings, expected);
}

#[tokio::test]
async fn debug_vars_hides_the_passwords_of_the_command_line() {
    let settings = Settings::new(Program::Stele)
        .argument("--discovery-user=ann:hunter=2")
        .argument("-discovery-password")
        .argument("hunter3")
        .argument("--max-txn-ops=200");
    let server = Server::start(settings).await;

    let (_, vars) = fetch(&server.address(), "GET", "/debug/vars")
        .await
        .unwrap();
    assert!(!vars.contains("hunter"), "{vars}");
    let shown = r#""--discovery-user=...","-discovery-password","...","--max-txn-ops=200""#;
    assert!(vars.contains(shown), "{vars}");
}
