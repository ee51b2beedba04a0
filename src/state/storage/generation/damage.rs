//! The mark of a state in which damage was found.
//!
//! It is a file among the state's own, so it outlasts a restart and disappears with the state. An
//! I/O error sets the mark only if it repeats before the state has been verified.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::state::storage::{DiskFailure, FailureKind, StorageError};

const FILE: &str = "DAMAGED";

/// The default is for a state that is opened read-only: it writes no file.
#[derive(Default)]
pub(crate) struct DamageMark {
    file: Option<PathBuf>,
    last: Mutex<Option<FailedRead>>,
    /// Notified of each recorded failure.
    pub(super) findings: Arc<Notify>,
}

#[derive(Clone)]
struct FailedRead {
    failure: DiskFailure,
    is_damage: bool,
}

impl DamageMark {
    pub(super) fn of(dir: &Path) -> DamageMark {
        let file = dir.join(FILE);
        let last = fs::read(&file).ok().map(|text| {
            let mut failure = DiskFailure::parse(&String::from_utf8_lossy(&text));
            if !failure.kind.is_damage() {
                // A crash or a full disk has cut the text.
                failure.kind = FailureKind::Corrupt;
            }
            FailedRead {
                failure,
                is_damage: true,
            }
        });
        DamageMark {
            file: Some(file),
            last: Mutex::new(last),
            findings: Arc::default(),
        }
    }

    pub(crate) fn get(&self) -> Option<DiskFailure> {
        let last = self.last.lock().clone()?;
        last.is_damage.then_some(last.failure)
    }

    /// The last failure, even if it has not set the mark.
    pub(crate) fn last_failure(&self) -> Option<DiskFailure> {
        self.last.lock().clone().map(|last| last.failure)
    }

    /// Records the error if it may show damage. Returns the error.
    pub(crate) fn note(&self, error: StorageError) -> StorageError {
        let failure = error.failure();
        if !failure.kind.is_damage() {
            return error;
        }

        let mut last = self.last.lock();
        let was_marked = last.as_ref().is_some_and(|last| last.is_damage);
        let is_damage = last.is_some() || failure.kind == FailureKind::Corrupt;
        *last = Some(FailedRead {
            failure: failure.clone(),
            is_damage,
        });
        drop(last);
        if is_damage
            && !was_marked
            && let Some(file) = &self.file
            && let Err(error) = fs::write(file, failure.text)
        {
            tracing::warn!(%error, "cannot record that the store is damaged; a restart forgets it");
        }
        self.findings.notify_waiters();
        error
    }

    /// Unlike [`DamageMark::clear`], this keeps a mark that a further error has set meanwhile.
    pub(crate) fn forget_single_error(&self) {
        self.last.lock().take_if(|last| !last.is_damage);
    }

    pub(crate) fn clear(&self) -> Result<(), StorageError> {
        if let Some(file) = &self.file
            && let Err(error) = fs::remove_file(file)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(StorageError::files(file, &error));
        }
        *self.last.lock() = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_io_error_is_damage_only_if_it_repeats() {
        let dir = tempfile::tempdir().unwrap();
        let failure = StorageError::files(dir.path(), &rustix::io::Errno::IO.into());
        let mark = DamageMark::of(dir.path());
        for _ in 0..2 {
            mark.note(failure.clone());
            assert_eq!(mark.get(), None);
            assert_eq!(DamageMark::of(dir.path()).get(), None);
            mark.note(failure.clone());
            assert_eq!(mark.get(), Some(failure.failure()));
            assert_eq!(DamageMark::of(dir.path()).get(), mark.get());
            mark.clear().unwrap();
        }
    }

    #[test]
    fn a_failed_read_and_a_suspicion_wake_those_who_wait_for_a_finding() {
        use futures_util::FutureExt as _;

        let dir = tempfile::tempdir().unwrap();
        let engine = crate::state::storage::tests::open(dir.path());
        assert!(engine.next_finding().now_or_never().is_none());

        let finding = engine.next_finding();
        engine.suspect();
        assert!(finding.now_or_never().is_some());
        assert!(engine.is_in_doubt());
        assert!(engine.take_suspicion());
        assert!(!engine.is_in_doubt());

        let finding = engine.next_finding();
        let failure = StorageError::files(dir.path(), &rustix::io::Errno::IO.into());
        engine.generation().damage.note(failure);
        assert!(finding.now_or_never().is_some());
        assert!(engine.is_in_doubt());
    }

    #[test]
    fn a_mark_whose_text_is_lost_still_starts_a_repair() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), "").unwrap();
        let failure = DamageMark::of(dir.path()).get().unwrap();
        assert_eq!(failure.kind, FailureKind::Corrupt);
    }
}
