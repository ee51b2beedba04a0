//! Whether a command may be carried out for whoever it comes from.
//!
//! Asked when a command is applied, with the permissions that the commands before
//! it have left, so that all members decide alike and no change of users or roles
//! is overtaken. Every command has a line here; what members propose themselves
//! needs no permission, and nobody else may propose what only members do.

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
        // Its own: what is published follows only with the next commit.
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
            | Body::Downgrade(_) => check.root(),
            Body::Publish(_) | Body::LeaseExpiry(_) | Body::LeaseCheckpoint(_) | Body::Login(_) => {
                Err(Denied::PermissionDenied)
            }
        }?)
    }
}
