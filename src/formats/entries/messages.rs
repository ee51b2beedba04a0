//! The messages in etcd's log that are not part of its public API.

use bytes::Bytes;
use prost::Message;
use serde::{Deserialize, Serialize};

use crate::proto::JsonMember;

/// The field numbers of `etcdserverpb.InternalRaftRequest`.
pub(super) mod field {
    /// The `Method` field of a [`V2Request`](super::V2Request). It identifies an entry as a v2
    /// request.
    pub(in crate::formats::entries) const V2_METHOD: u32 = 2;
    pub(in crate::formats::entries) const PUT: u32 = 4;
    pub(in crate::formats::entries) const DELETE_RANGE: u32 = 5;
    pub(in crate::formats::entries) const TXN: u32 = 6;
    pub(in crate::formats::entries) const COMPACTION: u32 = 7;
    pub(in crate::formats::entries) const LEASE_GRANT: u32 = 8;
    pub(in crate::formats::entries) const LEASE_REVOKE: u32 = 9;
    pub(in crate::formats::entries) const ALARM: u32 = 10;
    pub(in crate::formats::entries) const LEASE_CHECKPOINT: u32 = 11;
    pub(in crate::formats::entries) const HEADER: u32 = 100;
    pub(in crate::formats::entries) const AUTH_ENABLE: u32 = 1000;
    pub(in crate::formats::entries) const AUTH_DISABLE: u32 = 1011;
    pub(in crate::formats::entries) const AUTHENTICATE: u32 = 1012;
    pub(in crate::formats::entries) const AUTH_STATUS: u32 = 1013;
    pub(in crate::formats::entries) const USER_ADD: u32 = 1100;
    pub(in crate::formats::entries) const USER_DELETE: u32 = 1101;
    pub(in crate::formats::entries) const USER_CHANGE_PASSWORD: u32 = 1103;
    pub(in crate::formats::entries) const USER_GRANT_ROLE: u32 = 1104;
    pub(in crate::formats::entries) const USER_REVOKE_ROLE: u32 = 1105;
    pub(in crate::formats::entries) const ROLE_ADD: u32 = 1200;
    pub(in crate::formats::entries) const ROLE_DELETE: u32 = 1201;
    pub(in crate::formats::entries) const ROLE_GRANT_PERMISSION: u32 = 1203;
    pub(in crate::formats::entries) const ROLE_REVOKE_PERMISSION: u32 = 1204;
    pub(in crate::formats::entries) const CLUSTER_VERSION: u32 = 1300;
    pub(in crate::formats::entries) const MEMBER_ATTRIBUTES: u32 = 1301;
    pub(in crate::formats::entries) const DOWNGRADE: u32 = 1302;
    /// The requests that change nothing: a range, the auth reads, and a request for etcd's tests.
    pub(in crate::formats::entries) const READS: [u32; 7] =
        [3, AUTH_STATUS, 1102, 1106, 1107, 1202, 9900];
    /// stele's extension, a `stele.Command`. etcd's highest field number is 9900.
    pub(in crate::formats::entries) const EXTENSION: u32 = 30_000;
}

/// `etcdserverpb.Request` of the v2 API. etcd 3.4 and 3.5 write it directly to the raft log, with
/// no wrapper message.
#[derive(Message)]
pub(super) struct V2Request {
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) value: Bytes,
}

/// `etcdserverpb.InternalAuthenticateRequest`.
#[derive(Message)]
pub(super) struct InternalLogin {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    /// Empty if the member issues signed tokens.
    #[prost(string, tag = "3")]
    pub(super) simple_token: String,
}

/// `membershippb.ClusterVersionSetRequest`.
#[derive(Message)]
pub(super) struct ClusterVersionSet {
    #[prost(string, tag = "1")]
    pub(super) version: String,
}

/// `membershippb.ClusterMemberAttrSetRequest`.
#[derive(Message)]
pub(super) struct MemberAttributes {
    #[prost(uint64, tag = "1")]
    pub(super) member_id: u64,
    #[prost(message, required, tag = "2")]
    pub(super) attributes: Attributes,
}

/// `membershippb.Attributes`.
#[derive(Message)]
pub(super) struct Attributes {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, repeated, tag = "2")]
    pub(super) client_urls: Vec<String>,
}

/// `membershippb.DowngradeInfoSetRequest`.
#[derive(Message)]
pub(super) struct DowngradeInfo {
    #[prost(bool, tag = "1")]
    pub(super) is_enabled: bool,
    #[prost(string, tag = "2")]
    pub(super) version: String,
}

/// `raftpb.ConfChange`. raft-rs has the same field numbers, but other values for `kind`.
#[derive(Message)]
pub(super) struct ConfChange {
    #[prost(uint64, tag = "1")]
    pub(super) proposal_id: u64,
    /// `required` makes prost encode this field even if it is zero, as etcd does.
    #[prost(int32, required, tag = "2")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(super) member_id: u64,
    /// A [`ChangeContext`] in JSON, or nothing for a removal.
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) context: Bytes,
}

/// etcd's values of [`ConfChange::kind`].
impl ConfChange {
    /// Also promotes a learner.
    pub(super) const ADD_VOTER: i32 = 0;
    pub(super) const REMOVE: i32 = 1;
    pub(super) const UPDATE: i32 = 2;
    pub(super) const ADD_LEARNER: i32 = 3;
}

/// `membership.ConfigChangeContext`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ChangeContext {
    #[serde(flatten)]
    pub(super) member: JsonMember,
    pub(super) is_promote: bool,
    /// The proposer's `--max-learners`, if it runs stele. etcd ignores this field and uses its own
    /// `--max-learners`.
    pub(super) stele_max_learners: Option<u32>,
}
