//! Leaves out messages of raft that would tell their receiver nothing new.
//!
//! - A follower's read index request says in which term it was sent, and so confirms the leader of
//!   that term. If the two are a majority, the leader needs no round of heartbeats.
//! - A follower does not answer an append that only raises its commit index.
//!
//! docs/internals/replication.md has the arguments. Both rules work beside etcd.

use raft::eraftpb::{Message, MessageType};

use super::{Cancellable, Replica, StoredLog};

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    /// Asks raft for a read index. A follower puts its term into `log_term`, which raft ignores in
    /// this message. Raft would panic if it had to forward a request that has a `term`.
    pub(super) fn request_read_index(&mut self, context: Vec<u8>) {
        let queued_before = self.node.raft.msgs.len();
        self.node.read_index(context);
        let term = self.node.raft.term;
        if let [request] = &mut self.node.raft.msgs[queued_before..]
            && request.msg_type == MessageType::MsgReadIndex
        {
            request.log_term = term;
        }
    }

    /// Handles a peer's read index request on a leader that has committed an entry of its term.
    pub(super) fn step_read_request(&mut self, mut request: Message) {
        self.forwarded_reads.make_unique(&mut request);
        let raft = &mut self.node.raft;
        debug_assert!(raft.commit_to_current_term());
        let both = [self.id, request.from].into_iter().collect();
        if request.log_term != raft.term || !raft.prs().has_quorum(&both) {
            return self.step_raft(request);
        }

        let response = Message {
            msg_type: MessageType::MsgReadIndexResp,
            from: self.id,
            to: request.from,
            term: raft.term,
            index: raft.raft_log.committed,
            entries: request.entries,
            ..Message::default()
        };
        raft.msgs.push(response);
    }

    /// Counts a heartbeat response for all reads that began before its heartbeat. A member with a late
    /// disk skips responses, so a majority might never answer one and the same heartbeat.
    pub(super) fn confirm_earlier_reads(&mut self, response: &mut Message) {
        let raft = &mut self.node.raft;
        let pending = &raft.read_only.read_index_queue;
        let position = pending
            .iter()
            .position(|context| *context == response.context);
        let Some(position) = position.filter(|_| response.term == raft.term) else {
            return;
        };

        let confirmed: Vec<_> = pending.range(..=position).cloned().collect();
        for context in confirmed {
            let voters = raft.read_only.recv_ack(response.from, &context).cloned();
            if voters.is_some_and(|voters| raft.prs().has_quorum(&voters)) {
                // Raft ends the reads up to the one that the response names.
                response.context = context.into();
            }
        }
    }

    /// Handles an append without entries. A leader that misses an acknowledgement sends one after
    /// each heartbeat. Once the commit index stops rising, that append is answered.
    pub(super) fn step_empty_append(&mut self, append: Message) {
        let raft = &self.node.raft;
        let queued_before = raft.msgs.len();
        let committed_before = raft.raft_log.committed;

        self.step_raft(append);
        if self.node.raft.raft_log.committed > committed_before {
            self.node.raft.msgs.truncate(queued_before);
        }
    }
}
