//! Members that are being sent a whole state, and where they will need the log
//! to begin.
//!
//! A log that is cut above a state on its way leaves its receiver with a gap, and
//! it would need another state: under load one transfer would follow the other
//! for ever. So the log stays whole from the state's index on, from the moment
//! raft asks for one until its receiver has acknowledged an entry after it. The
//! log grows meanwhile, however long it takes (etcd does the same). A transfer
//! that stands still is given up by whoever carries it out.

use std::collections::BTreeMap;

/// A receiver that has the state and does not speak puts it in place. If this
/// takes longer, in election timeouts, it has gone.
const MAX_INSTALL_ELECTIONS: u64 = 60;

#[derive(Debug, Default)]
pub(super) struct Transfers {
    by_receiver: BTreeMap<u64, Transfer>,
}

#[derive(Debug)]
struct Transfer {
    /// The receiver needs the entries after this one.
    index: u64,
    stage: TransferStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransferStage {
    /// Raft asks for a state, with each heartbeat that is answered, and there is
    /// none yet. With the tick of the last question.
    Wanted {
        since: u64,
    },
    Sending,
    /// All of it has arrived. With the tick of that.
    Installing {
        since: u64,
    },
}

impl Transfers {
    /// Raft has asked for a state for this member; one of `offered` is on its way
    /// now, or one will be made that is not older than `applied`.
    pub(super) fn asked(&mut self, receiver: u64, offered: Option<u64>, applied: u64, tick: u64) {
        let stage = match offered {
            Some(_) => TransferStage::Sending,
            None => TransferStage::Wanted { since: tick },
        };
        let known = self.by_receiver.get(&receiver).map(|known| known.index);
        let index = offered.or(known).unwrap_or(applied);
        let transfer = Transfer { index, stage };
        self.by_receiver.insert(receiver, transfer);
    }

    /// The state has arrived, or not.
    pub(super) fn sent(&mut self, receiver: u64, is_ok: bool, tick: u64) {
        if let Some(transfer) = self.by_receiver.get_mut(&receiver) {
            transfer.stage = match is_ok {
                true => TransferStage::Installing { since: tick },
                // Raft asks again.
                false => TransferStage::Wanted { since: tick },
            };
        }
    }

    /// Where the log must begin: after the answered index. `matched` is up to where
    /// a member has the leader's log, `None` for one that is no member.
    pub(super) fn needed(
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

    /// This member does not lead any more: the next leader begins anew.
    pub(super) fn clear(&mut self) {
        self.by_receiver.clear();
    }
}
