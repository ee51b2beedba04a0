//! Functions of earlier releases in `api::rpc`, which includes this file.

use std::sync::Arc;

use crate::api::rpc::faults::FaultPlan;
use crate::api::rpc::{
    FaultSettings, GrpcServices, Handles, LocalPeerCalls, ServiceOptions, build_services,
};

/// Builds the services for clients and for peers. Must be called on the runtime.
pub fn services(handles: Handles) -> (GrpcServices, Arc<LocalPeerCalls>) {
    services_within(handles, None)
}

/// Like [`services()`], for a member that may have a memory limit.
pub fn services_within(
    handles: Handles,
    memory_bytes: Option<usize>,
) -> (GrpcServices, Arc<LocalPeerCalls>) {
    services_with(handles, memory_bytes, None)
}

/// Like [`services_within`], for a member that may inject faults.
pub fn services_with(
    handles: Handles,
    memory_bytes: Option<usize>,
    faults: Option<FaultSettings>,
) -> (GrpcServices, Arc<LocalPeerCalls>) {
    let options = ServiceOptions {
        memory_bytes,
        faults: faults.zip(Some(FaultPlan::default())),
        archive_age: None,
        has_eager_progress: true,
        reports_health: false,
        stopping: handles.shutdown.clone(),
    };
    build_services(handles, options)
}
