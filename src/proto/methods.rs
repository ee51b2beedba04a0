//! The table of all methods of the client port. A method without a row cannot be called, and a row
//! without all columns does not compile. A test compares the table with the protobuf descriptors.
//!
//! | column | meaning | read by |
//! |---|---|---|
//! | `Unary "Put" => put` | the method, and the function that answers it | `api/rpc/api.rs` |
//! | `Keys` | the permission that a caller needs, a `Right` | `api/rpc/api.rs` |
//! | `audit Write` | the `AuditClass`, or `Never` for a method that exposes no stored data | `api/rpc/access/audit.rs` |
//! | `console Never` | the lowest `ConsoleMode` in which the console may call it, or `Never` | `api/web/console/calls.rs` |
//! | `["kv/put"]` | its paths below `/v3/` | `api/web/gateway/methods.rs` |
//!
//! The table is a macro, because its columns name items of `rpc` and of `web`, and neither module
//! may import the other's.

/// Calls the macro `$reader` with one tuple for each method: `{service, name, cardinality, field of
/// the service, function, right, audit class, console mode, [paths]}`.
macro_rules! with_methods {
    (@rows $reader:ident $($service:literal $field:ident {$(
        $cardinality:ident $name:literal => $function:ident:
            $right:ident, audit $audit:ident, console $console:ident, $paths:tt;
    )*})*) => {
        $reader! {$($(
            {$service, $name, $cardinality, $field, $function, $right, $audit, $console, $paths}
        )*)*}
    };
    ($reader:ident) => {
        $crate::proto::with_methods! { @rows $reader
            "etcdserverpb.KV" kv {
                Unary "Range" => range: Keys, audit Read, console Read, ["kv/range"];
                ServerStream "RangeStream" => range_stream: Keys, audit Read, console Never, [];
                Unary "Put" => put: Keys, audit Write, console Never, ["kv/put"];
                Unary "DeleteRange" => delete_range: Keys, audit Write, console Never, ["kv/deleterange"];
                Unary "Txn" => txn: Keys, audit Write, console Write, ["kv/txn"];
                Unary "Compact" => compact: Root, audit Write, console Never, ["kv/compaction"];
            }
            "etcdserverpb.Watch" watch {
                BidiStream "Watch" => watch: Keys, audit Read, console Read, ["watch"];
            }
            "etcdserverpb.Lease" lease {
                // Any user, after the quota check.
                Unary "LeaseGrant" => lease_grant: InMethod, audit Write, console Never, ["lease/grant"];
                // And access to the attached keys.
                Unary "LeaseRevoke" => lease_revoke: User, audit Write, console Never, ["lease/revoke", "kv/lease/revoke"];
                // And access to any keys it returns.
                Unary "LeaseTimeToLive" => lease_time_to_live: User, audit Read, console Read, ["lease/timetolive", "kv/lease/timetolive"];
                // And access to the attached keys.
                Unary "LeaseLeases" => lease_leases: User, audit Read, console Never, ["lease/leases", "kv/lease/leases"];
            }
            "etcdserverpb.Lease" keep_alive {
                BidiStream "LeaseKeepAlive" => lease_keep_alive: Keys, audit Write, console Never, ["lease/keepalive"];
            }
            "etcdserverpb.Cluster" cluster {
                // Root, after the URLs are validated.
                Unary "MemberAdd" => member_add: InMethod, audit Admin, console Never, ["cluster/member/add"];
                Unary "MemberRemove" => member_remove: Root, audit Admin, console Never, ["cluster/member/remove"];
                Unary "MemberUpdate" => member_update: Root, audit Admin, console Never, ["cluster/member/update"];
                // Any user, after the read barrier.
                Unary "MemberList" => member_list: InMethod, audit Read, console Never, ["cluster/member/list"];
                Unary "MemberPromote" => member_promote: Root, audit Admin, console Never, ["cluster/member/promote"];
            }
            "etcdserverpb.Maintenance" maintenance {
                // Any user to list, root to change.
                Unary "Alarm" => alarm: InMethod, audit Admin, console Never, ["maintenance/alarm"];
                Unary "Status" => status: User, audit Read, console Read, ["maintenance/status"];
                Unary "Defragment" => defragment: Root, audit Admin, console Never, ["maintenance/defragment"];
                Unary "Hash" => hash: Root, audit Read, console Never, ["maintenance/hash"];
                Unary "HashKV" => hash_kv: Root, audit Read, console Never, ["maintenance/hashkv"];
                // Audited as admin and not as a read, because it exports the whole database.
                ServerStream "Snapshot" => snapshot: Root, audit Admin, console Read, ["maintenance/snapshot"];
                Unary "MoveLeader" => move_leader: Root, audit Admin, console Never, ["maintenance/transfer-leadership"];
                Unary "Downgrade" => downgrade: Root, audit Admin, console Never, ["maintenance/downgrade"];
            }
            "etcdserverpb.Auth" auth {
                Unary "AuthEnable" => auth_enable: RootAtApply, audit Auth, console Never, ["auth/enable"];
                Unary "AuthDisable" => auth_disable: RootAtApply, audit Auth, console Never, ["auth/disable"];
                Unary "AuthStatus" => auth_status: Anybody, audit Auth, console Never, ["auth/status"];
                Unary "Authenticate" => authenticate: Anybody, audit Auth, console Read, ["auth/authenticate"];
                Unary "UserAdd" => user_add: RootAtApply, audit Auth, console Never, ["auth/user/add"];
                // Root, or that user.
                Unary "UserGet" => user_get: InMethod, audit Auth, console Read, ["auth/user/get"];
                // Root, after the barrier.
                Unary "UserList" => user_list: InMethod, audit Auth, console Read, ["auth/user/list"];
                Unary "UserDelete" => user_delete: RootAtApply, audit Auth, console Never, ["auth/user/delete"];
                Unary "UserChangePassword" => user_change_password: RootAtApply, audit Auth, console Never, ["auth/user/changepw"];
                Unary "UserGrantRole" => user_grant_role: RootAtApply, audit Auth, console Never, ["auth/user/grant"];
                Unary "UserRevokeRole" => user_revoke_role: RootAtApply, audit Auth, console Never, ["auth/user/revoke"];
                Unary "RoleAdd" => role_add: RootAtApply, audit Auth, console Never, ["auth/role/add"];
                // Root, or a user with that role.
                Unary "RoleGet" => role_get: InMethod, audit Auth, console Read, ["auth/role/get"];
                // Root, after the barrier.
                Unary "RoleList" => role_list: InMethod, audit Auth, console Read, ["auth/role/list"];
                Unary "RoleDelete" => role_delete: RootAtApply, audit Auth, console Never, ["auth/role/delete"];
                Unary "RoleGrantPermission" => role_grant_permission: RootAtApply, audit Auth, console Never, ["auth/role/grant"];
                Unary "RoleRevokePermission" => role_revoke_permission: RootAtApply, audit Auth, console Never, ["auth/role/revoke"];
            }
            "v3lockpb.Lock" contenders {
                Unary "Lock" => lock: Keys, audit Write, console Never, ["lock/lock"];
                Unary "Unlock" => unlock: Keys, audit Write, console Never, ["lock/unlock"];
            }
            "v3electionpb.Election" contenders {
                Unary "Campaign" => campaign: Keys, audit Write, console Never, ["election/campaign"];
                Unary "Proclaim" => proclaim: Keys, audit Write, console Never, ["election/proclaim"];
                Unary "Leader" => leader: Keys, audit Read, console Never, ["election/leader"];
                ServerStream "Observe" => observe: Keys, audit Read, console Never, ["election/observe"];
                Unary "Resign" => resign: Keys, audit Write, console Never, ["election/resign"];
            }
            "stele.space.Space" space {
                Unary "Usage" => usage: Keys, audit Read, console Read, ["stele/usage"];
                Unary "Children" => children: Keys, audit Read, console Read, ["stele/children"];
                Unary "QuotaSet" => quota_set: RootAtApply, audit Admin, console Never, ["stele/quota/set"];
                Unary "QuotaRemove" => quota_remove: RootAtApply, audit Admin, console Never, ["stele/quota/remove"];
                // Any user; lists only readable prefixes.
                Unary "QuotaList" => quota_list: InMethod, audit Read, console Read, ["stele/quota/list"];
                Unary "Capacity" => capacity: User, audit Read, console Read, ["stele/capacity"];
                Unary "WriteRateSet" => write_rate_set: RootAtApply, audit Admin, console Never, ["stele/write-rate/set"];
                Unary "WriteRateRemove" => write_rate_remove: RootAtApply, audit Admin, console Never, ["stele/write-rate/remove"];
                // Any user; lists only readable prefixes.
                Unary "WriteRateList" => write_rate_list: InMethod, audit Read, console Read, ["stele/write-rate/list"];
            }
            "stele.contention.Contention" contention {
                // Both list only readable keys.
                Unary "HotKeys" => hot_keys: User, audit Read, console Read, ["stele/hot"];
                Unary "Conflicts" => conflicts: User, audit Read, console Read, ["stele/conflicts"];
            }
            "stele.console.Console" console {
                Unary "Session" => session: Console, audit Read, console Read, [];
                Unary "Search" => search: Console, audit Read, console Read, [];
                Unary "Versions" => versions: Console, audit Read, console Read, [];
                Unary "Changes" => changes: Console, audit Read, console Read, [];
                Unary "Fields" => fields: Console, audit Read, console Read, [];
                Unary "Differences" => differences: Console, audit Read, console Read, [];
                Unary "Restore" => restore: Console, audit Write, console Write, [];
                Unary "Health" => health: Console, audit Read, console Read, [];
                Unary "Leases" => leases: Console, audit Read, console Read, [];
                Unary "Locks" => locks: Console, audit Read, console Read, [];
                Unary "SlowCalls" => slow_calls: Console, audit Read, console Read, [];
            }
            // Root only. A server without `--stele-faults` says first that it lacks the service.
            "stele.faults.Faults" faults {
                Unary "AddRule" => add_rule: InMethod, audit Admin, console Never, ["stele/fault/add"];
                Unary "ListRules" => list_rules: InMethod, audit Read, console Read, ["stele/fault/list"];
                Unary "ClearRules" => clear_rules: InMethod, audit Admin, console Never, ["stele/fault/clear"];
                Unary "Mark" => mark: InMethod, audit Admin, console Never, ["stele/mark"];
                Unary "Reset" => reset: InMethod, audit Admin, console Never, ["stele/reset"];
            }
            "grpc.health.v1.Health" health {
                Unary "Check" => check: Anybody, audit Never, console Never, [];
                Unary "List" => list: Anybody, audit Never, console Never, [];
                ServerStream "Watch" => watch: Anybody, audit Never, console Never, [];
            }
            "grpc.reflection.v1.ServerReflection" reflection {
                BidiStream "ServerReflectionInfo" => info: Anybody, audit Never, console Never, [];
            }
            "grpc.reflection.v1alpha.ServerReflection" alpha_reflection {
                BidiStream "ServerReflectionInfo" => info: Anybody, audit Never, console Never, [];
            }
        }
    };
}

pub(crate) use with_methods;
