//! The names and row formats of etcd's buckets.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision ([`ChangeKey`](crate::state::mvcc::ChangeKey)) | `mvccpb.KeyValue`; a tombstone has only the key, and the row of `--bump-revision` is empty |
//! | `lease` | id (8, big-endian) | [`Lease`] |
//! | `alarm` | `etcdserverpb.AlarmMember` | nothing |
//! | `auth` | `authEnabled`, `authRevision` | 1 or 0 (1 byte), the revision (8, big-endian) |
//! | `authUsers`, `authRoles` | name | `authpb.User`, `authpb.Role` |
//! | `members` | id in hexadecimal | [`JsonMember`](crate::proto::JsonMember) |
//! | `members_removed` | id in hexadecimal | `removed` |
//! | `cluster` | `clusterVersion`, `downgrade` | the version, [`Downgrade`] in JSON |
//! | `steleQuotas` | position (8, big-endian) | `stele.space.Quota`; only if there are any, and etcd ignores it |
//! | `meta` | names | applied index and term, members of the consensus group, compacted revisions, version of the schema |

use serde::{Deserialize, Serialize};

pub(super) const KEY: &[u8] = b"key";
pub(super) const LEASE: &[u8] = b"lease";
pub(super) const ALARM: &[u8] = b"alarm";
pub(super) const AUTH: &[u8] = b"auth";
pub(super) const AUTH_USERS: &[u8] = b"authUsers";
pub(super) const AUTH_ROLES: &[u8] = b"authRoles";
pub(super) const MEMBERS: &[u8] = b"members";
pub(super) const MEMBERS_REMOVED: &[u8] = b"members_removed";
pub(super) const CLUSTER: &[u8] = b"cluster";
pub(super) const META: &[u8] = b"meta";
pub(super) const QUOTAS: &[u8] = b"steleQuotas";

/// The buckets that are always written after [`KEY`], even if they are empty.
pub(super) const SMALL_BUCKETS: [&[u8]; 9] = [
    LEASE,
    ALARM,
    AUTH,
    AUTH_USERS,
    AUTH_ROLES,
    MEMBERS,
    MEMBERS_REMOVED,
    CLUSTER,
    META,
];

pub(super) const CLUSTER_VERSION: &[u8] = b"clusterVersion";
pub(super) const DOWNGRADE: &[u8] = b"downgrade";

pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(super) const AUTH_REVISION: &[u8] = b"authRevision";

pub(super) const APPLIED_INDEX: &[u8] = b"consistent_index";
pub(super) const APPLIED_TERM: &[u8] = b"term";
pub(super) const CONF_STATE: &[u8] = b"confState";
pub(super) const COMPACT_SCHEDULED: &[u8] = b"scheduledCompactRev";
pub(super) const COMPACT_FINISHED: &[u8] = b"finishedCompactRev";
pub(super) const STORAGE_VERSION_NAME: &[u8] = b"storageVersion";

/// The newest schema that we write. The server reports it as its storage version.
pub(crate) const STORAGE_VERSION: &str = "3.7.0";

/// `leasepb.Lease`.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl_seconds: i64,
    /// The remaining time at the last checkpoint. 0 means the full TTL.
    #[prost(int64, tag = "3")]
    pub(super) remaining_seconds: i64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Downgrade {
    pub(super) enabled: bool,
    pub(super) target_version: String,
}

/// `raftpb.ConfState` in JSON.
#[derive(Debug, Serialize)]
pub(super) struct JsonConfState<'a> {
    pub(super) voters: &'a [u64],
    #[serde(skip_serializing_if = "<[u64]>::is_empty")]
    pub(super) learners: &'a [u64],
    pub(super) auto_leave: bool,
}
