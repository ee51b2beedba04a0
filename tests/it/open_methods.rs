//! Calls every method while authentication is on: without a login, and as a user without roles.
//! The methods come from the protobuf descriptors, so a new one must refuse both callers or be
//! listed here as open.

use http::uri::PathAndQuery;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use stele::internals::proto::POOL;
use stele::proto::client::etcdserverpb::WatchResponse;
use tonic::client::Grpc;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::support::web::{Lines, Web};
use crate::target::Target;
use crate::watch_rights::post;

const OPEN_TO_ANYBODY: &[&str] = &[
    "Auth.AuthStatus",
    "Auth.Authenticate",
    "Health.Check",
    "Health.List",
    "Health.Watch",
];

/// `Locks`, `QuotaList`, `WriteRateList`, `Conflicts` and `HotKeys` return only the items that the
/// user may read. `Fields` decodes a value that the caller sends.
const OPEN_TO_USERS: &[&str] = &[
    "Cluster.MemberList",
    "Console.Fields",
    "Console.Health",
    "Console.Locks",
    "Console.Session",
    "Lease.LeaseGrant",
    "Maintenance.Status",
    "Space.Capacity",
    "Space.QuotaList",
    "Space.WriteRateList",
    "Contention.Conflicts",
    "Contention.HotKeys",
];

pub const ROOT: &str = r#"{"name":"root","password":"p"}"#;
pub const ANN: &str = r#"{"name":"ann","password":"p"}"#;

/// Adds root and Ann, and enables auth. Ann has no role.
pub async fn enable_auth(server: &Target) {
    for (path, body) in [
        ("auth/user/add", ROOT),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/user/add", ANN),
        ("auth/enable", "{}"),
    ] {
        post(server, None, path, body).await;
    }
}

/// Each request takes the fields that it has from this object, which makes it valid. The key `a/7`
/// exists and is attached to the lease 7, so it also holds the lock `a`.
const FIELDS: &str = r#"{
    "key": "YS83", "prefix": "YQ==", "lease": 7, "ID": 7, "keys": true, "revision": 1,
    "from_revision": 1, "to_revision": 2, "text": "YQ==", "user": "root", "role": "root",
    "password": "p", "peerURLs": ["http://127.0.0.1:1"], "perm": {"key": "YS83"},
    "success": [{"request_put": {"key": "YS83"}}], "create_request": {"key": "YS83"},
    "leader": {"name": "YQ==", "key": "YS83", "rev": 2, "lease": 7},
    "quota": {"prefix": "YQ==", "max_keys": 5}, "rate": {"prefix": "YQ==", "bytes_per_second": 5},
    "differences": {"key": "YS83", "from_revision": 1, "to_revision": 2}
}"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_listed_methods_are_open() {
    let flags = [
        "--unsafe-no-fsync",
        "--stele-console=write",
        "--stele-faults",
    ];
    let server = Target::single(&flags).await;
    for (path, body) in [
        ("lease/grant", r#"{"ID":7,"TTL":3600}"#),
        ("kv/put", r#"{"key":"YS83","lease":7}"#),
    ] {
        post(&server, None, path, body).await;
    }
    enable_auth(&server).await;
    let ann = post(&server, None, "auth/authenticate", ANN).await;
    let for_users = [OPEN_TO_ANYBODY, OPEN_TO_USERS].concat();
    for (token, open) in [(None, OPEN_TO_ANYBODY), (ann["token"].as_str(), &for_users)] {
        let mut faults = Vec::new();
        for service in POOL.services() {
            for method in service.methods() {
                let name = format!("{}.{}", service.name(), method.name());
                let outcome = match service.name() {
                    "Console" => call_as_console(&server, token, &method).await,
                    _ => call(&server, token, &method).await,
                };
                let is_as_listed = match &outcome {
                    Ok(()) => open.contains(&name.as_str()),
                    Err(error) => is_denial(error) && !open.contains(&name.as_str()),
                };
                if !is_as_listed {
                    faults.push((name, outcome));
                }
            }
        }
        assert_eq!(faults, [], "with the token {token:?}");
    }
}

/// Any other error means that the request did not reach the check; see [`FIELDS`].
fn is_denial(error: &str) -> bool {
    error.contains("permission denied") || error.contains("user name is empty")
}

fn request_for(method: &MethodDescriptor) -> DynamicMessage {
    let input = method.input();
    let mut fields: serde_json::Value = serde_json::from_str(FIELDS).unwrap();
    match (method.parent_service().name(), method.name()) {
        ("Auth", _) => fields["name"] = "root".into(),
        (_, "LeaseGrant") => fields["ID"] = 0.into(),
        // Any user may list the alarms.
        (_, "Alarm") => fields["action"] = "DEACTIVATE".into(),
        _ => fields["name"] = "YQ==".into(),
    }
    let has = |name: &String, _: &mut _| input.get_field_by_name(name).is_some();
    fields.as_object_mut().unwrap().retain(has);
    DynamicMessage::deserialize(input, fields)
        .unwrap_or_else(|error| panic!("{}: {error}", method.name()))
}

/// Sends one request and waits for the first response.
async fn call(
    server: &Target,
    token: Option<&str>,
    method: &MethodDescriptor,
) -> Result<(), String> {
    let outcome = if method.full_name() == "etcdserverpb.Watch.Watch" {
        let response = first_response::<WatchResponse>(server, token, method).await;
        response.map(|response| response.canceled.then_some(response.cancel_reason))
    } else {
        first_response(server, token, method).await.map(|()| None)
    };
    let refusal = outcome.unwrap_or_else(|status| Some(status.message().to_owned()));
    refusal.map_or(Ok(()), Err)
}

async fn first_response<T: prost::Message + Default + 'static>(
    server: &Target,
    token: Option<&str>,
    method: &MethodDescriptor,
) -> Result<T, Status> {
    let mut request = Request::new(request_for(method));
    if let Some(token) = token {
        request
            .metadata_mut()
            .insert("token", token.parse().unwrap());
    }
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let path = PathAndQuery::try_from(path).unwrap();
    let mut client = Grpc::new(server.channel());
    client.ready().await.unwrap();
    let responses = client.server_streaming(request, path, ProstCodec::default());
    let first = responses.await?.into_inner().message().await?;
    first.ok_or_else(|| Status::unknown("no response"))
}

/// The console's service refuses every gRPC client, so it is called as the page calls it.
async fn call_as_console(
    server: &Target,
    token: Option<&str>,
    method: &MethodDescriptor,
) -> Result<(), String> {
    let direct = call(server, token, method).await.unwrap_err();
    assert!(direct.contains("private to the web console"), "{direct}");
    let mut headers = vec![("stele-console".to_owned(), "1".to_owned())];
    headers.extend(token.map(|token| ("authorization".to_owned(), token.to_owned())));
    let path = format!("/console/api/Console.{}", method.name());
    let body = serde_json::to_string(&request_for(method)).unwrap();
    let mut web = Web::connect(&server.address()).await.unwrap();
    let response = web.send("POST", &path, &headers, body).await.unwrap();
    if response.status().is_success() {
        return Ok(());
    }
    let text = Lines::new(response.into_body()).next().await.unwrap();
    Err(String::from_utf8_lossy(&text.unwrap()).into_owned())
}
