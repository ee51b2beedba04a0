//! Checks a request against its user's permissions.
//!
//! This is the only code that traverses a request to check permissions. It checks a transaction's
//! compares, both branches and all nested operations, regardless of which branch will run (AUT-34).
//! A put gets the same check inside and outside a transaction. etcd had separate checks for the two
//! cases, which led to vulnerabilities (CVE-2026-33343, CVE-2026-44283).
//!
//! `permission` computes each user's access. The machine runs these checks when it applies a
//! command, and `rpc` runs them when it reads.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use thiserror::Error;

use super::etcd_tree::TreeOrder;
use super::permission::{Access, Permissions, UserPermissions};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

/// Why a request is refused. Every member reaches the same result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Denied {
    /// The caller is not authenticated.
    #[error("user name is empty")]
    UserEmpty,
    /// Users or roles have changed since the caller was authenticated.
    #[error("revision of auth store is old")]
    OldRevision,
    #[error("user name not found")]
    UserNotFound,
    #[error("permission denied")]
    PermissionDenied,
}

/// Returns the keys attached to a lease, or `None` if the lease does not exist.
pub(crate) type LeaseKeys<'a> = dyn Fn(i64) -> Option<&'a BTreeSet<Bytes>> + 'a;

/// A lease lookup that finds nothing. Used for requests that cannot refer to a lease.
pub(crate) fn no_leases<'a>() -> &'a LeaseKeys<'a> {
    &|_| None
}

/// The context for checking a call to this member. It has the rules of [`EntryCheck`].
pub struct Check<'a> {
    pub permissions: &'a Permissions,
    /// `None` if the caller is not authenticated.
    pub user: Option<&'a str>,
    /// The auth revision at which the user was authenticated (AUT-7).
    pub auth_revision: u64,
    pub leases: &'a LeaseKeys<'a>,
}

impl<'a> Check<'a> {
    pub fn user(&self) -> Result<(), Denied> {
        self.rules().user()
    }

    pub fn root(&self) -> Result<(), Denied> {
        self.rules().root()
    }

    pub fn keys(&self, access: Access, key: &[u8], range_end: &[u8]) -> Result<(), Denied> {
        self.rules().keys(access, key, range_end)
    }

    pub fn key_set<K: AsRef<[u8]>, E: From<Denied>>(
        &self,
        access: Access,
        seek: impl FnMut(&[u8]) -> Result<Option<K>, E>,
    ) -> Result<(), E> {
        self.rules().key_set(access, seek)
    }

    pub fn txn(&self, request: &TxnRequest) -> Result<(), Denied> {
        self.rules().txn(request)
    }

    fn rules(&self) -> EntryCheck<'a> {
        EntryCheck {
            permissions: self.permissions,
            user: self.user.map(str::as_bytes),
            auth_revision: self.auth_revision,
            leases: self.leases,
            etcd_trees: &[],
        }
    }
}

/// The context for checking a raft entry, which a member that runs etcd may have proposed. Every
/// check passes while auth is disabled.
pub(crate) struct EntryCheck<'a> {
    pub permissions: &'a Permissions,
    /// `None` if the caller is not authenticated. etcd accepts names that are not UTF-8.
    pub user: Option<&'a [u8]>,
    /// The auth revision at which the user was authenticated (AUT-7).
    pub auth_revision: u64,
    pub leases: &'a LeaseKeys<'a>,
    /// An inverted range is refused if etcd refuses it with one of these orders.
    pub etcd_trees: &'a [TreeOrder],
}

impl EntryCheck<'_> {
    /// Requires an authenticated user (AUT-39).
    pub(crate) fn user(&self) -> Result<(), Denied> {
        if self.permissions.is_enabled() && self.user.is_none() {
            return Err(Denied::UserEmpty);
        }
        Ok(())
    }

    /// Requires the root role (AUT-40). Ignores the auth revision (AUT-8).
    pub(crate) fn root(&self) -> Result<(), Denied> {
        if !self.permissions.is_enabled() {
            return Ok(());
        }
        let name = self.user.unwrap_or_default();
        if name.is_empty() {
            return Err(Denied::UserEmpty);
        }
        match self.permissions.user_by_bytes(name) {
            None => Err(Denied::UserNotFound),
            Some(user) if user.is_root() => Ok(()),
            Some(_) => Err(Denied::PermissionDenied),
        }
    }

    /// Requires access to the whole range, given as in etcd's API (AUT-29, AUT-30).
    pub(crate) fn keys(&self, access: Access, key: &[u8], range_end: &[u8]) -> Result<(), Denied> {
        if !self.permissions.is_enabled() {
            return Ok(());
        }
        let name = self.user.ok_or(Denied::UserEmpty)?;
        if self.auth_revision < self.permissions.revision() {
            return Err(Denied::OldRevision);
        }
        let permits = |user: &UserPermissions| {
            let is_refused = |order: &TreeOrder| user.etcd_refuses(*order, access, key, range_end);
            user.permits(access, key, range_end) && !self.etcd_trees.iter().any(is_refused)
        };
        if self.permissions.user_by_bytes(name).is_some_and(permits) {
            Ok(())
        } else {
            Err(Denied::PermissionDenied)
        }
    }

    /// Requires access to every key attached to the lease, if it exists (AUT-41, AUT-42).
    pub(crate) fn lease(&self, access: Access, id: i64) -> Result<(), Denied> {
        self.key_set(access, |from| {
            let keys = (self.leases)(id);
            Ok(keys.and_then(|keys| keys.range::<[u8], _>((Included(from), Unbounded)).next()))
        })
    }

    /// Checks that the user may access every key in a sorted set. `seek(k)` returns the set's first
    /// key `>= k`. `seek` is called once for each permitted range that contains a key of the set,
    /// and at most once more.
    pub(crate) fn key_set<K: AsRef<[u8]>, E: From<Denied>>(
        &self,
        access: Access,
        mut seek: impl FnMut(&[u8]) -> Result<Option<K>, E>,
    ) -> Result<(), E> {
        if self.root().is_ok() {
            return Ok(());
        }
        let user = self
            .user
            .and_then(|name| self.permissions.user_by_bytes(name));
        let mut next: Option<&[u8]> = Some(b"");
        while let Some(from) = next
            && let Some(key) = seek(from)?
        {
            self.keys(access, key.as_ref(), b"")?;
            next = user.and_then(|user| user.next_forbidden(access, key.as_ref()));
        }
        Ok(())
    }

    /// A put with a lease also requires write access to the keys already attached to that lease
    /// (AUT-31, AUT-32).
    pub(crate) fn put(&self, request: &PutRequest) -> Result<(), Denied> {
        self.keys(Access::Write, &request.key, b"")?;
        if request.lease != 0 {
            self.lease(Access::Write, request.lease)?;
        }
        if request.prev_kv {
            self.keys(Access::Read, &request.key, b"")?;
        }
        Ok(())
    }

    /// Requires write access, and read access too with `prev_kv` (AUT-33).
    pub(crate) fn delete_range(&self, request: &DeleteRangeRequest) -> Result<(), Denied> {
        self.keys(Access::Write, &request.key, &request.range_end)?;
        if request.prev_kv {
            self.keys(Access::Read, &request.key, &request.range_end)?;
        }
        Ok(())
    }

    /// Checks the compares and both branches (AUT-34).
    pub(crate) fn txn(&self, request: &TxnRequest) -> Result<(), Denied> {
        if !self.permissions.is_enabled() {
            return Ok(());
        }
        for compare in &request.compare {
            self.keys(Access::Read, &compare.key, &compare.range_end)?;
        }
        let mut ops = request.success.iter().chain(&request.failure);
        ops.try_for_each(|op| self.op(op))
    }

    fn op(&self, op: &RequestOp) -> Result<(), Denied> {
        match &op.request {
            Some(Op::RequestRange(range)) => self.keys(Access::Read, &range.key, &range.range_end),
            Some(Op::RequestPut(put)) => self.put(put),
            Some(Op::RequestDeleteRange(delete)) => self.delete_range(delete),
            Some(Op::RequestTxn(nested)) => self.txn(nested),
            // An empty operation touches no key. Validation rejects it.
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::proto::authpb::{Permission, Role};

    proptest! {
        /// A range end of one zero byte means no upper bound. An empty end means a single key.
        #[test]
        fn checking_a_set_equals_checking_each_key_and_seeks_once_per_range(
            ranges in vec((vec(0..3_u8, 1..3), vec(0..4_u8, 0..3)), 0..5),
            keys in btree_set(vec(0..3_u8, 1..4), 0..8),
        ) {
            let mut role = Role::default();
            for (key, end) in ranges {
                if end.is_empty() || end == [0] || key < end {
                    let (key, range_end) = (key.into(), end.into());
                    role.key_permission.push(Permission { key, range_end, perm_type: 0 });
                }
            }
            let user = UserPermissions::merge(&["reader".into()], |_| Some(&role));
            let permissions = Permissions {
                is_enabled: true,
                revision: 1,
                users: [("ann".into(), user.into())].into(),
            };
            let check = EntryCheck {
                permissions: &permissions,
                user: Some(b"ann"),
                auth_revision: 1,
                leases: no_leases(),
                etcd_trees: &[],
            };
            let mut seeks = 0;
            let verdict = check.key_set(Access::Read, |from| {
                seeks += 1;
                Ok(keys.range(from.to_vec()..).next())
            });
            let expected = keys.iter().try_for_each(|key| check.keys(Access::Read, key, b""));
            prop_assert_eq!(verdict, expected);
            prop_assert!(seeks <= role.key_permission.len() + 1);
        }
    }
}
