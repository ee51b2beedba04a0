//! Raises the revision of a store in place, as `--bump-revision` with `--mark-compacted` does.

use std::sync::Arc;

use crate::state::mvcc::rows::meta;
use crate::state::mvcc::store::Store;
use crate::state::storage::{Batch, Column, Engine, StorageError, keys};

/// Limits the size of a batch. No client waits for a step.
const ROWS_PER_STEP: usize = 10_000;

/// No other store may be open on `engine`. The result is durable after the next flush.
pub(crate) fn bump_revision(engine: &Arc<Engine>, amount: i64) -> Result<Store, StorageError> {
    assert!(amount > 0, "the bump row needs a revision of its own");
    let revision = Store::open_read_only(engine.clone())?.revision() + amount;
    let row = revision.to_be_bytes();
    let mut batch = Batch::new();
    batch.put(Column::Current, keys::REVISION, &row);
    batch.put(Column::Meta, meta::COMPACT_SCHEDULED, &row);
    batch.put(Column::Meta, meta::BUMPED, &row);
    engine.write(batch)?;

    let (store, mut writer) = Store::open(engine.clone())?;
    while writer.compaction_step(ROWS_PER_STEP)? {}
    assert_eq!(store.compaction_finished_revision(), revision);
    Ok(store)
}
