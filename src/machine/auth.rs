//! Applies logins and changes to users and roles.
//!
//! The rules are in [`crate::auth::table`]. This file dispatches to them, records the effects on
//! tokens, and publishes the new permissions. The command has already been authorized.

use std::sync::Arc;

use super::command::{AuthChange, AuthChangeKind, Header, Login};
use super::{ApplyError, CommandError, Machine, is_etcd_format};
use crate::auth::{AuthError, TokenChange, table};

impl Machine {
    pub(super) fn change_auth(
        &mut self,
        header: Option<&Header>,
        request: &AuthChange,
    ) -> Result<(), ApplyError> {
        use AuthChangeKind as Change;
        let change = request.change.as_ref();
        let change = change.expect("`version::read` refuses an empty change");
        let may_have_etcd = self.may_have_etcd(header);
        let (auth, rows) = (&mut self.auth, &mut self.writer);
        match change {
            Change::Enable(_) => auth.enable(rows)?,
            Change::Disable(_) => {
                if auth.disable(rows) {
                    self.effects.tokens.push(TokenChange::AllLost);
                }
            }
            Change::UserAdd(request) => auth.add_user(rows, request)?,
            Change::UserDelete(request) => {
                auth.delete_user(rows, &request.name)?;
                self.lose_tokens(&request.name);
            }
            Change::UserChangePassword(request) => {
                auth.change_password(rows, &request.name, &request.hashed_password)?;
                self.lose_tokens(&request.name);
            }
            Change::UserGrantRole(request) => {
                auth.grant_role(rows, &request.user, &request.role)?;
            }
            Change::UserRevokeRole(request) => {
                auth.revoke_role(rows, &request.name, &request.role)?;
            }
            Change::RoleAdd(request) => auth.add_role(rows, &request.name)?,
            Change::RoleDelete(request) => auth.delete_role(rows, &request.role)?,
            Change::RoleGrantPermission(request) => {
                auth.grant_permission(rows, &request.name, request.perm.as_ref(), may_have_etcd)?;
            }
            Change::RoleRevokePermission(request) => {
                auth.revoke_permission(rows, &request.role, &request.key, &request.range_end)?;
            }
        }
        Ok(())
    }

    /// Returns the login's token: `request.secret` followed by a raft index (AUT-24). If the auth
    /// revision has changed since the password was verified, the login fails and the proposer
    /// verifies the password again.
    pub(super) fn login(
        &mut self,
        index: u64,
        header: Option<&Header>,
        request: &Login,
    ) -> Result<String, ApplyError> {
        let permissions = self.auth.permissions();
        if !permissions.is_enabled() {
            return Err(CommandError::AuthNotEnabled.into());
        }
        if request.auth_revision != 0 && request.auth_revision != permissions.revision() {
            return Err(CommandError::LoginOutdated.into());
        }
        let user = permissions.name(&request.user);
        let user = user.ok_or(AuthError::UserNotFound)?;
        // etcd puts the previous entry's index into the token. Do the same for an entry in etcd's
        // format, because all members must compute the same token.
        let index = index - u64::from(is_etcd_format(header));
        let token = format!("{}.{index}", request.secret);
        self.effects.tokens.push(TokenChange::Issued {
            token: token.clone(),
            user,
        });
        Ok(token)
    }

    fn lose_tokens(&mut self, user: &str) {
        let user = user.to_owned();
        self.effects.tokens.push(TokenChange::UserLost { user });
    }

    /// Publishes the permissions to other threads. This is called after the commit, so that the
    /// published permissions are never ahead of the stored rows.
    pub(super) fn publish_permissions(&mut self) {
        let permissions = self.auth.permissions();
        if !Arc::ptr_eq(permissions, &self.published.permissions()) {
            self.published.set_permissions(permissions.clone());
            self.effects.permissions_changed = true;
        }
    }

    /// Adopts the users and roles of an installed snapshot (etcd issue 14571). All simple tokens
    /// are dropped, because a command covered by the snapshot may have revoked some of them.
    pub(super) fn replace_auth(&mut self, auth: table::AuthTable) {
        self.auth = auth;
        self.effects.tokens.push(TokenChange::AllLost);
        self.publish_permissions();
    }
}
