//! Lists the versions of one key by following each change in the log to its predecessor, the key's
//! previous change.

use super::View;
use crate::proto::console::{KeyVersion, VersionsResponse};
use crate::state::mvcc::reading::source::Source as _;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{LogRow, Predecessor};
use crate::state::mvcc::rows::record;
use crate::state::mvcc::{EventKind, KeyRange, ReadError};
use crate::state::storage::{Column, StorageError, keys};

/// A change of the key.
type KeyChange = (Revision, EventKind);

impl View {
    /// Returns about `limit` puts and deletions of `key`, newest first. For the first page, `start`
    /// is 0. For later pages it is the previous page's `next` field, which is always the revision
    /// of a put.
    pub fn versions(
        &self,
        key: &[u8],
        start: i64,
        limit: usize,
    ) -> Result<VersionsResponse, ReadError> {
        let mut change = match start {
            ..=0 => self.last_change(key)?,
            _ => self.put_in_force(key, start.max(self.compacted_revision))?,
        };
        let mut page = VersionsResponse::default();
        while let Some((at, kind)) = change {
            let (revision, is_deletion) = (at.main, kind == EventKind::Delete);
            let is_oldest = revision <= self.compacted_revision;
            // If a transaction changed the key twice, only its last change counts.
            let is_superseded = page
                .versions
                .last()
                .is_some_and(|it| it.revision == revision);
            if !(is_superseded || is_oldest && is_deletion) {
                if page.versions.len() >= limit && !is_deletion {
                    page.next = revision;
                    break;
                }
                page.versions.push(KeyVersion {
                    revision,
                    is_deletion,
                });
            }
            if is_oldest {
                break;
            }
            change = self.predecessor(at)?;
        }
        Ok(page)
    }

    fn last_change(&self, key: &[u8]) -> Result<Option<KeyChange>, ReadError> {
        if let Some(put) = self.put_in_force(key, self.revision)? {
            return Ok(Some(put));
        }
        let row_key = keys::deleted_by_key(key);
        match self.snapshot.get(Column::Deleted, &row_key)? {
            Some(row) => Ok(Some((Revision::of_deletion(key, &row)?, EventKind::Delete))),
            None => Ok(None),
        }
    }

    fn put_in_force(&self, key: &[u8], revision: i64) -> Result<Option<KeyChange>, ReadError> {
        let mut source = self.history(Revision::end_of(revision), &KeyRange::new(key, b""));
        source.seek(key, None)?;
        let live = source.next()?;
        live.map(|live| put(key, live.sub, live.stored)).transpose()
    }

    fn predecessor(&self, at: Revision) -> Result<Option<KeyChange>, ReadError> {
        let row_key = at.to_bytes();
        let corrupt = |problem| StorageError::corrupt(Column::Log, &row_key, problem).into();
        let row = match self.snapshot.get(Column::Log, &row_key)? {
            Some(row) => row,
            None if at.main < self.shared.load().compacted_revision => return Ok(None),
            None => return Err(corrupt("the row is missing")),
        };
        let (earlier, kind) = match LogRow::parse(at, &row)?.predecessor {
            Predecessor::None => return Ok(None),
            Predecessor::Tombstone(earlier) => (earlier, EventKind::Delete),
            Predecessor::Put(earlier) => (earlier, EventKind::Put),
            Predecessor::Inline { sub, stored } => put(&row_key, sub, stored)?,
        };
        if earlier >= at {
            return Err(corrupt("the predecessor is not earlier"));
        }
        Ok(Some((earlier, kind)))
    }
}

fn put(row_key: &[u8], sub: u32, stored: &[u8]) -> Result<KeyChange, ReadError> {
    let main = record::parse_in(Column::Log, row_key, stored)?.mod_revision;
    Ok((Revision::new(main, sub), EventKind::Put))
}
