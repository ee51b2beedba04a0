//! Applies logins and changes to users and roles.
//!
//! The rules are in [`crate::state::auth::table`]. This file dispatches to them, records the
//! effects on tokens, and publishes the new permissions. The command has already been authorized.

use std::sync::Arc;

use super::command::{AuthChange, AuthChangeKind, Header, Login};
use super::{ApplyError, CommandError, Machine, is_etcd_format};
use crate::state::auth::table::{self, GrantRule};
use crate::state::auth::{AuthError, TokenChange};

impl Machine {
    pub(super) fn change_auth(
        &mut self,
        header: Option<&Header>,
        request: &AuthChange,
    ) -> Result<(), ApplyError> {
        use AuthChangeKind as Change;
        let change = request.change.as_ref();
        let change = change.expect("`version::read` refuses an empty change");
        let rule = self.grant_rule(header);
        let header = header.cloned().unwrap_or_default();
        let name = |name| header.name(name);
        let (auth, rows) = (&mut self.auth, &mut self.writer);
        match change {
            Change::Enable(_) => auth.enable(rows)?,
            Change::Disable(_) => {
                if auth.disable(rows) {
                    self.effects.tokens.push(TokenChange::AllLost);
                }
            }
            Change::UserAdd(request) => auth.add_user(rows, &name(&request.name), request)?,
            Change::UserDelete(request) => {
                auth.delete_user(rows, &name(&request.name))?;
                self.lose_tokens(&name(&request.name));
            }
            Change::UserChangePassword(request) => {
                auth.change_password(rows, &name(&request.name), &request.hashed_password)?;
                self.lose_tokens(&name(&request.name));
            }
            Change::UserGrantRole(request) => {
                auth.grant_role(rows, &name(&request.user), &name(&request.role))?;
            }
            Change::UserRevokeRole(request) => {
                auth.revoke_role(rows, &name(&request.name), &name(&request.role))?;
            }
            Change::RoleAdd(request) => auth.add_role(rows, &name(&request.name))?,
            Change::RoleDelete(request) => auth.delete_role(rows, &name(&request.role))?,
            Change::RoleGrantPermission(request) => {
                auth.grant_permission(rows, &name(&request.name), request.perm.as_ref(), rule)?;
            }
            Change::RoleRevokePermission(request) => {
                auth.revoke_permission(
                    rows,
                    &name(&request.role),
                    &request.key,
                    &request.range_end,
                )?;
            }
        }
        Ok(())
    }

    /// An entry that neither comes from etcd nor was proposed beside it keeps `ReplaceFirst`, because
    /// stored entries were applied by that rule.
    fn grant_rule(&self, header: Option<&Header>) -> GrantRule {
        match header.filter(|_| self.may_have_etcd(header)) {
            None => GrantRule::ReplaceAny,
            Some(header) if !header.is_from_etcd && !header.is_beside_etcd => {
                GrantRule::ReplaceFirst
            }
            Some(_) => GrantRule::AsEtcd,
        }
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
        // A user whose name is not UTF-8 gets no token here, and can use only etcd's members.
        let is_odd = header.is_some_and(|header| header.has_wide_names);
        if is_odd || permissions.user(&request.user).is_none() {
            return Err(AuthError::UserNotFound.into());
        }
        // etcd puts the previous entry's index into the token. Do the same for an entry in etcd's
        // format, because all members must compute the same token.
        let index = index - u64::from(is_etcd_format(header));
        let token = format!("{}.{index}", request.secret);
        self.effects.tokens.push(TokenChange::Issued {
            token: token.clone(),
            user: request.user.as_str().into(),
        });
        Ok(token)
    }

    fn lose_tokens(&mut self, user: &[u8]) {
        if let Ok(user) = String::from_utf8(user.to_vec()) {
            self.effects.tokens.push(TokenChange::UserLost { user });
        }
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
        self.published.clear_etcd_auths();
        self.effects.tokens.push(TokenChange::AllLost);
        self.publish_permissions();
    }
}
