//! Applies committed entries to the machine.
//!
//! All entries committed so far, up to half a megabyte of changes, become one write to the store.
//! Next, watchers and the lessor are notified. The replies are sent last. So a client that has its
//! reply finds the change reflected in reads, watches and leases (invariants 1 and 2). Readers are
//! released once their index is applied. Between batches, the machine does its background work in
//! short steps. `apply_queue` decides which thread runs this code.
//!
//! The machine accepts or refuses membership changes, and the drive loop (which runs raft) learns
//! the result after the commit. A member applies nothing after its own removal.
//!
//! Failpoints: `apply_before_commit`, `apply_after_commit`, `before_reply` (see [`super`]).

use std::sync::Arc;
use std::time::{Duration, Instant};

use fail::fail_point;
use flume::Sender;
use raft::eraftpb::{Entry, EntryType, Snapshot};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::apply_times::ApplyTimes;
use crate::cluster::consensus::error::ProposeError;
use crate::cluster::consensus::queues::inbox::DriveEvent;
use crate::cluster::consensus::queues::readers::WaitingReaders;
use crate::cluster::consensus::queues::waiter::{Outcome, Reader, Waiter};
use crate::cluster::consensus::replica::{ApplyWork, Cancellable as _};
use crate::cluster::consensus::settings::ConsensusSettings;
use crate::cluster::consensus::shared::SharedState;
use crate::cluster::consensus::snapshot::SnapshotInstaller;
use crate::formats::entries::{EntryDecoder, EntryError};
use crate::limits::tasks;
use crate::metrics;
use crate::state::log_id::LogId;
use crate::state::machine::command::Command;
use crate::state::machine::members::FIRST_ENTRY;
use crate::state::machine::reply::Audience;
use crate::state::machine::{ApplyFault, Conf, Effects, Machine};
use crate::state::storage::StorageError;

/// Staged changes are written to the store when they reach this size. A larger batch gains nothing,
/// and its first reply waits longer. Clients then send their next requests later, so the apply
/// thread idles.
const MAX_STAGED_BYTES: usize = 512 << 10;

/// The store is flushed after this many bytes of entries. After a crash, up to this many bytes are
/// applied again, at about 100 MB/s.
const BYTES_PER_FLUSH: usize = 32 << 20;

/// Under load, one step of background work runs after this many batches. This lets a compaction
/// finish even if the queue is never empty.
const BATCHES_PER_BACKGROUND_STEP: u32 = 4;

pub(super) type ApplyBatch = ApplyWork<Waiter, Reader>;

/// An error that stops the member.
#[derive(Debug, Error)]
pub(super) enum ApplyFailure {
    #[error("cannot write applied entries to the store: {0}")]
    Storage(#[from] StorageError),
    #[error("cannot apply raft entry {index}: {source}")]
    Apply { index: u64, source: ApplyFault },
    #[error("cannot decode raft entry {index}: {source}")]
    Decode { index: u64, source: EntryError },
    #[error("cannot install a snapshot: {0}")]
    Install(#[source] StorageError),
    #[error("the installed snapshot ends at {found}, but {expected} was announced")]
    WrongSnapshot { found: LogId, expected: LogId },
}

pub(super) struct Applier {
    machine: Machine,
    decoder: EntryDecoder,
    on_effects: Box<dyn FnMut(&Effects) + Send>,
    drive: Sender<DriveEvent>,
    installer: Box<dyn SnapshotInstaller>,
    flusher: Sender<u64>,
    shared: Arc<SharedState>,
    /// A command that takes longer than this to apply is logged.
    slow_apply: Duration,
    times: ApplyTimes,
    entries_per_flush: u64,
    /// Replies that are held until the staged changes are committed.
    replies: Vec<(oneshot::Sender<Outcome>, Outcome)>,
    /// The permits of all callers in `replies`, merged so that releasing them takes only one lock.
    permits: Option<OwnedSemaphorePermit>,
    /// The Tokio runtime on which the callers run. `None` in a simulation.
    pub(super) runtime: Option<Handle>,
    /// Shared with the drive loop. The readers fail when both loops have ended.
    pub(super) readers: Arc<WaitingReaders>,
    /// The latest term whose first entry is applied. `has_opened_term` is true if that entry was
    /// applied after the last commit to the store.
    opened_term: u64,
    has_opened_term: bool,
    /// The index and the result of each membership change since the last commit.
    confs: Vec<(u64, Conf)>,
    is_removed: bool,
    entries_since_flush: u64,
    bytes_since_flush: usize,
    batches_since_step: u32,
    /// The machine may have background work.
    has_background_work: bool,
}

impl Applier {
    pub(super) fn new(
        settings: &ConsensusSettings,
        machine: Machine,
        on_effects: Box<dyn FnMut(&Effects) + Send>,
        drive: Sender<DriveEvent>,
        installer: Box<dyn SnapshotInstaller>,
        flusher: Sender<u64>,
        shared: Arc<SharedState>,
    ) -> Applier {
        // A new member flushes after its first entry. The store then shows that a log has existed.
        // Otherwise the next startup could not tell a lost log from a log that was never created.
        let is_new = machine.last_applied() == FIRST_ENTRY;
        Applier {
            machine,
            on_effects,
            drive,
            installer,
            flusher,
            shared,
            decoder: settings.decoder.clone(),
            slow_apply: settings.slow_apply,
            times: ApplyTimes::new(),
            entries_per_flush: settings.entries_per_flush,
            replies: Vec::new(),
            runtime: None,
            permits: None,
            readers: Arc::default(),
            opened_term: 0,
            has_opened_term: false,
            confs: Vec::new(),
            is_removed: false,
            entries_since_flush: 0,
            bytes_since_flush: if is_new { BYTES_PER_FLUSH } else { 0 },
            batches_since_step: 0,
            // A compaction may have been in progress when the member last stopped.
            has_background_work: true,
        }
    }

    pub(super) fn has_background_work(&self) -> bool {
        self.has_background_work
    }

    pub(super) fn has_failed(&self) -> bool {
        self.shared.lifecycle.has_failed()
    }

    pub(super) fn machine(&mut self) -> &mut Machine {
        &mut self.machine
    }

    /// Stops the member, and drops the waiting callers.
    pub(super) fn fail(&mut self, failure: ApplyFailure) {
        self.shared.lifecycle.fail(failure);
        self.replies.clear();
        self.permits = None;
    }

    /// Applies batches until none is left. Their changes share as few writes as possible.
    pub(super) fn apply_group(
        &mut self,
        batches: impl IntoIterator<Item = ApplyBatch>,
    ) -> Result<(), ApplyFailure> {
        for batch in batches {
            self.apply_batch(batch)?;
        }
        self.commit()?;
        self.batches_since_step += 1;
        if self.batches_since_step >= BATCHES_PER_BACKGROUND_STEP && self.has_background_work {
            self.work_in_background()?;
            self.batches_since_step = 0;
        }
        Ok(())
    }

    /// Runs one short step of the machine's background work.
    pub(super) fn work_in_background(&mut self) -> Result<(), ApplyFailure> {
        let began = Instant::now();
        let is_compacting = self.machine.compaction_step()?;
        self.times.removed(began.elapsed(), is_compacting);
        if !is_compacting {
            self.machine.merge_step()?;
        }
        self.has_background_work = is_compacting || self.machine.can_merge();
        Ok(())
    }

    fn apply_batch(&mut self, batch: ApplyBatch) -> Result<(), ApplyFailure> {
        assert!(batch.reads.is_empty(), "the drive loop takes the readers");
        if let Some(snapshot) = &batch.snapshot {
            self.install(snapshot)?;
        }
        self.times.restart_clock();
        for (entry, waiter) in batch.entries {
            if self.is_removed {
                break;
            }
            self.entries_since_flush += 1;
            self.bytes_since_flush += entry.data.len();
            self.apply_entry(&entry, waiter)?;
            if self.machine.staged_bytes() >= MAX_STAGED_BYTES {
                self.commit()?;
                self.times.restart_clock();
            }
        }
        Ok(())
    }

    /// Replaces the store with a received snapshot. If the snapshot covers the entry of a waiting
    /// proposal, that proposal's caller gets no reply.
    fn install(&mut self, snapshot: &Snapshot) -> Result<(), ApplyFailure> {
        self.commit()?;
        metrics::SERVER_SNAPSHOT_APPLY_IN_PROGRESS_TOTAL.set(1);
        let installed = self.installer.install(&mut self.machine, snapshot);
        metrics::SERVER_SNAPSHOT_APPLY_IN_PROGRESS_TOTAL.set(0);
        installed.map_err(ApplyFailure::Install)?;
        let expected = LogId::from(snapshot.get_metadata());
        let found = self.machine.last_applied();
        if found != expected {
            return Err(ApplyFailure::WrongSnapshot { found, expected });
        }
        tracing::info!(
            index = found.index,
            term = found.term,
            "installed a snapshot"
        );
        self.has_background_work = true;
        self.opened_term = self.opened_term.max(found.term);
        self.has_opened_term = true;
        self.notify(DriveEvent::MembersChanged);
        self.notify(DriveEvent::SnapshotInstalled);
        Ok(())
    }

    fn apply_entry(&mut self, entry: &Entry, waiter: Option<Waiter>) -> Result<(), ApplyFailure> {
        let (index, term) = (entry.index, entry.term);
        self.machine
            .note_committed(LogId { index, term }, &entry.data);
        let command = self.decoder.command(entry);
        match command.map_err(|source| ApplyFailure::Decode { index, source })? {
            Some(command) => self.apply_command(entry, command, waiter)?,
            None => self.machine.skip(index, term),
        }
        if entry.entry_type != EntryType::EntryNormal {
            // The machine may have refused the change. Either way, raft gets the machine's member
            // list.
            let id = self.shared.membership.member_id();
            self.is_removed = self.machine.published().is_removed(id);
            self.confs.push((index, self.machine.conf()));
        } else if entry.data.is_empty() {
            self.opened_term = term;
            self.has_opened_term = true;
        }
        Ok(())
    }

    fn apply_command(
        &mut self,
        entry: &Entry,
        command: Command,
        waiter: Option<Waiter>,
    ) -> Result<(), ApplyFailure> {
        let index = entry.index;
        let audience = match &waiter {
            Some(waiter) if !waiter.has_given_up() => Audience::Client,
            _ => Audience::Nobody,
        };
        let outcome = self
            .machine
            .apply_for(audience, index, entry.term, &command);
        let outcome = outcome.map_err(|source| ApplyFailure::Apply { index, source })?;
        let spent = self.times.lap();
        if let Some(body) = &command.body {
            self.times.applied(body, outcome.is_ok(), spent);
            self.has_background_work |= body.starts_removal();
        }
        if let Some(turns) = &self.shared.turns
            && let Ok(reply) = &outcome
        {
            turns.applied(entry, &command, reply);
        }
        if spent > self.slow_apply {
            metrics::SERVER_SLOW_APPLY_TOTAL.inc();
            let expected = self.slow_apply;
            tracing::warn!(index, took = ?spent, ?expected, "apply request took too long");
        }
        if let Some(waiter) = waiter {
            let outcome = outcome.map(|reply| (reply, self.machine.report(command)));
            let outcome = outcome.map_err(ProposeError::Rejected);
            self.replies.push((waiter.reply, outcome));
            match (&mut self.permits, waiter.permit) {
                (Some(permits), Some(permit)) => permits.merge(permit),
                (permits @ None, permit) => *permits = permit,
                (Some(_), None) => {}
            }
        }
        Ok(())
    }

    /// Writes the staged changes, publishes their effects, and sends the replies.
    fn commit(&mut self) -> Result<(), ApplyFailure> {
        fail_point!("apply_before_commit", |_| std::process::abort());
        let began = Instant::now();
        let effects = self.machine.commit()?;
        metrics::DISK_BACKEND_COMMIT_DURATION_SECONDS.observe(began.elapsed().as_secs_f64());
        fail_point!("apply_after_commit", |_| std::process::abort());
        (self.on_effects)(&effects);
        self.has_background_work |= self.machine.can_merge();
        let applied = self.machine.last_applied();
        if self.has_opened_term || !self.confs.is_empty() {
            // Update the shared membership before raft or a caller learns of a second member,
            // because reads skip the read index while this member counts as alone.
            self.shared
                .membership
                .set(&self.machine.conf(), self.opened_term);
        }
        self.shared.raft.set_applied_index(applied.index);
        self.shared.lease_entries.applied(applied.index);
        if std::mem::take(&mut self.has_opened_term) {
            self.shared.term_opened(self.opened_term);
        }
        if effects.members_changed {
            self.notify(DriveEvent::MembersChanged);
        }
        for (index, conf) in std::mem::take(&mut self.confs) {
            self.notify(DriveEvent::ConfApplied { index, conf });
        }
        self.times.publish();
        self.permits = None;
        fail_point!("before_reply", |_| std::process::abort());
        self.send_replies();
        self.readers.release(applied.index);
        if self.is_removed {
            self.shared.membership.set_removed();
        }
        self.flush_if_due(applied.index)
    }

    /// Sends the replies. Several replies are handed to one task on the callers' runtime. If this
    /// thread sent them itself, each reply would wake its connection and cause a separate socket
    /// write.
    fn send_replies(&mut self) {
        // Sending fails if the caller has given up.
        let send = |(reply, outcome): (oneshot::Sender<_>, _)| drop(reply.send(outcome));
        match &self.runtime {
            Some(runtime) if self.replies.len() > 1 => {
                let replies: Vec<_> = self.replies.drain(..).collect();
                tasks::spawn_on(runtime, async move { replies.into_iter().for_each(send) });
            }
            _ => self.replies.drain(..).for_each(send),
        }
    }

    fn notify(&self, event: DriveEvent) {
        // Sending fails only if the drive loop has ended.
        let _ = self.drive.send(event);
    }

    /// Requests a flush of the store once enough entries or bytes have been applied.
    fn flush_if_due(&mut self, applied: u64) -> Result<(), ApplyFailure> {
        let is_due = self.entries_since_flush >= self.entries_per_flush
            || self.bytes_since_flush >= BYTES_PER_FLUSH;
        // If the trim thread is busy, a later commit makes the request.
        if is_due && !self.flusher.is_full() {
            self.machine.prepare_flush()?;
            // Sending fails only if the trim thread has failed, which stops the member.
            let _ = self.flusher.try_send(applied);
            (self.entries_since_flush, self.bytes_since_flush) = (0, 0);
        }
        Ok(())
    }
}
