//! Writes every kind of data that a snapshot can contain. The seed determines the requests.

use bytes::Bytes;
use rand::Rng;
use rand::rngs::StdRng;
use stele::proto::client::authpb::Permission;
use stele::proto::client::etcdserverpb::auth_client::AuthClient;
use stele::proto::client::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthUserAddRequest, AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest,
};

use crate::support::operation::Change;
use crate::support::process::Server;
use crate::support::requests::{op, txn_request};
use crate::support::settings::random;

const STEPS: usize = 700;
const KEYS: u32 = 120;
/// Longer than any test takes.
const TTL_SECONDS: i64 = 1_000_000;

pub(crate) struct Workload {
    random: StdRng,
}

impl Workload {
    pub(crate) fn new(seed: u64) -> Workload {
        Workload {
            random: random(seed),
        }
    }

    pub(crate) async fn run(mut self, server: &Server) {
        let client = server.client();
        for id in 1..=4 {
            client.grant(id * 1_000_003, TTL_SECONDS + id).await;
        }
        self.add_accounts(server).await;
        for step in 0..STEPS {
            let mut ops = vec![op(&self.change())];
            if self.random.random_ratio(1, 10) {
                ops.push(op(&Change::put(format!("txn/{step}"), "second", 0)));
            }
            client.call(txn_request(ops)).await.unwrap();
            if step == STEPS / 3 || step == STEPS / 2 {
                let revision = client.put("compacted", "").await - self.random.random_range(0..40);
                client.compact(revision).await;
            }
        }
    }

    /// Adds users and roles. Auth stays disabled, so that the tools need no password.
    async fn add_accounts(&mut self, server: &Server) {
        let mut auth = AuthClient::new(server.channel());
        for number in 0..3 {
            let (user, role) = (format!("user{number}"), format!("role{number}"));
            let added = auth.role_add(AuthRoleAddRequest { name: role.clone() });
            added.await.expect("a role");
            let permission = AuthRoleGrantPermissionRequest {
                name: role.clone(),
                perm: Some(Permission {
                    perm_type: number,
                    key: self.key(),
                    range_end: vec![0].into(),
                }),
            };
            let granted = auth.role_grant_permission(permission).await;
            granted.expect("a permission");
            let added = auth.user_add(AuthUserAddRequest {
                name: user.clone(),
                password: "secret".to_owned(),
                ..AuthUserAddRequest::default()
            });
            added.await.expect("a user");
            let granted = auth.user_grant_role(AuthUserGrantRoleRequest { user, role });
            granted.await.expect("a role for the user");
        }
    }

    fn change(&mut self) -> Change {
        let key = self.key();
        if self.random.random_range(0..8) == 0 {
            return Change::delete(key.clone(), [&key[..], b"~"].concat());
        }
        let len = match self.random.random_range(0..50) {
            0 => self.random.random_range(10_000..200_000),
            1..10 => 0,
            _ => self.random.random_range(1..600),
        };
        let mut value = vec![0_u8; len];
        self.random.fill(&mut value[..]);
        let lease = match self.random.random_range(0..4) {
            0 => self.random.random_range(1..=3) * 1_000_003,
            _ => 0,
        };
        Change::put(key, value, lease)
    }

    fn key(&mut self) -> Bytes {
        let number = self.random.random_range(0..KEYS);
        match number % 5 {
            // Keys need not be text.
            0 => Bytes::copy_from_slice(&[0, number as u8, 0xff]),
            1 => format!("/registry/pods/default/{}", "x".repeat(number as usize)).into(),
            _ => format!("key{number}").into(),
        }
    }
}

/// All users and roles, as text.
pub(crate) async fn accounts(server: &Server) -> String {
    let mut auth = AuthClient::new(server.channel());
    let users = auth.user_list(AuthUserListRequest {}).await;
    let roles = auth.role_list(AuthRoleListRequest {}).await;
    let mut text = String::new();
    for name in users.expect("all users").into_inner().users {
        let user = auth.user_get(AuthUserGetRequest { name: name.clone() });
        let roles = user.await.expect("a user").into_inner().roles;
        text += &format!("{name}: {roles:?}\n");
    }
    for role in roles.expect("all roles").into_inner().roles {
        let found = auth.role_get(AuthRoleGetRequest { role: role.clone() });
        let permissions = found.await.expect("a role").into_inner().perm;
        text += &format!("{role}: {permissions:?}\n");
    }
    text
}
