//! Converts between commands and the entries of the raft log.
//!
//! Entries are in etcd's format, so members that run etcd and members that run stele can share one
//! log. A normal entry holds an `InternalRaftRequest`, and a membership change holds a `ConfChange`
//! with JSON in it.
//!
//! etcd stops on an unknown request, but skips unknown fields. Data that only stele needs therefore
//! goes into one extra field, the *extension*, beside a request that etcd knows:
//!
//! | command | etcd applies | the extension adds |
//! |---|---|---|
//! | publish | `cluster_member_attr_set` | the member's version of stele |
//! | login | `authenticate` | the auth revision at which the password was checked |
//! | lease grant | `lease_grant` | that the proposer has applied its minimum TTL |
//! | lease expiry | `lease_revoke`, as root | the term in which the lease expired |
//! | grant a permission | `auth_role_grant_permission` | the members that run stele |
//! | a swap, with `--stele-take-turns` | `txn` | a tag of the client |
//! | set or remove a quota | `auth_status`, which changes nothing | the command, and the members that run stele |
//!
//! The decoder also finds out whether etcd has proposed an entry. stele writes the header first,
//! and etcd writes the fields in the order of their numbers. Requests with a higher number than the
//! header's differ only if stele adds the extension.
//!
//! Stored logs and archives may also have entries in the *first format*, which
//! [`earlier`](super::earlier) recognises.

mod beside_etcd;
mod client_tag;
mod decode;
mod encode;
mod error;
mod leases;
mod messages;
mod proposing;
#[cfg(test)]
mod tests;
mod txn;

pub(crate) use beside_etcd::hazards::{EtcdHazard, EtcdReplay, etcd_hazard};
pub(crate) use client_tag::ClientTag;
pub(crate) use decode::is_about_members;
pub(crate) use decode::is_login;
pub use decode::{EntryDecoder, proposal_id};
pub(crate) use encode::adding_founder;
#[cfg(test)]
pub(crate) use encode::encode;
pub(crate) use error::EntryError;
pub(crate) use leases::{LeaseEntry, lease_entry};
pub(crate) use proposing::{Unproposable, check_proposal, encode_proposal};

use crate::state::machine::command::Body;

/// The deepest nesting of transactions in an entry. Go's protobuf library decodes at most 10,000
/// levels of messages, and each nested transaction takes two levels. With default options etcd
/// accepts a depth of 128.
pub(crate) const MAX_ENTRY_TXN_DEPTH: usize = 5000;

/// The stack size of a thread that decodes or applies entries. Both recurse once per level of
/// nesting, and take a few kilobytes per level. Only the used part of a stack occupies memory.
pub(crate) const ENTRY_STACK_BYTES: usize = MAX_ENTRY_TXN_DEPTH * (16 << 10);

/// Whether the permissions for a command are checked when it is applied. For all other commands,
/// etcd checks permissions before proposing, and the entry may not even name a user. The
/// match has no wildcard, so that a new command cannot go unchecked by default.
fn is_checked_at_apply(body: &Body) -> bool {
    match body {
        Body::Put(_)
        | Body::DeleteRange(_)
        | Body::Txn(_)
        | Body::LeaseRevoke(_)
        | Body::AuthChange(_)
        | Body::QuotaSet(_)
        | Body::QuotaRemove(_) => true,
        // `rpc` checks the caller before it proposes these.
        Body::Compaction(_)
        | Body::LeaseGrant(_)
        | Body::Alarm(_)
        | Body::MemberChange(_)
        | Body::Downgrade(_)
        | Body::ClusterVersion(_)
        | Body::Login(_) => false,
        // Only members propose these.
        Body::Publish(_) | Body::LeaseExpiry(_) | Body::LeaseCheckpoint(_) => false,
    }
}
