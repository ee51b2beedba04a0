//! Limits the unacknowledged appends to each follower by their bytes.
//!
//! Raft 0.7 gives each append one slot of a follower's window, whatever its size. Small appends
//! would fill the window long before a slow or distant follower acknowledges the first. So after
//! raft has sent appends, the leader counts the slots again: one for each full message's worth of
//! bytes.

use std::collections::VecDeque;

use raft::eraftpb::{Message, MessageType};
use raft::{Progress, ProgressState};
use rustc_hash::FxHashMap;

use crate::cluster::consensus::replica::log_view::entry_bytes;
use crate::cluster::consensus::replica::{Cancellable, Replica, StoredLog};

/// About the memory of an append without its entries. It bounds the number of tiny appends.
const MESSAGE_BYTES: u64 = 512;

/// Each follower's window, by its member id.
pub(in crate::cluster::consensus::replica) type Windows = FxHashMap<u64, Window>;

#[derive(Default)]
pub(in crate::cluster::consensus::replica) struct Window {
    /// For each used slot, the index whose acknowledgement frees it, in ascending order.
    slots: VecDeque<u64>,
    /// The bytes that were sent after the last slot became full.
    rest_bytes: u64,
}

impl Window {
    fn add(&mut self, append: &Message, slot_bytes: u64, max_slots: usize) {
        // After a loss, raft goes back and sends entries again.
        self.slots.retain(|index| *index <= append.index);

        let entries = append.entries.iter();
        self.rest_bytes += MESSAGE_BYTES + entries.map(entry_bytes).sum::<u64>();
        let last_index = append.index + append.entries.len() as u64;
        while self.rest_bytes >= slot_bytes {
            self.rest_bytes -= slot_bytes;
            if self.slots.len() == max_slots {
                self.slots.pop_front();
            }
            self.slots.push_back(last_index);
        }
    }
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    /// After each heartbeat response, raft sends an append even beyond the window, or repeats its probe,
    /// in case the earlier appends were lost. An append without entries finds that out too. Each read
    /// causes a heartbeat, so entries would flood a slow link, or exceed what a follower with a slow
    /// disk keeps.
    pub(in crate::cluster::consensus::replica) fn step_with_empty_retry(
        &mut self,
        heartbeat_response: Message,
    ) {
        let raft = &mut self.node.raft;
        let max_bytes = raft.max_msg_size;
        let follower = heartbeat_response.from;
        let progress = raft.prs().get(follower);
        let is_paused = progress.is_some_and(Progress::is_paused);
        if is_paused {
            raft.max_msg_size = 0;
        }
        let queued_before = raft.msgs.len();
        self.step_raft(heartbeat_response);
        self.node.raft.max_msg_size = max_bytes;

        if is_paused {
            self.take_back_entries(follower, queued_before);
        }
    }

    /// Ends the probing of a follower whose log is known to match where the probe begins, as etcd's
    /// raft does. Raft 0.7 ignores an acknowledgement without news, which is all that an empty probe
    /// may get.
    pub(in crate::cluster::consensus::replica) fn step_acknowledgement(&mut self, ack: Message) {
        let follower = ack.from;
        let index = ack.index;
        let progress = self.node.raft.prs().get(follower);
        let was_probed = progress.is_some_and(|progress| progress.state == ProgressState::Probe);
        let is_current = self.led_term() == Some(ack.term);
        self.step_raft(ack);

        let raft = &mut self.node.raft;
        if is_current
            && was_probed
            && let Some(progress) = raft.mut_prs().get_mut(follower)
            && progress.state == ProgressState::Probe
            && progress.next_idx == index + 1
        {
            progress.become_replicate();
            raft.send_append(follower);
        }
    }

    /// Empties the append that raft has just queued for a follower that has not answered the last ones.
    fn take_back_entries(&mut self, follower: u64, queued_before: usize) {
        let raft = &mut self.node.raft;
        let Some(append) = raft.msgs.get_mut(queued_before) else {
            return;
        };
        if append.msg_type != MessageType::MsgAppend || append.to != follower {
            return;
        }

        append.entries.clear();
        let next_index = append.index + 1;
        if let Some(progress) = raft.mut_prs().get_mut(follower) {
            progress.next_idx = next_index;
        }
        self.recount_slots(follower);
    }

    /// Call this for every outgoing message.
    pub(in crate::cluster::consensus::replica) fn count_in_flight(&mut self, message: &Message) {
        if message.msg_type != MessageType::MsgAppend || message.entries.is_empty() {
            return;
        }
        let raft = &self.node.raft;
        let slot_bytes = raft.max_msg_size.max(MESSAGE_BYTES);
        let window = self.windows.entry(message.to).or_default();
        window.add(message, slot_bytes, raft.max_inflight);
        self.recount_slots(message.to);
    }

    fn recount_slots(&mut self, follower: u64) {
        let window = self.windows.entry(follower).or_default();
        if let Some(progress) = self.node.raft.mut_prs().get_mut(follower)
            && progress.state == ProgressState::Replicate
        {
            window.slots.retain(|index| *index > progress.matched);
            progress.ins.free_to(u64::MAX);
            for index in &window.slots {
                progress.ins.add(*index);
            }
        }
    }
}
