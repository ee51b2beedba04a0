//! Creates users and roles, and checks that the members accept each other's tokens.

use stele::proto::client::authpb::{Permission, permission};
use stele::proto::client::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest,
};

use crate::support::client::{Client, PASSWORD, ROOT};
use crate::support::cluster::Cluster;
use crate::support::requests::get_request;

/// Creates root and turns auth on.
pub async fn enable_auth(client: &Client) {
    add_user(client, ROOT).await;
    client.must(AuthEnableRequest {}).await;
}

/// Creates a user with a role of the same name, which has no permissions yet.
pub async fn add_user(root: &Client, name: &str) {
    root.must(user_request(name)).await;
    root.must(AuthRoleAddRequest { name: name.into() }).await;
    root.must(own_role_request(name)).await;
}

pub fn user_request(name: &str) -> AuthUserAddRequest {
    AuthUserAddRequest {
        name: name.to_owned(),
        password: PASSWORD.to_owned(),
        ..AuthUserAddRequest::default()
    }
}

/// Gives a user the role of the same name.
pub fn own_role_request(name: &str) -> AuthUserGrantRoleRequest {
    let (user, role) = (name.to_owned(), name.to_owned());
    AuthUserGrantRoleRequest { user, role }
}

pub fn permission_request(
    role: &str,
    kind: permission::Type,
    key: &str,
    end: &str,
) -> AuthRoleGrantPermissionRequest {
    AuthRoleGrantPermissionRequest {
        name: role.to_owned(),
        perm: Some(Permission {
            perm_type: kind.into(),
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
        }),
    }
}

/// Logs in at each voter, and uses the token at every voter. Auth must be on. The cluster must be
/// idle, because a member that falls behind and catches up from a snapshot never sees the login.
pub async fn assert_tokens_are_shared(cluster: &Cluster) {
    for issuer in cluster.voters() {
        let token = cluster.root(issuer).await.token;
        assert!(token.is_some(), "auth is off");
        for number in cluster.voters() {
            // Log in at this member too. Once that returns, the member has applied the earlier
            // login.
            let mut client = cluster.root(number).await;
            client.token.clone_from(&token);
            if let Err(status) = client.insist(get_request("any")).await {
                panic!("member {number} refuses a token of member {issuer}: {status}");
            }
        }
    }
}
