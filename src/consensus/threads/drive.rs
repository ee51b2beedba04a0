//! The thread that drives raft.
//!
//! Owns the [`Replica`] and nothing that blocks: it feeds it with proposals,
//! messages of peers, ticks and acknowledgements, and hands what comes out of
//! it to the transport, the log writer and the apply thread. It touches the
//! disk only to read old entries for a member that lags behind, so heartbeats
//! do not wait for a sync. A member that is alone sends none: it syncs its log
//! right here, which spares two switches of thread a group, and applies a
//! command that came alone as well (see `apply_queue`).
//!
//! ```text
//!  proposals ──> drive ──(entries)──> log writer ──(persisted)──> drive
//!                  └──(committed entries, waiters)──> apply ──> replies
//! ```
//!
//! Everything queued at one moment becomes one `Ready`, and what is saved at one
//! moment one synced group. While a leader's group is being synced, commands
//! wait in [`SharedState`] without waking anybody: they could only queue up at the
//! log writer, and each of them would cost a switch to this thread. Back
//! pressure: when the queue to the log writer or to apply is full, nothing is
//! taken out of raft; then proposals pile up, as many as the proposer's permits
//! allow. The loop waits for neither thread: they may be waiting for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use raft::eraftpb::Message;
use tokio::sync::oneshot;

use super::apply::{ApplyBatch, InstallSteps, Work};
use super::apply_queue::ToApply;
use super::log_writer::{Saver, WriterTask};
use super::queue::{Receiver, RecvTimeoutError, Sender, TrySendError, bounded};
use crate::consensus::ProposeError;
use crate::consensus::log::Log;
use crate::consensus::proposer::waiter::{Reader, Waiter};
use crate::consensus::replica::{Output, Progress, Replica, Save, StoredLog};
use crate::consensus::shared::SharedState;
use crate::consensus::transport::{Peer, Received, Transport};
use crate::machine::Conf;
use crate::metrics;

/// Events taken in before raft is asked for what it has to say: as many as may
/// be in flight, in practice all that have come.
const EVENTS_PER_ROUND: usize = 8192;

/// What one output of raft is to the log writer at most: a state and a save.
const TASKS_PER_OUTPUT: usize = 2;

/// How long to wait before looking again whether a full queue has room.
const FULL_QUEUE_RETRY: Duration = Duration::from_millis(1);

/// How long a stop waits for what is under way.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Heartbeats come every tick; a member that was silent for that many is out of
/// reach.
const CONTACT_TICKS: u64 = 5;

/// Everything the drive loop reacts to, besides the clock.
pub(in crate::consensus) enum DriveEvent {
    /// Commands or readers wait in [`SharedState`].
    Waiting,
    /// The save of this number, and all before it, are durable.
    Persisted {
        number: u64,
        messages: Vec<Message>,
    },
    /// The machine has decided about a change of the members.
    ConfApplied {
        index: u64,
        conf: Conf,
    },
    /// The other members, or where they are reached, have changed.
    Members(Vec<Peer>),
    /// The state up to this index is on disk: the log may be shortened.
    Trim {
        applied: u64,
        written: Sender<()>,
    },
    TransferLeadership(u64),
    /// How far is that member?
    AskProgress {
        member_id: u64,
        reply: oneshot::Sender<Option<Progress>>,
    },
    /// A message of a peer.
    Received(Received),
    /// The last message to this peer was not sent.
    Unreachable(u64),
    /// A snapshot has reached a peer, or has failed.
    SnapshotSent {
        id: u64,
        ok: bool,
    },
    /// The others go on without this member.
    Removed,
    /// Finish what is under way and end.
    Stop,
}

/// The receiving end of the drive loop. A channel keeps what nobody will read;
/// dropping this one drops that too, so that the waiters inside are woken.
pub(super) struct Inbox {
    pub(super) events: Receiver<DriveEvent>,
    pub(super) shared: Arc<SharedState>,
}

impl Drop for Inbox {
    fn drop(&mut self) {
        // Closed first: a sender looks whether it is closed after sending.
        self.shared.waiting.close();
        while self.events.try_recv().is_ok() {}
    }
}

/// A replica whose callers wait in this process.
pub(super) type LocalReplica<L> = Replica<L, Waiter, Reader>;

/// What the drive loop is made of.
pub(super) struct DriveParts<L: StoredLog = Arc<Log>> {
    pub(super) replica: LocalReplica<L>,
    pub(super) inbox: Inbox,
    pub(super) log_writer: Sender<WriterTask>,
    pub(super) apply: ToApply,
    pub(super) transport: Box<dyn Transport>,
    pub(super) shared: Arc<SharedState>,
    pub(super) tick_interval: Duration,
    pub(super) election_timeout: Duration,
}

pub(in crate::consensus) struct Drive<L: StoredLog = Arc<Log>> {
    parts: DriveParts<L>,
    /// Saves while the member is alone. None in a simulation, which owns the log.
    saver: Option<Saver>,
    last_tick: Instant,
    next_tick: Instant,
    stop_deadline: Option<Instant>,
    /// While leadership is being handed over before the end.
    hand_over_deadline: Option<Instant>,
}

impl<L: StoredLog> Drive<L> {
    pub(super) fn new(parts: DriveParts<L>) -> Drive<L> {
        let now = Instant::now();
        Drive {
            last_tick: now,
            next_tick: now + parts.tick_interval,
            parts,
            saver: None,
            stop_deadline: None,
            hand_over_deadline: None,
        }
    }

    /// Has the log synced by this loop while the member is alone.
    pub(super) fn with_saver(self, saver: Saver) -> Drive<L> {
        Drive {
            saver: Some(saver),
            ..self
        }
    }

    /// Runs until it is stopped or another thread has failed.
    pub(super) fn run(mut self) {
        self.begin();
        while !self.parts.shared.lifecycle.has_failed() && !self.is_drained() {
            let has_room = self.carry_out();
            let has_more = self.take_waiting();
            let wait = match (has_more, has_room) {
                (true, _) => Duration::ZERO,
                (false, true) => self.next_tick.saturating_duration_since(Instant::now()),
                (false, false) => FULL_QUEUE_RETRY,
            };
            match self.parts.inbox.events.recv_timeout(wait) {
                Ok(event) => {
                    self.take_event(event);
                    for _ in 1..EVENTS_PER_ROUND {
                        let Ok(event) = self.parts.inbox.events.try_recv() else {
                            break;
                        };
                        self.take_event(event);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                // Nobody is left that could propose or stop.
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.tick_if_due();
        }
    }

    /// Nobody else could win, so why wait for an election timeout.
    pub(in crate::consensus) fn begin(&mut self) {
        if let Err(error) = self.parts.replica.campaign_if_alone() {
            self.parts
                .shared
                .lifecycle
                .fail(format_args!("campaigning: {error}"));
        }
    }

    /// What a round without waiting does: everything that has come.
    pub(in crate::consensus) fn round(&mut self) {
        self.carry_out();
        while let Ok(event) = self.parts.inbox.events.try_recv() {
            self.take_event(event);
        }
        self.carry_out();
        if self.take_waiting() {
            self.carry_out();
        }
    }

    pub(in crate::consensus) fn progress(&self, member_id: u64) -> Option<Progress> {
        self.parts.replica.progress(member_id)
    }

    pub(in crate::consensus) fn has_events(&self) -> bool {
        !self.parts.inbox.events.is_empty()
    }

    fn take_event(&mut self, event: DriveEvent) {
        let replica = &mut self.parts.replica;
        match event {
            DriveEvent::Waiting => {
                self.take_waiting();
            }
            DriveEvent::Persisted { number, messages } => {
                self.persisted(number, messages);
                // Even if more is being synced: commands forwarded by followers do
                // not wait here, and can keep the log busy without a gap.
                self.take_commands(false);
            }
            DriveEvent::ConfApplied { index, conf } => replica.conf_applied(index, conf),
            DriveEvent::Members(peers) => self.parts.transport.set_peers(&peers),
            DriveEvent::Trim { applied, written } => self.trim(applied, written),
            DriveEvent::TransferLeadership(to) => {
                // The caller looks for the outcome.
                replica.transfer_leadership(to);
            }
            DriveEvent::AskProgress { member_id, reply } => {
                // A caller that has given up is gone.
                let _ = reply.send(replica.progress(member_id));
            }
            DriveEvent::Received(received) => replica.step(received.take()),
            DriveEvent::Unreachable(id) => replica.unreachable(id),
            DriveEvent::SnapshotSent { id, ok } => replica.snapshot_sent(id, ok),
            DriveEvent::Removed => self.parts.shared.membership.set_removed(),
            DriveEvent::Stop => self.begin_stop(),
        }
    }

    /// Takes in the readers that wait, and the commands unless a leader's log is
    /// busy with a sync: then these stay where they are, and become one group
    /// with those that come until it is done. Answers whether there were any.
    fn take_waiting(&mut self) -> bool {
        let replica = &mut self.parts.replica;
        let readers = self.parts.shared.waiting.readers.take(false);
        let has_readers = !readers.is_empty();
        replica.read(readers);
        let must_wait = replica.is_leader() && !replica.is_saved();
        self.take_commands(must_wait) || has_readers
    }

    /// Proposes the waiting commands, unless they `must_wait` for the end of a
    /// sync. Returns whether it proposed any.
    fn take_commands(&mut self, must_wait: bool) -> bool {
        let proposals = self.parts.shared.waiting.proposals.take(must_wait);
        let has_any = !proposals.is_empty();
        for proposal in proposals {
            self.parts.replica.propose(proposal);
        }
        has_any
    }

    /// Does what raft wants done, until it is silent or a queue is full;
    /// answers whether the queues have room.
    fn carry_out(&mut self) -> bool {
        loop {
            if self.parts.log_writer.room() < TASKS_PER_OUTPUT || self.parts.apply.is_full() {
                return false;
            }
            // Saves become durable in order: nothing may be left at the log writer.
            let replica = &self.parts.replica;
            let saves_here = replica.is_alone() && replica.is_saved();
            let Some(output) = self.parts.replica.take() else {
                return true;
            };
            self.carry_out_one(output, saves_here);
        }
    }

    fn carry_out_one(&mut self, output: Output<Waiter, Reader>, saves_here: bool) {
        let shared = &self.parts.shared;
        if let Some(role) = output.role {
            if role.leader != shared.status().leader {
                let leader = format_args!("{:x}", role.leader);
                tracing::info!(leader, term = role.term, role = ?role.role, "the leader has changed");
            }
            let is_leader = role.role == raft::StateRole::Leader;
            shared.standing.set_role(role.leader, role.term, is_leader);
        }
        if !output.messages.is_empty() {
            self.parts.transport.send(output.messages);
        }
        if let Some(index) = output.committed {
            shared.standing.set_committed_index(index);
        }
        for reader in output.failed_reads {
            metrics::SERVER_READ_INDEXES_FAILED_TOTAL.inc();
            reader.fail(ProposeError::LeaderChanged);
        }
        let state = output.save.as_ref().and_then(|save| save.state.as_ref());
        let install = state.map(|state| (state.index, state.term));
        let install = install.map(|state| self.install(state));
        match (output.save, self.saver.clone()) {
            (Some(save), Some(saver)) if saves_here => {
                // Applied meanwhile.
                self.hand_to_apply(output.apply, install);
                self.save(save, &saver);
            }
            (None, Some(_)) if saves_here => self.apply(output.apply),
            (save, _) => {
                if let Some(save) = save {
                    self.hand_to_log_writer(WriterTask::Save(save));
                }
                self.hand_to_apply(output.apply, install);
            }
        }
    }

    /// What the log writer would do, and report.
    fn save(&mut self, mut save: Save, saver: &Saver) {
        // Commands that come meanwhile become the next group.
        self.parts.shared.waiting.proposals.take(true);
        let number = save.number;
        let messages = std::mem::take(&mut save.messages);
        match saver.save(save) {
            Ok(()) => self.persisted(number, messages),
            Err(error) => self.parts.shared.lifecycle.fail(error),
        }
    }

    fn persisted(&mut self, number: u64, messages: Vec<Message>) {
        if !messages.is_empty() {
            self.parts.transport.send(messages);
        }
        self.parts.replica.persisted(number);
    }

    /// Has the log note what will happen; it waits for the apply thread then.
    fn install(&self, state: (u64, u64)) -> InstallSteps {
        let (noted, is_noted) = bounded(1);
        let (installed, is_installed) = bounded(1);
        // If the log writer has failed the apply thread sees the end of `noted`.
        self.hand_to_log_writer(WriterTask::Install {
            state,
            noted,
            installed: is_installed,
        });
        InstallSteps {
            noted: is_noted,
            installed,
        }
    }

    /// Never waits: the log writer may be waiting for room in this loop's inbox.
    fn hand_to_log_writer(&self, task: WriterTask) {
        // The log writer ends only when it has failed, which the loop sees.
        let sent = self.parts.log_writer.try_send(task);
        assert!(
            !matches!(sent, Err(TrySendError::Full(_))),
            "room was looked for"
        );
    }

    /// Here, if it is a lone command and nothing else is to be done.
    fn apply(&self, work: Work) {
        let is_lone = matches!(&work.entries[..], [(_, Some(waiter))] if waiter.changes_data_only);
        let rest = match is_lone && self.parts.shared.waiting.proposals.is_empty() {
            true => self.parts.apply.apply_here(work),
            false => Err(work),
        };
        if let Err(work) = rest {
            self.hand_to_apply(work, None);
        }
    }

    fn hand_to_apply(&self, mut work: Work, install: Option<InstallSteps>) {
        if !work.reads.is_empty() {
            // What is applied already need not wake the apply thread.
            let applied = self.parts.shared.standing.applied_index();
            for (_, readers) in work.reads.extract_if(.., |(index, _)| *index <= applied) {
                readers.into_iter().for_each(Reader::answer);
            }
        }
        if !work.is_empty() {
            self.parts.apply.send(ApplyBatch { work, install });
        }
    }

    fn trim(&mut self, applied: u64, written: Sender<()>) {
        // Else with the next flush: the trimmer sees the end of `written`.
        if self.parts.log_writer.room() > 0
            && let Some(truncated) = self.parts.replica.trim(applied)
        {
            self.hand_to_log_writer(WriterTask::Trim { truncated, written });
        }
    }

    fn tick_if_due(&mut self) {
        let now = Instant::now();
        if now < self.next_tick {
            return;
        }
        let tick_interval = self.parts.tick_interval;
        let is_late = now - self.last_tick > 2 * tick_interval;
        self.last_tick = now;
        // Ticks missed while the process was suspended are not made up for:
        // a burst of them would look like an election timeout.
        self.next_tick = now + tick_interval;
        self.tick(is_late);
    }

    pub(in crate::consensus) fn tick(&mut self, is_late: bool) {
        let DriveParts {
            replica, shared, ..
        } = &mut self.parts;
        if replica.tick(shared.standing.applied_index()) {
            metrics::SERVER_SLOW_READ_INDEXES_TOTAL.inc();
        }
        let followers = replica.followers();
        if is_late && followers > 0 {
            metrics::SERVER_HEARTBEAT_SEND_FAILURES_TOTAL.inc_by(followers as u64);
            tracing::warn!("heartbeats leave late: the machine is overloaded");
        }
        if !replica.is_in_contact(CONTACT_TICKS) {
            shared.standing.set_out_of_contact();
        }
    }

    /// A leader hands over first, so that nobody has to find out that it is
    /// gone.
    fn begin_stop(&mut self) {
        let now = Instant::now();
        self.stop_deadline = Some(now + DRAIN_TIMEOUT);
        if self.parts.replica.hand_over() {
            self.hand_over_deadline = Some(now + self.parts.election_timeout);
        }
    }

    fn is_drained(&mut self) -> bool {
        let Some(deadline) = self.stop_deadline else {
            return false;
        };
        let now = Instant::now();
        let replica = &self.parts.replica;
        self.hand_over_deadline
            .take_if(|deadline| !replica.is_leader() || now >= *deadline);
        // Without a leader nothing comes to an end.
        let is_answered = !replica.has_waiters() || replica.role().leader == 0;
        let is_done = is_answered
            && replica.is_saved()
            && !replica.has_output()
            && self.hand_over_deadline.is_none();
        is_done || now >= deadline
    }
}
