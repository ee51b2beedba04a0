//! One file or folder per gRPC service.
//!
//! A method validates its request, authorizes the caller, calls a lower layer and wraps the result.
//! `contenders` is the queue behind both `lock` and `election`. `peer_calls` answers other members.

pub(super) mod auth;
pub(super) mod cluster;
pub(super) mod console;
pub(super) mod contenders;
mod election;
pub(super) mod health;
pub(super) mod kv;
pub(super) mod lease;
mod lock;
pub(super) mod maintenance;
pub(super) mod peer_calls;
pub(super) mod reflection;
pub(super) mod space;
pub(super) mod watch;
