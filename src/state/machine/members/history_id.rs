//! Identifies how a state began, so that members with different histories can refuse each other.
//!
//! Cluster and member ids follow from the options. A wiped or restored cluster therefore has its old
//! ids, and raft takes entries with equal indexes and terms for equal. A [`HistoryId`] has two parts
//! that tell such clusters apart:
//!
//! | part | a hash of | known from |
//! |---|---|---|
//! | data | the keys, leases and auth revision with which the cluster began | its creation or restore |
//! | entry | the first proposed entry, which has a random id | the moment that entry is committed |
//!
//! A false refusal would be an outage, so a part is either right or unknown. A state that etcd or
//! 0.7.0 has created has neither part. The id is a row of the state, and travels with its snapshots.

use serde::{Deserialize, Serialize};

use crate::state::machine::rows;
use crate::state::storage::{Column, Lookup, MetaRows, StorageError};

/// Row of `Meta`: the id. While the entry is awaited, the index of the last entry that was seen
/// follows. Both are big-endian.
const ROW: &[u8] = b"beginning";

/// Each part has this many bits, so that an id is a positive `i64`.
const PART_BITS: u32 = 31;
const PART_MASK: u32 = (1 << PART_BITS) - 1;

/// The data part of a cluster that began without a restore. Hashes are never this small.
const EMPTY_DATA: u32 = 1;

/// How a state began. The default has no known part.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub struct HistoryId {
    /// In both parts, 0 means unknown.
    data: u32,
    entry: u32,
}

impl HistoryId {
    /// Whether both ids know a part, and disagree on it.
    pub fn differs_from(self, other: HistoryId) -> bool {
        let differs = |ours: u32, theirs: u32| ours != 0 && theirs != 0 && ours != theirs;
        differs(self.data, other.data) || differs(self.entry, other.entry)
    }

    /// Whether `other` claims no history, or one that agrees with a known one here.
    pub(crate) fn can_confirm(self, other: HistoryId) -> bool {
        other.is_unknown() || (!self.is_unknown() && !self.differs_from(other))
    }

    pub fn is_unknown(&self) -> bool {
        *self == HistoryId::default()
    }

    /// The id of a new cluster without data.
    pub(super) const EMPTY: HistoryId = HistoryId {
        data: EMPTY_DATA,
        entry: 0,
    };

    pub(super) fn of_data(hash: u32) -> HistoryId {
        HistoryId {
            data: part(hash),
            entry: 0,
        }
    }

    pub(super) fn with_entry(self, hash: u32) -> HistoryId {
        HistoryId {
            entry: part(hash),
            ..self
        }
    }
}

fn part(hash: u32) -> u32 {
    (hash & PART_MASK).max(EMPTY_DATA + 1)
}

impl From<HistoryId> for u64 {
    fn from(id: HistoryId) -> u64 {
        u64::from(id.data) << PART_BITS | u64::from(id.entry)
    }
}

impl From<u64> for HistoryId {
    fn from(number: u64) -> HistoryId {
        HistoryId {
            data: (number >> PART_BITS) as u32 & PART_MASK,
            entry: number as u32 & PART_MASK,
        }
    }
}

/// The content of [`ROW`].
#[derive(Default)]
pub(in crate::state::machine) struct Beginning {
    pub(in crate::state::machine) id: HistoryId,
    /// Set while the first proposed entry is awaited. No entry up to this index was that entry.
    pub(super) seen_index: Option<u64>,
}

impl Beginning {
    pub(in crate::state::machine) fn open(state: &impl Lookup) -> Result<Beginning, StorageError> {
        let Some(row) = state.get(Column::Meta, ROW)? else {
            return Ok(Beginning::default());
        };
        let number = |bytes| rows::number(ROW, bytes, "not 8 or 16 bytes");
        let (id, seen_index) = row.split_at(row.len().min(8));
        Ok(Beginning {
            id: number(id)?.into(),
            seen_index: match seen_index {
                [] => None,
                bytes => Some(number(bytes)?),
            },
        })
    }

    pub(super) fn put(&self, rows: &mut impl MetaRows) {
        let mut row = u64::from(self.id).to_be_bytes().to_vec();
        if let Some(index) = self.seen_index {
            row.extend(index.to_be_bytes());
        }
        rows.put_meta(ROW, &row);
    }
}
