//! The thread that makes the log durable.
//!
//! Owns all writes to the raft log but the trimming of old files. It takes
//! everything that is queued, writes it as one append with one sync (group
//! commit), and reports it persisted; what arrives meanwhile is the next
//! group. It keeps the order of the queue and never reports a part of a group.
//! The drive loop of a member that is alone has no use for a second thread and
//! saves with its own [`Saver`].
//!
//! Failpoints: `raft_before_save`, `raft_after_save` (see [`super`]).

use std::sync::Arc;
use std::time::Instant;

use fail::fail_point;
use raft::eraftpb::Message;

use super::drive::DriveEvent;
use super::queue::{Receiver, Sender};
use super::slow_sync::SyncLimits;
use crate::consensus::log::{Append, Log, LogError};
use crate::consensus::replica::Save;
use crate::consensus::shared::SharedState;

/// Work queued by the drive loop.
pub(in crate::consensus) enum WriterTask {
    Save(Save),
    /// A received state takes the place of everything before.
    Install {
        /// Its index and term.
        state: (u64, u64),
        /// Told when the apply thread may begin.
        noted: Sender<()>,
        /// Answered when the state is durable.
        installed: Receiver<()>,
    },
    /// Cut off the entries up to an index; given with its term.
    Trim {
        truncated: (u64, u64),
        written: Sender<()>,
    },
}

pub(super) struct LogWriter {
    pub(super) saver: Saver,
    pub(super) owner: u64,
    pub(super) tasks: Receiver<WriterTask>,
    pub(super) drive: Sender<DriveEvent>,
    pub(super) shared: Arc<SharedState>,
}

/// Writes to the log and syncs it, in the thread of the caller.
#[derive(Clone)]
pub(super) struct Saver {
    pub(super) log: Arc<Log>,
    pub(super) unsafe_no_fsync: bool,
    pub(super) limits: SyncLimits,
}

/// What will be written together, and who is told then.
#[derive(Default)]
struct SaveGroup {
    append: Append,
    must_sync: bool,
    persisted: Option<u64>,
    messages: Vec<Message>,
    trimmed: Vec<Sender<()>>,
}

impl LogWriter {
    /// Runs until the drive loop ends or a write fails.
    pub(super) fn run(self) {
        while let Ok(first) = self.tasks.recv() {
            let tasks = std::iter::once(first).chain(self.tasks.try_iter());
            match self.write_all(tasks) {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    self.shared.lifecycle.fail(error);
                    return;
                }
            }
        }
    }

    /// The queue is bounded, and so is the group: it is not filled again
    /// while this is being written. Answers false when there is no point in
    /// going on.
    fn write_all(&self, tasks: impl Iterator<Item = WriterTask>) -> Result<bool, LogError> {
        let mut group = SaveGroup::default();
        for task in tasks {
            match task {
                WriterTask::Save(save) => group.add(save)?,
                WriterTask::Install {
                    state,
                    noted,
                    installed,
                } => {
                    group.append.set_installing(state)?;
                    group.must_sync = true;
                    self.write(std::mem::take(&mut group))?;
                    let _ = noted.send(());
                    if installed.recv().is_err() {
                        // The apply thread has failed or is gone: the log
                        // stays as the note says, for the next start.
                        return Ok(false);
                    }
                    let hard_state = self.saver.log.hard_state()?;
                    group.append.restart_after(state, self.owner, hard_state)?;
                    group.must_sync = true;
                }
                WriterTask::Trim { truncated, written } => {
                    group.cut(truncated, self.owner, written)?;
                }
            }
        }
        self.write(group)?;
        Ok(true)
    }

    fn write(&self, group: SaveGroup) -> Result<(), LogError> {
        self.saver.write(group.append, group.must_sync)?;
        // A thread that is gone no longer needs to know.
        for written in group.trimmed {
            let _ = written.send(());
        }
        if let Some(number) = group.persisted {
            let messages = group.messages;
            let _ = self.drive.send(DriveEvent::Persisted { number, messages });
        }
        Ok(())
    }
}

impl Saver {
    /// Makes one save durable.
    pub(super) fn save(&self, save: Save) -> Result<(), LogError> {
        let mut group = SaveGroup::default();
        group.add(save)?;
        self.write(group.append, group.must_sync)
    }

    fn write(&self, append: Append, must_sync: bool) -> Result<(), LogError> {
        let began = Instant::now();
        fail_point!("raft_before_save", |_| std::process::abort());
        if !append.is_empty() {
            self.log.write(append, must_sync && !self.unsafe_no_fsync)?;
            self.limits.report(began.elapsed());
        }
        fail_point!("raft_after_save", |_| std::process::abort());
        Ok(())
    }
}

impl SaveGroup {
    /// Cuts the log. Files are given back once `written` is told: the note where
    /// the log begins must be durable by then, or a loss of power would take both
    /// it and the entries before.
    fn cut(
        &mut self,
        truncated: (u64, u64),
        owner: u64,
        written: Sender<()>,
    ) -> Result<(), LogError> {
        self.append.truncate(truncated, owner)?;
        self.must_sync = true;
        self.trimmed.push(written);
        Ok(())
    }

    fn add(&mut self, mut save: Save) -> Result<(), LogError> {
        self.append.add_entries(&save.entries)?;
        if let Some(hard_state) = &save.hard_state {
            self.append.set_hard_state(hard_state)?;
        }
        self.must_sync |= !save.entries.is_empty() || save.hard_state.is_some();
        self.persisted = Some(save.number);
        self.messages.append(&mut save.messages);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::queue::bounded;
    use super::*;

    #[test]
    fn a_cut_is_durable_before_files_go() {
        let mut group = SaveGroup::default();
        group.cut((7, 2), 1, bounded(1).0).unwrap();
        assert!(group.must_sync);
    }
}
