//! Committed entries on their way to the machine, and the membership changes among them on their
//! way back to raft.
//!
//! ```text
//!  log   ─────────────┬──────────────┬───────────────┬──────────────┬─────────┐
//!                  trimmed        applied           sent        committed    last
//!                                    │ in the apply  │ held back    │
//!                                    │ queue         │              │
//! ```

pub(super) mod lag;

use std::collections::VecDeque;

use raft::eraftpb::Entry;

use super::is_conf_change;
use crate::state::machine::Conf;

/// Invariants:
///
/// - The machine gets each committed entry once and in order, unless a snapshot replaces it.
/// - `pending_confs` is sorted by index, and has no index above `sent`.
/// - No entry after `last_conf_index` is a membership change.
pub(super) struct Applying {
    /// The index of the last entry that was passed on for the machine to apply.
    sent: u64,
    /// See [`Replica::hold_committed`](super::Replica::hold_committed).
    is_held: bool,
    last_conf_index: u64,
    pending_confs: VecDeque<PendingConf>,
}

/// A committed membership change that raft has not applied yet.
struct PendingConf {
    index: u64,
    /// The number of the log write that persists a commit index of at least `index`.
    write: u64,
    /// The new member list. `None` until the machine has applied the change.
    decided: Option<Conf>,
}

impl Applying {
    pub(super) fn new(applied: u64, last_index: u64) -> Applying {
        Applying {
            sent: applied,
            is_held: false,
            // The entries from before the start are unknown.
            last_conf_index: last_index,
            pending_confs: VecDeque::new(),
        }
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    pub(super) fn is_held(&self) -> bool {
        self.is_held
    }

    pub(super) fn hold(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    /// Whether a membership change may be among the entries that were not passed on yet.
    pub(super) fn may_have_unsent_conf(&self) -> bool {
        self.may_have_conf_after(self.sent)
    }

    pub(super) fn may_have_conf_after(&self, index: u64) -> bool {
        self.last_conf_index > index
    }

    /// The index of the first change that was passed on, but is not in effect in raft.
    pub(super) fn first_pending_conf(&self) -> Option<u64> {
        self.pending_confs.front().map(|pending| pending.index)
    }

    /// Call this for all entries that raft appends to the log.
    pub(super) fn appended(&mut self, entries: &[Entry]) {
        if let Some(change) = entries.iter().rfind(|entry| is_conf_change(entry)) {
            self.last_conf_index = self.last_conf_index.max(change.index);
        }
    }

    /// Records that the machine gets these entries. `write` is the number of the last log write.
    pub(super) fn send(&mut self, committed: &[Entry], write: u64) {
        for entry in committed {
            assert_eq!(entry.index, self.sent + 1, "entries are applied in order");
            self.sent = entry.index;
            if is_conf_change(entry) {
                debug_assert!(entry.index <= self.last_conf_index);
                self.pending_confs.push_back(PendingConf {
                    index: entry.index,
                    write,
                    decided: None,
                });
            }
        }
    }

    /// Records that the machine gets a snapshot, which includes all earlier membership changes.
    pub(super) fn send_snapshot(&mut self, index: u64) {
        assert!(
            index >= self.sent,
            "a snapshot at {index} would undo the entries up to {}",
            self.sent
        );
        self.pending_confs.clear();
        self.sent = index;
    }

    /// Records the member list that the machine has after applying the change at `index`.
    pub(super) fn decide(&mut self, index: u64, conf: Conf) {
        let mut pending = self.pending_confs.iter_mut();
        if let Some(pending) = pending.find(|pending| pending.index == index) {
            pending.decided = Some(conf);
        }
    }

    /// Takes the first pending change, and returns its index and the new member list. A change is
    /// due once the machine has applied it and a commit index that covers it is durable.
    pub(super) fn take_due_conf(&mut self, persisted_write: u64) -> Option<(u64, Conf)> {
        let first = self.pending_confs.front_mut()?;
        let conf = first.decided.take_if(|_| first.write <= persisted_write)?;
        let index = first.index;
        self.pending_confs.pop_front();
        Some((index, conf))
    }
}
