//! The loop that drives raft. It shares its thread with the peers' connections (`runtime`).
//!
//! It feeds the [`Replica`] with proposals, messages and ticks, and passes the output to
//! the transport, the log writer and the apply thread:
//!
//! ```text
//!  proposals ──> drive ──(entries)──> log writer ──(persisted)──> drive
//!                  └──(committed entries, waiters)──> apply ──> replies
//! ```
//!
//! In a cluster of several members, this thread uses the disk only to read old entries, so
//! heartbeats never wait for a sync. A single member sends no heartbeats, so its drive thread
//! writes the log itself. That saves two thread switches per group commit. The thread also applies
//! a small group of entries itself if waking the apply thread would gain nothing.
//!
//! While a sole voter syncs its log, new proposals stay queued and wake no thread. They form the next
//! group commit. A tick takes them all the same, so that they do not wait for a disk that hangs.
//!
//! An idle single member has no deadline, so its loop skips ticks. The next event brings them back.
//!
//! The loop never waits for the log writer or the apply thread, because they may be waiting for it.
//! While the apply queue is full, committed entries stay in the log, and everything else goes on.
//! While the log's queue is full, the replica takes no more entries. In both cases proposals
//! accumulate up to the limit on commands in flight (`proposer::permits`).

use std::pin::pin;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use flume::{Receiver, Sender};
use raft::eraftpb::Message;

use super::apply::ApplyBatch;
use super::apply_queue::ApplyQueue;
use super::log_writer::LogWriter;
use crate::cluster::consensus::error::ProposeError;
use crate::cluster::consensus::histories;
use crate::cluster::consensus::outbox::{Transport, peers_of};
use crate::cluster::consensus::queues::inbox::{DriveEvent, Persisted};
use crate::cluster::consensus::queues::readers::WaitingReaders;
use crate::cluster::consensus::queues::waiter::{Milestone, Reader, Waiter};
use crate::cluster::consensus::replica::{LogWrite, ReadyOutput, Replica};
use crate::cluster::consensus::shared::SharedState;
use crate::formats::wal::Wal;
use crate::metrics;
use crate::state::machine::{CommandError, Published, Reply};

/// Limit on the events handled before raft's output is taken. They take a few milliseconds.
const EVENTS_PER_ROUND: usize = 8192;

/// Size limit on a group of entries that the drive thread applies itself. Larger groups go to the
/// apply thread, so that the next sync need not wait for them.
const INLINE_APPLY_BYTES: usize = 32 << 10;

/// After a longer sync, a single member leaves the next one to the log writer's thread. Otherwise
/// the peer port would wait for the disk, and a joining member's questions could time out.
const MAX_INLINE_SYNC: Duration = Duration::from_millis(20);

/// With at most this many processors, the clients' calls keep all processors busy during a sync.
/// Applying on another thread then adds 10% to the CPU time of a put, and does not raise
/// throughput.
const FEW_PROCESSORS: usize = 2;

/// How often the loop checks whether a full apply queue has room again.
const FULL_QUEUE_RETRY: Duration = Duration::from_millis(1);

/// A read round may begin beside a running one that is this old. Nearby members respond sooner, so
/// their readers keep sharing rounds.
const READ_ROUND_SPACING: Duration = Duration::from_millis(1);

/// The time between two ticks while the replica needs none. They only refresh the log's metrics.
const IDLE_TICK_INTERVAL: Duration = Duration::from_secs(5);

/// How long shutdown waits for the work in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A peer that is silent for this many heartbeats counts as unreachable.
const CONTACT_TICKS: u64 = 5;

/// The loop's end of its queues. Dropping it wakes the callers whose requests are still queued.
pub(super) struct Inbox {
    pub(super) events: Receiver<DriveEvent>,
    pub(super) shared: Arc<SharedState>,
}

impl Drop for Inbox {
    fn drop(&mut self) {
        // Close before draining. A sender checks `is_closed` after sending, so either it sees the
        // close or its event is dropped here. No sender waits forever.
        self.shared.waiting.close();
        while self.events.try_recv().is_ok() {}
    }
}

pub(super) struct DriveParts {
    pub(super) replica: Replica<Arc<Wal>, Waiter, Reader>,
    pub(super) inbox: Inbox,
    pub(super) log_writer: LogWriter,
    /// Sends writes to the log writer's thread.
    pub(super) log_queue: Sender<LogWrite>,
    pub(super) apply: ApplyQueue,
    pub(super) readers: Arc<WaitingReaders>,
    pub(super) transport: Box<dyn Transport>,
    pub(super) published: Arc<Published>,
    pub(super) shared: Arc<SharedState>,
    pub(super) tick_interval: Duration,
}

pub(in crate::cluster::consensus) struct Drive {
    parts: DriveParts,
    /// True if the loop runs on its own thread. False in a simulation, where it must not block.
    may_block: bool,
    has_few_processors: bool,
    /// The write that waits for [`DriveEvent::SnapshotInstalled`].
    snapshot_write: Option<LogWrite>,
    last_sync: Duration,
    /// When another read round may begin beside the running ones.
    next_read_round: Instant,
    last_tick: Instant,
    next_tick: Instant,
    /// Whether the last tick found the replica idle. That tick has published its final state.
    was_idle: bool,
    stop_deadline: Option<Instant>,
}

impl Drive {
    pub(super) fn new(parts: DriveParts) -> Drive {
        let now = Instant::now();
        Drive {
            last_sync: Duration::ZERO,
            next_read_round: now,
            last_tick: now,
            next_tick: now + parts.tick_interval,
            was_idle: false,
            parts,
            may_block: false,
            has_few_processors: available_parallelism().is_ok_and(|n| n.get() <= FEW_PROCESSORS),
            snapshot_write: None,
            stop_deadline: None,
        }
    }

    /// Runs as a task, until it is stopped or another thread has failed.
    pub(super) async fn run(mut self) {
        self.may_block = true;
        self.begin();
        let mut timer = pin!(tokio::time::sleep_until(self.next_tick.into()));
        let mut waking_event = None;
        while self.is_running() {
            if let Some(event) = waking_event.take() {
                self.handle(event);
            }
            let Some(deadline) = self.work() else {
                // Let the connections send this round's messages.
                tokio::task::yield_now().await;
                continue;
            };
            // Waking up too early is harmless, and cheaper than moving the timer for each read round.
            if timer.is_elapsed() || deadline < timer.deadline().into_std() {
                timer.as_mut().reset(deadline.into());
            }
            let events = &self.parts.inbox.events;
            tokio::select! {
                biased;
                Ok(event) = events.recv_async() => waking_event = Some(event),
                () = &mut timer => {}
            }
        }
    }

    fn is_running(&self) -> bool {
        !self.parts.shared.lifecycle.has_failed() && !self.is_drained()
    }

    /// Does one round. Returns until when the loop may sleep, or `None` if it must go on at once.
    fn work(&mut self) -> Option<Instant> {
        self.handle_queued();
        let now = Instant::now();
        self.tick_if_due(now);
        // After a failure, raft's output must not leave this member.
        if !self.is_running() {
            return None;
        }

        let last_read_request = self.parts.replica.last_read_request();
        if now >= self.next_read_round {
            self.parts.replica.overlap_read_rounds();
        }
        let has_room = self.advance();
        if self.parts.replica.last_read_request() != last_read_request {
            self.next_read_round = now + READ_ROUND_SPACING;
        }

        if self.take_waiting() || self.has_events() {
            None
        } else if !has_room {
            Some(Instant::now() + FULL_QUEUE_RETRY)
        } else if self.parts.replica.has_delayed_readers() {
            Some(self.next_read_round.min(self.next_tick))
        } else if self.may_skip_ticks() {
            Some(self.next_tick.max(self.last_tick + IDLE_TICK_INTERVAL))
        } else {
            Some(self.next_tick)
        }
    }

    /// A loop that stops needs the next tick to notice that it is drained.
    fn may_skip_ticks(&self) -> bool {
        self.was_idle && self.stop_deadline.is_none() && self.parts.replica.needs_no_ticks()
    }

    pub(in crate::cluster::consensus) fn begin(&mut self) {
        self.update_peers();
        if let Err(error) = self.parts.replica.campaign_if_alone() {
            self.parts
                .shared
                .lifecycle
                .fail(format_args!("cannot start an election: {error}"));
        }
    }

    /// Handles everything queued, without waiting. For simulations.
    pub(in crate::cluster::consensus) fn round(&mut self) {
        self.advance();
        self.handle_queued();
        self.parts.replica.overlap_read_rounds();
        self.advance();
        if self.take_waiting() {
            self.advance();
        }
    }

    pub(in crate::cluster::consensus) fn matched(&self, member_id: u64) -> Option<u64> {
        self.parts.replica.matched(member_id)
    }

    pub(in crate::cluster::consensus) fn has_events(&self) -> bool {
        !self.parts.inbox.events.is_empty()
    }

    pub(in crate::cluster::consensus) fn is_installing(&self) -> bool {
        self.snapshot_write.is_some()
    }

    fn handle_queued(&mut self) {
        for _ in 0..EVENTS_PER_ROUND {
            match self.parts.inbox.events.try_recv() {
                Ok(event) => self.handle(event),
                Err(_) => break,
            }
        }
    }

    fn handle(&mut self, event: DriveEvent) {
        let replica = &mut self.parts.replica;
        match event {
            DriveEvent::Waiting => {
                self.take_waiting();
            }
            DriveEvent::Persisted(persisted) => {
                self.persisted(persisted);
                // Take local proposals even if another sync is running. Otherwise forwarded
                // proposals, which bypass the queue, could keep the log busy forever and starve the
                // local proposals.
                self.take_proposals();
            }
            DriveEvent::ConfApplied { index, conf } => replica.conf_applied(index, conf),
            DriveEvent::MembersChanged => self.update_peers(),
            DriveEvent::SnapshotInstalled => {
                let write = self.snapshot_write.take();
                self.queue_write(write.expect("each snapshot comes with a write"));
            }
            DriveEvent::Flushed { applied, pending } => {
                let log = &self.parts.log_writer.log;
                let trimmed = match log.damage() {
                    None => replica.trim_log(applied),
                    Some(_) => replica.trim_fully(applied),
                };
                if let Some(trimmed) = trimmed {
                    log.trim(trimmed.index);
                }
                drop(pending);
            }
            DriveEvent::TrimForSpace { applied } => {
                if let Some(trimmed) = replica.trim_for_space(applied) {
                    self.parts.log_writer.log.trim(trimmed.index);
                }
            }
            DriveEvent::TransferLeadership(to) => {
                // No reply is needed, because the caller watches for the new leader.
                replica.transfer_leadership(to);
            }
            DriveEvent::StepAside => replica.step_aside(),
            DriveEvent::AskMatched { member_id, reply } => {
                // Fails if the caller has given up.
                let _ = reply.send(replica.matched(member_id));
            }
            DriveEvent::AskSuccessors(reply) => {
                // Fails if the caller has given up.
                let _ = reply.send(replica.successors());
            }
            DriveEvent::Gone(id) => replica.peer_gone(id),
            DriveEvent::Received(received) => self.receive(received.take()),
            DriveEvent::Unreachable(id) => replica.unreachable(id),
            DriveEvent::SnapshotSent { id, ok } => replica.snapshot_sent(id, ok),
            DriveEvent::OtherCluster => self.parts.shared.damage.refused_other_history.notify_one(),
            DriveEvent::Removed => self.parts.shared.membership.set_removed(),
            DriveEvent::Stop => self.stop_deadline = Some(Instant::now() + DRAIN_TIMEOUT),
        }
    }

    fn receive(&mut self, mut message: Message) {
        let DriveParts {
            replica,
            shared,
            published,
            ..
        } = &mut self.parts;
        let own = published.history_id();
        let senders = histories::take_from(&mut message);
        if senders.differs_from(own) {
            shared.damage.refused_other_history.notify_one();
            return;
        }
        if own.is_unknown() && !senders.is_unknown() {
            shared.damage.met_history_id.notify_one();
        }

        replica.step(message);
        if let Some(log_loss) = replica.log_loss() {
            shared.damage.log_loss.get_or_init(|| log_loss);
            shared.lifecycle.fail(log_loss);
        }
    }

    fn update_peers(&mut self) {
        let member_id = self.parts.shared.membership.member_id();
        self.parts
            .replica
            .record_members(&self.parts.published.members());
        let peers = peers_of(&self.parts.published, member_id);
        let history_id = self.parts.published.history_id();
        self.parts.transport.set_history_id(history_id);
        self.parts
            .transport
            .set_peers(&peers, &self.parts.published.removed());
    }

    /// Takes the queued readers and proposals, and returns whether there were any. During
    /// a sole voter's sync the proposals stay queued, to form the next group.
    fn take_waiting(&mut self) -> bool {
        let replica = &mut self.parts.replica;
        let readers = self.parts.shared.waiting.readers.take();
        let has_readers = !readers.is_empty();
        replica.read(readers);
        if !replica.is_persisted() && replica.is_sole_voter() {
            self.parts.shared.waiting.proposals.mute();
            return has_readers;
        }
        self.take_proposals() || has_readers
    }

    fn take_proposals(&mut self) -> bool {
        let proposals = self.parts.shared.waiting.proposals.take();
        let has_any = !proposals.is_empty();
        for proposal in proposals {
            let ticket = proposal.waiter.ticket.clone();
            self.parts.replica.propose(proposal, ticket);
        }
        has_any
    }

    /// Feeds raft and dispatches its output until there is no more. Returns false if a full
    /// apply queue may be holding back some output.
    fn advance(&mut self) -> bool {
        loop {
            let replica = &mut self.parts.replica;
            let is_apply_full = self.parts.apply.is_full();
            replica.hold_committed(is_apply_full);
            // Write on this thread only if the log writer is idle, to keep the writes in order.
            let is_inline = self.may_block && replica.is_alone() && replica.is_persisted();
            replica.feed_raft();
            match replica.take_output() {
                Some(output) => self.dispatch(output, is_inline),
                None => return !is_apply_full,
            }
        }
    }

    /// Passes raft's output on. If `is_inline` is true, this thread may write the log and apply
    /// entries itself instead of waking another thread.
    fn dispatch(&mut self, output: ReadyOutput<Waiter, Reader>, is_inline: bool) {
        let shared = &self.parts.shared;
        if let Some(write) = &output.write {
            // Record these entries before a peer can receive them and acknowledge them to a client.
            shared.lease_entries.appended(&write.entries);
        }
        if let Some(role) = output.role {
            if role.leader != shared.status().leader {
                let leader = format_args!("{:x}", role.leader);
                tracing::info!(leader, term = role.term, role = ?role.role, "the leader has changed");
            }
            let is_leader = role.role == raft::StateRole::Leader;
            // A client that sees the leader must not find the member cut off.
            shared.serving_state.set(self.parts.replica.serving_state());
            shared.raft.set_role(role.leader, role.term, is_leader);
        }
        self.send(output.messages);
        if let Some(index) = output.committed {
            self.parts.shared.raft.set_committed_index(index);
        }
        for waiter in output.deposed {
            // Sending fails if the caller has given up.
            let _ = waiter
                .reply
                .send(Err(ProposeError::Rejected(CommandError::LeaderChanged)));
        }
        match output.write {
            None => self.apply(output.apply, is_inline),
            Some(write) if write.snapshot.is_some() => {
                self.snapshot_write = Some(write);
                self.apply(output.apply, false);
            }
            Some(write) if is_inline && self.last_sync <= MAX_INLINE_SYNC => {
                // Hand over the entries first, so that the apply thread works during the sync.
                self.apply(output.apply, false);
                self.parts.shared.waiting.proposals.mute();
                if let Some(persisted) = self.parts.log_writer.write(write) {
                    self.persisted(persisted);
                }
            }
            Some(write) => {
                self.queue_write(write);
                self.apply(output.apply, false);
            }
        }
    }

    fn send(&mut self, mut messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        let history_id = self.parts.published.history_id();
        for message in &mut messages {
            histories::put_into(message, history_id);
        }
        self.parts.transport.send(messages);
    }

    fn queue_write(&self, write: LogWrite) {
        // The replica limits its writes. The log writer ends only after a failure, which
        // ends this loop too.
        let _ = self.parts.log_queue.send(write);
    }

    fn persisted(&mut self, persisted: Persisted) {
        self.last_sync = persisted.took;
        self.send(persisted.messages);
        self.parts.replica.persisted(persisted.number);
    }

    fn apply(&self, mut batch: ApplyBatch, is_inline: bool) {
        let DriveParts { apply, shared, .. } = &self.parts;
        if let Some((last, _)) = batch.entries.last()
            && last.index > self.parts.replica.durable_index()
        {
            self.parts.log_writer.flush_gate.require(last.index);
        }

        for (index, readers) in batch.reads.drain(..) {
            let applied = || shared.raft.applied_index();
            self.parts.readers.add(index, readers, applied);
        }
        for (_, waiter) in &mut batch.entries {
            if let Some(waiter) = waiter.take_if(|waiter| waiter.until == Milestone::Committed) {
                // Sending fails if the caller has given up.
                let _ = waiter.reply.send(Ok((Reply::Done(()), None)));
            }
        }
        let gains_nothing = || self.has_few_processors || shared.waiting.proposals.is_empty();
        if is_inline && gains_nothing() && is_small_change(&batch) {
            apply.apply_or_send(batch);
        } else if !batch.is_empty() {
            apply.send(batch);
        }
    }

    fn tick_if_due(&mut self, now: Instant) {
        if now < self.next_tick {
            return;
        }
        let tick_interval = self.parts.tick_interval;
        let is_late = now - self.last_tick > 2 * tick_interval;
        self.last_tick = now;
        // Missed ticks are skipped, because raft would take a burst of ticks for an election
        // timeout.
        self.next_tick = now + tick_interval;
        self.tick(is_late);
        self.was_idle = self.parts.replica.needs_no_ticks();
    }

    pub(in crate::cluster::consensus) fn tick(&mut self, is_late: bool) {
        self.parts.readers.drop_abandoned();
        self.parts.log_writer.publish_metrics();
        self.take_proposals();
        let DriveParts {
            replica, shared, ..
        } = &mut self.parts;
        if replica.tick(shared.raft.applied_index()) {
            metrics::SERVER_SLOW_READ_INDEXES_TOTAL.inc();
        }
        shared.serving_state.set(replica.serving_state());
        let followers = replica.followers();
        if is_late && followers > 0 {
            metrics::SERVER_HEARTBEAT_SEND_FAILURES_TOTAL.inc_by(followers as u64);
            tracing::warn!("the leader sent its heartbeats late; the host is overloaded");
        }
        if !replica.is_in_contact(CONTACT_TICKS) {
            shared.raft.set_out_of_contact();
        }
    }

    fn is_drained(&self) -> bool {
        let Some(deadline) = self.stop_deadline else {
            return false;
        };
        let replica = &self.parts.replica;
        // Without a leader the callers cannot get a reply, so do not wait for them.
        let is_answered = !replica.has_waiters() || replica.role().leader == 0;
        let is_done = is_answered && replica.is_persisted() && !replica.has_output();
        is_done || Instant::now() >= deadline
    }
}

/// Whether the batch is one command or a small group, and changes only data.
fn is_small_change(batch: &ApplyBatch) -> bool {
    let mut waiters = batch.entries.iter().map(|(_, waiter)| waiter.as_ref());
    (waiters.len() == 1 || (1..=INLINE_APPLY_BYTES).contains(&batch.bytes()))
        && waiters.all(|waiter| waiter.is_some_and(|waiter| waiter.changes_data_only))
}
