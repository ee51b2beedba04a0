//! The Auth service: users, roles, and logins.
//!
//! Every change is a command, which the machine authorizes (AUT-40). Unlike in etcd, reads do not
//! go through the raft log: they wait at the read barrier and then read the rows. Passwords are
//! hashed here before a command is proposed, and verified here at login.
//!
//! Response headers carry the key-value store's revision, not the auth revision (GEN-9).
//!
//! The table in `src/proto/methods.rs` names each method's function, and `src/api/rpc/api.rs`
//! dispatches the calls.

use std::sync::Arc;

use bytes::Bytes;
use tonic::Result;
use zeroize::Zeroizing;

use crate::api::mistakes::excerpt;
use crate::api::rpc::access::{Authorizer, Call, Caller, Principal, Right};
use crate::api::rpc::header::HeaderSource;
use crate::api::rpc::responses::run_blocking;
use crate::api::rpc::status::{self, log_storage_error, refuse_if};
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::limits::LogLimit;
use crate::proto::authpb::{Permission, permission};
use crate::proto::etcdserverpb as pb;
use crate::state::auth::{Passwords, ROOT, Tokens, table, token};
use crate::state::machine::CommandError;
use crate::state::machine::command::{AuthChange, AuthChangeKind, Login, Origin};
use crate::state::storage::{Engine, StorageError};

/// A name is a key in a snapshot file, and bbolt allows no longer keys.
const MAX_NAME_BYTES: usize = 32_768;

/// Limits the warnings about logins with the empty password, for each user.
static EMPTY_LOGINS: LogLimit<60> = LogLimit::new();

pub(crate) struct AuthService {
    pub(crate) consensus: Consensus,
    pub(crate) engine: Arc<Engine>,
    pub(crate) header: HeaderSource,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) tokens: Arc<Tokens>,
}

/// Defines the methods that do nothing but propose their request as an auth change.
macro_rules! changes {
    ($($method:ident: $request:ident => $response:ident, $kind:ident;)*) => {$(
        pub(crate) async fn $method(&self, call: Call<pb::$request>) -> Result<pb::$response> {
            let header = self.change(&call.caller, AuthChangeKind::$kind(call.message)).await?;
            Ok(pb::$response { header })
        }
    )*};
}

impl AuthService {
    changes! {
        auth_disable: AuthDisableRequest => AuthDisableResponse, Disable;
        user_delete: AuthUserDeleteRequest => AuthUserDeleteResponse, UserDelete;
        user_grant_role: AuthUserGrantRoleRequest => AuthUserGrantRoleResponse, UserGrantRole;
        user_revoke_role: AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse, UserRevokeRole;
        role_delete: AuthRoleDeleteRequest => AuthRoleDeleteResponse, RoleDelete;
        role_grant_permission: AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse, RoleGrantPermission;
        role_revoke_permission: AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse, RoleRevokePermission;
    }

    /// Refuses to lock root out. A root that was added without a password can log in only with a
    /// certificate, so it must have `no_password`, or the caller must present that certificate.
    pub(crate) async fn auth_enable(
        &self,
        call: Call<pb::AuthEnableRequest>,
    ) -> Result<pb::AuthEnableResponse> {
        let Call { caller, message } = call;
        self.consensus.read_barrier().await?;
        let has_certificate = caller.common_name() == Some(ROOT);
        if !self.authorizer.permissions().is_enabled() && !has_certificate {
            let root = self.read(|engine| table::user(engine, ROOT)).await?;
            let lacks_password =
                root.is_some_and(|root| root.password.is_empty() && !table::has_no_password(&root));
            refuse_if(lacks_password, status::ROOT_LACKS_PASSWORD)?;
        }
        let change = AuthChangeKind::Enable(message);
        let header = self.change(&caller, change).await?;
        Ok(pb::AuthEnableResponse { header })
    }

    pub(crate) async fn role_add(
        &self,
        call: Call<pb::AuthRoleAddRequest>,
    ) -> Result<pb::AuthRoleAddResponse> {
        let Call { caller, message } = call;
        refuse_if(message.name.len() > MAX_NAME_BYTES, status::NAME_TOO_LONG)?;
        let change = AuthChangeKind::RoleAdd(message);
        let header = self.change(&caller, change).await?;
        Ok(pb::AuthRoleAddResponse { header })
    }

    /// Replaces the password with its hash before proposing (AUT-9, AUT-10). Without a password,
    /// the hash is empty and matches none. etcd lets anybody log in as such a user. A request with
    /// only a hash is refused, because etcd ignores that hash.
    pub(crate) async fn user_add(
        &self,
        call: Call<pb::AuthUserAddRequest>,
    ) -> Result<pb::AuthUserAddResponse> {
        let (caller, mut message) = (call.caller, call.message);
        let password = Zeroizing::new(std::mem::take(&mut message.password));
        refuse_if(message.name.len() > MAX_NAME_BYTES, status::NAME_TOO_LONG)?;
        let has_password = !message.options.is_some_and(|options| options.no_password);
        let is_empty = has_password && password.is_empty();
        let has_hash = !message.hashed_password.is_empty();
        refuse_if(is_empty && has_hash, status::ONLY_HASH)?;

        message.hashed_password = if has_password && !is_empty {
            self.hash(&caller, password).await?
        } else {
            String::new()
        };
        let user = excerpt(message.name.as_bytes());
        let change = AuthChangeKind::UserAdd(message);
        let header = self.change(&caller, change).await?;

        if is_empty {
            tracing::warn!(
                client = caller.address(),
                user,
                "added a user with the empty password, so the user cannot log in with any \
                 password; set one with `etcdctl user passwd`"
            );
        }
        Ok(pb::AuthUserAddResponse { header })
    }

    /// As in etcd, an empty password leaves the request's own hash in place. That hash is usually
    /// empty, and then matches no password (AUT-13).
    pub(crate) async fn user_change_password(
        &self,
        call: Call<pb::AuthUserChangePasswordRequest>,
    ) -> Result<pb::AuthUserChangePasswordResponse> {
        let (caller, mut message) = (call.caller, call.message);
        let password = Zeroizing::new(std::mem::take(&mut message.password));
        if !password.is_empty() {
            message.hashed_password = self.hash(&caller, password).await?;
        }
        let is_empty =
            table::decode_hash(&message.hashed_password).is_ok_and(|hash| hash.is_empty());
        let user = excerpt(message.name.as_bytes());
        let change = AuthChangeKind::UserChangePassword(message);
        let header = self.change(&caller, change).await?;

        if is_empty {
            tracing::warn!(
                client = caller.address(),
                user,
                "changed to the empty password, so the user cannot log in with any password; \
                 set one with `etcdctl user passwd`"
            );
        }
        Ok(pb::AuthUserChangePasswordResponse { header })
    }

    /// Needs no credentials, as in etcd 3.7, but rejects invalid ones (AUT-5).
    pub(crate) async fn auth_status(
        &self,
        call: Call<pb::AuthStatusRequest>,
    ) -> Result<pb::AuthStatusResponse> {
        self.recognise(&call.caller).await?;
        let permissions = self.authorizer.permissions();
        Ok(pb::AuthStatusResponse {
            header: self.header.current(),
            enabled: permissions.is_enabled(),
            auth_revision: permissions.revision(),
        })
    }

    /// Users may list their own roles. Only root may list another user's roles (AUT-16).
    pub(crate) async fn user_get(
        &self,
        call: Call<pb::AuthUserGetRequest>,
    ) -> Result<pb::AuthUserGetResponse> {
        let (caller, name) = (call.caller, call.message.name);
        let principal = self.recognise(&caller).await?;
        // An anonymous caller is treated as having the empty name, which matches no user. etcd does
        // the same (server/etcdserver/apply/auth.go, `UserGet`).
        if principal.user().as_deref().unwrap_or_default() != name {
            principal.require(Right::Root)?;
        }
        let user = self.read(move |engine| table::user(engine, &name)).await?;
        let roles = user.ok_or(status::USER_NOT_FOUND)?.roles;
        Ok(pb::AuthUserGetResponse {
            header: self.header.current(),
            roles: roles.iter().map(|role| table::name_as_text(role)).collect(),
        })
    }

    pub(crate) async fn user_list(
        &self,
        call: Call<pb::AuthUserListRequest>,
    ) -> Result<pb::AuthUserListResponse> {
        self.recognise(&call.caller).await?.require(Right::Root)?;
        let users = self.read(table::user_names).await?;
        let header = self.header.current();
        Ok(pb::AuthUserListResponse { header, users })
    }

    /// Users may read the roles that they have. Reading other roles requires root (AUT-21).
    pub(crate) async fn role_get(
        &self,
        call: Call<pb::AuthRoleGetRequest>,
    ) -> Result<pb::AuthRoleGetResponse> {
        let (caller, name) = (call.caller, call.message.role);
        let principal = self.recognise(&caller).await?;
        principal.check(|check| {
            let user = check.user.and_then(|user| check.permissions.user(user));
            match user {
                Some(user) if user.has_role(&name) => Ok(()),
                _ => check.root(),
            }
        })?;
        let is_root = name == ROOT;
        let role = self.read(move |engine| table::role(engine, &name)).await?;
        let mut perm = role.ok_or(status::ROLE_NOT_FOUND)?.key_permission;
        if is_root {
            perm = vec![Permission {
                perm_type: permission::Type::Readwrite.into(),
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            }];
        }
        let header = self.header.current();
        Ok(pb::AuthRoleGetResponse { header, perm })
    }

    pub(crate) async fn role_list(
        &self,
        call: Call<pb::AuthRoleListRequest>,
    ) -> Result<pb::AuthRoleListResponse> {
        self.recognise(&call.caller).await?.require(Right::Root)?;
        let roles = self.read(table::role_names).await?;
        let header = self.header.current();
        Ok(pb::AuthRoleListResponse { header, roles })
    }

    /// Verifies a password and issues a token (AUT-23). Retries if users or roles change meanwhile,
    /// but verifies the password again only if this user's hash has changed.
    pub(crate) async fn authenticate(
        &self,
        call: Call<pb::AuthenticateRequest>,
    ) -> Result<pb::AuthenticateResponse> {
        let pb::AuthenticateRequest { name, password } = call.message;
        let password = Zeroizing::new(password);
        let passed = self.consensus.client_read_barrier().await;
        passed.map_err(status::of_request)?;
        let mut verified = None;
        loop {
            let permissions = self.authorizer.permissions();
            refuse_if(!permissions.is_enabled(), status::AUTH_NOT_ENABLED)?;
            let key = name.clone();
            let user = self.read(move |engine| table::user(engine, &key)).await?;
            if user.as_ref().is_some_and(table::has_no_password) {
                return Err(status::NO_PASSWORD_USER.into());
            }
            let hash = user.map(|user| user.password);
            if verified.is_none() || verified != hash {
                let compared = hash.clone().map(Vec::from);
                if !self.passwords.verify(password.clone(), compared).await? {
                    tracing::info!(user = name, "authentication failed");
                    return Err(status::AUTH_FAILED.into());
                }
                verified = hash;
            }
            if let Some(token) = self.issue(&name, permissions.revision()).await? {
                if password.is_empty() {
                    warn_of_empty_login(&call.caller, &name);
                }
                let header = self.header.current();
                return Ok(pb::AuthenticateResponse { header, token });
            }
        }
    }

    /// Returns a token, or `None` if users or roles have changed since `auth_revision`.
    async fn issue(&self, user: &str, auth_revision: u64) -> Result<Option<String>> {
        let secret = match self.tokens.issue(user, auth_revision)? {
            token::Issued::Secret(secret) => secret,
            token::Issued::Token(token) => {
                let is_present = self.authorizer.permissions().revision() == auth_revision;
                return Ok(is_present.then_some(token));
            }
        };
        let login = Login {
            user: user.to_owned(),
            secret,
            auth_revision,
        };
        match self.consensus.propose(Origin::Member, login).await {
            Ok(token) => Ok(Some(token)),
            Err(ProposeError::Rejected(CommandError::LoginOutdated)) => Ok(None),
            Err(error) => Err(status::of_request(error)),
        }
    }

    /// Reads users or roles in the blocking pool, because their rows may be on disk.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Engine) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T> {
        let engine = self.engine.clone();
        run_blocking(move || read(&engine).map_err(log_storage_error)).await
    }

    /// Hashes a password. Hashing is expensive, so callers other than root are refused first.
    async fn hash(&self, caller: &Caller, password: Zeroizing<String>) -> Result<String> {
        Passwords::check_length(&password)?;
        self.authorizer.require(Right::Root, caller).await?;
        let hash = self.passwords.hash(password).await?;
        Ok(table::encode_hash(hash))
    }

    /// Identifies the caller after a read barrier, so the permissions are up to date.
    async fn recognise(&self, caller: &Caller) -> Result<Principal> {
        self.consensus.read_barrier().await?;
        Ok(self.authorizer.recognise(caller).await?)
    }

    async fn change(
        &self,
        caller: &Caller,
        change: AuthChangeKind,
    ) -> Result<Option<pb::ResponseHeader>> {
        let origin = self.authorizer.origin(caller).await?;
        let change = Some(change);
        let command = AuthChange { change };
        let proposed = self.consensus.propose(origin, command).await;
        proposed.map_err(status::of_request)?;
        Ok(self.header.current())
    }
}

/// Reveals the empty passwords that came from etcd, from an earlier release, or as a hash.
fn warn_of_empty_login(caller: &Caller, name: &str) {
    let user = excerpt(name.as_bytes());
    if EMPTY_LOGINS.is_due_for(&user) {
        tracing::warn!(
            client = caller.address(),
            user,
            "a user logged in with the empty password; set one with `etcdctl user passwd`; \
             this is logged at most once a minute"
        );
    }
}
