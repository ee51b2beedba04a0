//! A leader resigns if the other voters can do better. It has two reasons for that:
//!
//! - **It is not part of a sound majority, and the other voters may be one.** A voter is *sound* if it
//!   responds and its disk is not [late](super::backlog). Raft's own quorum check is not enough,
//!   because heartbeats and their responses need no disk.
//! - **It is [behind](super::applying::lag) in applying, and a majority of the voters keeps up.** Leases
//!   expire only as fast as the leader applies.
//!
//! Each heartbeat response says whether its sender is late, and whether it keeps up. These are two
//! marks, because a voter that is behind still commits. If the others can do no better, the leader
//! stays, and reads and renewals go on. docs/internals/replication.md has the argument.

use raft::eraftpb::Message;
use rustc_hash::FxHashMap;

use super::{Cancellable, Replica, StoredLog};

/// The `reject_hint` in the heartbeat response of a member that keeps up. etcd never sends it, so a
/// member that runs etcd is no reason to resign.
const KEEPS_UP: u64 = 1;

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
    keeps_up: bool,
}

/// What a member says about itself in its heartbeat responses.
pub(super) struct HeartbeatMarks {
    is_disk_late: bool,
    keeps_up: bool,
}

impl HeartbeatMarks {
    /// Uses two fields that raft ignores in a heartbeat response.
    pub(super) fn put_into(&self, response: &mut Message) {
        response.reject = self.is_disk_late;
        if self.keeps_up {
            response.reject_hint = KEEPS_UP;
        }
    }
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
    pub(super) fn heartbeat_marks(&self) -> HeartbeatMarks {
        let is_disk_late = self.is_disk_late();
        HeartbeatMarks {
            is_disk_late,
            keeps_up: !is_disk_late && self.apply_lag.keeps_up(),
        }
    }

    pub(super) fn step_heartbeat_response(&mut self, mut message: Message) {
        let response = Response {
            tick: self.tick,
            is_disk_late: message.reject,
            keeps_up: message.reject_hint == KEEPS_UP,
        };
        self.resigning.responses.insert(message.from, response);
        if message.reject {
            self.confirm_earlier_reads(&mut message);
        }
        self.step_with_empty_retry(message);
    }

    /// Transfers the leadership if there is a reason to resign, and steps down if that fails. The
    /// reason must last for an election timeout, because the members notice a common stall at
    /// different times.
    pub(super) fn tick_resigning(&mut self) {
        let Some(reason) = self.reason_to_resign() else {
            self.resigning.ticks = 0;
            return;
        };

        self.resigning.ticks += 1;
        if self.resigning.ticks == self.election_ticks {
            tracing::warn!(reason, "this member is transferring the leadership");
            self.step_aside();
        } else if self.resigning.ticks == 2 * self.election_ticks {
            tracing::warn!(reason, "this member is stepping down as leader");
            self.step_down();
        }
    }

    fn reason_to_resign(&self) -> Option<&'static str> {
        if !self.is_leader() {
            return None;
        }
        let voters = self.node.raft.prs().conf().voters().ids();
        let majority = voters.len() / 2 + 1;
        let others = Vec::from_iter(voters.iter().filter(|id| *id != self.id));
        let count = |kind| others.iter().filter(|id| self.voter(**id) == kind).count();

        if count(Voter::Sound) + count(Voter::Silent) < majority {
            return None;
        }
        if self.is_disk_late() {
            return Some("its log is not written (slow disk)");
        }
        if 1 + count(Voter::Sound) < majority {
            return Some("too many voters are unreachable or have a slow disk");
        }

        let keeping_up = others.iter().filter(|id| self.keeps_up(**id)).count();
        if self.apply_lag.is_behind(self.election_ticks) && keeping_up >= majority {
            return Some("it applies committed entries too slowly (slow disk or CPU)");
        }
        None
    }

    fn voter(&self, id: u64) -> Voter {
        match self.recent_response(id) {
            Some(response) if response.is_disk_late => Voter::Late,
            Some(_) => Voter::Sound,
            None => Voter::Silent,
        }
    }

    /// A voter that lacks entries has none that wait, so its own report is not enough.
    pub(super) fn keeps_up(&self, id: u64) -> bool {
        let applied = self.node.store().applied_index();
        let progress = self.node.raft.prs().get(id);
        self.recent_response(id)
            .is_some_and(|response| response.keeps_up)
            && progress.is_some_and(|progress| progress.matched >= applied)
    }

    fn recent_response(&self, id: u64) -> Option<&Response> {
        let response = self.resigning.responses.get(&id)?;
        (self.tick <= response.tick + self.election_ticks).then_some(response)
    }
}
