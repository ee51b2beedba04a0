//! Keeps the log for peers that are receiving a snapshot.
//!
//! If the log were trimmed past a snapshot in transit, the receiver would need another snapshot,
//! and under load this could repeat forever. So the entries after the snapshot stay until the
//! receiver has acknowledged one of them. The log grows meanwhile, as in etcd. The sender aborts a
//! transfer that stalls.

use std::collections::BTreeMap;

/// A receiver that stays silent for this many election timeouts after a transfer counts as
/// down.
const MAX_INSTALL_ELECTIONS: u64 = 60;

#[derive(Debug, Default)]
pub(in crate::cluster::consensus::replica) struct Transfers {
    by_receiver: BTreeMap<u64, TransferProgress>,
}

#[derive(Debug)]
struct TransferProgress {
    /// The receiver needs the entries after this index.
    index: u64,
    stage: TransferStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransferStage {
    /// No snapshot is ready. Raft asks again after each heartbeat response. `since` is the tick of
    /// its last request.
    Wanted {
        since: u64,
    },
    Sending,
    /// The snapshot arrived at tick `since`.
    Installing {
        since: u64,
    },
}

impl Transfers {
    /// Records that raft asked for a snapshot. `offered` is the index of the snapshot being sent.
    /// If it is `None`, a snapshot will be made later, with an index of at least `applied`.
    pub(in crate::cluster::consensus::replica) fn asked(
        &mut self,
        receiver: u64,
        offered: Option<u64>,
        applied: u64,
        tick: u64,
    ) {
        let stage = match offered {
            Some(_) => TransferStage::Sending,
            None => TransferStage::Wanted { since: tick },
        };
        let known = self.by_receiver.get(&receiver).map(|known| known.index);
        let index = offered.or(known).unwrap_or(applied);
        let transfer = TransferProgress { index, stage };
        self.by_receiver.insert(receiver, transfer);
    }

    /// Records the outcome of a transfer.
    pub(in crate::cluster::consensus::replica) fn sent(
        &mut self,
        receiver: u64,
        is_ok: bool,
        tick: u64,
    ) {
        if let Some(transfer) = self.by_receiver.get_mut(&receiver) {
            transfer.stage = if is_ok {
                TransferStage::Installing { since: tick }
            } else {
                // Raft will ask for a snapshot again.
                TransferStage::Wanted { since: tick }
            };
        }
    }

    /// The index after which entries must be kept. `matched` returns a member's matched index, or
    /// `None` if the member was removed.
    pub(in crate::cluster::consensus::replica) fn needed(
        &mut self,
        tick: u64,
        election_ticks: u64,
        matched: impl Fn(u64) -> Option<u64>,
    ) -> u64 {
        self.by_receiver.retain(|receiver, transfer| {
            let is_waited_for = match transfer.stage {
                TransferStage::Wanted { since } => tick <= since + 2 * election_ticks,
                TransferStage::Sending => true,
                TransferStage::Installing { since } => {
                    tick <= since + MAX_INSTALL_ELECTIONS * election_ticks
                }
            };
            is_waited_for && matched(*receiver).is_some_and(|matched| matched <= transfer.index)
        });
        let indexes = self.by_receiver.values().map(|transfer| transfer.index);
        indexes.min().unwrap_or(u64::MAX)
    }

    /// Forgets all transfers. Called when this member stops leading.
    pub(in crate::cluster::consensus::replica) fn clear(&mut self) {
        self.by_receiver.clear();
    }
}
