//! Whether who asks may have what a request asks for.
//!
//! Owns the one walk over requests: a transaction is looked at with its
//! compares, both of its branches and everything nested in them, whichever way
//! it will take (AUT-34), and a put is the same put inside and outside of one.
//! etcd has had a hole for each of these that was done twice (CVE-2026-33343,
//! CVE-2026-44283). What users may is left to `permission`, and when to ask to the
//! callers: the machine asks when it applies, the edge when it reads.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use thiserror::Error;

use super::permission::{Access, Permissions};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

/// Why a request is refused. The same on every member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Denied {
    /// Nobody has signed in.
    #[error("user name is empty")]
    UserEmpty,
    /// Users or roles have changed since somebody did.
    #[error("revision of auth store is old")]
    OldRevision,
    #[error("user name not found")]
    UserNotFound,
    #[error("permission denied")]
    PermissionDenied,
}

/// The keys that hang on a lease; `None` if there is no such lease.
pub type LeaseKeys<'a> = dyn Fn(i64) -> Option<&'a BTreeSet<Bytes>> + 'a;

/// For requests that cannot name a lease.
pub fn no_leases<'a>() -> &'a LeaseKeys<'a> {
    &|_| None
}

/// Somebody's request at one moment. While authentication is off everything is
/// allowed.
pub struct Check<'a> {
    pub permissions: &'a Permissions,
    /// `None`: whoever asks has not signed in.
    pub user: Option<&'a str>,
    /// How the permissions stood when the user was recognised (AUT-7).
    pub auth_revision: u64,
    pub leases: &'a LeaseKeys<'a>,
}

impl Check<'_> {
    /// For what everybody may who has signed in (AUT-39).
    pub fn user(&self) -> Result<(), Denied> {
        if self.permissions.is_enabled() && self.user.is_none() {
            return Err(Denied::UserEmpty);
        }
        Ok(())
    }

    /// For what only root may (AUT-40). The revision does not matter here
    /// (AUT-8).
    pub fn root(&self) -> Result<(), Denied> {
        if !self.permissions.is_enabled() {
            return Ok(());
        }
        let name = self.user.unwrap_or_default();
        if name.is_empty() {
            return Err(Denied::UserEmpty);
        }
        match self.permissions.user(name) {
            None => Err(Denied::UserNotFound),
            Some(user) if user.is_root() => Ok(()),
            Some(_) => Err(Denied::PermissionDenied),
        }
    }

    /// All keys from `key` to `range_end`, which is as on the wire (AUT-29,
    /// AUT-30).
    pub fn keys(&self, access: Access, key: &[u8], range_end: &[u8]) -> Result<(), Denied> {
        if !self.permissions.is_enabled() {
            return Ok(());
        }
        let name = self.user.ok_or(Denied::UserEmpty)?;
        if self.auth_revision < self.permissions.revision() {
            return Err(Denied::OldRevision);
        }
        let user = self.permissions.user(name);
        if user.is_some_and(|user| user.is_root() || user.permits(access, key, range_end)) {
            Ok(())
        } else {
            Err(Denied::PermissionDenied)
        }
    }

    /// What hangs on a lease; nothing if there is none (AUT-41, AUT-42).
    pub fn lease(&self, access: Access, id: i64) -> Result<(), Denied> {
        self.key_set(access, |from| {
            let keys = (self.leases)(id);
            Ok(keys.and_then(|keys| keys.range::<[u8], _>((Included(from), Unbounded)).next()))
        })
    }

    /// Requires access to every key of a sorted set. `seek` returns the first key of
    /// the set at or after the given one. It is called once for each of the user's
    /// ranges that contains a key, and once more, however large the set is.
    pub fn key_set<K: AsRef<[u8]>, E: From<Denied>>(
        &self,
        access: Access,
        mut seek: impl FnMut(&[u8]) -> Result<Option<K>, E>,
    ) -> Result<(), E> {
        if self.root().is_ok() {
            return Ok(());
        }
        let user = self.user.and_then(|name| self.permissions.user(name));
        let mut next: Option<&[u8]> = Some(b"");
        while let Some(from) = next
            && let Some(key) = seek(from)?
        {
            self.keys(access, key.as_ref(), b"")?;
            next = user.and_then(|user| user.next_forbidden(access, key.as_ref()));
        }
        Ok(())
    }

    /// With a lease, the keys that would end together with this one must be the
    /// user's too (AUT-31, AUT-32).
    pub fn put(&self, request: &PutRequest) -> Result<(), Denied> {
        self.keys(Access::Write, &request.key, b"")?;
        if request.lease != 0 {
            self.lease(Access::Write, request.lease)?;
        }
        if request.prev_kv {
            self.keys(Access::Read, &request.key, b"")?;
        }
        Ok(())
    }

    /// AUT-33.
    pub fn delete_range(&self, request: &DeleteRangeRequest) -> Result<(), Denied> {
        self.keys(Access::Write, &request.key, &request.range_end)?;
        if request.prev_kv {
            self.keys(Access::Read, &request.key, &request.range_end)?;
        }
        Ok(())
    }

    /// AUT-34.
    pub fn txn(&self, request: &TxnRequest) -> Result<(), Denied> {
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
            // Does nothing, and is refused as malformed.
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::auth::permission::UserPermissions;
    use crate::proto::authpb::{Permission, Role};

    proptest! {
        /// An end of one zero byte is open, and an empty end means a single key.
        #[test]
        fn a_set_is_judged_like_its_keys_with_one_seek_for_each_range(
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
            let user = UserPermissions::unite(&["reader".to_owned()], |_| Some(&role));
            let permissions = Permissions {
                is_enabled: true,
                revision: 1,
                users: [("ann".into(), user.into())].into(),
            };
            let check = Check {
                permissions: &permissions,
                user: Some("ann"),
                auth_revision: 1,
                leases: no_leases(),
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
