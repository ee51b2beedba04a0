//! Changes of the commands since the last commit, on top of the engine.
//!
//! RocksDB takes whole batches, so until the commit the keys that were changed
//! are found here. A key changed by several commands of one batch is written
//! once.

use super::log_row::Predecessor;
use super::record::{self, current_row};
use super::revision::Revision;
use crate::storage::{Batch, Column, Generation, StorageError, keys};
use bytes::Bytes;

/// A key as the next change finds it.
#[derive(Clone, Debug)]
pub(super) struct KeyState {
    latest: Latest,
    /// What is stored of the record before the revision that made `latest`: what a watcher gets
    /// as `prev_kv` of further changes in the same revision (WAT-19).
    before: Option<Bytes>,
    rows: EngineRows,
}

#[derive(Clone, Debug)]
pub(super) enum Latest {
    Live {
        at: Revision,
        /// The record or its stub.
        stored: Bytes,
    },
    Deleted {
        at: Revision,
    },
    /// Never there, or its deletion is compacted.
    Unknown,
}

/// The key's rows in the engine.
#[derive(Clone, Copy, Debug)]
struct EngineRows {
    is_live: bool,
    deleted_at: Option<Revision>,
}

impl KeyState {
    /// The key as the engine has it.
    pub(super) fn load(generation: &Generation, key: &[u8]) -> Result<KeyState, StorageError> {
        if let Some(value) = generation.get_pinned(Column::Current, key)? {
            let (at, stored) = current_row::parse_put(key, &value)?;
            return Ok(KeyState::stored_at(at, Bytes::copy_from_slice(stored)));
        }
        let deleted_at = deleted_at(generation, key)?;
        Ok(KeyState {
            latest: deleted_at.map_or(Latest::Unknown, |at| Latest::Deleted { at }),
            before: None,
            rows: EngineRows {
                is_live: false,
                deleted_at,
            },
        })
    }

    /// A key as its row in `Current` shows it.
    pub(super) fn live(key: &[u8], sub: u32, stored: Bytes) -> Result<KeyState, StorageError> {
        let main = record::parse_in(Column::Current, key, &stored)?.mod_revision;
        Ok(KeyState::stored_at(Revision::new(main, sub), stored))
    }

    /// A live key that no staged change concerns.
    pub(super) fn stored_at(at: Revision, stored: Bytes) -> KeyState {
        KeyState {
            latest: Latest::Live { at, stored },
            before: None,
            rows: EngineRows {
                is_live: true,
                deleted_at: None,
            },
        }
    }

    /// What is stored of the record, when the key is live.
    pub(super) fn stored(&self) -> Option<&Bytes> {
        match &self.latest {
            Latest::Live { stored, .. } => Some(stored),
            _ => None,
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

    /// A key that was deleted by a [sweep](super::sweep) of the present batch,
    /// whose row in `Current` is still there.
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
            before: Some(before.clone()),
            rows: EngineRows {
                is_live: false,
                deleted_at,
            },
        })
    }

    /// What the log row of the next change, in revision `main`, points to.
    pub(super) fn predecessor(&self, main: i64) -> Predecessor<'_> {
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

    /// What is stored of the record before revision `main`, which may have
    /// changed it already.
    pub(super) fn stored_before(&self, main: i64) -> Option<&Bytes> {
        match &self.latest {
            Latest::Live { at, .. } | Latest::Deleted { at } if at.main == main => {
                self.before.as_ref()
            }
            _ => self.stored(),
        }
    }

    /// The state after a change in revision `main`.
    pub(super) fn changed(&self, main: i64, latest: Latest) -> KeyState {
        KeyState {
            latest,
            before: self.stored_before(main).cloned(),
            rows: self.rows,
        }
    }

    /// By how much the batch changes the number of keys here.
    pub(super) fn growth(&self) -> i64 {
        i64::from(self.stored().is_some()) - i64::from(self.rows.is_live)
    }

    /// Adds the rows of a changed key to a batch.
    pub(super) fn write(&self, key: &[u8], batch: &mut Batch) {
        if let Some(at) = self.rows.deleted_at {
            batch.delete(Column::Deleted, &keys::deleted_by_revision(at.main, at.sub));
        }
        match &self.latest {
            Latest::Live { at, stored } => {
                batch.put_parts(Column::Current, key, &[&at.sub.to_be_bytes(), stored]);
                if self.rows.deleted_at.is_some() {
                    batch.delete(Column::Deleted, &keys::deleted_by_key(key));
                }
            }
            Latest::Deleted { at } => {
                if self.rows.is_live {
                    batch.delete(Column::Current, key);
                }
                batch.put(Column::Deleted, &keys::deleted_by_key(key), &at.to_bytes());
                batch.put(
                    Column::Deleted,
                    &keys::deleted_by_revision(at.main, at.sub),
                    key,
                );
            }
            Latest::Unknown => unreachable!("a key in the overlay was changed"),
        }
    }
}

fn deleted_at(generation: &Generation, key: &[u8]) -> Result<Option<Revision>, StorageError> {
    let value = generation.get_pinned(Column::Deleted, &keys::deleted_by_key(key))?;
    let parse = |value: crate::storage::Value<'_>| {
        Revision::from_bytes(&value).ok_or_else(|| {
            StorageError::corrupt(Column::Deleted, key, "the value is not a revision")
        })
    };
    value.map(parse).transpose()
}
