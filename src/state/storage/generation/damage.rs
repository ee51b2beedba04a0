//! The mark of a state in which damage was found.
//!
//! It is a file among the state's own, so it outlasts a restart and disappears with the state. An
//! I/O error sets the mark only if it repeats before the state has been verified.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::state::storage::{StorageError, is_io_error};

const FILE: &str = "DAMAGED";

/// The default is for a state that is opened read-only: it writes no file.
#[derive(Default)]
pub(in crate::state::storage) struct DamageMark {
    file: Option<PathBuf>,
    last: Mutex<Option<FailedRead>>,
}

#[derive(Clone)]
struct FailedRead {
    error: String,
    is_damage: bool,
}

impl DamageMark {
    pub(super) fn of(dir: &Path) -> DamageMark {
        let file = dir.join(FILE);
        let last = fs::read(&file).ok().map(|text| FailedRead {
            error: String::from_utf8_lossy(&text).into_owned(),
            is_damage: true,
        });
        DamageMark {
            file: Some(file),
            last: Mutex::new(last),
        }
    }

    pub(in crate::state::storage) fn get(&self) -> Option<String> {
        let last = self.last.lock().clone()?;
        last.is_damage.then_some(last.error)
    }

    /// The last error, even if it has not set the mark.
    pub(super) fn last_error(&self) -> Option<String> {
        self.last.lock().clone().map(|last| last.error)
    }

    /// Records the error if it may show damage. Returns the error.
    pub(in crate::state::storage) fn note(&self, error: StorageError) -> StorageError {
        if !error.is_damage() {
            return error;
        }
        let text = error.to_string();
        let mut last = self.last.lock();
        let was_marked = last.as_ref().is_some_and(|last| last.is_damage);
        let is_damage = last.is_some() || !is_io_error(&text);
        *last = Some(FailedRead {
            error: text.clone(),
            is_damage,
        });
        drop(last);
        if is_damage
            && !was_marked
            && let Some(file) = &self.file
            && let Err(error) = fs::write(file, text)
        {
            tracing::warn!(%error, "cannot record that the store is damaged; a restart forgets it");
        }
        error
    }

    pub(in crate::state::storage) fn clear(&self) -> Result<(), StorageError> {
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
            assert_eq!(mark.get(), Some(failure.to_string()));
            assert_eq!(DamageMark::of(dir.path()).get(), mark.get());
            mark.clear().unwrap();
        }
    }
}
