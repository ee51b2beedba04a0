//! Collects what a salvage has lost, and words it for an operator.
//!
//! A line begins with `lost:` if something is or may be missing. It begins with `doubtful:` if the
//! result has something that may be wrong.

use std::path::Path;

use super::doubts::Doubts;
use crate::formats::wal::LogRemains;
use crate::state::mvcc::{KeyRange, StoreLosses};
use crate::state::storage::keys;

const AUTH: &str = "auth/";

/// The rows of `Meta` that a restore keeps, by their prefixes.
const TABLES: [(&str, &str); 5] = [
    ("alarm/", "alarms"),
    (AUTH, "users, roles and passwords"),
    ("cluster-version", "the cluster version"),
    ("lease/", "leases (a key without its lease never expires)"),
    ("quota/", "quotas"),
];

#[derive(Default)]
pub(super) struct LossReport {
    pub(super) store: StoreLosses,
    pub(super) doubts: Doubts,
    pub(super) is_auth_on: bool,
    /// The losses that can include any kind of change, also that auth was enabled.
    general: Vec<String>,
}

impl LossReport {
    pub(super) fn new(store: StoreLosses, mark: Option<&Path>) -> LossReport {
        let mut losses = LossReport {
            store,
            ..LossReport::default()
        };
        losses.doubts.affects_all = losses.store.guessed_revision.is_some()
            || TABLES.iter().any(|(prefix, _)| losses.has_hole(prefix));
        losses.general.extend(mark.map(|mark| {
            format!(
                "doubtful: this member's data may differ from its cluster's; see {}",
                mark.display()
            )
        }));
        losses
    }

    pub(super) fn add_doubt(&mut self, text: &str) {
        self.general.push(format!("doubtful: {text}"));
    }

    pub(super) fn add_whole_store(&mut self, reason: &str) {
        self.general.push(format!(
            "lost: the store ({reason}). The raft log was replayed from its first entry. If the \
             cluster began with a restore, that data is missing, and any key may be wrong"
        ));
    }

    pub(super) fn add_entries(&mut self, applied: u64, log: &LogRemains) {
        let (next, last) = (applied + 1, log.last_index);
        if next <= last {
            let reason = match self.store.is_applied_unknown {
                true => ", unless the store had them; its applied index is unreadable, so a copy \
                         without member/snap/state* may give more"
                    .to_owned(),
                false => {
                    format!("; entry {next} is damaged or missing, and may have changed any key")
                }
            };
            self.general.push(format!(
                "lost: entries {next} to {last} of the raft log{reason}"
            ));
        }
        if let Some(reason) = &log.open_end {
            self.general.push(format!(
                "lost: any entries of the raft log after {last}; {reason}"
            ));
        }
    }

    pub(super) fn has_lost_accounts(&self) -> bool {
        self.has_hole(AUTH)
    }

    fn has_hole(&self, prefix: &str) -> bool {
        let (holes, end) = (&self.store.meta_holes, keys::prefix_end(prefix.as_bytes()));
        holes
            .iter()
            .any(|it| it.overlaps(prefix.as_bytes(), end.as_deref()))
    }

    /// Single keys come first, so that they do not push the rest off the screen.
    pub(super) fn lines(&self) -> Vec<String> {
        let (store, mut lines) = (&self.store, Vec::new());
        for key in &store.outdated {
            lines.push(format!(
                "doubtful: key {}; a later change or deletion may be lost",
                quoted(key)
            ));
        }
        for (key, range_end) in &self.doubts.keys {
            let keys = match KeyRange::new(key, range_end) {
                range if range.is_single() => format!("key {}", quoted(key)),
                range => key_range(key, range.upper_bound().as_deref()),
            };
            lines.push(format!(
                "doubtful: {keys}; written by a lost or doubtful entry"
            ));
        }
        for key in &store.valueless {
            lines.push(format!(
                "lost: key {}; its value is unreadable",
                quoted(key)
            ));
        }
        for hole in &store.key_holes {
            lines.push(format!(
                "lost: {} may be missing if they last changed at or before revision {}",
                key_range(&hole.start, hole.end.as_deref()),
                store.whole_after
            ));
        }
        if !store.history.is_empty() {
            let (first, last) = (store.history.start, store.history.end - 1);
            lines.push(format!(
                "lost: the history of revisions {first} to {last}, as after a compaction"
            ));
        }
        if let Some(revision) = store.guessed_revision {
            lines.push(format!(
                "doubtful: the store's revision is unreadable, and taken to be {revision}"
            ));
        }
        if let Some(index) = self.doubts.first_entry {
            lines.push(format!(
                "doubtful: the outcomes and revisions of the entries from {index} on, which depend on lost data"
            ));
        }
        for (_, name) in TABLES.iter().filter(|(prefix, _)| self.has_hole(prefix)) {
            lines.push(format!("lost: {name} may be missing or outdated"));
        }
        lines.extend_from_slice(&self.general);
        if self.has_lost_accounts() || !self.general.is_empty() {
            let auth = match self.is_auth_on {
                true => "authentication is on in the result; check its users and roles",
                false => {
                    "AUTHENTICATION IS OFF in the result; if it was on, enable it before clients connect"
                }
            };
            lines.push(format!("doubtful: {auth}"));
        }
        lines
    }
}

fn key_range(start: &[u8], end: Option<&[u8]>) -> String {
    let end = end.map_or("the end".to_owned(), |end| {
        format!("before {}", quoted(end))
    });
    format!("keys from {} to {end}", quoted(start))
}

fn quoted(key: &[u8]) -> String {
    format!("\"{}\"", key.escape_ascii())
}
