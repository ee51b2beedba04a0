//! Lists the last revisions that changed a range, with a limited amount of work per call.

use bytes::Bytes;

use super::View;
use super::diff::{ROW_BYTES, SCAN_BYTES};
use crate::proto::console::{ChangesResponse, RevisionChanges};
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::LogRow;
use crate::state::mvcc::{KeyRange, ReadError};
use crate::state::storage::{Bounds, Column, keys};

impl View {
    /// Goes back from the revision `start`, or from the current one if that is 0. A page ends after
    /// `limit` revisions with changes, or when the budget is used up, but never inside a revision.
    pub(crate) fn recent_changes(
        &self,
        range: &KeyRange<'_>,
        start: i64,
        limit: usize,
    ) -> Result<ChangesResponse, ReadError> {
        let start = Some(start).filter(|it| (1..=self.revision).contains(it));
        let start = start.unwrap_or(self.revision);
        let bounds = Bounds::until(keys::log(start + 1, 0));
        let mut rows = self.snapshot.rows(Column::Log, bounds);
        let (mut page, mut read_bytes) = (ChangesResponse::default(), 0);
        for revision in (self.compacted_revision.max(1) + 1..=start).rev() {
            if page.revisions.len() >= limit || read_bytes > SCAN_BYTES {
                page.next = revision;
                break;
            }
            let mut changes = RevisionChanges {
                revision,
                ..RevisionChanges::default()
            };
            rows.seek(&keys::log(revision, 0));
            while let Some((row_key, row)) = rows.row()? {
                read_bytes += ROW_BYTES + row.len();
                let at = Revision::from_log_key(row_key)?;
                if at.main != revision {
                    break;
                }
                let row = LogRow::parse(at, row)?;
                if range.contains(row.fields.key) {
                    if changes.first_key.is_empty() {
                        changes.first_key = Bytes::copy_from_slice(row.fields.key);
                    }
                    changes.deleted += u64::from(row.is_tombstone);
                    changes.put += u64::from(!row.is_tombstone);
                }
                rows.step();
            }
            if !changes.first_key.is_empty() {
                page.revisions.push(changes);
            }
        }
        // A compaction may have dropped rows during the read.
        let compacted = self.shared.load().compacted_revision;
        page.revisions.retain(|it| it.revision > compacted);
        Ok(page)
    }
}
