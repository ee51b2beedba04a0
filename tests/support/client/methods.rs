//! The gRPC method and the response of each type of request.

use prost::Message;
use stele::proto::client::{etcdserverpb as api, v3electionpb, v3lockpb};

/// A request, with its method and the type of its response.
pub trait Rpc: Message + Clone + 'static {
    type Response: Message + Default + 'static;
    const PATH: &'static str;
}

macro_rules! methods {
    ($package:ident: $($request:ident => $response:ident, $path:literal;)*) => {$(
        impl Rpc for $package::$request {
            type Response = $package::$response;
            const PATH: &'static str = $path;
        }
    )*};
}

methods! {
    api:
    RangeRequest => RangeResponse, "/etcdserverpb.KV/Range";
    PutRequest => PutResponse, "/etcdserverpb.KV/Put";
    DeleteRangeRequest => DeleteRangeResponse, "/etcdserverpb.KV/DeleteRange";
    TxnRequest => TxnResponse, "/etcdserverpb.KV/Txn";
    CompactionRequest => CompactionResponse, "/etcdserverpb.KV/Compact";
    WatchRequest => WatchResponse, "/etcdserverpb.Watch/Watch";
    LeaseGrantRequest => LeaseGrantResponse, "/etcdserverpb.Lease/LeaseGrant";
    LeaseRevokeRequest => LeaseRevokeResponse, "/etcdserverpb.Lease/LeaseRevoke";
    LeaseKeepAliveRequest => LeaseKeepAliveResponse, "/etcdserverpb.Lease/LeaseKeepAlive";
    LeaseTimeToLiveRequest => LeaseTimeToLiveResponse, "/etcdserverpb.Lease/LeaseTimeToLive";
    LeaseLeasesRequest => LeaseLeasesResponse, "/etcdserverpb.Lease/LeaseLeases";
    MemberAddRequest => MemberAddResponse, "/etcdserverpb.Cluster/MemberAdd";
    MemberRemoveRequest => MemberRemoveResponse, "/etcdserverpb.Cluster/MemberRemove";
    MemberUpdateRequest => MemberUpdateResponse, "/etcdserverpb.Cluster/MemberUpdate";
    MemberListRequest => MemberListResponse, "/etcdserverpb.Cluster/MemberList";
    MemberPromoteRequest => MemberPromoteResponse, "/etcdserverpb.Cluster/MemberPromote";
    AlarmRequest => AlarmResponse, "/etcdserverpb.Maintenance/Alarm";
    StatusRequest => StatusResponse, "/etcdserverpb.Maintenance/Status";
    DefragmentRequest => DefragmentResponse, "/etcdserverpb.Maintenance/Defragment";
    HashRequest => HashResponse, "/etcdserverpb.Maintenance/Hash";
    HashKvRequest => HashKvResponse, "/etcdserverpb.Maintenance/HashKV";
    SnapshotRequest => SnapshotResponse, "/etcdserverpb.Maintenance/Snapshot";
    MoveLeaderRequest => MoveLeaderResponse, "/etcdserverpb.Maintenance/MoveLeader";
    DowngradeRequest => DowngradeResponse, "/etcdserverpb.Maintenance/Downgrade";
    AuthEnableRequest => AuthEnableResponse, "/etcdserverpb.Auth/AuthEnable";
    AuthDisableRequest => AuthDisableResponse, "/etcdserverpb.Auth/AuthDisable";
    AuthStatusRequest => AuthStatusResponse, "/etcdserverpb.Auth/AuthStatus";
    AuthenticateRequest => AuthenticateResponse, "/etcdserverpb.Auth/Authenticate";
    AuthUserAddRequest => AuthUserAddResponse, "/etcdserverpb.Auth/UserAdd";
    AuthUserGetRequest => AuthUserGetResponse, "/etcdserverpb.Auth/UserGet";
    AuthUserListRequest => AuthUserListResponse, "/etcdserverpb.Auth/UserList";
    AuthUserDeleteRequest => AuthUserDeleteResponse, "/etcdserverpb.Auth/UserDelete";
    AuthUserGrantRoleRequest => AuthUserGrantRoleResponse, "/etcdserverpb.Auth/UserGrantRole";
    AuthRoleAddRequest => AuthRoleAddResponse, "/etcdserverpb.Auth/RoleAdd";
    AuthRoleGetRequest => AuthRoleGetResponse, "/etcdserverpb.Auth/RoleGet";
    AuthRoleListRequest => AuthRoleListResponse, "/etcdserverpb.Auth/RoleList";
    AuthRoleDeleteRequest => AuthRoleDeleteResponse, "/etcdserverpb.Auth/RoleDelete";
    AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse,
        "/etcdserverpb.Auth/RoleGrantPermission";
    AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse,
        "/etcdserverpb.Auth/RoleRevokePermission";
}

methods! {
    v3lockpb:
    LockRequest => LockResponse, "/v3lockpb.Lock/Lock";
    UnlockRequest => UnlockResponse, "/v3lockpb.Lock/Unlock";
}

methods! {
    v3electionpb:
    CampaignRequest => CampaignResponse, "/v3electionpb.Election/Campaign";
}
