//! The threads of a member, and the queues between them.
//!
//! | thread | file | does |
//! |---|---|---|
//! | `stele-drive` | `drive` | raft and its clock; of a member that is alone also the log |
//! | `stele-log` | `log_writer` | one synced append for all that is queued |
//! | `stele-apply` | `apply_queue`, `apply` | the machine; one write for all that is committed |
//! | `stele-trim` | `trim` | flushes the store, then shortens the log |
//!
//! Owns how they are wired, started and ended. `waiting` is where callers leave
//! commands and readers for the drive loop, `queue` what leads from one thread to
//! the next.
//!
//! Failpoints (feature `failpoints`): at each of them, `return` aborts the
//! process as a crash would, `panic` makes the thread fail, `sleep` and
//! `pause` hold it.

mod apply;
pub(super) mod apply_queue;
mod apply_times;
pub(super) mod drive;
pub(super) mod log_writer;
pub(super) mod queue;
mod slow_sync;
mod trim;
pub(super) mod waiting;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use super::log::recovery::recover;
use super::log::{Append, Log, OpenedLog, panic_text};
use super::replica::raft_logger::raft_logger;
use super::replica::{Replica, ReplicaStart, StoredLog};
use super::shared::SharedState;
use super::transfer::SnapshotSource;
use super::transport::peers_of;
use super::{Consensus, ConsensusSettings, Events, Links, StartError, proposer};
use crate::machine::{Conf, Effects, Machine};
use crate::storage::Engine;
use apply::Applier;
use apply_queue::{ApplyLoop, apply_queue};
use drive::{Drive, DriveEvent, DriveParts, Inbox, LocalReplica};
use log_writer::{LogWriter, Saver, WriterTask};
use queue::{Receiver, Sender, bounded};
use slow_sync::SyncLimits;
pub(super) use trim::Applied;
use trim::Trimmer;

/// Readies waiting for the log writer; each is at least one client's command,
/// and the whole queue becomes one write.
const LOG_QUEUE: usize = 256;

/// The threads behind [`Consensus`]. Dropping it stops them.
pub struct Threads {
    drive_inbox: Sender<DriveEvent>,
    pub(super) drive: Option<Thread<()>>,
    pub(super) apply: Option<Thread<Applied>>,
    trim: Option<Thread<()>>,
    pub(super) log_writer: Option<Thread<()>>,
    engine: Arc<Engine>,
    pub(super) log: Arc<Log>,
    shared: Arc<SharedState>,
}

/// Its result is `None` when the thread has panicked.
pub(super) type Thread<T> = JoinHandle<Option<T>>;

/// Opens the log and starts the threads; a member that is alone leads at once.
/// Returns before the entries of the last run are applied again; proposals and
/// read barriers wait for that.
///
/// `on_effects` is called after each commit and before the replies, by the
/// thread that has applied; it must not block.
pub fn start(
    settings: ConsensusSettings,
    machine: Machine,
    engine: Arc<Engine>,
    events: Events,
    links: Links,
    on_effects: Box<dyn FnMut(&Effects) + Send>,
) -> Result<(Consensus, Threads), StartError> {
    let log = Arc::new(Log::open(&settings.raft_dir)?);
    let run = Run {
        number: rand::random(),
        first_id: proposer::first_id(),
    };
    let config = settings.raft_config(machine.applied().0);
    let parts = MemberParts {
        machine,
        log: log.clone(),
        events,
        links,
        on_effects,
    };
    let assembled = assemble(&settings, config, run, parts)?;
    let saver = Saver {
        log: log.clone(),
        unsafe_no_fsync: settings.unsafe_no_fsync,
        limits: SyncLimits::new(&settings),
    };
    let consensus = assembled.consensus.clone();
    let threads = Threads {
        drive_inbox: assembled.drive_inbox.clone(),
        drive: None,
        apply: None,
        trim: None,
        log_writer: None,
        engine,
        log,
        shared: assembled.shared.clone(),
    };
    Ok((consensus, threads.spawn(assembled, saver)?))
}

/// What must not be the same in two runs of a member.
pub(super) struct Run {
    pub(super) number: u64,
    /// Of its proposals.
    pub(super) first_id: u64,
}

/// What a member is made of.
pub(super) struct MemberParts<L> {
    pub(super) machine: Machine,
    pub(super) log: L,
    pub(super) events: Events,
    pub(super) links: Links,
    pub(super) on_effects: Box<dyn FnMut(&Effects) + Send>,
}

/// What the threads run, and the queues between them.
pub(super) struct Assembled<L: StoredLog> {
    pub(super) consensus: Consensus,
    pub(super) drive: Drive<L>,
    pub(super) apply_loop: ApplyLoop,
    pub(super) drive_inbox: Sender<DriveEvent>,
    pub(super) tasks: Receiver<WriterTask>,
    pub(super) flushes: Receiver<Applied>,
    pub(super) shared: Arc<SharedState>,
}

/// Wires the parts of a member; nothing runs yet.
pub(super) fn assemble<L: OpenedLog>(
    settings: &ConsensusSettings,
    config: raft::Config,
    run: Run,
    parts: MemberParts<L>,
) -> Result<Assembled<L>, StartError> {
    let MemberParts {
        mut machine,
        log,
        events,
        links,
        on_effects,
    } = parts;
    let member_id = settings.member_id;
    let (replica, shared) = raise(
        settings,
        config,
        run.number,
        &mut machine,
        log,
        links.source,
    )?;
    let mut transport = links.transport;
    let published = machine.published();
    transport.set_peers(&peers_of(&published, member_id));

    let drive_inbox = events.sender;
    let (log_writer, tasks) = bounded(LOG_QUEUE);
    let (flusher, flushes) = bounded(1);
    let applier = Applier::new(
        machine,
        on_effects,
        drive_inbox.clone(),
        links.installer,
        flusher,
        shared.clone(),
        settings.slow_apply,
        settings.entries_per_flush,
    );
    let (apply, apply_loop) = apply_queue(applier);
    let drive = Drive::new(DriveParts {
        replica,
        inbox: Inbox {
            events: events.receiver,
            shared: shared.clone(),
        },
        log_writer,
        apply,
        transport,
        shared: shared.clone(),
        tick_interval: settings.tick(),
        election_timeout: settings.election_timeout,
    });
    Ok(Assembled {
        consensus: Consensus::new(
            settings,
            run.first_id,
            drive_inbox.clone(),
            shared.clone(),
            published,
        ),
        drive,
        apply_loop,
        drive_inbox,
        tasks,
        flushes,
        shared,
    })
}

/// Brings log and state together: the replica that goes on from there.
fn raise<L: OpenedLog>(
    settings: &ConsensusSettings,
    config: raft::Config,
    run: u64,
    machine: &mut Machine,
    log: L,
    source: Box<dyn SnapshotSource>,
) -> Result<(LocalReplica<L>, Arc<SharedState>), StartError> {
    let member_id = settings.member_id;
    let applied = machine.applied();
    let recovered = recover(&log, member_id, applied)?;
    let term = recovered.hard_state.term;
    if settings.is_forced_new && applied.0 > 0 {
        machine.force_alone(member_id, term)?;
        tracing::warn!("this member is now a cluster of its own");
    }
    let mut conf = machine.conf();
    if conf.voters.is_empty() && recovered.last_index > 0 {
        // A single member of the first version: its first entries are not in
        // the state yet. A member that joins has no entries before it has a
        // state.
        conf.voters.push(member_id);
    }
    let shared = Arc::new(SharedState::new(member_id, term, applied.0, &conf));
    if is_removed(&conf, member_id) {
        shared.membership.set_removed();
    }
    let replica = Replica::new(ReplicaStart {
        config,
        log,
        recovered,
        conf,
        source,
        logger: raft_logger(),
        run,
        read_retry_ticks: settings.read_retry_ticks(),
        advance_election: settings.initial_election_tick_advance,
        catch_up_entries: settings.catch_up_entries,
    })?;
    Ok((replica, shared))
}

/// Whether the group goes on without this member. One that joins knows nobody.
fn is_removed(conf: &Conf, member_id: u64) -> bool {
    !conf.voters.is_empty()
        && !conf.voters.contains(&member_id)
        && !conf.learners.contains(&member_id)
}

impl Threads {
    /// A thread that cannot start drops its end of the queues, so that the ones
    /// before it end when `self` is dropped.
    fn spawn(
        mut self,
        assembled: Assembled<Arc<Log>>,
        saver: Saver,
    ) -> Result<Threads, StartError> {
        let Assembled {
            drive,
            apply_loop,
            tasks,
            flushes,
            shared,
            ..
        } = assembled;
        let trimmer = Trimmer {
            engine: self.engine.clone(),
            log: self.log.clone(),
            requests: flushes,
            drive: self.drive_inbox.clone(),
            shared: shared.clone(),
        };
        let drive = drive.with_saver(saver.clone());
        let log_writer = LogWriter {
            saver,
            owner: shared.membership.member_id(),
            tasks,
            drive: self.drive_inbox.clone(),
            shared: shared.clone(),
        };
        self.apply = Some(spawn("stele-apply", &shared, || apply_loop.run())?);
        self.trim = Some(spawn("stele-trim", &shared, || trimmer.run())?);
        self.log_writer = Some(spawn("stele-log", &shared, || log_writer.run())?);
        self.drive = Some(spawn("stele-drive", &shared, || drive.run())?);
        Ok(self)
    }

    /// Refuses new proposals, finishes those under way, brings the store up to
    /// date on disk and ends the threads. Blocks for as long as that takes.
    pub fn stop(self) {
        drop(self);
    }

    fn join_all(&mut self) {
        self.shared.lifecycle.begin_stop();
        // Fails when the drive loop has ended by itself.
        let _ = self.drive_inbox.send(DriveEvent::Stop);
        // Each thread ends when the one before it is gone.
        join(self.drive.take());
        let applied = join(self.apply.take());
        join(self.trim.take());
        join(self.log_writer.take());
        if let Some(applied) = applied
            && !self.shared.lifecycle.has_failed()
            && let Err(failure) = self.flush(applied)
        {
            // The log still has everything: the next start applies it again.
            tracing::warn!(%failure, "the store was not flushed at the end");
        }
    }

    /// Leaves nothing for the next start to apply again.
    fn flush(&self, applied: Applied) -> Result<(), Box<dyn std::error::Error>> {
        self.engine.flush()?;
        if !self.shared.membership.is_alone() {
            // The others may need the last entries of this member's log.
            return Ok(());
        }
        let mut append = Append::default();
        append.truncate(applied, self.shared.membership.member_id())?;
        // Before files are given back, see `log_writer`.
        self.log.write(append, true)?;
        Ok(self.log.purge()?)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.join_all();
    }
}

/// Starts a thread whose panic closes the latch as an error would.
fn spawn<T: Send + 'static>(
    name: &'static str,
    shared: &Arc<SharedState>,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<Thread<T>> {
    let shared = shared.clone();
    let guarded = move || match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => Some(result),
        Err(panic) => {
            let text = panic_text(&*panic);
            let failure = format_args!("thread {name} has panicked: {text}");
            shared.lifecycle.fail(failure);
            None
        }
    };
    std::thread::Builder::new().name(name.into()).spawn(guarded)
}

fn join<T>(thread: Option<Thread<T>>) -> Option<T> {
    // Panics are caught inside, so joining succeeds.
    thread?.join().ok().flatten()
}
