//! The messages in etcd's log and snapshot files, with the fields that an import needs.

use bytes::Bytes;
use prost::{Message, Oneof};

use crate::machine::command::{Header, LeaseCheckpoints};
use crate::proto::etcdserverpb as api;

/// `etcdserverpb.InternalRaftRequest`.
#[derive(Message)]
pub(super) struct RaftRequest {
    #[prost(message, optional, tag = "100")]
    pub(super) header: Option<Header>,
    #[prost(
        oneof = "EtcdRequest",
        tags = "3, 4, 5, 6, 7, 8, 9, 10, 11, 1000, 1011, 1012, 1013, 1100, 1101, 1102, 1103, \
                1104, 1105, 1106, 1107, 1200, 1201, 1202, 1203, 1204, 1300, 1301, 1302, 9900"
    )]
    pub(super) request: Option<EtcdRequest>,
}

#[derive(Oneof)]
pub(super) enum EtcdRequest {
    #[prost(message, tag = "3")]
    Range(()),
    #[prost(message, tag = "4")]
    Put(api::PutRequest),
    #[prost(message, tag = "5")]
    DeleteRange(api::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(api::TxnRequest),
    #[prost(message, tag = "7")]
    Compaction(api::CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(api::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(api::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(api::AlarmRequest),
    #[prost(message, tag = "11")]
    LeaseCheckpoint(LeaseCheckpoints),
    #[prost(message, tag = "1000")]
    AuthEnable(api::AuthEnableRequest),
    #[prost(message, tag = "1011")]
    AuthDisable(api::AuthDisableRequest),
    #[prost(message, tag = "1012")]
    Authenticate(()),
    #[prost(message, tag = "1013")]
    AuthStatus(()),
    #[prost(message, tag = "1100")]
    UserAdd(api::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(api::AuthUserDeleteRequest),
    #[prost(message, tag = "1102")]
    UserGet(()),
    #[prost(message, tag = "1103")]
    UserChangePassword(api::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(api::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(api::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1106")]
    UserList(()),
    #[prost(message, tag = "1107")]
    RoleList(()),
    #[prost(message, tag = "1200")]
    RoleAdd(api::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(api::AuthRoleDeleteRequest),
    #[prost(message, tag = "1202")]
    RoleGet(()),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(api::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(api::AuthRoleRevokePermissionRequest),
    #[prost(message, tag = "1300")]
    ClusterVersion(()),
    #[prost(message, tag = "1301")]
    MemberAttributes(MemberAttributes),
    #[prost(message, tag = "1302")]
    Downgrade(DowngradeInfo),
    #[prost(message, tag = "9900")]
    DowngradeTest(()),
}

/// `etcdserverpb.Request` of the v2 API. etcd 3.4 and 3.5 write it directly to the raft log, with
/// no wrapper message. Decoding a [`RaftRequest`] as this type succeeds and gives an empty method.
#[derive(Message)]
pub(super) struct Outline {
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) v2_method: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) v2_path: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) v2_value: Bytes,
    #[prost(bytes = "bytes", tag = "1301")]
    pub(super) member_attributes: Bytes,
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

/// `raftpb.ConfChange`. raft-rs has the same field numbers, but different values for the type enum.
#[derive(Message)]
pub(super) struct ConfChange {
    #[prost(int32, tag = "2")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(super) member_id: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) context: Bytes,
}

/// `snappb.Snapshot`.
#[derive(Message)]
pub(super) struct SnapFile {
    #[prost(uint32, tag = "1")]
    pub(super) checksum: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) snapshot: Bytes,
}

/// `raftpb.Snapshot`.
#[derive(Message)]
pub(super) struct RaftSnapshot {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) store: Bytes,
    #[prost(message, required, tag = "2")]
    pub(super) metadata: SnapshotMetadata,
}

/// `raftpb.SnapshotMetadata`.
#[derive(Message)]
pub(super) struct SnapshotMetadata {
    #[prost(message, required, tag = "1")]
    pub(super) conf_state: ConfState,
}

/// `raftpb.ConfState`.
#[derive(Message)]
pub(super) struct ConfState {
    #[prost(uint64, repeated, tag = "2")]
    pub(super) learners: Vec<u64>,
}
