//! A leader resigns if it is not part of a sound majority, and the other voters may be one.
//!
//! A voter is *sound* if it responds and its disk is not late.
//!
//! Raft's own quorum check is not enough, because heartbeats and their responses need no disk. So
//! each response says whether its sender's disk is [late](super::backlog). If the other voters cannot
//! be a sound majority, no other leader could commit either. The leader then stays, and reads and
//! renewals go on. docs/internals/replication.md has the argument.

use raft::eraftpb::Message;
use rustc_hash::FxHashMap;

use super::{Cancellable, Replica, StoredLog};

#[derive(Default)]
pub(super) struct Resigning {
    /// Each peer's last heartbeat response.
    responses: FxHashMap<u64, Response>,
    /// For how long this leader has had a reason to resign.
    ticks: u64,
}

struct Response {
    tick: u64,
    is_disk_late: bool,
}

/// What the leader knows of a voter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Voter {
    Sound,
    Late,
    /// It has not responded for an election timeout. It may still reach the other voters.
    Silent,
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    /// Raft ignores `reject` in a heartbeat response. Here it means that the sender's disk is late.
    pub(super) fn step_heartbeat_response(&mut self, mut message: Message) {
        let response = Response {
            tick: self.tick,
            is_disk_late: message.reject,
        };
        self.resigning.responses.insert(message.from, response);
        if message.reject {
            self.confirm_earlier_reads(&mut message);
        }
        self.step_with_small_retry(message);
    }

    /// Transfers the leadership if there is a reason to resign, and steps down if that fails. The
    /// reason must last for an election timeout, because the members notice a common stall at
    /// different times.
    pub(super) fn tick_resigning(&mut self) {
        if !self.is_leader() || !self.has_reason_to_resign() {
            self.resigning.ticks = 0;
            return;
        }

        self.resigning.ticks += 1;
        let reason = if self.is_disk_late() {
            "its log is not written (slow disk)"
        } else {
            "too many voters are unreachable or have a slow disk"
        };
        if self.resigning.ticks == self.election_ticks {
            tracing::warn!(reason, "this member is transferring the leadership");
            self.step_aside();
        } else if self.resigning.ticks == 2 * self.election_ticks {
            tracing::warn!(reason, "this member is stepping down as leader");
            self.step_down();
        }
    }

    fn has_reason_to_resign(&self) -> bool {
        let voters = self.node.raft.prs().conf().voters().ids();
        let majority = voters.len() / 2 + 1;
        let others = voters.iter().filter(|id| *id != self.id);
        let others: Vec<Voter> = others.map(|id| self.voter(id)).collect();
        let count = |kind| others.iter().filter(|voter| **voter == kind).count();

        let has_sound_majority = !self.is_disk_late() && 1 + count(Voter::Sound) >= majority;
        let others_may_be_majority = count(Voter::Sound) + count(Voter::Silent) >= majority;
        !has_sound_majority && others_may_be_majority
    }

    fn voter(&self, id: u64) -> Voter {
        let is_recent = |response: &&Response| self.tick <= response.tick + self.election_ticks;
        match self.resigning.responses.get(&id).filter(is_recent) {
            Some(response) if response.is_disk_late => Voter::Late,
            Some(_) => Voter::Sound,
            None => Voter::Silent,
        }
    }
}
