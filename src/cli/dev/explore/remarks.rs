//! Finds calls that go wrong only beside another writer, which most tests do not have.
//!
//! These are guesses from the calls of a run without faults, so they never change the exit status.
//! They ignore connections, because some clients open one for each call.

use std::collections::{BTreeSet, HashSet};

use serde::Serialize;

use super::patterns::KeyPatterns;
use crate::api::rpc::faults::key_uses::KeyUse;
use crate::api::rpc::faults::place::ALL_KEYS;
use crate::cli::dev::record::RecordedCall;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Remark {
    pub(super) kind: RemarkKind,
    /// With `*` for its random parts.
    pub(super) key: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RemarkKind {
    PutWithoutCompare,
    PageWithoutRevision,
}

impl RemarkKind {
    pub(super) fn text(self, keys: &str) -> String {
        match self {
            RemarkKind::PutWithoutCompare => format!(
                "Read, and then put without a compare: {keys}\n  \
                 Another client's write in between would be lost. Put in a Txn that compares mod_revision."
            ),
            RemarkKind::PageWithoutRevision => format!(
                "Listed in pages, and a next page names no revision: {keys}\n  \
                 The list can mix two states. Read each next page at the revision of the first."
            ),
        }
    }
}

/// The remarks on the keys with this prefix, sorted by kind.
pub(super) fn find(calls: &[RecordedCall], prefix: &str, patterns: &KeyPatterns) -> Vec<Remark> {
    let mut remarks = BTreeSet::new();
    for (kind, keys) in [
        (RemarkKind::PutWithoutCompare, puts_without_compare(calls)),
        (
            RemarkKind::PageWithoutRevision,
            pages_without_revision(calls),
        ),
    ] {
        for key in keys.into_iter().filter(|key| key.starts_with(prefix)) {
            let key = patterns.of(key);
            remarks.insert(Remark { kind, key });
        }
    }
    remarks.into_iter().collect()
}

/// The keys whose first write after a read, in a later call, is a put without a compare.
fn puts_without_compare(calls: &[RecordedCall]) -> Vec<&str> {
    let mut found = Vec::new();
    let mut read: HashSet<&String> = HashSet::new();
    for call in calls {
        let mut read_now = HashSet::new();
        for key_use in &call.end.key_uses {
            match key_use {
                KeyUse::Get(key) => {
                    read_now.insert(key);
                }
                KeyUse::BlindPut(key) | KeyUse::OtherWrite(key) => {
                    read_now.remove(key);
                    let was_read = read.remove(key);
                    if was_read && matches!(key_use, KeyUse::BlindPut(_)) {
                        found.push(key.as_str());
                    }
                }
                // Usually the cleanup between two tests.
                KeyUse::DeleteMany(prefix) if prefix == ALL_KEYS => read.clear(),
                KeyUse::DeleteMany(prefix) => read.retain(|key| !key.starts_with(prefix)),
                KeyUse::List { .. } => {}
            }
        }
        read.extend(read_now);
    }
    found
}

/// A list whose last page had more keys.
struct UnfinishedList<'a> {
    first_key: &'a str,
    key: &'a str,
    range_end: &'a str,
}

impl UnfinishedList<'_> {
    /// A next page keeps one end of the range, and moves the other inwards.
    fn is_continued_by(&self, key: &str, range_end: &str) -> bool {
        let is_open = |end: &str| end == ALL_KEYS;
        let begins_later = key > self.key;
        let ends_earlier =
            (is_open(range_end), range_end) < (is_open(self.range_end), self.range_end);
        begins_later || ends_earlier
    }
}

/// Returns the first key of each paginated list in which a later page names no revision.
fn pages_without_revision(calls: &[RecordedCall]) -> Vec<&str> {
    let mut found = Vec::new();
    let mut unfinished: Vec<UnfinishedList<'_>> = Vec::new();
    for call in calls {
        let [
            KeyUse::List {
                key,
                range_end,
                names_revision,
            },
        ] = &call.end.key_uses[..]
        else {
            continue;
        };
        let position = unfinished
            .iter()
            .rposition(|list| list.key == key || list.range_end == range_end);
        let previous = position.map(|position| unfinished.remove(position));
        let continued = previous.filter(|list| list.is_continued_by(key, range_end));
        if let Some(list) = &continued
            && !names_revision
        {
            found.push(list.first_key);
        }
        if call.end.has_more {
            unfinished.push(UnfinishedList {
                first_key: continued.map_or(key, |list| list.first_key),
                key,
                range_end,
            });
        }
    }
    found
}
