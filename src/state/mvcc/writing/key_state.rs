//! One key as the writer sees it: its last change, and its rows in RocksDB.

use bytes::Bytes;

use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::{LogRow, Predecessor};
use crate::state::mvcc::rows::record::{self, current_row};
use crate::state::storage::{Batch, Column, Generation, StorageError, keys};

#[derive(Clone, Debug)]
pub(crate) struct KeyState {
    latest: Latest,
    /// The key's record or stub just before the revision of its latest change. If a transaction
    /// changes the key twice, both events use this record as their `prev_kv` (WAT-19).
    before: Before,
    /// Whether the key has a committed row in `Current`.
    was_live: bool,
    /// The revision stored in the key's `Deleted` row, if RocksDB has such a row.
    deleted_at: Option<Revision>,
}

#[derive(Clone, Debug)]
enum Before {
    Known(Option<Bytes>),
    /// It is the `prev_kv` in the log row of the latest change, which is already in RocksDB.
    InLog,
}

#[derive(Clone, Debug)]
pub(crate) enum Latest {
    Live {
        at: Revision,
        /// The record or its stub.
        stored: Bytes,
    },
    Deleted {
        at: Revision,
    },
    /// The key never existed, or its deletion is compacted.
    Unknown,
}

impl KeyState {
    /// Reads the committed state of a key.
    pub(crate) fn load(generation: &Generation, key: &[u8]) -> Result<KeyState, StorageError> {
        if let Some(value) = generation.columns().get(Column::Current, key)? {
            let (at, stored) = current_row::parse_put(key, &value)?;
            return Ok(KeyState::stored_at(at, Bytes::copy_from_slice(stored)));
        }
        let deleted_at = deleted_at(generation, key)?;
        Ok(KeyState {
            latest: deleted_at.map_or(Latest::Unknown, |at| Latest::Deleted { at }),
            before: Before::Known(None),
            was_live: false,
            deleted_at,
        })
    }

    /// The state of a key from its row in `Current`.
    pub(crate) fn live(key: &[u8], sub: u32, stored: Bytes) -> Result<KeyState, StorageError> {
        let main = record::parse_in(Column::Current, key, &stored)?.mod_revision;
        Ok(KeyState::stored_at(Revision::new(main, sub), stored))
    }

    /// A live key without staged changes.
    pub(super) fn stored_at(at: Revision, stored: Bytes) -> KeyState {
        KeyState {
            latest: Latest::Live { at, stored },
            before: Before::Known(None),
            was_live: true,
            deleted_at: None,
        }
    }

    /// The record or stub, if the key is live.
    pub(crate) fn stored(&self) -> Option<&Bytes> {
        match &self.latest {
            Latest::Live { stored, .. } => Some(stored),
            _ => None,
        }
    }

    /// The revision of the key's last change, unless that is compacted.
    pub(super) fn last_change(&self) -> Option<Revision> {
        match self.latest {
            Latest::Live { at, .. } | Latest::Deleted { at } => Some(at),
            Latest::Unknown => None,
        }
    }

    /// The revision and the record or stub of the last put, if the key is live.
    pub(super) fn last_put(&self) -> Option<(Revision, &[u8])> {
        match &self.latest {
            Latest::Live { at, stored } => Some((*at, stored)),
            _ => None,
        }
    }

    /// The row of `Values` with the key's large value, if it has one.
    pub(super) fn large_value_at(&self) -> Option<Revision> {
        let (at, stored) = self.last_put()?;
        record::is_stub(stored).then_some(at)
    }

    /// Reads a key that an uncommitted [sweep](super::sweep) has deleted. The key's row in
    /// `Current` still exists.
    pub(super) fn swept(generation: &Generation, key: &[u8]) -> Result<KeyState, StorageError> {
        let state = KeyState::load(generation, key)?;
        let Some(before) = state.stored() else {
            return Ok(state);
        };
        let deleted_at = deleted_at(generation, key)?;
        let at = deleted_at.ok_or_else(|| {
            StorageError::corrupt(Column::Deleted, key, "the row of a deletion is missing")
        })?;
        Ok(KeyState {
            latest: Latest::Deleted { at },
            before: Before::Known(Some(before.clone())),
            was_live: false,
            deleted_at,
        })
    }

    /// The predecessor to store in the log row if the key is next changed in revision `main`.
    pub(crate) fn predecessor(&self, main: i64) -> Predecessor<'_> {
        match &self.latest {
            Latest::Live { at, .. } if at.main == main => Predecessor::Put(*at),
            Latest::Live { at, stored } => Predecessor::Inline {
                sub: at.sub,
                stored,
            },
            Latest::Deleted { at } => Predecessor::Tombstone(*at),
            Latest::Unknown => Predecessor::None,
        }
    }

    /// The key's record or stub as it was just before revision `main`. Changes made in `main`
    /// itself are ignored.
    pub(super) fn stored_before(&self, main: i64) -> Option<&Bytes> {
        match &self.latest {
            Latest::Live { at, .. } | Latest::Deleted { at } if at.main == main => {
                let Before::Known(before) = &self.before else {
                    unreachable!("`with_before` has read it");
                };
                before.as_ref()
            }
            _ => self.stored(),
        }
    }

    /// The state after a change in revision `main`.
    pub(crate) fn changed(&self, main: i64, latest: Latest) -> KeyState {
        KeyState {
            latest,
            before: Before::Known(self.stored_before(main).cloned()),
            ..*self
        }
    }

    /// Frees the record from before the latest change, whose log row must be in RocksDB.
    pub(super) fn drop_before(&mut self) {
        self.before = Before::InLog;
    }

    /// A copy of this state, with the record that [`KeyState::drop_before`] may have freed.
    pub(super) fn with_before(&self, generation: &Generation) -> Result<KeyState, StorageError> {
        let mut state = self.clone();
        if let Before::InLog = self.before
            && let Some(at) = self.last_change()
        {
            let row_key = at.to_bytes();
            let missing = || StorageError::corrupt(Column::Log, &row_key, "the row is missing");
            let row = generation.columns().get(Column::Log, &row_key)?;
            let row = row.ok_or_else(missing)?;
            let prev = LogRow::parse(at, &row)?.prev;
            state.before = Before::Known(prev.map(Bytes::copy_from_slice));
        }
        Ok(state)
    }

    /// 1 if the batch creates the key, -1 if it deletes it, otherwise 0.
    pub(crate) fn growth(&self) -> i64 {
        i64::from(self.stored().is_some()) - i64::from(self.was_live)
    }

    /// Adds the rows of a changed key that are sorted by key: those of `Current`, and some of `Deleted`.
    pub(crate) fn write_by_key(&self, key: &[u8], batch: &mut Batch) {
        match &self.latest {
            Latest::Live { at, stored } => {
                batch.put_parts(Column::Current, key, &[&at.sub.to_be_bytes(), stored]);
                if self.deleted_at.is_some() {
                    batch.delete(Column::Deleted, &keys::deleted_by_key(key));
                }
            }
            Latest::Deleted { at } => {
                if self.was_live {
                    batch.delete(Column::Current, key);
                }
                batch.put(Column::Deleted, &keys::deleted_by_key(key), &at.to_bytes());
            }
            Latest::Unknown => unreachable!("a staged key was changed"),
        }
    }

    /// Adds the other rows of a changed key, which index its deletion by revision.
    pub(crate) fn write_by_revision(&self, key: &[u8], batch: &mut Batch) {
        if let Some(at) = self.deleted_at {
            batch.delete(Column::Deleted, &keys::deleted_by_revision(at.main, at.sub));
        }
        if let Latest::Deleted { at } = self.latest {
            let row_key = keys::deleted_by_revision(at.main, at.sub);
            batch.put(Column::Deleted, &row_key, key);
        }
    }
}

fn deleted_at(generation: &Generation, key: &[u8]) -> Result<Option<Revision>, StorageError> {
    let row_key = keys::deleted_by_key(key);
    let value = generation.columns().get(Column::Deleted, &row_key)?;
    value
        .map(|row| Revision::of_deletion(key, &row))
        .transpose()
}
