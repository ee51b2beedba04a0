//! The auth state that raft replicates: users, roles, whether auth is on, and the auth revision.
//!
//! This module owns the `auth/` rows of the meta column, their copy in memory, and the
//! [`Permissions`] derived from them. It is deterministic: the same commands produce the same rows
//! on every member. Passwords arrive already hashed, because salts are random. The caller
//! authorizes each command first (see [`check`](super::check)). Tokens are not stored here.
//!
//! | row | value |
//! |---|---|
//! | `auth/state` | 1 if auth is on, else 0 (1 byte); auth revision (8 bytes, big-endian) |
//! | `auth/user/` name | `authpb.User` |
//! | `auth/role/` name | `authpb.Role` |
//!
//! Names are bytes, because etcd 3.5 and 3.6 accept names that are not UTF-8.
//!
//! `auth/state` is missing until the first change. Each change copies the map of users but not the
//! users' permissions, which are reference-counted. That is cheap enough, because users are few and
//! rarely change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::{GeneralPurpose, general_purpose::PAD};
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use prost::Message as _;
use thiserror::Error;

use super::go_sort;
use super::permission::{Permissions, ROOT, UserPermissions};
use crate::proto::authpb::{Permission, Role, UserAddOptions};
use crate::proto::etcdserverpb::AuthUserAddRequest;
use crate::state::storage::{Column, Engine, Lookup, MetaRows, StorageError, decode_meta};

const ROOT_NAME: &[u8] = ROOT.as_bytes();
const STATE_ROW: &[u8] = b"auth/state";
const USER_PREFIX: &[u8] = b"auth/user/";
const ROLE_PREFIX: &[u8] = b"auth/role/";

/// Why a change to users or roles was rejected. Every member reaches the same result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum AuthError {
    #[error("root user does not exist")]
    RootUserNotFound,
    #[error("root user does not have root role")]
    RootRoleNotFound,
    #[error("user name is empty")]
    UserEmpty,
    #[error("user name already exists")]
    UserExists,
    #[error("user name not found")]
    UserNotFound,
    #[error("role name is empty")]
    RoleEmpty,
    #[error("role name already exists")]
    RoleExists,
    #[error("role name not found")]
    RoleNotFound,
    #[error("role is not granted to the user")]
    RoleNotGranted,
    #[error("permission not given")]
    PermissionNotGiven,
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// The change would remove the root user or role while auth is enabled, or a permission has an
    /// invalid range.
    #[error("invalid auth management")]
    InvalidManagement,
    /// The password hash is not valid base64. This can happen only if the client supplied the hash.
    #[error("the password's hash cannot be read")]
    BadHash,
}

/// How a grant treats the role's other permissions that have the same start key (AUT-19).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GrantRule {
    /// The grant replaces the one with the same range. If there is none, it goes after them.
    ReplaceAny,
    /// Only the first of them can be replaced. Otherwise the grant goes after them.
    ReplaceFirst,
    /// Like `ReplaceFirst`, but an added permission may reorder the others, as in etcd.
    AsEtcd,
}

/// `authpb.User`, but the names of its roles are bytes, because they need not be UTF-8.
#[derive(Clone, PartialEq, prost::Message)]
pub struct StoredUser {
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// A bcrypt hash, or empty.
    #[prost(bytes = "bytes", tag = "2")]
    pub password: Bytes,
    /// Sorted.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub roles: Vec<Bytes>,
    #[prost(message, optional, tag = "4")]
    pub options: Option<UserAddOptions>,
}

/// The contents of a table, with users and roles sorted by name.
#[derive(Debug, Clone, PartialEq)]
pub struct Accounts {
    pub is_enabled: bool,
    pub revision: u64,
    pub users: Vec<StoredUser>,
    pub roles: Vec<Role>,
}

impl Accounts {
    /// Writes the accounts to a state that has no `auth/` rows yet.
    pub fn put(&self, rows: &mut impl MetaRows) {
        rows.put_meta(STATE_ROW, &encode_state(self.is_enabled, self.revision));
        for user in &self.users {
            rows.put_meta(&[USER_PREFIX, &user.name].concat(), &user.encode_to_vec());
        }
        for role in &self.roles {
            rows.put_meta(&[ROLE_PREFIX, &role.name].concat(), &role.encode_to_vec());
        }
    }
}

/// All users and roles. Owned by the machine.
///
/// Invariant: `permissions` always matches `users` and `roles`.
#[derive(Debug, Default)]
pub(crate) struct AuthTable {
    users: BTreeMap<Bytes, StoredUser>,
    roles: BTreeMap<Bytes, Role>,
    permissions: Arc<Permissions>,
}

impl AuthTable {
    /// Loads the table from the committed state.
    ///
    /// # Errors
    /// Reports a malformed row as corruption.
    pub(crate) fn open(state: &impl Lookup) -> Result<AuthTable, StorageError> {
        let mut permissions = Permissions::default();
        if let Some(value) = state.get(Column::Meta, STATE_ROW)? {
            (permissions.is_enabled, permissions.revision) =
                decode_state(&value).ok_or_else(|| {
                    StorageError::corrupt(Column::Meta, STATE_ROW, "invalid auth state")
                })?;
        }
        let mut table = AuthTable {
            users: read_named(state, USER_PREFIX)?,
            roles: read_named(state, ROLE_PREFIX)?,
            permissions: Arc::new(permissions),
        };
        table.update_permissions(|_, _| true);
        Ok(table)
    }

    /// Copies the whole table, for export.
    pub(crate) fn accounts(&self) -> Accounts {
        Accounts {
            is_enabled: self.permissions.is_enabled,
            revision: self.permissions.revision,
            users: self.users.values().cloned().collect(),
            roles: self.roles.values().cloned().collect(),
        }
    }

    /// The current permissions, including the effects of staged commands.
    pub(crate) fn permissions(&self) -> &Arc<Permissions> {
        &self.permissions
    }

    /// Enables auth without raising the auth revision (AUT-2).
    pub(crate) fn enable(&mut self, rows: &mut impl MetaRows) -> Result<(), AuthError> {
        if self.permissions.is_enabled {
            return Ok(());
        }
        let root = self
            .users
            .get(ROOT_NAME)
            .ok_or(AuthError::RootUserNotFound)?;
        if find_role(root, ROOT_NAME).is_err() {
            return Err(AuthError::RootRoleNotFound);
        }
        Arc::make_mut(&mut self.permissions).is_enabled = true;
        self.put_state(rows);
        Ok(())
    }

    /// Disables auth and returns whether it was enabled (AUT-3).
    pub(crate) fn disable(&mut self, rows: &mut impl MetaRows) -> bool {
        let was_enabled = self.permissions.is_enabled;
        if was_enabled {
            Arc::make_mut(&mut self.permissions).is_enabled = false;
            self.raise_revision(rows);
        }
        was_enabled
    }

    /// Adds the user `name`. The request must contain a hash instead of the password (AUT-9).
    pub(crate) fn add_user(
        &mut self,
        rows: &mut impl MetaRows,
        name: &[u8],
        request: &AuthUserAddRequest,
    ) -> Result<(), AuthError> {
        if name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(AuthError::UserExists);
        }
        let options = request.options.unwrap_or_default();
        let password = match options.no_password {
            true => Bytes::new(),
            false => decode_hash(&request.hashed_password)?,
        };
        let user = StoredUser {
            name: Bytes::copy_from_slice(name),
            password,
            roles: Vec::new(),
            options: Some(options),
        };
        self.put_user(rows, name, user);
        Ok(())
    }

    /// Deletes a user. The root user cannot be deleted while auth is enabled (AUT-12).
    pub(crate) fn delete_user(
        &mut self,
        rows: &mut impl MetaRows,
        name: &[u8],
    ) -> Result<(), AuthError> {
        if self.permissions.is_enabled && name == ROOT_NAME {
            return Err(AuthError::InvalidManagement);
        }
        self.users.remove(name).ok_or(AuthError::UserNotFound)?;
        rows.delete_meta(&row(USER_PREFIX, name));
        Arc::make_mut(&mut self.permissions).users.remove(name);
        self.raise_revision(rows);
        Ok(())
    }

    /// Replaces a user's password hash. For a `no_password` user, only the auth revision changes
    /// (AUT-13). etcd stores an empty password as an empty hash, which matches no password.
    pub(crate) fn change_password(
        &mut self,
        rows: &mut impl MetaRows,
        name: &[u8],
        hashed_password: &str,
    ) -> Result<(), AuthError> {
        let mut user = self.users.get(name).ok_or(AuthError::UserNotFound)?.clone();
        user.password = match has_no_password(&user) {
            true => Bytes::new(),
            false => decode_hash(hashed_password)?,
        };
        self.put_user(rows, name, user);
        Ok(())
    }

    /// Grants a role to a user. Does nothing if the user already has the role (AUT-14).
    pub(crate) fn grant_role(
        &mut self,
        rows: &mut impl MetaRows,
        name: &[u8],
        role: &[u8],
    ) -> Result<(), AuthError> {
        let mut user = self.users.get(name).ok_or(AuthError::UserNotFound)?.clone();
        if role != ROOT_NAME && !self.roles.contains_key(role) {
            return Err(AuthError::RoleNotFound);
        }
        if let Err(place) = find_role(&user, role) {
            user.roles.insert(place, Bytes::copy_from_slice(role));
            self.put_user(rows, name, user);
        }
        Ok(())
    }

    /// The root user cannot lose the root role while auth is enabled (AUT-15).
    pub(crate) fn revoke_role(
        &mut self,
        rows: &mut impl MetaRows,
        name: &[u8],
        role: &[u8],
    ) -> Result<(), AuthError> {
        if self.permissions.is_enabled && name == ROOT_NAME && role == ROOT_NAME {
            return Err(AuthError::InvalidManagement);
        }
        let mut user = self.users.get(name).ok_or(AuthError::UserNotFound)?.clone();
        let place = find_role(&user, role).map_err(|_| AuthError::RoleNotGranted)?;
        user.roles.remove(place);
        self.put_user(rows, name, user);
        Ok(())
    }

    /// Adds a role without permissions (AUT-17).
    pub(crate) fn add_role(
        &mut self,
        rows: &mut impl MetaRows,
        name: &[u8],
    ) -> Result<(), AuthError> {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(AuthError::RoleExists);
        }
        let role = Role {
            name: Bytes::copy_from_slice(name),
            key_permission: Vec::new(),
        };
        self.put_role(rows, name, role);
        Ok(())
    }

    /// Deletes a role and revokes it from all users (AUT-18).
    pub(crate) fn delete_role(
        &mut self,
        rows: &mut impl MetaRows,
        name: &[u8],
    ) -> Result<(), AuthError> {
        if self.permissions.is_enabled && name == ROOT_NAME {
            return Err(AuthError::InvalidManagement);
        }
        self.roles.remove(name).ok_or(AuthError::RoleNotFound)?;
        rows.delete_meta(&row(ROLE_PREFIX, name));
        let mut holders = BTreeSet::new();
        for (holder, user) in &mut self.users {
            if let Ok(place) = find_role(user, name) {
                user.roles.remove(place);
                rows.put_meta(&row(USER_PREFIX, holder), &user.encode_to_vec());
                holders.insert(holder.clone());
            }
        }
        self.update_permissions(|holder, _| holders.contains(holder));
        self.raise_revision(rows);
        Ok(())
    }

    /// Grants a permission to a role. If the role already has a permission for this range, that
    /// permission's access type is replaced, as far as `rule` allows.
    pub(crate) fn grant_permission(
        &mut self,
        rows: &mut impl MetaRows,
        role_name: &[u8],
        permission: Option<&Permission>,
        rule: GrantRule,
    ) -> Result<(), AuthError> {
        let permission = permission.ok_or(AuthError::PermissionNotGiven)?;
        let (key, range_end) = (&permission.key, &permission.range_end);
        let is_range = range_end.is_empty() || key < range_end || *range_end == [0][..];
        if key.is_empty() || !is_range {
            return Err(AuthError::InvalidManagement);
        }
        let role = self.roles.get(role_name).ok_or(AuthError::RoleNotFound)?;
        let mut role = role.clone();
        let granted = role
            .key_permission
            .iter_mut()
            .filter(|each| each.key == *key);
        let mut granted = granted.take(match rule {
            GrantRule::ReplaceAny => usize::MAX,
            GrantRule::ReplaceFirst | GrantRule::AsEtcd => 1,
        });
        match granted.find(|each| each.range_end == *range_end) {
            Some(present) => present.perm_type = permission.perm_type,
            None if rule == GrantRule::AsEtcd => {
                go_sort::insert(&mut role.key_permission, permission.clone(), |each| {
                    &each.key
                });
            }
            None => {
                let place = role.key_permission.partition_point(|each| each.key <= *key);
                role.key_permission.insert(place, permission.clone());
            }
        }
        self.put_role(rows, role_name, role);
        Ok(())
    }

    /// Revokes a permission from a role. The range must match a granted range exactly (AUT-20).
    pub(crate) fn revoke_permission(
        &mut self,
        rows: &mut impl MetaRows,
        role_name: &[u8],
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), AuthError> {
        let role = self.roles.get(role_name).ok_or(AuthError::RoleNotFound)?;
        let mut role = role.clone();
        let granted = role.key_permission.len();
        role.key_permission
            .retain(|each| each.key != key || each.range_end != range_end);
        if role.key_permission.len() == granted {
            return Err(AuthError::PermissionNotGranted);
        }
        self.put_role(rows, role_name, role);
        Ok(())
    }

    fn put_user(&mut self, rows: &mut impl MetaRows, name: &[u8], user: StoredUser) {
        rows.put_meta(&row(USER_PREFIX, name), &user.encode_to_vec());
        self.users.insert(Bytes::copy_from_slice(name), user);
        self.update_permissions(|each, _| each == name);
        self.raise_revision(rows);
    }

    fn put_role(&mut self, rows: &mut impl MetaRows, name: &[u8], role: Role) {
        rows.put_meta(&row(ROLE_PREFIX, name), &role.encode_to_vec());
        self.roles.insert(Bytes::copy_from_slice(name), role);
        self.update_permissions(|_, user| find_role(user, name).is_ok());
        self.raise_revision(rows);
    }

    /// Recomputes the permissions of the chosen users. Users with the same roles share the result.
    fn update_permissions(&mut self, is_chosen: impl Fn(&[u8], &StoredUser) -> bool) {
        let mut by_roles: BTreeMap<&[Bytes], Arc<UserPermissions>> = BTreeMap::new();
        let permissions = Arc::make_mut(&mut self.permissions);
        let chosen = self
            .users
            .iter()
            .filter(|(name, user)| is_chosen(name, user));
        for (name, user) in chosen {
            let merge = || UserPermissions::merge(&user.roles, |role| self.roles.get(role)).into();
            let merged = by_roles.entry(&user.roles).or_insert_with(merge).clone();
            permissions.users.insert(name.clone(), merged);
        }
    }

    fn raise_revision(&mut self, rows: &mut impl MetaRows) {
        Arc::make_mut(&mut self.permissions).revision += 1;
        self.put_state(rows);
    }

    fn put_state(&self, rows: &mut impl MetaRows) {
        let state = encode_state(self.permissions.is_enabled, self.permissions.revision);
        rows.put_meta(STATE_ROW, &state);
    }
}

/// Reads a user from the committed state. Any thread may call this.
pub fn user(engine: &Engine, name: &str) -> Result<Option<StoredUser>, StorageError> {
    read(engine, USER_PREFIX, name)
}

/// Like [`user`], for a role.
pub fn role(engine: &Engine, name: &str) -> Result<Option<Role>, StorageError> {
    read(engine, ROLE_PREFIX, name)
}

/// The names of all users as of the last commit, sorted, and converted by [`name_as_text`].
pub fn user_names(engine: &Engine) -> Result<Vec<String>, StorageError> {
    names(engine, USER_PREFIX)
}

/// Like [`user_names`], for roles.
pub fn role_names(engine: &Engine) -> Result<Vec<String>, StorageError> {
    names(engine, ROLE_PREFIX)
}

/// A name for a response, which must be UTF-8. Invalid bytes become U+FFFD.
pub fn name_as_text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// Whether the user can authenticate only with a certificate.
pub(crate) fn has_no_password(user: &StoredUser) -> bool {
    user.options.is_some_and(|options| options.no_password)
}

/// Binary search for `role` in the user's sorted roles.
fn find_role(user: &StoredUser, role: &[u8]) -> Result<usize, usize> {
    user.roles.binary_search_by(|each| each[..].cmp(role))
}

/// Encodes a hash for the `hashed_password` field of a request.
pub(crate) fn encode_hash(hash: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(hash)
}

/// Decodes the `hashed_password` field as Go does, which skips line breaks and ignores the unused
/// bits of the last character.
pub(crate) fn decode_hash(text: &str) -> Result<Bytes, AuthError> {
    const LENIENT: GeneralPurpose = GeneralPurpose::new(
        &base64::alphabet::STANDARD,
        PAD.with_decode_allow_trailing_bits(true),
    );
    let hash = LENIENT.decode(text.replace(['\r', '\n'], ""));
    hash.map(Bytes::from).map_err(|_| AuthError::BadHash)
}

fn encode_state(is_enabled: bool, revision: u64) -> Vec<u8> {
    [&[u8::from(is_enabled)], &revision.to_be_bytes()[..]].concat()
}

fn decode_state(value: &[u8]) -> Option<(bool, u64)> {
    let (&is_enabled, revision) = value.split_first()?;
    let revision = u64::from_be_bytes(revision.try_into().ok()?);
    (is_enabled <= 1).then_some((is_enabled == 1, revision))
}

fn row(prefix: &[u8], name: &[u8]) -> Vec<u8> {
    [prefix, name].concat()
}

fn read<T: prost::Message + Default>(
    engine: &Engine,
    prefix: &[u8],
    name: &str,
) -> Result<Option<T>, StorageError> {
    let row = row(prefix, name.as_bytes());
    let found = engine.get(Column::Meta, &row)?;
    found.map(|value| decode_meta(&row, &value)).transpose()
}

fn names(engine: &Engine, prefix: &[u8]) -> Result<Vec<String>, StorageError> {
    let rows = engine.scan_prefix(Column::Meta, prefix)?;
    let names = rows.iter().map(|(row, _)| &row[prefix.len()..]);
    Ok(names.map(name_as_text).collect())
}

fn read_named<T: prost::Message + Default>(
    state: &impl Lookup,
    prefix: &[u8],
) -> Result<BTreeMap<Bytes, T>, StorageError> {
    let rows = state.scan_prefix(Column::Meta, prefix)?;
    let name = |row: &[u8]| Bytes::copy_from_slice(&row[prefix.len()..]);
    rows.iter()
        .map(|(row, value)| Ok((name(row), decode_meta(row, value)?)))
        .collect()
}

#[cfg(test)]
mod tests;
