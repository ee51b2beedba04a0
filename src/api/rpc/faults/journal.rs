//! What clients did and which faults they met, as lines of JSON on stdout. `stele dev` reads them.
//!
//! A line is written before the client gets its answer, so the journal is complete when a test ends.

use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use serde::{Deserialize, Serialize};

use super::key_uses::KeyUse;
use super::rule::FaultAction;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum JournalLine {
    /// A call or an event, in the order in which places count them. Ids begin with 0.
    Call {
        id: u64,
        method: String,
        key: String,
        /// The address of the client's connection.
        client: String,
    },
    /// A line for `--trace`.
    Trace(String),
    /// The outcome of the call with this id.
    End { id: u64, end: CallEnd },
    /// A rule was added.
    Rule { id: u64, text: String },
    /// A fault was injected.
    Fault {
        action: FaultAction,
        source: FaultSource,
    },
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct CallEnd {
    /// The error, or the result of a transaction's compares, or nothing.
    pub(crate) result: String,
    pub(crate) outcome: CallOutcome,
    /// The call's key is the first that it writes, or else reads. These are the rest of them.
    pub(crate) further_keys: Vec<String>,
    /// The faults that would have made a difference here.
    pub(crate) fits: Vec<FaultAction>,
    /// The TTL, if the call has granted a lease.
    pub(crate) ttl_seconds: i64,
    /// Empty if the call or its compare has failed.
    pub(crate) key_uses: Vec<KeyUse>,
    /// Whether it is a transaction whose only writes are deletions, as Go's `Election.Resign` is.
    pub(crate) is_deleting_txn: bool,
    /// Whether a limit has cut its list short.
    pub(crate) has_more: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CallOutcome {
    #[default]
    Done,
    /// A compare has failed, and the transaction has put nothing.
    Fenced,
    /// An error, or no answer.
    Failed,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FaultSource {
    Rule(u64),
    /// The place's position in the plan, and the call's id.
    Place(usize, u64),
}

pub(super) struct FaultJournal {
    pub(super) is_on: AtomicBool,
}

impl FaultJournal {
    pub(super) fn write(&self, line: &JournalLine) {
        if !self.is_on.load(Relaxed) {
            return;
        }
        let text = serde_json::to_string(line).expect("a line has no map") + "\n";
        if let Err(error) = io::stdout().write_all(text.as_bytes()) {
            self.is_on.store(false, Relaxed);
            tracing::warn!(%error, "cannot write the journal of faults any more");
        }
    }
}
