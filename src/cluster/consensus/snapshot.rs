//! The traits through which raft obtains and installs snapshots.
//!
//! Raft's message only identifies a snapshot. `transfer` sends the data, and then gives the message
//! to the receiver's raft.

use raft::eraftpb::{Snapshot, SnapshotMetadata};

use crate::state::machine::Machine;
use crate::state::storage::StorageError;

/// Supplies snapshots on the sending side. The thread that drives raft calls it when a peer needs
/// entries that have been trimmed from the log. The call must not block.
pub trait SnapshotSource: Send {
    /// Returns a snapshot for the member with id `to`. If none is ready, returns `None`, and raft
    /// asks again at the next heartbeat.
    ///
    /// `current` describes an entry that is already applied here; the snapshot may be newer. The
    /// snapshot must not be older than `truncated`, because the log has only the entries after that
    /// index. The message that reaches the receiver's
    /// [`PeerInbox`](crate::cluster::consensus::PeerInbox) must describe exactly the data that was
    /// sent.
    fn offer(&self, to: u64, current: &SnapshotMetadata, truncated: u64) -> Option<Snapshot>;
}

/// Installs snapshots on the receiving side. The apply thread, which owns the machine, calls it.
pub trait SnapshotInstaller: Send {
    /// Replaces the state of `machine` with the snapshot. The result must be durable on return,
    /// because the log is discarded next. May block. Nothing is staged or applied during the call.
    ///
    /// A crash at any point must leave either the old state or the new one. On success,
    /// `machine.last_applied()` returns the snapshot's last entry.
    fn install(&mut self, machine: &mut Machine, snapshot: &Snapshot) -> Result<(), StorageError>;
}
