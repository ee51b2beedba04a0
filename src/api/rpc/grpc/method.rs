//! A method's name and counters.
//!
//! A served method's counters are exported from startup, with a zero for each status code, so that
//! Prometheus's `rate()` sees the first call as an increase.

use std::sync::OnceLock;

use prometheus::{Histogram, IntCounter};
use tonic::Code;

use crate::api::rpc::status;
use crate::metrics;

const CODES: usize = 17;

/// These methods change nothing before their last wait for consensus.
const ONE_STEP_METHODS: [&str; 7] = [
    "Range",
    "Put",
    "DeleteRange",
    "Txn",
    "LeaseGrant",
    "LeaseRevoke",
    "Authenticate",
];

/// A member in quarantine serves these services and methods, and no others. They return nothing of
/// its keys. Operators need them to see and replace the member, and leases must not end with it.
const SERVED_IN_QUARANTINE: [&str; 18] = [
    "etcdserverpb.Cluster",
    "Check",
    "List",
    "ServerReflectionInfo",
    "Alarm",
    "Status",
    "Defragment",
    "Hash",
    "HashKV",
    "MoveLeader",
    "Downgrade",
    "AuthStatus",
    "Authenticate",
    "LeaseKeepAlive",
    "Capacity",
    "Session",
    "Health",
    "SlowCalls",
];

/// Whether a method streams its requests or responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::api::rpc) enum Cardinality {
    Unary,
    ServerStream,
    BidiStream,
}

pub(in crate::api::rpc) struct Method {
    /// `/package.Service/Method`.
    pub(in crate::api::rpc) path: &'static str,
    pub(in crate::api::rpc) cardinality: Cardinality,
    pub(super) service: &'static str,
    /// Whether the response may depend on a later call, such as an unlock.
    pub(super) waits_for_other_calls: bool,
    /// Whether a call may be sent to another member while it waits for consensus.
    pub(super) may_detour: bool,
    pub(super) is_served_in_quarantine: bool,
    labels: [&'static str; 3],
    counters: OnceLock<MethodCounters>,
    seconds: OnceLock<Histogram>,
}

pub(in crate::api::rpc) struct MethodCounters {
    pub(super) started: IntCounter,
    pub(super) handled: [IntCounter; CODES],
    pub(super) received: IntCounter,
    pub(super) sent: IntCounter,
}

impl Method {
    pub(in crate::api::rpc) fn new(path: &'static str, cardinality: Cardinality) -> Method {
        let (service, name) = path[1..].split_once('/').expect("a path has two parts");
        let kind = match cardinality {
            Cardinality::Unary => "unary",
            Cardinality::ServerStream => "server_stream",
            Cardinality::BidiStream => "bidi_stream",
        };
        let labels = [kind, service, name];
        Method {
            path,
            cardinality,
            service,
            waits_for_other_calls: ["Lock", "Campaign"].contains(&name),
            may_detour: service.starts_with("etcdserverpb.") && ONE_STEP_METHODS.contains(&name),
            is_served_in_quarantine: SERVED_IN_QUARANTINE.contains(&service)
                || SERVED_IN_QUARANTINE.contains(&name),
            labels,
            counters: OnceLock::new(),
            seconds: OnceLock::new(),
        }
    }

    /// The counters are exported from the first call of this function on.
    pub(in crate::api::rpc) fn counters(&self) -> &MethodCounters {
        let labels @ [kind, service, name] = self.labels;
        self.counters.get_or_init(|| MethodCounters {
            started: metrics::GRPC_SERVER_STARTED_TOTAL.with_label_values(&labels),
            handled: std::array::from_fn(|code| {
                let code = &status::code_name(Code::from_i32(code as i32));
                metrics::GRPC_SERVER_HANDLED_TOTAL.with_label_values(&[kind, service, name, code])
            }),
            received: metrics::GRPC_SERVER_MSG_RECEIVED_TOTAL.with_label_values(&labels),
            sent: metrics::GRPC_SERVER_MSG_SENT_TOTAL.with_label_values(&labels),
        })
    }

    /// The histogram of durations, which exists only with `--metrics extensive`.
    pub(in crate::api::rpc) fn seconds(&self) -> Option<&Histogram> {
        let register = || metrics::GRPC_SERVER_HANDLING_SECONDS.with_label_values(&self.labels);
        metrics::is_extensive().then(|| self.seconds.get_or_init(register))
    }

    pub(super) fn is_unary(&self) -> bool {
        self.cardinality == Cardinality::Unary
    }

    /// Learners serve the same methods as in etcd (CLU-11), plus reflection. `Range` itself refuses
    /// linearizable reads on a learner.
    pub(super) fn is_served_by_learners(&self) -> bool {
        let [_, _, name] = self.labels;
        ["Range", "Status", "Snapshot", "ServerReflectionInfo"].contains(&name)
    }
}
