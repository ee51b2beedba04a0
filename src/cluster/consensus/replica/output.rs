//! Turns raft's `Ready` into messages to send, a write to the log, and work to apply.

use raft::eraftpb::{Entry, Message, MessageType, Snapshot};
use raft::{Ready, StateRole};

use super::reads::ForwardedReads;
use super::writes::LogWrite;
use super::{Cancellable, Replica, StoredLog, is_conf_change};
use crate::state::log_id::LogId;

/// The work that follows from one `Ready`.
pub(crate) struct ReadyOutput<W, R> {
    /// To be sent at once.
    pub messages: Vec<Message>,
    pub write: Option<LogWrite>,
    pub apply: ApplyWork<W, R>,
    /// Callers whose proposals require this member to lead a specific term, which it does not.
    pub deposed: Vec<W>,
    /// The new leader, role and term, if any of them has changed.
    pub role: Option<Role>,
    /// The commit index, if the hard state has changed.
    pub committed: Option<u64>,
}

impl<W, R> ReadyOutput<W, R> {
    fn sending(messages: Vec<Message>) -> ReadyOutput<W, R> {
        ReadyOutput {
            messages,
            write: None,
            apply: ApplyWork {
                snapshot: None,
                entries: Vec::new(),
                reads: Vec::new(),
            },
            deposed: Vec::new(),
            role: None,
            committed: None,
        }
    }
}

/// Work for the machine. The fields are processed in declaration order.
pub(crate) struct ApplyWork<W, R> {
    pub snapshot: Option<Snapshot>,
    /// Committed entries. An entry that was proposed on this member comes with its waiting caller.
    pub entries: Vec<(Entry, Option<W>)>,
    /// Groups of readers, each with the index that must be applied before they continue.
    pub reads: Vec<(u64, Vec<R>)>,
}

impl<W, R> ApplyWork<W, R> {
    pub(crate) fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.entries.is_empty() && self.reads.is_empty()
    }

    /// The total size of the commands.
    pub(crate) fn bytes(&self) -> usize {
        self.entries.iter().map(|(entry, _)| entry.data.len()).sum()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Role {
    /// The leader's member id, or 0 while no leader is known.
    pub leader: u64,
    pub term: u64,
    pub role: StateRole,
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    /// While `is_held` is true, the output contains no committed entries. They stay in the log. If
    /// one of them may be a membership change, this member starts no election.
    pub(crate) fn hold_committed(&mut self, is_held: bool) {
        self.applying.hold(is_held);
    }

    /// Returns the next output, if there is one.
    pub(crate) fn take_output(&mut self) -> Option<ReadyOutput<W, R>> {
        let mut output = self.next_output()?;
        let after_write = output
            .write
            .iter_mut()
            .flat_map(|write| &mut write.messages);
        for message in output.messages.iter_mut().chain(after_write) {
            ForwardedReads::restore_context(message);
            self.started_peers.mark_if_started(message);
            self.count_in_flight(message);
        }
        Some(output)
    }

    fn next_output(&mut self) -> Option<ReadyOutput<W, R>> {
        if !self.is_leader() {
            self.send_without_sync();
        }
        if self.writes.is_installing() {
            let messages = std::mem::take(&mut self.urgent);
            return (!messages.is_empty()).then(|| ReadyOutput::sending(messages));
        }

        // Durable entries leave memory once the machine has them, or cannot take them.
        let persisted = self.durable_index();
        let unneeded = match self.applying.is_held() {
            true => self.node.raft.raft_log.committed,
            false => self.applying.sent(),
        };
        self.node.mut_store().forget_to(unneeded.min(persisted));

        // Raft 0.7 hands out exactly the committed entries up to `persisted`. It uses that field for
        // nothing else while it builds a `Ready`.
        self.node.raft.raft_log.persisted = self.apply_limit();
        let ready = self.has_output().then(|| self.node.ready());
        self.node.raft.raft_log.persisted = persisted;
        Some(self.take_ready(ready?))
    }

    /// Whether [`Replica::take_output`] would return something if no entries were held.
    pub(crate) fn has_output(&self) -> bool {
        let has_more = || self.node.has_ready() || self.proposals.has_deposed();
        !self.urgent.is_empty() || (!self.writes.is_installing() && has_more())
    }

    /// Raft makes all messages of a follower wait for the log. This takes out those that do not
    /// claim that anything is durable. Pre-votes stay, so that a stalled member starts no election.
    ///
    /// Each heartbeat response makes the leader send an append, and each read causes a heartbeat.
    /// So a member whose disk is late sends only its last response of each tick, which confirms the
    /// earlier reads too. That response tells the leader of the late disk (`resigning`).
    fn send_without_sync(&mut self) {
        use MessageType::{MsgHeartbeatResponse, MsgPropose, MsgReadIndex};
        let marks = self.heartbeat_marks();
        let without_sync = self.node.raft.msgs.extract_if(.., |message| {
            matches!(
                message.msg_type,
                MsgHeartbeatResponse | MsgPropose | MsgReadIndex
            )
        });
        for mut message in without_sync {
            if message.msg_type == MsgHeartbeatResponse {
                marks.put_into(&mut message);
            }
            if message.reject {
                self.late_response = Some(message);
            } else {
                self.urgent.push(message);
            }
        }
    }

    /// Records that the log write with this number is durable, along with all earlier writes.
    pub(crate) fn persisted(&mut self, number: u64) {
        let was_voting = !self.writes.is_vote_persisted();
        self.writes.finish(number);
        self.backlog.finish(number);
        if was_voting && self.writes.is_vote_persisted() {
            self.pause_for_votes();
        }
        self.node.on_persist_ready(self.writes.durable_ready());
        self.apply_confs();
        if self.writes.finish_install() {
            // Advance raft's applied index, or it would read entries that the snapshot replaced.
            self.applied(self.node.store().applied_index());
        }
    }

    fn take_ready(&mut self, mut ready: Ready) -> ReadyOutput<W, R> {
        self.writes.begin(&ready);
        let mut output = ReadyOutput::sending(std::mem::take(&mut self.urgent));
        output.deposed = self.proposals.take_deposed();
        self.take_role(&ready, &mut output);
        self.record_vote();
        for state in ready.take_read_states() {
            if let Some(readers) = self.reads.answered(&state.request_ctx) {
                output.apply.reads.push((state.index, readers));
            }
        }

        output.committed = ready.hs().map(|hard_state| hard_state.commit);
        let committed = ready.take_committed_entries();
        let mut write = LogWrite {
            number: ready.number(),
            snapshot: None,
            entries: ready.take_entries(),
            hard_state: None,
            messages: ready.take_persisted_messages(),
        };

        // Raft lets a leader send messages at once, assuming that the leader's vote is durable. A
        // sole voter can lead before its vote is durable, and its messages must then wait for the
        // log write.
        if self.writes.is_vote_persisted() {
            output.messages.append(&mut ready.take_messages());
        } else {
            write.messages.append(&mut ready.take_messages());
        }

        if !ready.snapshot().is_empty() {
            write.snapshot = Some(self.begin_install(ready.snapshot()));
            output.apply.snapshot = Some(ready.snapshot().clone());
        }
        self.node.mut_store().append(&write.entries);
        self.applying.appended(&write.entries);

        let probes_disk = std::mem::take(&mut self.stuck_timer.is_disk_probe_due);
        if probes_disk {
            self.writes.repeat_hard_state();
        }
        // A new commit index needs a write of its own only if it covers a membership change.
        let must_sync = ready.must_sync()
            || probes_disk
            || (self.writes.has_unwritten_hard_state() && committed.iter().any(is_conf_change));
        if must_sync {
            write.hard_state = self.writes.take_hard_state();
        }
        // `write.messages` must also wait for earlier writes. If such a write is pending, issue an
        // empty write to carry the messages. Drop them if there is no room: raft tolerates that.
        if !must_sync && self.is_persisted() {
            output.messages.append(&mut write.messages);
        } else if must_sync || !(write.messages.is_empty() || self.backlog.is_full()) {
            self.writes.issue();
            self.backlog.add(&write);
            output.write = Some(write);
        }

        self.node.advance_append_async(ready);
        if self.is_persisted() {
            self.node.on_persist_ready(self.writes.durable_ready());
        }
        output.apply.entries = self.with_waiters(committed);
        self.check_indexes();
        output
    }

    /// Replaces raft's view of the log by a snapshot, and returns the snapshot's last entry.
    fn begin_install(&mut self, snapshot: &Snapshot) -> LogId {
        let metadata = snapshot.get_metadata();
        self.node.mut_store().restore(metadata);
        self.applying.send_snapshot(metadata.index);
        self.proposals.never_repeat_attempts();
        metadata.into()
    }

    fn take_role(&mut self, ready: &Ready, output: &mut ReadyOutput<W, R>) {
        let raft = &self.node.raft;
        let role = Role {
            leader: ready
                .ss()
                .map_or(self.last_role.leader, |soft| soft.leader_id),
            term: raft.term,
            role: ready
                .ss()
                .map_or(self.last_role.role, |soft| soft.raft_state),
        };
        if role != self.last_role {
            self.last_role = role;
            if role.role != StateRole::Leader {
                self.transfers.clear();
                self.windows.clear();
            }
            output.role = Some(role);
            self.reads.leader_changed(role.leader, role.term);
            if role.leader != 0 {
                self.record_leader(self.election.has_voted_in(role.term));
            }
        }
    }

    /// Passes committed entries on to the machine, each with its caller.
    fn with_waiters(&mut self, committed: Vec<Entry>) -> Vec<(Entry, Option<W>)> {
        let Some(last) = committed.last() else {
            return Vec::new();
        };
        self.applying.send(&committed, self.writes.issued());
        let term = last.term;
        let with_waiter = |entry| {
            let waiter = self.proposals.take_waiter(&entry);
            (entry, waiter)
        };
        let entries = committed.into_iter().map(with_waiter).collect();
        self.proposals.queue_lost(term);
        entries
    }
}
