//! `auth::table`, with names as text. In a name that is not UTF-8, invalid bytes become U+FFFD.

use std::sync::Arc;

pub use self::AuthTable as Table;
use super::Permissions;
use crate::proto::authpb::{Permission, Role, User};
use crate::proto::etcdserverpb::AuthUserAddRequest;
use crate::state::auth::table as current;
pub use crate::state::auth::table::*;
use crate::state::storage::{Engine, MetaRows, StorageError};

#[derive(Debug, Default)]
pub struct AuthTable(current::AuthTable);

impl AuthTable {
    pub fn accounts(&self) -> Accounts {
        self.0.accounts().into()
    }

    pub fn permissions(&self) -> &Arc<Permissions> {
        self.0.permissions()
    }

    pub fn enable(&mut self, rows: &mut impl MetaRows) -> Result<(), AuthError> {
        self.0.enable(rows)
    }

    pub fn disable(&mut self, rows: &mut impl MetaRows) -> bool {
        self.0.disable(rows)
    }

    pub fn add_user(
        &mut self,
        rows: &mut impl MetaRows,
        request: &AuthUserAddRequest,
    ) -> Result<(), AuthError> {
        self.0.add_user(rows, request.name.as_bytes(), request)
    }

    pub fn delete_user(&mut self, rows: &mut impl MetaRows, name: &str) -> Result<(), AuthError> {
        self.0.delete_user(rows, name.as_bytes())
    }

    pub fn change_password(
        &mut self,
        rows: &mut impl MetaRows,
        name: &str,
        hash: &str,
    ) -> Result<(), AuthError> {
        self.0.change_password(rows, name.as_bytes(), hash)
    }

    pub fn grant_role(
        &mut self,
        rows: &mut impl MetaRows,
        name: &str,
        role: &str,
    ) -> Result<(), AuthError> {
        self.0.grant_role(rows, name.as_bytes(), role.as_bytes())
    }

    pub fn revoke_role(
        &mut self,
        rows: &mut impl MetaRows,
        name: &str,
        role: &str,
    ) -> Result<(), AuthError> {
        self.0.revoke_role(rows, name.as_bytes(), role.as_bytes())
    }

    pub fn add_role(&mut self, rows: &mut impl MetaRows, name: &str) -> Result<(), AuthError> {
        self.0.add_role(rows, name.as_bytes())
    }

    pub fn delete_role(&mut self, rows: &mut impl MetaRows, name: &str) -> Result<(), AuthError> {
        self.0.delete_role(rows, name.as_bytes())
    }

    pub fn grant_permission(
        &mut self,
        rows: &mut impl MetaRows,
        role: &str,
        permission: Option<&Permission>,
        follows_etcd: bool,
    ) -> Result<(), AuthError> {
        let rule = match follows_etcd {
            true => GrantRule::ReplaceFirst,
            false => GrantRule::ReplaceAny,
        };
        self.0
            .grant_permission(rows, role.as_bytes(), permission, rule)
    }

    pub fn revoke_permission(
        &mut self,
        rows: &mut impl MetaRows,
        role: &str,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthError> {
        self.0
            .revoke_permission(rows, role.as_bytes(), key, range_end)
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Accounts {
    pub is_enabled: bool,
    pub revision: u64,
    pub users: Vec<User>,
    pub roles: Vec<Role>,
}

impl Accounts {
    pub fn put(&self, rows: &mut impl MetaRows) {
        let accounts = current::Accounts {
            is_enabled: self.is_enabled,
            revision: self.revision,
            users: self.users.iter().map(as_stored).collect(),
            roles: self.roles.clone(),
        };
        accounts.put(rows);
    }
}

impl From<current::Accounts> for Accounts {
    fn from(accounts: current::Accounts) -> Accounts {
        Accounts {
            is_enabled: accounts.is_enabled,
            revision: accounts.revision,
            users: accounts.users.into_iter().map(as_text).collect(),
            roles: accounts.roles,
        }
    }
}

pub fn user(engine: &Engine, name: &str) -> Result<Option<User>, StorageError> {
    Ok(current::user(engine, name)?.map(as_text))
}

pub fn has_no_password(user: &User) -> bool {
    current::has_no_password(&as_stored(user))
}

pub fn encode_hash(hash: &str) -> String {
    current::encode_hash(hash)
}

fn as_text(user: StoredUser) -> User {
    User {
        name: user.name,
        password: user.password,
        roles: user.roles.iter().map(|role| name_as_text(role)).collect(),
        options: user.options,
    }
}

fn as_stored(user: &User) -> StoredUser {
    StoredUser {
        name: user.name.clone(),
        password: user.password.clone(),
        roles: user.roles.iter().map(|role| role.clone().into()).collect(),
        options: user.options,
    }
}
