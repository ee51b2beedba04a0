//! Starts and stops the threads of a member.
//!
//! | thread | file | job |
//! |---|---|---|
//! | `stele-drive` | `drive`, `runtime` | runs raft and the peers' connections; on a single member, also writes the log |
//! | `stele-log` | `log_writer` | persists all queued entries with one sync |
//! | `stele-apply` | `apply_queue`, `apply` | applies all committed entries with one write |
//! | `stele-trim` | `trim` | flushes the store, and deletes old segments of the log |
//!
//! The module `assembly` connects these threads.
//!
//! At each failpoint (feature `failpoints`), the action `return` aborts the process, `panic` fails
//! the thread, and `sleep` and `pause` delay it.

mod apply;
pub(super) mod apply_queue;
mod apply_times;
pub(super) mod assembly;
mod drive;
mod log_writer;
pub(super) mod runtime;
mod trim;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use flume::Sender;

use super::error::ConsensusStartError;
use super::proposer::Consensus;
use super::queues::inbox::DriveEvent;
use super::settings::ConsensusSettings;
use super::shared::SharedState;
use crate::formats::entries::ENTRY_STACK_BYTES;
use crate::formats::wal::Wal;
use crate::state::storage::Engine;
use assembly::{Assembled, MemberParts, assemble};
use runtime::DriveRuntime;
use trim::Trimmer;

/// The threads behind [`Consensus`]. Dropping this value stops them.
pub(crate) struct Threads {
    drive_inbox: Sender<DriveEvent>,
    pub(super) drive: Option<Thread<()>>,
    pub(super) apply: Option<Thread<u64>>,
    trim: Option<Thread<()>>,
    pub(super) log_writer: Option<Thread<()>>,
    engine: Arc<Engine>,
    pub(super) log: Arc<Wal>,
    shared: Arc<SharedState>,
}

/// A thread's handle. Joining it yields `None` if the thread has panicked.
pub(super) type Thread<T> = JoinHandle<Option<T>>;

/// Starts the threads. The transport uses `runtime` too. It returns before the existing log is
/// applied; proposals and read barriers wait for that.
pub(crate) fn start(
    runtime: DriveRuntime,
    settings: &ConsensusSettings,
    parts: MemberParts,
) -> Result<(Consensus, Threads), ConsensusStartError> {
    let config = settings.raft_config(parts.machine.last_applied().index);
    let engine = parts.engine.clone();
    let log = parts.log.clone();
    let assembled = assemble(settings, config, parts)?;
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
    Ok((consensus, threads.spawn(assembled, runtime)?))
}

impl Threads {
    /// Starts the threads. If one cannot start, its ends of the queues are dropped, so the threads
    /// that are already running can exit when `self` is dropped.
    fn spawn(
        mut self,
        assembled: Assembled,
        runtime: DriveRuntime,
    ) -> Result<Threads, ConsensusStartError> {
        let Assembled {
            drive,
            apply_loop,
            log_writer,
            drive_inbox,
            writes,
            flushes,
            shared,
            ..
        } = assembled;
        let trimmer = Trimmer {
            engine: self.engine.clone(),
            log: self.log.clone(),
            requests: flushes,
            drive: self.drive_inbox.clone(),
        };
        let state = shared.clone();
        let trim = move || trimmer.run(&state);
        let write_log = move || log_writer.run(&writes, &drive_inbox);
        let drive = || runtime.run(drive.run());
        let callers = tokio::runtime::Handle::try_current().ok();
        self.apply = Some(spawn("stele-apply", &shared, || apply_loop.run(callers))?);
        self.trim = Some(spawn("stele-trim", &shared, trim)?);
        self.log_writer = Some(spawn("stele-log", &shared, write_log)?);
        self.drive = Some(spawn("stele-drive", &shared, drive)?);
        Ok(self)
    }

    pub(crate) fn log(&self) -> Arc<Wal> {
        self.log.clone()
    }

    /// Refuses new proposals, finishes those in flight, flushes the store and joins the
    /// threads.
    pub(crate) fn stop(self) {
        drop(self);
    }

    /// Flushes the store, so that the next startup has no entries to apply again. Does so even
    /// after a failure: if the log's disk is broken, the store has the only copy of recent writes.
    /// A store that is ahead of a failed log refuses the flush, but then a majority has those writes.
    fn flush(&self, applied: Option<u64>) -> Result<(), Box<dyn std::error::Error>> {
        // The attempt would give away the reserve, which the next start needs.
        if !self.engine.has_room_to_flush() {
            return Err("the disk is full".into());
        }
        self.engine.flush()?;
        let Some(applied) = applied.filter(|_| !self.shared.lifecycle.has_failed()) else {
            return Ok(());
        };
        // Keep the log if there are peers, because they may need its last entries.
        if self.shared.membership.is_alone() {
            self.log.trim(applied);
        }
        if !self.engine.is_log_held() {
            self.log.purge()?;
        }
        Ok(())
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.shared.lifecycle.begin_stop();
        // Sending fails only if the drive loop has already ended.
        let _ = self.drive_inbox.send(DriveEvent::Stop);
        // Each thread exits once the thread that feeds its queue has exited.
        join(self.drive.take());
        let applied = join(self.apply.take());
        join(self.trim.take());
        join(self.log_writer.take());
        if let Err(failure) = self.flush(applied) {
            // The next startup applies the entries from the log again.
            tracing::warn!(%failure, "cannot flush the store at shutdown; the next start replays the raft log");
        }
    }
}

/// Starts a thread. If it panics, the member fails.
fn spawn<T: Send + 'static>(
    name: &'static str,
    shared: &Arc<SharedState>,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<Thread<T>> {
    let shared = shared.clone();
    let guarded = move || match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => Some(result),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            let text = text.unwrap_or("no message");
            let failure = format_args!("thread {name} has panicked: {text}");
            shared.lifecycle.fail(failure);
            None
        }
    };
    let thread = std::thread::Builder::new().name(name.into());
    thread.stack_size(ENTRY_STACK_BYTES).spawn(guarded)
}

fn join<T>(thread: Option<Thread<T>>) -> Option<T> {
    // `spawn` catches panics inside the thread, so joining cannot fail.
    thread?.join().ok().flatten()
}
