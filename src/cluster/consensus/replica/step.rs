//! Raft's input: proposals, read index requests and messages from peers. If raft would drop an
//! input only because of its timing, the input is held until raft can accept it.

use raft::eraftpb::{Entry, Message, MessageType};
use raft::{GetEntriesContext, SnapshotStatus};

use super::held::Arrival;
use super::{Cancellable, Replica, StoredLog, is_conf_change};
use crate::formats::entries::{EntryDecoder, EntryError};

/// Size limit for the commands forwarded to the leader in one message. Raft's append messages have
/// the same limit.
const MAX_FORWARD_BYTES: usize = 1 << 20;

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    /// Handles a message from a peer.
    pub(crate) fn step(&mut self, message: Message) {
        let is_from_removed_leader = self.removed_leader == Some(message.from);
        if message.to != self.id || is_from_removed_leader || self.detect_log_loss(&message) {
            return;
        }
        self.last_message_ticks.insert(message.from, self.tick);
        if let Err(reason) = check_changes(&message) {
            let from = format_args!("{:x}", message.from);
            tracing::warn!(from, %reason, "dropped an invalid membership change from a peer");
            return;
        }
        match message.get_msg_type() {
            // Raft would panic on a request without a context.
            MessageType::MsgReadIndex if message.entries.is_empty() => {}
            // No leader sends these without a term. Raft skips its term check for term 0, and a
            // candidate would go back to that term.
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
                if message.term == 0 => {}
            MessageType::MsgPropose | MessageType::MsgReadIndex | MessageType::MsgTimeoutNow => {
                let tick = self.tick;
                self.step_or_hold(Arrival { tick, message });
            }
            MessageType::MsgSnapshot if self.writes.is_installing() => {}
            MessageType::MsgAppendResponse if message.reject => self.step_rejection(message),
            MessageType::MsgAppendResponse => self.step_acknowledgement(message),
            // The leader sends the entries again after a heartbeat.
            MessageType::MsgAppend if self.backlog.bytes() > self.max_append_backlog_bytes => {}
            MessageType::MsgAppend if message.entries.is_empty() => self.step_empty_append(message),
            MessageType::MsgHeartbeatResponse => self.step_heartbeat_response(message),
            MessageType::MsgRequestPreVote => self.step_pre_vote(message),
            MessageType::MsgRequestVoteResponse if message.reject => {
                self.step_refused_vote(message);
            }
            MessageType::MsgReadIndexResp if message.term == self.node.raft.term => {
                self.contact.is_unconfirmed = false;
                self.apply_lag.read_index = message.index;
                self.step_raft(message);
            }
            _ => self.step_raft(message),
        }
    }

    /// Gives raft the queued messages, proposals and reads that it can take now.
    pub(crate) fn feed_raft(&mut self) {
        if !self.writes.is_installing() {
            self.release_held();
            self.propose_queued();
            self.propose_as_leader();
        }
        if self.reads.is_due() && self.can_request_read_index() {
            self.begin_read_round();
        }
    }

    /// Begins a round for the [delayed readers](Replica::has_delayed_readers), if there are any.
    pub(in crate::cluster::consensus) fn overlap_read_rounds(&mut self) {
        if self.has_delayed_readers() {
            self.begin_read_round();
        }
    }

    /// Tells raft that the last message to this peer could not be sent.
    pub(crate) fn unreachable(&mut self, id: u64) {
        if id == self.node.raft.leader_id {
            self.contact.is_unconfirmed = true;
        }
        self.node.report_unreachable(id);
    }

    /// Reports whether a snapshot has reached a peer.
    pub(crate) fn snapshot_sent(&mut self, id: u64, ok: bool) {
        let status = if ok {
            SnapshotStatus::Finish
        } else {
            SnapshotStatus::Failure
        };
        self.node.report_snapshot(id, status);
        self.record_snapshot_requests();
        self.transfers.sent(id, ok, self.tick);
    }

    pub(super) fn step_raft(&mut self, message: Message) {
        // Raft refuses stale messages and those of unknown peers.
        if let Err(error) = self.node.step(message) {
            tracing::debug!(%error, "raft refused a message");
        }
    }

    /// Keeps a stale rejection from lowering a follower's progress (raft-rs #557). Otherwise raft
    /// would probe earlier entries, which may be trimmed.
    fn step_rejection(&mut self, mut message: Message) {
        let raft = &self.node.raft;
        if let Some(progress) = raft.prs().get(message.from)
            && message.term == raft.term
            && message.request_snapshot == 0
            && self.is_leader()
        {
            let matched = progress.matched;
            if message.index <= matched {
                return;
            }

            let mut hint = message.reject_hint;
            if message.log_term > 0 {
                let log = &raft.raft_log;
                hint = log.find_conflict_by_term(hint, message.log_term).0;
            }
            if hint < matched {
                message.reject_hint = matched;
                message.log_term = 0;
            }
        }
        self.step_raft(message);
    }

    pub(super) fn has_heard(&self, id: u64, within_ticks: u64) -> bool {
        let heard_at = self.last_message_ticks.get(&id);
        heard_at.is_some_and(|tick| self.tick <= tick + within_ticks)
    }

    /// Gives raft a message, or holds it if raft would drop it now.
    fn step_or_hold(&mut self, arrival: Arrival) {
        let Message { msg_type, term, .. } = arrival.message;
        if msg_type == MessageType::MsgPropose && term != 0 && self.led_term() != Some(term) {
            // Its sender proposes it again under the next leader.
            return;
        }
        if self.must_hold(&arrival.message) {
            self.held.hold(arrival);
            return;
        }

        let message = arrival.message;
        if self.is_leader() && message.msg_type == MessageType::MsgReadIndex {
            return self.step_read_request(message);
        }
        if self.is_leader() && has_conf_change(&message) {
            self.append_conf_change(message.entries.into_vec());
        } else {
            self.step_raft(message);
        }
    }

    fn must_hold(&self, message: &Message) -> bool {
        let raft = &self.node.raft;
        let is_leader = self.is_leader();
        match message.get_msg_type() {
            MessageType::MsgPropose if is_leader => {
                raft.lead_transferee.is_some()
                    || !self.has_room_for_entries()
                    || (raft.has_pending_conf() && has_conf_change(message))
            }
            MessageType::MsgPropose => raft.leader_id == 0,
            MessageType::MsgReadIndex => is_leader && !raft.commit_to_current_term(),
            MessageType::MsgTimeoutNow => {
                // Delay the election: newly committed entries may contain a membership change.
                let has_unsent_commits = raft.raft_log.committed > self.applying.sent();
                has_unsent_commits
                    || !self.may_campaign()
                    || self.applying.first_pending_conf().is_some()
                    || self.has_uncommitted_conf_change()
            }
            _ => false,
        }
    }

    /// Whether the log has a membership change that this member does not know to be committed. The
    /// change may remove the leader, whose report of the commit may still be on its way. An
    /// election would raise the term, so this member would ignore that report. In a group of two,
    /// it would then wait forever for the removed member's vote.
    fn has_uncommitted_conf_change(&self) -> bool {
        let log = &self.node.raft.raft_log;
        let entries = log.entries(log.committed + 1, None, GetEntriesContext::empty(false));
        // If the entries cannot be read, assume the worst. Holding the message is always safe.
        entries.map_or(true, |entries| entries.iter().any(is_conf_change))
    }

    fn release_held(&mut self) {
        if self.held.is_empty() {
            return;
        }
        for arrival in self.held.release(self.tick, self.election_ticks) {
            self.step_or_hold(arrival);
        }
    }

    /// Gives raft all queued commands at once.
    fn propose_queued(&mut self) {
        if !self.proposals.has_queued() {
            return;
        }
        let raft = &self.node.raft;
        if !self.can_propose() || raft.lead_transferee.is_some() {
            return;
        }

        let term = raft.term;
        let entries = self.proposals.take_commands(term);
        if self.is_leader() {
            self.step_proposal(entries);
        } else {
            self.forward_commands(term, entries);
        }

        // A leader appends only one membership change at a time.
        while !(self.is_leader() && self.node.raft.has_pending_conf())
            && let Some(entry) = self.proposals.next_conf_change(term)
        {
            if self.is_leader() {
                self.append_conf_change(vec![entry]);
            } else {
                self.step_proposal(vec![entry]);
            }
        }
    }

    /// Sends commands to the leader of `term`, in messages of limited size.
    fn forward_commands(&mut self, term: u64, entries: Vec<Entry>) {
        let mut rest = entries.into_iter().peekable();
        while rest.peek().is_some() {
            let mut bytes = 0;
            let mut part = Vec::new();
            while let Some(entry) = rest.next_if(|_| bytes < MAX_FORWARD_BYTES) {
                bytes += entry.data.len();
                part.push(entry);
            }
            // Raft would forward the commands without a term, and any leader could append them.
            self.send_to_leader(MessageType::MsgPropose, term, part);
        }
    }

    pub(super) fn send_to_leader(&mut self, msg_type: MessageType, term: u64, entries: Vec<Entry>) {
        self.urgent.push(Message {
            msg_type,
            from: self.id,
            to: self.node.raft.leader_id,
            term,
            entries: entries.into(),
            ..Message::default()
        });
    }

    /// Appends the commands that are bound to this leader's term, and fails those of other terms.
    fn propose_as_leader(&mut self) {
        if self.node.raft.lead_transferee.is_none() {
            let entries = self.proposals.take_bound(self.led_term());
            self.step_proposal(entries);
        }
    }

    /// Appends one membership change on the leader, which must have no other one pending. This
    /// bypasses raft's proposal path, which would drop the addition of a learner: the entry uses
    /// etcd's number for that type of change, and raft cannot decode it.
    fn append_conf_change(&mut self, mut entries: Vec<Entry>) {
        let raft = &mut self.node.raft;
        assert!(entries.len() == 1 && !raft.has_pending_conf());
        if raft.append_entry(&mut entries) {
            raft.pending_conf_index = raft.raft_log.last_index();
            raft.bcast_append();
        }
    }

    fn step_proposal(&mut self, entries: Vec<Entry>) {
        if entries.is_empty() {
            return;
        }
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.id;
        message.set_entries(entries.into());
        if let Err(error) = self.node.raft.step(message) {
            // The callers of the dropped proposals will time out.
            tracing::warn!(%error, "raft dropped proposals");
        }
    }

    pub(super) fn can_request_read_index(&self) -> bool {
        let raft = &self.node.raft;
        let awaits_first_commit = self.is_leader() && !raft.commit_to_current_term();
        raft.leader_id != 0 && !awaits_first_commit && !self.writes.is_installing()
    }

    fn begin_read_round(&mut self) {
        let raft = &self.node.raft;
        let context = self.reads.begin(raft.leader_id, raft.term, self.tick);
        self.request_read_index(context);
    }
}

/// Checks the membership changes that a peer proposes. An undecodable change in the log
/// would stop every member.
fn check_changes(message: &Message) -> Result<(), EntryError> {
    if !has_conf_change(message) {
        return Ok(());
    }
    match message.entries.as_slice() {
        [change] => EntryDecoder::default().command(change).map(drop),
        _ => Err(EntryError::JointChange),
    }
}

/// Whether the message proposes a membership change.
fn has_conf_change(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgPropose && message.entries.iter().any(is_conf_change)
}
