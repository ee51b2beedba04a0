//! Tests watches that are open while permissions change. Scripts cannot cover this: their output is
//! recorded from etcd, which checks permissions only when a watch is created.

use stele::proto::client::etcdserverpb::watch_client::WatchClient;
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tonic::{Code, Request, Streaming};

use crate::support::web::{Lines, Web};
use crate::target::Target;

/// These requests use the key `a`.
const PUT: &str = r#"{"key":"YQ=="}"#;
const GRANT: &str = r#"{"name":"reader","perm":{"key":"YQ=="}}"#;
const REVOKE: &str = r#"{"role":"reader","key":"YQ=="}"#;

const ROOT: &str = r#"{"name":"root","password":"p"}"#;
const ANN: &str = r#"{"name":"ann","password":"p"}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_gets_events_only_while_its_user_may_read() {
    let server = Target::single(&["--unsafe-no-fsync"]).await;
    let mut anonymous = watch(&server, None).await;
    for (path, body) in [
        ("auth/user/add", ROOT),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/user/add", ANN),
        ("auth/role/add", r#"{"name":"reader"}"#),
        ("auth/role/grant", GRANT),
        ("auth/user/grant", r#"{"user":"ann","role":"reader"}"#),
        ("auth/enable", "{}"),
    ] {
        post(&server, None, path, body).await;
    }
    let root = post(&server, None, "auth/authenticate", ROOT).await;
    let as_root = |path, body| post(&server, root["token"].as_str(), path, body);

    // The anonymous watch must end with `Unavailable`, because that code makes clients reconnect,
    // log in and resume.
    as_root("kv/put", PUT).await;
    assert_eq!(
        anonymous.message().await.unwrap_err().code(),
        Code::Unavailable
    );

    let ann = post(&server, None, "auth/authenticate", ANN).await;
    let mut responses = watch(&server, ann["token"].as_str()).await;
    as_root("auth/role/revoke", REVOKE).await;
    as_root("kv/put", PUT).await;
    as_root("auth/role/grant", GRANT).await;
    let resumed = responses.message().await.unwrap().unwrap();
    assert_eq!((resumed.events.len(), resumed.canceled), (1, false));

    as_root("auth/role/revoke", REVOKE).await;
    as_root("kv/put", PUT).await;
    let last = responses.message().await.unwrap().unwrap();
    assert_eq!((last.events.len(), last.canceled), (0, true));
    assert!(
        last.cancel_reason.ends_with("permission denied"),
        "{last:?}"
    );

    // The stream stays open, although it is half-closed (WAT-16).
    let next = tokio::time::timeout(std::time::Duration::from_millis(300), responses.message());
    next.await.unwrap_err();
}

pub(crate) async fn post(
    server: &Target,
    token: Option<&str>,
    path: &str,
    body: &str,
) -> serde_json::Value {
    let mut web = Web::connect(&server.address()).await.unwrap();
    let header = token.map(|token| ("authorization".to_owned(), token.to_owned()));
    let path = format!("/v3/{path}");
    let answer = web
        .send("POST", &path, header.as_slice(), body.to_owned())
        .await
        .unwrap();
    assert!(answer.status().is_success(), "{path}: {}", answer.status());
    let text = Lines::new(answer.into_body()).next().await.unwrap();
    serde_json::from_slice(&text.unwrap()).unwrap()
}

/// Watches `a` and skips the `created` response.
async fn watch(server: &Target, token: Option<&str>) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest {
        key: "a".into(),
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    let mut request = Request::new(tokio_stream::once(WatchRequest { request_union }));
    if let Some(token) = token {
        request
            .metadata_mut()
            .insert("token", token.parse().unwrap());
    }
    let responses = WatchClient::new(server.channel()).watch(request).await;
    let mut responses = responses.unwrap().into_inner();
    let created = responses.message().await.unwrap().unwrap();
    assert!(created.created && !created.canceled, "{created:?}");
    responses
}
