//! Decides how far the log is trimmed after a flush of the store.
//!
//! The store no longer needs the flushed entries, but peers may. The log keeps:
//!
//! - some entries for any peer that falls slightly behind;
//! - the entries that a responsive peer lacks, but only for a while;
//! - the entries after a snapshot in transit, for as long as it takes (see `transfers`).

use crate::cluster::consensus::replica::{Cancellable, Replica, StoredLog};
use crate::state::log_id::LogId;

/// How many times in a row trimming may be postponed for a lagging peer. A trim is due every 32 MB
/// or 32,768 entries.
pub(in crate::cluster::consensus::replica) const MAX_POSTPONED_TRIMS: u32 = 16;

/// Invariant: the log is never trimmed past an entry that the store has not flushed.
pub(in crate::cluster::consensus::replica) struct Trimming {
    /// See [`ReplicaStart::catch_up_entries`](crate::cluster::consensus::replica::ReplicaStart::catch_up_entries).
    catch_up_entries: Option<u64>,
    /// The applied index at the last flush of the store.
    last_flushed: u64,
    /// How many trims in a row were postponed. Waiting for a snapshot in transit does not count.
    postponed: u32,
}

/// The indexes that limit a trim. Each is the last entry that may be trimmed.
struct Limits {
    flushed: u64,
    /// `None` if this member has no peers.
    peers: Option<u64>,
    receivers: u64,
}

impl Trimming {
    pub(in crate::cluster::consensus::replica) fn new(catch_up_entries: Option<u64>) -> Trimming {
        Trimming {
            catch_up_entries,
            last_flushed: 0,
            postponed: 0,
        }
    }

    /// Returns the last index to trim now, or `None` if nothing after `trimmed` can be trimmed.
    fn decide(&mut self, trimmed: u64, limits: &Limits) -> Option<u64> {
        let mut index = limits.flushed;
        if let Some(needed_by_peers) = limits.peers {
            // Keep some entries that the store already contains, so that a slightly lagging peer
            // can catch up without a snapshot.
            let previous_flush = std::mem::replace(&mut self.last_flushed, limits.flushed);
            index = match self.catch_up_entries {
                Some(entries) => index.saturating_sub(entries),
                None => previous_flush,
            };
            if self.postponed < MAX_POSTPONED_TRIMS {
                index = index.min(needed_by_peers);
            }
        }
        if index <= trimmed {
            self.postponed += 1;
        }

        let index = index.min(limits.receivers);
        if index <= trimmed {
            return None;
        }
        debug_assert!(index <= limits.flushed);
        self.postponed = 0;
        Some(index)
    }
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    /// Trims raft's view of the log after the store was flushed up to `applied`. Returns the last
    /// trimmed entry, or `None` if nothing can be trimmed yet.
    pub(crate) fn trim_log(&mut self, applied: u64) -> Option<LogId> {
        self.applied(applied);
        let limits = Limits {
            // Never trim past raft's own applied index, because raft reads the entries after that
            // index before it starts an election.
            flushed: applied.min(self.node.raft.raft_log.applied),
            peers: (!self.is_alone()).then(|| self.needed_by_peers()),
            receivers: self.needed_by_receivers(),
        };
        let index = self
            .trimming
            .decide(self.node.store().truncated_index(), &limits)?;
        self.trim_to(index)
    }

    /// Like [`Replica::trim_log`], but keeps nothing for the peers.
    pub(in crate::cluster::consensus) fn trim_fully(&mut self, applied: u64) -> Option<LogId> {
        self.applied(applied);
        self.trim_to(applied.min(self.node.raft.raft_log.applied))
    }

    /// Like [`Replica::trim_log`], but keeps only what responsive peers lack. They may be full too, and
    /// have no room for a snapshot.
    pub(in crate::cluster::consensus) fn trim_for_space(&mut self, applied: u64) -> Option<LogId> {
        let needed = self.needed_by_peers().min(self.needed_by_receivers());
        // The caller may have found no room for a flush of its own.
        let flushed = applied.max(self.trimming.last_flushed);
        self.trim_fully(flushed.min(needed))
    }

    fn trim_to(&mut self, index: u64) -> Option<LogId> {
        let view = self.node.mut_store();
        let term = raft::Storage::term(view, index).ok()?;
        view.truncate(LogId { index, term });
        self.check_indexes();
        Some(LogId { index, term })
    }

    /// The highest index that every responsive peer has, or will have from a snapshot in transit.
    fn needed_by_peers(&self) -> u64 {
        if !self.is_leader() {
            return u64::MAX;
        }
        let all = self.node.raft.prs().iter();
        let others =
            all.filter(|&(&id, _)| id != self.id && self.has_heard(id, 2 * self.election_ticks));
        let needed = others.map(|(_, progress)| progress.matched.max(progress.pending_snapshot));
        needed.min().unwrap_or(u64::MAX)
    }

    /// Entries after the returned index must be kept for the peers that are receiving a snapshot.
    fn needed_by_receivers(&mut self) -> u64 {
        self.record_snapshot_requests();
        let progress = self.node.raft.prs();
        let matched = |id| progress.get(id).map(|progress| progress.matched);
        self.transfers
            .needed(self.tick, self.election_ticks, matched)
    }

    /// Records raft's requests for snapshots.
    pub(in crate::cluster::consensus::replica) fn record_snapshot_requests(&mut self) {
        let view = self.node.mut_store();
        let applied = view.applied_index();
        for request in view.take_snapshot_requests() {
            self.transfers
                .asked(request.receiver, request.offered, applied, self.tick);
        }
    }
}
