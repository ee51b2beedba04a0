//! One file or folder per gRPC service.
//!
//! A method validates its request, authorizes the caller, calls a lower layer and wraps the result.
//! `contenders` is the queue behind both `lock` and `election`. `peer_calls` answers other members.
//! `local_undo` puts keys back to an earlier state. `withdrawal` ends the work of a cancelled call.
//!
//! The client port uses none of tonic's generated server traits. The table in
//! `src/proto/methods.rs` names each method's function, and `src/api/rpc/api.rs` dispatches the calls.

mod auth;
mod cluster;
mod console;
mod contenders;
mod contention;
mod election;
mod health;
mod kv;
mod lease;
mod local_undo;
mod lock;
mod maintenance;
mod peer_calls;
mod reflection;
mod space;
mod watch;
mod withdrawal;

pub(super) use auth::AuthService;
pub(super) use cluster::ClusterService;
pub(super) use console::ConsoleService;
pub(super) use contenders::{Contenders, outer as contender_error};
pub(super) use contention::{ContentionRecorder, ContentionService};
pub(super) use health::HealthService;
pub(super) use kv::{KvService, WriteSource};
pub(super) use lease::LeaseService;
pub(super) use lease::ids::LeaseIds;
pub use lease::keep_alive::renew_in_order;
pub use lease::renewal::renew_as_leader;
pub(super) use lease::requests::KeepAliveService;
#[cfg(test)]
pub(super) use lease::time::APPLY_PATIENCE;
pub(super) use lease::time::LeaseTimes;
pub(super) use local_undo::LocalUndo;
pub(super) use maintenance::MaintenanceService;
pub(super) use maintenance::hashing::Hashing;
pub(super) use maintenance::snapshot::Snapshots;
pub(crate) use peer_calls::LocalPeerCalls;
pub(super) use reflection::ReflectionService;
pub(super) use space::SpaceService;
pub(super) use watch::{EventBudgets, WatchService};
