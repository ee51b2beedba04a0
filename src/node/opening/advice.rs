//! What a member tells the operator if it does not start.
//!
//! Advice that accepts a loss is given only for corrupt data, and only by a member that exits. In
//! all other cases, a later read may find the data sound.

use super::decision::{ClusterState, DiskState, FaultKind, PassFinding};
use super::loading::refused;
use crate::config::Config;
use crate::node::StartError;
use crate::node::repair::{CHECK_DISK, REPLACE_BY_HAND, salvage_advice};

/// The error with which a damaged member exits. `reasons` say why the cluster cannot help.
pub(super) fn refusal(
    config: &Config,
    finding: PassFinding,
    problem: &str,
    reasons: &[String],
) -> StartError {
    let is_corrupt = matches!(
        finding.disk,
        DiskState::BadStore(FaultKind::Corrupt) | DiskState::BadLog(FaultKind::Corrupt)
    );
    let mut parts = vec![problem.to_owned()];
    if !is_corrupt {
        parts.push(CHECK_DISK.to_owned());
    }
    if finding.cluster != ClusterState::CannotHelp {
        parts.push(format!(
            "without its raft log this member must not vote; start it with \
             --initial-cluster-state auto, or {REPLACE_BY_HAND}"
        ));
        if is_corrupt {
            parts.push(WITHOUT_QUORUM.to_owned());
        }
    } else if !reasons.is_empty() {
        parts.extend_from_slice(reasons);
    } else if is_corrupt {
        parts.push(salvage_advice(&config.data_dir));
        if matches!(finding.disk, DiskState::BadLog(_)) && !config.cluster.is_forced_new {
            parts.push(ACCEPT_LOSS.to_owned());
        }
    }
    refused(&config.data_dir, parts.join("; ")).into()
}

const ACCEPT_LOSS: &str = "if the raft log only lacks writes, one start with \
     --force-new-cluster accepts their loss";

const WITHOUT_QUORUM: &str = "if no quorum is left, start the member with the newest data with \
     --force-new-cluster, which accepts the loss";

/// Explains why the member waits: its own reason, and then the `reasons` from the peers' replies.
pub(super) fn reasons_to_wait(finding: PassFinding, reasons: &[String]) -> String {
    let own = match (finding.disk, finding.cluster) {
        (DiskState::Empty, _) => "the data directory is empty, and its volume may be late",
        (_, ClusterState::ListsNeither) => {
            "this member was removed from the cluster; to add it again, empty its directories"
        }
        (DiskState::Removed, _) => {
            "the data belongs to a former id; if a volume was mounted late, this member's \
             current data is below the mount point (docs/operate/repair.md)"
        }
        _ => "the fault may pass, or a volume may be late",
    };
    [&[own.to_owned()], reasons].concat().join("; ")
}
