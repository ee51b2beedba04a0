//! Tests who can raise the alarm.

use stele::proto::client::authpb::{Permission, permission};
use stele::proto::client::etcdserverpb::alarm_request::AlarmAction::Get;
use stele::proto::client::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, LeaseGrantRequest,
};
use stele::proto::client::space::space_client::SpaceClient;
use stele::proto::client::space::{Quota, QuotaSetRequest};

use crate::alarms::{QUOTA_BYTES, start};
use crate::requests::{LARGE, NO_SPACE};
use crate::support::client::{Client, PASSWORD};
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::put_request;

/// Enables auth. Returns clients for root, and for a tenant who may use only `runaway/`.
async fn root_and_tenant(server: &Server) -> [Client; 2] {
    let client = server.client();
    let [root, tenant] = ["root", "tenant"].map(String::from);
    for name in [&root, &tenant] {
        let user = AuthUserAddRequest {
            name: name.clone(),
            password: PASSWORD.to_owned(),
            ..AuthUserAddRequest::default()
        };
        client.call(user).await.unwrap();
        let (user, role) = (name.clone(), name.clone());
        let name = name.clone();
        client.call(AuthRoleAddRequest { name }).await.unwrap();
        let grant = AuthUserGrantRoleRequest { user, role };
        client.call(grant).await.unwrap();
    }
    let grant = AuthRoleGrantPermissionRequest {
        name: tenant.clone(),
        perm: Some(Permission {
            perm_type: permission::Type::Readwrite.into(),
            key: "runaway/".into(),
            range_end: "runaway0".into(),
        }),
    };
    client.call(grant).await.unwrap();
    client.call(AuthEnableRequest {}).await.unwrap();
    let log_in = async |name: String| server.client().log_in(&name).await.unwrap();
    [log_in(root).await, log_in(tenant).await]
}

#[tokio::test]
async fn a_prefix_quota_costs_no_history() {
    let (server, client) = start().await;
    let quota = Some(Quota {
        prefix: "unused/".into(),
        max_keys: 1000,
        max_bytes: 0,
    });
    let mut space = SpaceClient::new(server.channel());
    space.quota_set(QuotaSetRequest { quota }).await.unwrap();
    let (_, status) = client.fill(std::iter::repeat(0), LARGE).await;
    assert_eq!(status.message(), NO_SPACE);
    assert_eq!(client.count_at(2).await.unwrap(), 1);
}

#[tokio::test]
async fn a_write_that_would_fail_anyway_raises_no_alarm() {
    let (server, anybody) = start().await;
    let [root, tenant] = root_and_tenant(&server).await;
    let large = vec![0; QUOTA_BYTES as usize].into();
    let oversized = vec![0; 1_600_000].into();
    for (client, key, value) in [
        (&anybody, "runaway/key", &large),
        (&tenant, "foreign", &large),
        (&root, "", &large),
    ] {
        let refusal = client.call(put_request(&key.into(), value, 0)).await;
        assert_eq!(refusal.unwrap_err().message(), NO_SPACE, "{key:?}");
    }
    let refusal = root.call(put_request(&"key".into(), &oversized, 0)).await;
    assert_eq!(refusal.unwrap_err().message(), NO_SPACE);
    assert_eq!(root.alarm(Get, 0).await, [0; 0]);

    let allowed = put_request(&"runaway/key".into(), &large, 0);
    tenant.call(allowed).await.unwrap_err();
    assert_eq!(root.alarm(Get, 0).await.len(), 1);
}

#[tokio::test]
async fn a_grant_without_a_login_raises_no_alarm() {
    let settings = Settings::new(Program::Stele).argument("--quota-backend-bytes=10");
    let server = Server::start(settings).await;
    let [root, _] = root_and_tenant(&server).await;
    let grant = LeaseGrantRequest { id: 0, ttl: 60 };
    let refusal = server.client().call(grant).await;
    assert_eq!(refusal.unwrap_err().message(), NO_SPACE);
    assert_eq!(root.alarm(Get, 0).await, [0; 0]);
}
