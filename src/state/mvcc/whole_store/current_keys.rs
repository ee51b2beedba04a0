//! Checks that the current keys are those which the history leads to.
//!
//! Clients read `Current`, but HashKV and snapshots take a key that has changed since the last
//! compaction from `Log`. So a wrong, outdated or missing row of such a key shows in no hash.
//!
//! Every put after the compaction is either in `Current`, or is the predecessor of exactly one later
//! change. The check adds up the checksums of both sides, which takes one scan of each column and no
//! memory. Keys that have not changed since the compaction have no second copy; HashKV covers them.

use super::scan::{Changes, read_log};
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{LogRow, Predecessor};
use crate::state::mvcc::rows::record::{self, current_row};
use crate::state::storage::{Bounds, Column, StorageError};

impl Changes {
    /// Calls `pace` for each row. `pace` may sleep, or return an error to end the work.
    pub fn current_keys_match_history<E: From<StorageError>>(
        &self,
        pace: &impl Fn() -> Result<(), E>,
    ) -> Result<bool, E> {
        let compacted = self.compacted_revision().max(0);
        let checksum = |at: Revision, stored: &[u8]| {
            if at.main <= compacted {
                return 0;
            }
            let revision = crc32c::crc32c(&at.to_bytes());
            u128::from(crc32c::crc32c_append(revision, stored))
        };

        let mut written = 0;
        let mut replaced = 0;
        let revisions = compacted + 1..=self.revision();
        read_log(self.snapshot(), revisions, |at, row| {
            if !row.is_tombstone {
                written += checksum(at, row.stored);
            }
            match row.predecessor {
                Predecessor::None | Predecessor::Tombstone(_) => {}
                Predecessor::Inline { sub, stored } => {
                    let fields = record::parse_in(Column::Log, &at.to_bytes(), stored)?;
                    replaced += checksum(Revision::new(fields.mod_revision, sub), stored);
                }
                Predecessor::Put(put_at) => {
                    if let Some(put) = self.snapshot().get(Column::Log, &put_at.to_bytes())? {
                        replaced += checksum(put_at, LogRow::parse(put_at, &put)?.stored);
                    }
                }
            }
            pace()
        })?;

        let mut current = 0;
        let bounds = Bounds::default().bulk();
        let mut rows = self.snapshot().rows(Column::Current, bounds);
        rows.seek(KeyRange::all().start);
        while let Some((key, value)) = rows.row()? {
            let (at, stored) = current_row::parse_put(key, value)?;
            current += checksum(at, stored);
            pace()?;
            rows.step();
        }
        Ok(written == replaced + current)
    }
}
