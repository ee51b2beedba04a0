//! The paths of the gateway, and the method that each of them calls.
//!
//! A test compares [`PATHS`] with etcd's API. The message types come from the protobuf descriptors.

use std::collections::HashMap;
use std::sync::LazyLock;

use http::Uri;
use prost_reflect::MessageDescriptor;

use crate::proto;

/// Each path below `/v3/`, with its service and method.
pub(super) const PATHS: &[(&str, &str)] = &[
    ("kv/range", "KV.Range"),
    ("kv/put", "KV.Put"),
    ("kv/deleterange", "KV.DeleteRange"),
    ("kv/txn", "KV.Txn"),
    ("kv/compaction", "KV.Compact"),
    ("watch", "Watch.Watch"),
    ("lease/grant", "Lease.LeaseGrant"),
    ("lease/revoke", "Lease.LeaseRevoke"),
    ("kv/lease/revoke", "Lease.LeaseRevoke"),
    ("lease/keepalive", "Lease.LeaseKeepAlive"),
    ("lease/timetolive", "Lease.LeaseTimeToLive"),
    ("kv/lease/timetolive", "Lease.LeaseTimeToLive"),
    ("lease/leases", "Lease.LeaseLeases"),
    ("kv/lease/leases", "Lease.LeaseLeases"),
    ("cluster/member/add", "Cluster.MemberAdd"),
    ("cluster/member/remove", "Cluster.MemberRemove"),
    ("cluster/member/update", "Cluster.MemberUpdate"),
    ("cluster/member/list", "Cluster.MemberList"),
    ("cluster/member/promote", "Cluster.MemberPromote"),
    ("maintenance/alarm", "Maintenance.Alarm"),
    ("maintenance/status", "Maintenance.Status"),
    ("maintenance/defragment", "Maintenance.Defragment"),
    ("maintenance/hash", "Maintenance.Hash"),
    ("maintenance/hashkv", "Maintenance.HashKV"),
    ("maintenance/snapshot", "Maintenance.Snapshot"),
    ("maintenance/transfer-leadership", "Maintenance.MoveLeader"),
    ("maintenance/downgrade", "Maintenance.Downgrade"),
    ("auth/enable", "Auth.AuthEnable"),
    ("auth/disable", "Auth.AuthDisable"),
    ("auth/status", "Auth.AuthStatus"),
    ("auth/authenticate", "Auth.Authenticate"),
    ("auth/user/add", "Auth.UserAdd"),
    ("auth/user/get", "Auth.UserGet"),
    ("auth/user/list", "Auth.UserList"),
    ("auth/user/delete", "Auth.UserDelete"),
    ("auth/user/changepw", "Auth.UserChangePassword"),
    ("auth/user/grant", "Auth.UserGrantRole"),
    ("auth/user/revoke", "Auth.UserRevokeRole"),
    ("auth/role/add", "Auth.RoleAdd"),
    ("auth/role/get", "Auth.RoleGet"),
    ("auth/role/list", "Auth.RoleList"),
    ("auth/role/delete", "Auth.RoleDelete"),
    ("auth/role/grant", "Auth.RoleGrantPermission"),
    ("auth/role/revoke", "Auth.RoleRevokePermission"),
    ("lock/lock", "Lock.Lock"),
    ("lock/unlock", "Lock.Unlock"),
    ("election/campaign", "Election.Campaign"),
    ("election/proclaim", "Election.Proclaim"),
    ("election/leader", "Election.Leader"),
    ("election/observe", "Election.Observe"),
    ("election/resign", "Election.Resign"),
    ("stele/usage", "Space.Usage"),
    ("stele/children", "Space.Children"),
    ("stele/quota/set", "Space.QuotaSet"),
    ("stele/quota/remove", "Space.QuotaRemove"),
    ("stele/quota/list", "Space.QuotaList"),
];

pub(in crate::http) struct GatewayMethod {
    /// `/package.Service/Method`.
    pub(super) uri: Uri,
    pub(super) input: MessageDescriptor,
    pub(super) output: MessageDescriptor,
    pub(super) is_client_streaming: bool,
    pub(super) is_server_streaming: bool,
}

impl GatewayMethod {
    /// Looks up `Service.Method` in the descriptors.
    pub(in crate::http) fn named(name: &str) -> Option<GatewayMethod> {
        let (service, name) = name.split_once('.')?;
        let service = proto::POOL.services().find(|each| each.name() == service)?;
        let method = service.methods().find(|each| each.name() == name)?;
        Some(GatewayMethod {
            uri: format!("/{}/{name}", service.full_name()).parse().ok()?,
            input: method.input(),
            output: method.output(),
            is_client_streaming: method.is_client_streaming(),
            is_server_streaming: method.is_server_streaming(),
        })
    }
}

static METHODS: LazyLock<HashMap<&'static str, GatewayMethod>> = LazyLock::new(|| {
    let method = |&(path, name)| (path, GatewayMethod::named(name).expect("the method exists"));
    PATHS.iter().map(method).collect()
});

/// Looks up a path without its `/v3/` prefix.
pub(super) fn find(path: &str) -> Option<&'static GatewayMethod> {
    METHODS.get(path)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn paths_are_those_of_etcd() {
        let mut expected = BTreeSet::new();
        for line in include_str!("../../../tests/data/api.tsv").lines() {
            // An RPC's row has its name in column 2, and paths like `POST /v3/kv/put body=*`.
            for rule in line.split("POST /v3/").skip(1) {
                let (path, _) = rule.split_once(" body=*").unwrap();
                expected.insert((path, format!("/{}", line.split('\t').nth(1).unwrap())));
            }
        }
        let found = METHODS
            .iter()
            .filter(|(path, _)| !path.starts_with("stele/"))
            .map(|(path, method)| (*path, method.uri.to_string()));
        assert_eq!(found.collect::<BTreeSet<_>>(), expected);
        assert_eq!(PATHS.len(), METHODS.len());
    }
}
