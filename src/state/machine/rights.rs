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
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::state::auth::{Access, Denied, EntryCheck, TreeOrder};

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
        let user = signed.map(|header| header.name(&header.username));
        let attached = self.leases.attachments().read();
        let check = EntryCheck {
            permissions,
            user: user.as_deref(),
            auth_revision: signed.map_or(0, |header| header.auth_revision),
            leases: &|id| attached.keys(id),
            etcd_trees: self.etcd_trees(header),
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

    /// If etcd has proposed the entry, its tree decides on inverted ranges. Beside etcd, stele
    /// proposes only inverted ranges that the tree permits (`entries::check_beside_etcd`).
    fn etcd_trees(&self, header: Option<&Header>) -> &'static [TreeOrder] {
        if !header.is_some_and(|header| header.is_from_etcd) {
            return &[];
        }
        match self.versions.decided() {
            Some(cluster) if cluster.release() < (3, 7) => &[TreeOrder::ByStart],
            _ => &[TreeOrder::ByStartAndEnd],
        }
    }
}
