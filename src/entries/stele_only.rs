//! Finds the entries whose result depends on every member running stele.

use prost::Message as _;

use super::fields;
use super::messages::field;
use crate::machine::command::{Body, Command};
use crate::wal::{Entry, EntryType};

/// A rule that etcd lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SteleRule {
    /// The entry sets a quota. etcd would apply the writes that the quota refuses.
    Quota,
    /// The entry grants a permission. etcd's result differs only for unusual roles.
    Grant,
}

/// The rule that the entry uses, if its proposer has listed the members as running stele.
pub(crate) fn stele_rule(entry: &Entry) -> Option<SteleRule> {
    if entry.entry_type != EntryType::EntryNormal {
        return None;
    }
    let mut found = fields::delimited(&entry.data).flatten();
    let (_, extension) = found.find(|(number, _)| *number == field::EXTENSION)?;
    let Command { header, body } = Command::decode(extension).ok()?;
    match body {
        _ if header?.stele_members.is_empty() => None,
        Some(Body::QuotaSet(_)) => Some(SteleRule::Quota),
        Some(_) => None,
        None => Some(SteleRule::Grant),
    }
}
