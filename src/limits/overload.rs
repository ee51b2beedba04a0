//! The one way to refuse a call with "too many requests".
//!
//! Clients match etcd's text, so the error cannot name its reason. [`refuse`] therefore counts and
//! logs the reason, and docs/operate/troubleshooting.md has the remedy for each.

use std::time::Instant;

use super::log_limit::{LogLimit, MAX_REASONS};
use crate::metrics;

static WARNINGS: LogLimit<60> = LogLimit::new();
const _: () = assert!(
    Overload::ALL.len() <= MAX_REASONS,
    "no reason hides another"
);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Overload {
    WriteRate,
    DiskSpace,
    PendingWrites,
    PendingReads,
    ResponseMemory,
    ReplyMemory,
    LongReads,
    Passwords,
    RaftQueue,
    Threads,
}

/// A refusal that has been reported. Each layer converts it to its own error.
#[must_use]
pub(crate) struct Overloaded(());

/// Further fields of the warning.
#[derive(Default)]
pub(crate) struct OverloadDetails {
    pub(crate) prefix: Option<String>,
    pub(crate) bytes_per_second: Option<i64>,
    pub(crate) error: Option<String>,
}

pub(crate) fn refuse(overload: Overload) -> Overloaded {
    refuse_with(overload, OverloadDetails::default())
}

pub(crate) fn refuse_with(overload: Overload, details: OverloadDetails) -> Overloaded {
    let (reason, call, cause) = overload.describe();
    metrics::STELE_TOO_MANY_REQUESTS_TOTAL
        .with_label_values(&[reason])
        .inc();

    if let Some(omitted) = WARNINGS.admit(reason, Instant::now()) {
        tracing::warn!(
            reason,
            omitted,
            prefix = details.prefix,
            bytes_per_second = details.bytes_per_second,
            error = details.error,
            "refused a {call} with \"too many requests\" because {cause}; this is logged at most once \
             a minute"
        );
    }
    Overloaded(())
}

impl Overload {
    const ALL: [Overload; 10] = [
        Overload::WriteRate,
        Overload::DiskSpace,
        Overload::PendingWrites,
        Overload::PendingReads,
        Overload::ResponseMemory,
        Overload::ReplyMemory,
        Overload::LongReads,
        Overload::Passwords,
        Overload::RaftQueue,
        Overload::Threads,
    ];

    /// Shows each counter as zero. Prometheus would not see the first refusal of a new series.
    pub(crate) fn register_counters() {
        for overload in Overload::ALL {
            let (reason, ..) = overload.describe();
            metrics::STELE_TOO_MANY_REQUESTS_TOTAL.with_label_values(&[reason]);
        }
    }

    /// The label, the kind of call, and the cause.
    fn describe(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Overload::WriteRate => (
                "write_rate",
                "write",
                "its prefix is above its write rate (see `stele quota list`)",
            ),
            Overload::DiskSpace => (
                "disk_space",
                "write",
                "puts arrive faster than the nearly full disk allows (free some space)",
            ),
            Overload::PendingWrites => (
                "pending_writes",
                "write",
                "more writes arrive than the cluster can commit and apply (check the disks)",
            ),
            Overload::PendingReads => (
                "pending_reads",
                "read",
                "too many linearizable reads wait for the leader",
            ),
            Overload::ResponseMemory => (
                "response_memory",
                "call",
                "the memory budget for responses is full (see --stele-max-inflight-bytes)",
            ),
            Overload::ReplyMemory => (
                "reply_memory",
                "reply",
                "the memory budget for replies to writes is full (see --stele-max-inflight-bytes)",
            ),
            Overload::LongReads => (
                "long_reads",
                "call",
                "other long lists use all threads for long reads (read lists in pages)",
            ),
            Overload::Passwords => (
                "passwords",
                "call",
                "too many passwords wait for their hash (reuse tokens, or lower --bcrypt-cost)",
            ),
            Overload::RaftQueue => (
                "raft_queue",
                "call",
                "the raft thread is behind its messages (check the CPU)",
            ),
            Overload::Threads => (
                "threads",
                "call",
                "the server cannot start a thread for a snapshot or a defragmentation",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_explains_each_reason() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/docs/operate/troubleshooting.md"
        );
        let page = std::fs::read_to_string(path).unwrap();
        for overload in Overload::ALL {
            let (reason, ..) = overload.describe();
            assert!(page.contains(&format!("\n| `{reason}` |")), "{reason}");
        }
    }
}
