//! Makes some members of a simulated cluster behave like etcd.
//!
//! etcd itself cannot run on a simulated clock, so such a member runs stele but looks like etcd to
//! its peers. It publishes no stele version, which makes all members apply etcd's rules. It neither
//! sends nor reads the fields that only raft-rs has, so elections and commits must work without
//! them. `tests/mixed` and `tests/robustness` run real etcd.

use std::collections::{BTreeMap, BTreeSet};

use raft::eraftpb::{Message, MessageType};
use stele::internals::machine::command::{MemberChange, MemberChangeKind as Kind};

/// Half of the seeds have members of both kinds. In half of these mixed clusters, the members that
/// behave like etcd are the majority.
pub fn is_like_etcd(seed: u64, member_id: u64) -> bool {
    seed & 2 != 0 && (member_id + (seed >> 2)).is_multiple_of(2)
}

/// Clears the fields that only raft-rs or stele uses. Called for each message to or from an
/// etcd-like member.
pub fn strip(message: &mut Message) {
    use MessageType::{MsgAppend, MsgHeartbeat};
    message.commit_term = 0;
    strip_history_id(message);
    if !matches!(message.msg_type, MsgAppend | MsgHeartbeat) {
        message.commit = 0;
    }
    if message.msg_type == MessageType::MsgReadIndex {
        message.log_term = 0;
    }
    strip_reminder(message);
}

/// etcd sends nothing while it waits for its disk, and stele's transport sends etcd no such response.
pub fn reports_late_disk(message: &Message) -> bool {
    message.msg_type == MessageType::MsgHeartbeatResponse && message.reject
}

/// Clears the hint that the receiver has started before. Raft uses that field only in rejections.
pub fn strip_reminder(message: &mut Message) {
    if !message.reject {
        message.reject_hint = 0;
    }
}

pub fn strip_history_id(message: &mut Message) {
    message.priority = 0;
}

/// A model of the member list, which follows the log.
#[derive(Debug, Default)]
pub struct MemberList {
    /// Whether each member is a learner.
    members: BTreeMap<u64, bool>,
    removed: BTreeSet<u64>,
}

impl MemberList {
    pub fn of_founders(count: u64) -> MemberList {
        MemberList {
            members: (1..=count).map(|id| (id, false)).collect(),
            removed: BTreeSet::new(),
        }
    }

    /// Applies a change, unless the state machine would refuse it.
    pub fn change(&mut self, change: &MemberChange) {
        let id = change.member.as_ref().expect("always given").id;
        let learners = self
            .members
            .values()
            .filter(|is_learner| **is_learner)
            .count();
        let is_last_voter = self.members.len() - learners == 1;
        match (change.kind(), self.members.get(&id)) {
            _ if self.removed.contains(&id) => {}
            (Kind::Add, None) | (Kind::Promote, Some(true)) => _ = self.members.insert(id, false),
            (Kind::AddLearner, None) if learners < change.max_learners as usize => {
                self.members.insert(id, true);
            }
            (Kind::Remove, Some(&is_learner)) if is_learner || !is_last_voter => {
                self.members.remove(&id);
                self.removed.insert(id);
            }
            _ => {}
        }
    }

    pub fn are_among(&self, ids: &[u64]) -> bool {
        self.members.keys().all(|id| ids.contains(id))
    }
}
