//! The result of comparing the members, and its text.

use crate::cli::client::member::member_name;
use crate::formats::snapshot::DifferingItem;
use crate::proto::client::etcdserverpb::Member;

/// Limit on the differences that are printed.
pub(super) const MAX_SHOWN: usize = 20;

#[derive(Default)]
pub(super) struct ClusterVerdict {
    /// The revision at which the keys were compared. It matters only if there are no differences.
    pub(super) revision: i64,
    /// Each has a value for every member, in the order of the member list.
    pub(super) differences: Vec<DifferingItem>,
    /// Further lines, such as what was not compared.
    pub(super) notes: Vec<String>,
}

impl ClusterVerdict {
    /// The text for stdout if the members agree, or else the text of the error.
    pub(super) fn report(&self, members: &[Member]) -> Result<String, String> {
        if self.differences.is_empty() {
            let (count, revision) = (members.len(), self.revision);
            let mut lines = vec![format!(
                "the {count} members have the same data at revision {revision}"
            )];
            lines.extend_from_slice(&self.notes);
            return Ok(lines.join("\n") + "\n");
        }

        let mut lines = vec!["the members' data differ".to_owned()];
        for difference in self.differences.iter().take(MAX_SHOWN) {
            lines.push(difference.item.clone());
            for (member, value) in members.iter().zip(&difference.values) {
                let value = value.as_deref().unwrap_or("missing");
                lines.push(format!("  {}: {value}", member_name(member)));
            }
        }
        if self.differences.len() > MAX_SHOWN {
            lines.push(format!("and {} more", self.differences.len() - MAX_SHOWN));
        }
        lines.extend_from_slice(&self.notes);
        Err(lines.join("\n"))
    }
}
