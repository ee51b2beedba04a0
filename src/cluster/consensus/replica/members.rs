//! Membership changes, leadership transfers, and stepping down.

use std::cmp::Reverse;

use raft::eraftpb::{ConfChange, ConfChangeType, ConfState, Message, MessageType};

use super::{Cancellable, Replica, StoredLog};
use crate::state::machine::Conf;

/// A removed leader's heartbeats for the remaining voters. They carry the commit index.
pub(super) struct Farewell {
    heartbeats: Vec<Message>,
    last_tick: u64,
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    /// Records the member list that the machine has after applying the change at `index`.
    pub(crate) fn conf_applied(&mut self, index: u64, conf: Conf) {
        self.applying.decide(index, conf);
        self.apply_confs();
    }

    /// Starts a leadership transfer, which ends within an election timeout. Returns false unless
    /// this member leads and `to` is another voter.
    pub(crate) fn transfer_leadership(&mut self, to: u64) -> bool {
        let is_voter = self.node.raft.prs().conf().voters().contains(to);
        if !self.is_leader() || !is_voter || to == self.id {
            return false;
        }
        self.node.transfer_leader(to);
        true
    }

    /// If this member leads, starts a transfer to the best of its successors.
    pub(crate) fn step_aside(&mut self) {
        if let Some(&to) = self.successors().first() {
            self.transfer_leadership(to);
        }
    }

    /// Whether there is no other member.
    pub(crate) fn is_alone(&self) -> bool {
        self.node.raft.prs().iter().len() == 1 && self.is_sole_voter()
    }

    /// Whether there is no other voter. There may be learners.
    pub(crate) fn is_sole_voter(&self) -> bool {
        let voters = self.node.raft.prs().conf().voters();
        voters.contains(self.id) && voters.ids().len() == 1
    }

    /// Passes the membership changes that are due to raft.
    pub(super) fn apply_confs(&mut self) {
        while let Some((index, conf)) = self.applying.take_due_conf(self.writes.persisted()) {
            let followed = self.followed_voter();
            self.set_members(&conf);
            self.applied(index);

            if let Some(leader) = followed.filter(|leader| !conf.voters.contains(leader)) {
                // The leader's last heartbeats would end the election.
                self.removed_leader = Some(leader);
                self.peer_gone(leader);
            }
        }
    }

    /// This follower's leader, unless raft's member list is too old to have it as a voter.
    fn followed_voter(&self) -> Option<u64> {
        let raft = &self.node.raft;
        let is_voter = raft.prs().conf().voters().contains(raft.leader_id);
        (is_voter && !self.is_leader()).then_some(raft.leader_id)
    }

    /// Updates raft's member list to match the machine's. The two differ by at most one change.
    pub(super) fn set_members(&mut self, conf: &Conf) {
        let raft = &self.node.raft;
        let current = raft.prs().conf().to_conf_state();
        let Some(change) = difference(&current, conf) else {
            return;
        };

        let is_removed =
            change.node_id == self.id && change.get_change_type() == ConfChangeType::RemoveNode;
        if is_removed && self.is_leader() {
            // Raft forgets what each voter has matched when it steps down.
            self.farewell = Some(self.farewell_to(&conf.voters));
            // Raft panics if its leader is not a member.
            self.step_down();
            self.send_farewell();
        }

        match self.node.apply_conf_change(&change) {
            Ok(current) => {
                assert!(
                    difference(&current, conf).is_none(),
                    "raft's members {current:?} are not the machine's {conf:?}"
                );
                self.node.mut_store().set_conf(current);
            }
            Err(error) => panic!("raft refuses {change:?}, which was applied: {error}"),
        }
    }

    /// Until the voters learn that this leader's removal is committed, they may need its vote to
    /// elect a leader. An append may be lost or rejected, and raft does not repeat it after
    /// stepping down. So this member sends a heartbeat on every tick, for one election timeout.
    fn farewell_to(&self, voters: &[u64]) -> Farewell {
        let raft = &self.node.raft;
        let heartbeat = |&to| {
            let matched = raft.prs().get(to).map_or(0, |progress| progress.matched);
            Message {
                msg_type: MessageType::MsgHeartbeat,
                from: self.id,
                to,
                term: raft.term,
                commit: matched.min(raft.raft_log.committed),
                ..Message::default()
            }
        };
        Farewell {
            heartbeats: voters.iter().map(heartbeat).collect(),
            last_tick: self.tick + self.election_ticks,
        }
    }

    pub(super) fn send_farewell(&mut self) {
        if let Some(farewell) = &self.farewell
            && self.tick <= farewell.last_tick
        {
            self.urgent.extend_from_slice(&farewell.heartbeats);
        }
    }

    /// The other voters that respond. Those that keep up come first, and then the longest logs.
    pub(in crate::cluster::consensus) fn successors(&self) -> Vec<u64> {
        let progress = self.node.raft.prs();
        let voters = progress.conf().voters();
        let others = progress.iter().filter(|&(&id, _)| {
            id != self.id && voters.contains(id) && self.has_heard(id, self.election_ticks)
        });
        let mut others: Vec<_> = others.collect();
        others.sort_unstable_by_key(|&(&id, progress)| {
            Reverse((self.keeps_up(id), progress.matched, id))
        });
        others.into_iter().map(|(&id, _)| id).collect()
    }

    /// Becomes a follower. The messages that this member queued as leader are sent at once. A
    /// follower's messages would have to wait for pending log writes.
    pub(super) fn step_down(&mut self) {
        self.urgent.append(&mut self.node.raft.msgs);
        let term = self.node.raft.term;
        self.node.raft.become_follower(term, 0);
    }
}

pub fn conf_state(conf: &Conf) -> ConfState {
    ConfState {
        voters: conf.voters.clone(),
        learners: conf.learners.clone(),
        ..ConfState::default()
    }
}

/// The first change needed to turn raft's member list into `conf`, or `None` if they are equal.
fn difference(current: &ConfState, conf: &Conf) -> Option<ConfChange> {
    let added =
        |wanted: &[u64], present: &[u64]| wanted.iter().copied().find(|id| !present.contains(id));
    let (change_type, node_id) = if let Some(id) = added(&conf.voters, &current.voters) {
        (ConfChangeType::AddNode, id)
    } else if let Some(id) = added(&conf.learners, &current.learners) {
        (ConfChangeType::AddLearnerNode, id)
    } else {
        let mut present = current.voters.iter().chain(&current.learners);
        let id = present.find(|id| !conf.voters.contains(id) && !conf.learners.contains(id));
        (ConfChangeType::RemoveNode, *id?)
    };
    Some(ConfChange {
        change_type,
        node_id,
        ..ConfChange::default()
    })
}
