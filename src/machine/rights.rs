//! Authorizes each command when it is applied.
//!
//! The check uses the permissions left by the preceding commands, so all members reach the same
//! decision and a revoked permission cannot be used by any later command. Commands from a member
//! itself are always allowed. Clients may not propose the internal commands.
//!
//! For entries in etcd's format, this check covers only four kinds of command: key operations,
//! lease revocations, changes to users and roles, and quota changes. `rpc` authorizes all other
//! commands before it proposes them.

use super::command::{Body, Header};
use super::{CommandError, Machine};
use crate::auth::{Access, Check, Denied};
use crate::proto::etcdserverpb::alarm_request::AlarmAction;

impl Machine {
    pub(super) fn check_rights(
        &self,
        header: Option<&Header>,
        body: &Body,
    ) -> Result<(), CommandError> {
        // Read the permissions from the auth table, because `Published` lacks the staged changes.
        let permissions = self.auth.permissions();
        if !permissions.is_enabled() || header.is_some_and(|header| header.is_member) {
            return Ok(());
        }
        let signed = header.filter(|header| header.auth_revision != 0);
        let check = Check {
            permissions,
            user: signed.map(|header| header.username.as_str()),
            auth_revision: signed.map_or(0, |header| header.auth_revision),
            leases: &|id| self.leases.keys(id),
        };
        Ok(match body {
            Body::Put(request) => check.put(request),
            Body::DeleteRange(request) => check.delete_range(request),
            Body::Txn(request) => check.txn(request),
            Body::LeaseRevoke(request) => check.lease(Access::Write, request.id),
            Body::LeaseGrant(_) => check.user(),
            Body::Alarm(request) if request.action == AlarmAction::Get as i32 => check.user(),
            Body::Alarm(_)
            | Body::Compaction(_)
            | Body::MemberChange(_)
            | Body::AuthChange(_)
            | Body::Downgrade(_)
            | Body::ClusterVersion(_)
            | Body::QuotaSet(_)
            | Body::QuotaRemove(_) => check.root(),
            Body::Publish(_) | Body::LeaseExpiry(_) | Body::LeaseCheckpoint(_) | Body::Login(_) => {
                Err(Denied::PermissionDenied)
            }
        }?)
    }
}
