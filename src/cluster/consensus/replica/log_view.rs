//! Raft's view of the log: the stored entries, followed by recent ones in memory.
//!
//! An entry stays in memory until it is durable and committed. The total size of those entries is
//! bounded by the limits on the proposals in flight and on the unfinished writes (`backlog`).

use std::cell::RefCell;
use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, RaftState, Storage};

use crate::cluster::consensus::snapshot::SnapshotSource;
use crate::state::log_id::LogId;

/// Reads persisted entries.
pub(crate) trait StoredLog {
    /// Reads the entries `[low, high)`. Stops early at `max_bytes`, but returns at least one entry.
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, raft::Error>;

    fn term(&self, index: u64) -> Result<u64, raft::Error>;
}

/// The log's state at startup.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct Recovered {
    pub hard_state: HardState,
    /// The index and term of the entry just before the log's first entry.
    pub truncated: LogId,
    pub last_index: u64,
}

/// Invariants: `recent` is contiguous and ends at `last_index`. The entries between
/// `truncated` and `recent` are in `log`.
pub(in crate::cluster::consensus) struct LogView<L> {
    log: L,
    source: Box<dyn SnapshotSource>,
    start: RaftState,
    applied_index: u64,
    /// The members at `applied_index`.
    conf: ConfState,
    truncated: LogId,
    last_index: u64,
    recent: VecDeque<Entry>,
    /// Raft's requests since the last call of `take_snapshot_requests`.
    snapshot_requests: RefCell<Vec<RaftSnapshotRequest>>,
}

/// Raft has asked for a snapshot to send to a peer.
pub(super) struct RaftSnapshotRequest {
    pub(super) receiver: u64,
    /// The index of the snapshot that raft got, or `None` if no snapshot was ready.
    pub(super) offered: Option<u64>,
}

impl<L: StoredLog> LogView<L> {
    pub(in crate::cluster::consensus) fn new(
        log: L,
        recovered: Recovered,
        applied_index: u64,
        conf: ConfState,
        source: Box<dyn SnapshotSource>,
    ) -> LogView<L> {
        LogView {
            log,
            source,
            start: RaftState::new(recovered.hard_state, conf.clone()),
            applied_index,
            conf,
            truncated: recovered.truncated,
            last_index: recovered.last_index,
            recent: VecDeque::new(),
            snapshot_requests: RefCell::default(),
        }
    }

    pub(super) fn take_snapshot_requests(&mut self) -> Vec<RaftSnapshotRequest> {
        std::mem::take(self.snapshot_requests.get_mut())
    }

    pub(in crate::cluster::consensus) fn applied_index(&self) -> u64 {
        self.applied_index
    }

    pub(in crate::cluster::consensus) fn truncated_index(&self) -> u64 {
        self.truncated.index
    }

    /// Raises the applied index. Ignores a lower one, which can arrive during a snapshot install.
    pub(in crate::cluster::consensus) fn set_applied(&mut self, index: u64) {
        self.applied_index = self.applied_index.max(index);
    }

    /// Sets the member list after a membership change has been applied.
    pub(in crate::cluster::consensus) fn set_conf(&mut self, conf: ConfState) {
        self.conf = conf;
    }

    /// Appends entries that are about to be written. A new leader's entries may replace the tail.
    pub(in crate::cluster::consensus) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            first.index > self.truncated.index && first.index <= self.last_index + 1,
            "entry {} does not follow {}",
            first.index,
            self.last_index
        );
        debug_assert!(
            (first.index..)
                .zip(entries)
                .all(|(index, entry)| entry.index == index),
            "appended entries are contiguous"
        );
        while self
            .recent
            .back()
            .is_some_and(|entry| entry.index >= first.index)
        {
            self.recent.pop_back();
        }
        self.recent.extend(entries.iter().cloned());
        self.last_index = entries[entries.len() - 1].index;
    }

    /// Drops the entries up to `index` from memory; they must be durable. The last entry
    /// stays, because raft often asks for its term.
    pub(in crate::cluster::consensus) fn forget_to(&mut self, index: u64) {
        let index = index.min(self.last_index.saturating_sub(1));
        while self
            .recent
            .front()
            .is_some_and(|entry| entry.index <= index)
        {
            self.recent.pop_front();
        }
    }

    /// Hides the entries up to and including `truncated` from raft.
    pub(in crate::cluster::consensus) fn truncate(&mut self, truncated: LogId) {
        if truncated.index > self.truncated.index {
            self.truncated = truncated;
            while self
                .recent
                .front()
                .is_some_and(|entry| entry.index <= truncated.index)
            {
                self.recent.pop_front();
            }
        }
    }

    /// Replaces all entries by a snapshot.
    pub(in crate::cluster::consensus) fn restore(&mut self, snapshot: &SnapshotMetadata) {
        self.truncated = snapshot.into();
        self.last_index = snapshot.index;
        self.recent.clear();
        self.applied_index = snapshot.index;
        self.conf = snapshot.get_conf_state().clone();
    }

    fn recent_start(&self) -> u64 {
        let first = self.recent.front();
        let start = first.map_or(self.last_index + 1, |entry| entry.index);
        debug_assert_eq!(start + self.recent.len() as u64, self.last_index + 1);
        debug_assert!(start > self.truncated.index);
        start
    }
}

impl<L: StoredLog> Storage for LogView<L> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.start.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.truncated.index {
            return Err(raft::StorageError::Compacted.into());
        }
        assert!(
            high <= self.last_index + 1,
            "entries up to {high} asked for"
        );

        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        let recent_start = self.recent_start();
        let mut entries = Vec::new();
        if low < recent_start {
            let stored_high = high.min(recent_start);
            entries = match self.log.entries(low, stored_high, max_bytes) {
                // Only a peer needs these entries, and a snapshot serves it as well.
                Err(error) if context.can_async() && low <= self.applied_index => {
                    tracing::warn!(%error, "cannot read entries for a peer, which gets a snapshot instead");
                    return Err(raft::StorageError::Compacted.into());
                }
                entries => entries?,
            };
            if (entries.len() as u64) < stored_high - low {
                return Ok(entries);
            }
        }

        if high > recent_start {
            let from = (low.max(recent_start) - recent_start) as usize;
            let to = (high - recent_start) as usize;
            let mut bytes: u64 = entries.iter().map(entry_bytes).sum();
            let fitting = self.recent.range(from..to).take_while(|entry| {
                bytes += entry_bytes(entry);
                bytes <= max_bytes || entry.index == low
            });
            entries.extend(self.recent.range(from..from + fitting.count()).cloned());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.truncated.index {
            return Ok(self.truncated.term);
        }
        if index < self.truncated.index {
            return Err(raft::StorageError::Compacted.into());
        }
        if index > self.last_index {
            return Err(raft::StorageError::Unavailable.into());
        }
        match index.checked_sub(self.recent_start()) {
            Some(offset) => Ok(self.recent[offset as usize].term),
            None => self.log.term(index),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.truncated.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_index)
    }

    /// Offers a snapshot for a peer that needs trimmed entries.
    fn snapshot(&self, _request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let mut current = SnapshotMetadata {
            index: self.applied_index,
            term: self.term(self.applied_index)?,
            ..SnapshotMetadata::default()
        };
        current.set_conf_state(self.conf.clone());

        let offer = self.source.offer(to, &current, self.truncated.index);
        let offered = offer.as_ref().map(|offer| offer.get_metadata().index);
        self.snapshot_requests
            .borrow_mut()
            .push(RaftSnapshotRequest {
                receiver: to,
                offered,
            });
        offer.ok_or_else(|| raft::StorageError::SnapshotTemporarilyUnavailable.into())
    }
}

/// An upper bound on the entry's encoded size. It is cheaper to compute than the exact size.
pub(super) fn entry_bytes(entry: &Entry) -> u64 {
    const MAX_OTHER_FIELDS_BYTES: usize = 32;
    (entry.data.len() + entry.context.len() + MAX_OTHER_FIELDS_BYTES) as u64
}
