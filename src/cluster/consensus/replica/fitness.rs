//! Whether this member can serve its clients.
//!
//! It cannot while it is *out of touch* with its leader or its majority, or while its disk is
//! *stalled*: overtaken (see `backlog`) for longer than its previous sync took. The longer that
//! lasts, the more the member does. Times are in election timeouts:
//!
//! | the member | out of touch | stalled |
//! |---|---|---|
//! | keeps new commands from raft, so that they can be withdrawn | at once | 1/4 |
//! | sends clients to other members | 2 | 1 |
//! | ends streams that require a leader, and is not ready | 3 | 3 |
//!
//! During an election all members are out of touch, and clients would be sent to the failed leader.
//! So that rule waits for as long as an election takes.

use raft::eraftpb::{Entry, MessageType};

use super::{Cancellable, Replica, StoredLog};

/// As in etcd, streams survive this many election timeouts without a leader (GEN-19).
const TIMEOUTS_UNTIL_UNFIT: u64 = 3;

/// The default is a member that serves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Fitness {
    /// Another member would probably answer sooner.
    pub(crate) sends_away: bool,
    /// The member can do nothing that needs a leader.
    pub(crate) is_cut_off: bool,
    /// The member applies nothing. It can still renew leases.
    pub(crate) is_stalled: bool,
}

impl Fitness {
    pub(crate) fn is_unfit(self) -> bool {
        self.is_cut_off || self.is_stalled
    }
}

#[derive(Default)]
pub(super) struct Contact {
    /// The last tick at which this member was in touch.
    last_tick: u64,
    /// Messages to the leader may be getting lost, even if the leader's messages arrive. The
    /// response to a read index request ends the doubt.
    pub(super) is_in_doubt: bool,
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    pub(in crate::cluster::consensus) fn fitness(&self) -> Fitness {
        let out_of_touch = (self.tick - self.contact.last_tick) / self.election_ticks;
        let stalled = self.stalled_ticks() / self.election_ticks;
        Fitness {
            sends_away: out_of_touch >= 2 || stalled >= 1,
            is_cut_off: out_of_touch >= TIMEOUTS_UNTIL_UNFIT,
            is_stalled: stalled >= TIMEOUTS_UNTIL_UNFIT,
        }
    }

    /// Whether a command that raft gets now is likely to be answered.
    pub(super) fn can_propose(&self) -> bool {
        // A new leader counts only after `note_leader`.
        self.node.raft.leader_id == self.last_role.leader
            && self.is_in_touch()
            && self.stalled_ticks() <= self.pause_ticks()
            && !self.backlog.is_full()
    }

    /// The longest pause that is no sign of trouble.
    pub(super) fn pause_ticks(&self) -> u64 {
        (self.election_ticks / 4).max(2)
    }

    /// Call this when the member learns of a leader. If it took no part in the election, it may be
    /// returning from a partition, and its own connection may still be broken.
    pub(super) fn note_leader(&mut self, has_elected: bool) {
        self.contact = Contact {
            last_tick: self.tick,
            is_in_doubt: !has_elected,
        };
        self.probe_leader();
    }

    pub(super) fn tick_contact(&mut self) {
        if self.is_in_touch() {
            self.contact.last_tick = self.tick;
        }
        self.contact.is_in_doubt |= self.reads.round_ticks(self.tick) >= self.election_ticks;
        self.probe_leader();
    }

    fn probe_leader(&mut self) {
        if self.needs_probe() && self.has_heard(self.node.raft.leader_id, self.pause_ticks()) {
            let context = Entry {
                data: self.reads.next_context().into(),
                ..Entry::default()
            };
            self.send_to_leader(MessageType::MsgReadIndex, 0, vec![context]);
        }
    }

    fn needs_probe(&self) -> bool {
        self.contact.is_in_doubt && !self.is_leader()
    }

    fn is_in_touch(&self) -> bool {
        self.node.raft.leader_id != 0
            && !self.needs_probe()
            && self.is_in_contact(self.pause_ticks())
    }

    /// A disk that is always slow still serves, up to a point.
    fn stalled_ticks(&self) -> u64 {
        let usual = self.backlog.last_sync_ticks();
        let usual = usual.min(TIMEOUTS_UNTIL_UNFIT * self.election_ticks);
        self.backlog.overtaken_ticks().saturating_sub(usual)
    }
}
