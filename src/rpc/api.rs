//! The table of all methods: their permissions, and the functions that answer them.
//!
//! Only methods in the table can be called; a test compares it with the protobuf descriptors. Every
//! request reaches its function through [`Api::run`].

use std::sync::{Arc, LazyLock};

use prost::{Message, Name};
use tonic::Result;

use super::audit::Auditor;
use super::auth::AuthService;
use super::authorizer::{Authorizer, Right};
use super::caller::{Call, Caller};
use super::cluster::ClusterService;
use super::console::ConsoleService;
use super::contenders::Contenders;
use super::grpc::{BoxFuture, CallReply, Cardinality, IntoReply, Leadership, Method, RawMessage};
use super::health::HealthService;
use super::kv::KvService;
use super::lease::LeaseService;
use super::maintenance::MaintenanceService;
use super::reflection::ReflectionService;
use super::space::SpaceService;
use super::watch::WatchService;
use crate::consensus::Consensus;
use crate::traces::Tracer;

pub(super) type RunMethod = fn(Arc<Api>, Caller, RawMessage) -> BoxFuture<Result<CallReply>>;

macro_rules! methods {
    ($($service:literal $field:ident {
        $($cardinality:ident $name:literal $right:ident => $function:ident;)*
    })*) => {
        pub(super) static METHODS: LazyLock<Vec<(Method, RunMethod)>> = LazyLock::new(|| vec![$($(
            (
                Method::new(concat!("/", $service, "/", $name), Cardinality::$cardinality),
                |api, caller, request| Box::pin(async move {
                    api.run(Right::$right, caller, request, |call| api.$field.$function(call)).await
                }),
            ),
        )*)*]);
    };
}

methods! {
    "etcdserverpb.KV" kv {
        Unary "Range" Keys => range;
        ServerStream "RangeStream" Keys => range_stream;
        Unary "Put" Keys => put;
        Unary "DeleteRange" Keys => delete_range;
        Unary "Txn" Keys => txn;
        Unary "Compact" Root => compact;
    }
    "etcdserverpb.Watch" watch {
        BidiStream "Watch" Keys => watch;
    }
    "etcdserverpb.Lease" lease {
        Unary "LeaseGrant" InMethod => lease_grant; // any user, after the quota check
        Unary "LeaseRevoke" User => lease_revoke; // and access to the attached keys
        BidiStream "LeaseKeepAlive" Keys => lease_keep_alive;
        Unary "LeaseTimeToLive" User => lease_time_to_live; // and access to any keys it returns
        Unary "LeaseLeases" User => lease_leases; // and access to the attached keys
    }
    "etcdserverpb.Cluster" cluster {
        Unary "MemberAdd" InMethod => member_add; // root, after the URLs are validated
        Unary "MemberRemove" Root => member_remove;
        Unary "MemberUpdate" Root => member_update;
        Unary "MemberList" InMethod => member_list; // any user, after the read barrier
        Unary "MemberPromote" Root => member_promote;
    }
    "etcdserverpb.Maintenance" maintenance {
        Unary "Alarm" InMethod => alarm; // any user to list, root to change
        Unary "Status" User => status;
        Unary "Defragment" Root => defragment;
        Unary "Hash" Root => hash;
        Unary "HashKV" Root => hash_kv;
        ServerStream "Snapshot" Root => snapshot;
        Unary "MoveLeader" Root => move_leader;
        Unary "Downgrade" Root => downgrade;
    }
    "etcdserverpb.Auth" auth {
        Unary "AuthEnable" RootAtApply => auth_enable;
        Unary "AuthDisable" RootAtApply => auth_disable;
        Unary "AuthStatus" Anybody => auth_status;
        Unary "Authenticate" Anybody => authenticate;
        Unary "UserAdd" RootAtApply => user_add;
        Unary "UserGet" InMethod => user_get; // root, or that user
        Unary "UserList" InMethod => user_list; // root, after the barrier
        Unary "UserDelete" RootAtApply => user_delete;
        Unary "UserChangePassword" RootAtApply => user_change_password;
        Unary "UserGrantRole" RootAtApply => user_grant_role;
        Unary "UserRevokeRole" RootAtApply => user_revoke_role;
        Unary "RoleAdd" RootAtApply => role_add;
        Unary "RoleGet" InMethod => role_get; // root, or a user with that role
        Unary "RoleList" InMethod => role_list; // root, after the barrier
        Unary "RoleDelete" RootAtApply => role_delete;
        Unary "RoleGrantPermission" RootAtApply => role_grant_permission;
        Unary "RoleRevokePermission" RootAtApply => role_revoke_permission;
    }
    "v3lockpb.Lock" contenders {
        Unary "Lock" Keys => lock;
        Unary "Unlock" Keys => unlock;
    }
    "v3electionpb.Election" contenders {
        Unary "Campaign" Keys => campaign;
        Unary "Proclaim" Keys => proclaim;
        Unary "Leader" Keys => leader;
        ServerStream "Observe" Keys => observe;
        Unary "Resign" Keys => resign;
    }
    "stele.space.Space" space {
        Unary "Usage" Keys => usage;
        Unary "Children" Keys => children;
        Unary "QuotaSet" RootAtApply => quota_set;
        Unary "QuotaRemove" RootAtApply => quota_remove;
        Unary "QuotaList" InMethod => quota_list; // any user; lists only readable prefixes
    }
    "stele.console.Console" console {
        Unary "Session" Console => session;
        Unary "Search" Console => search;
        Unary "Versions" Console => versions;
        Unary "Differences" Console => differences;
        Unary "Restore" Console => restore;
        Unary "Health" Console => health;
        Unary "Leases" Console => leases;
        Unary "Locks" Console => locks;
        Unary "SlowCalls" Console => slow_calls;
    }
    "grpc.health.v1.Health" health {
        Unary "Check" Anybody => check;
        Unary "List" Anybody => list;
        ServerStream "Watch" Anybody => watch;
    }
    "grpc.reflection.v1.ServerReflection" reflection {
        BidiStream "ServerReflectionInfo" Anybody => info;
    }
    "grpc.reflection.v1alpha.ServerReflection" alpha_reflection {
        BidiStream "ServerReflectionInfo" Anybody => info;
    }
}

/// The services of one member, and the state that all calls share.
// The alignment keeps the fields off the cache line that holds the `Arc`'s reference count.
#[repr(align(128))]
pub(super) struct Api {
    pub(super) kv: Arc<KvService>,
    pub(super) watch: Arc<WatchService>,
    pub(super) lease: Arc<LeaseService>,
    pub(super) cluster: Arc<ClusterService>,
    pub(super) maintenance: MaintenanceService,
    pub(super) auth: AuthService,
    pub(super) contenders: Arc<Contenders>,
    pub(super) space: SpaceService,
    pub(super) console: ConsoleService,
    pub(super) health: HealthService,
    pub(super) reflection: ReflectionService,
    pub(super) alpha_reflection: ReflectionService,

    pub(super) consensus: Consensus,
    pub(super) leadership: Leadership,
    pub(super) authorizer: Arc<Authorizer>,
    pub(super) auditor: Option<Auditor>,
    pub(super) tracer: Option<Tracer>,
    pub(super) max_message_bytes: usize,
}

impl Api {
    /// Decodes a request, checks the permission, calls `function`, and writes the audit line. A
    /// bidirectional method gets a placeholder request, and must read and audit its stream itself.
    async fn run<In, Out, Running>(
        &self,
        right: Right,
        caller: Caller,
        request: RawMessage,
        function: impl FnOnce(Call<In>) -> Running,
    ) -> Result<CallReply>
    where
        In: Message + Name + Default + 'static,
        Out: IntoReply,
        Running: Future<Output = Result<Out>>,
    {
        let method = request.method();
        let message: In = request.decode().await?;
        let auditor = self
            .auditor
            .as_ref()
            .filter(|_| method.cardinality != Cardinality::BidiStream);
        let entry = auditor.and_then(|auditor| auditor.begin(method.path, &caller, &message));
        let outcome = match self.authorizer.require(right, &caller).await {
            Ok(()) => function(Call { caller, message }).await,
            Err(refusal) => Err(refusal.into()),
        };
        if let Some(entry) = entry {
            entry.finish(outcome.as_ref().map(Out::message));
        }
        outcome?.into_reply()
    }
}
