//! Pauses RocksDB's own compactions of a column while they might fill the disk.
//!
//! They are called *merges* here, to tell them from compactions of the history. RocksDB starts a
//! merge without a look at the disk. While a column's merges are paused, its files pile up on level
//! 0, but writes never stall. Lists get those files merged whenever that one merge fits, and a
//! rewrite still frees the column's garbage.

use super::Generation;
use crate::state::storage::Column;
use crate::state::storage::disk::DiskUse;

/// `Log` is missing, because its files only move to lower levels. RocksDB rewrites them only if
/// [`Generation::set_rewrites_after_reads`] is on, so a tight disk turns that off.
pub(super) const PAUSABLE: [Column; 4] = [
    Column::Current,
    Column::Deleted,
    Column::Values,
    Column::Meta,
];

/// RocksDB keeps a merge of table files below 25 times the size of a file, plus level 0.
const MAX_MERGE_BYTES: u64 = 1 << 30;

/// On a disk with less free space, a store opens with its merges paused.
pub(super) const AMPLE_BYTES: u64 = 8 * MAX_MERGE_BYTES;

#[derive(Default)]
pub(super) struct Merges {
    pub(super) paused: Vec<Column>,
    /// The most that a merge which may be running can write.
    largest_bytes: u64,
}

impl Generation {
    pub(crate) fn paused_columns(&self) -> Vec<Column> {
        self.merges.lock().paused.clone()
    }

    /// How much the running merges may still write.
    pub(in crate::state::storage) fn merging_bytes(&self) -> u64 {
        match self.running_compactions() {
            0 => 0,
            _ => self.merges.lock().largest_bytes,
        }
    }

    /// Lets a column merge only if the disk has room for twice its largest possible merge.
    pub(in crate::state::storage) fn fit_merges(
        &self,
        free_bytes: u64,
    ) -> Result<(), rocksdb::Error> {
        let mut merges = self.merges.lock();
        if self.running_compactions() == 0 {
            merges.largest_bytes = 0;
        }
        let mut outcome = Ok(());
        for column in PAUSABLE {
            let bytes = self.table_bytes(column).min(MAX_MERGE_BYTES);
            let fits = bytes < DiskUse::Rewrite.room_in(free_bytes, 0) / 2;
            if fits {
                merges.largest_bytes = merges.largest_bytes.max(bytes);
            }
            if fits == merges.paused.contains(&column) {
                merges.paused.retain(|paused| *paused != column);
                merges.paused.extend((!fits).then_some(column));
                // On a full disk RocksDB fails to save its options, but they take effect.
                let option = (
                    "disable_auto_compactions",
                    if fits { "false" } else { "true" },
                );
                outcome = outcome.and(self.db.set_options_cf(self.handle(column), &[option]));
            }
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::WaitForCompactOptions;

    use super::*;
    use crate::state::storage::Batch;
    use crate::state::storage::tests::open;

    /// Counts the table files once all merges have ended.
    fn merged_files(generation: &Generation) -> usize {
        let db = &generation.db;
        db.wait_for_compact(&WaitForCompactOptions::default())
            .unwrap();
        db.live_files().unwrap().len()
    }

    #[test]
    fn a_column_is_merged_only_while_the_disk_has_room() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let generation = engine.generation();
        let files = || merged_files(&generation);
        generation.fit_merges(0).unwrap();
        for _ in 0..6 {
            let mut batch = Batch::new();
            batch.put(Column::Current, b"key", &[7; 100_000]);
            engine.write(batch).unwrap();
            engine.flush().unwrap();
        }
        generation.fit_merges(2 << 20).unwrap();
        assert_eq!(files(), 6);
        generation.fit_merges(3 << 20).unwrap();
        assert_eq!(files(), 1);
    }

    #[test]
    fn the_keys_of_one_expired_lease_do_not_start_a_merge() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        let generation = engine.generation();
        generation.fit_merges(AMPLE_BYTES).unwrap();
        let files_after_deleting = |deleted: u32| {
            let mut batch = Batch::new();
            for key in 0..30_000_u32 {
                match key < deleted {
                    true => batch.delete(Column::Current, &key.to_be_bytes()),
                    false => batch.put(Column::Current, &key.to_be_bytes(), b""),
                }
            }
            engine.write(batch).unwrap();
            engine.flush().unwrap();
            merged_files(&generation)
        };
        assert_eq!(files_after_deleting(0), 1);
        assert_eq!(files_after_deleting(1000), 2);
        assert_eq!(files_after_deleting(10_000), 1);
    }
}
