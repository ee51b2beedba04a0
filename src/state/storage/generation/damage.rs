//! The mark of a state in which damage was found.
//!
//! It is a file among the state's own, so it outlasts a restart and disappears with the state.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::state::storage::StorageError;

const FILE: &str = "DAMAGED";

/// The default is for a state that is opened read-only: it writes no file.
#[derive(Default)]
pub(in crate::state::storage) struct DamageMark {
    file: Option<PathBuf>,
    finding: Mutex<Option<String>>,
}

impl DamageMark {
    pub(super) fn of(dir: &Path) -> DamageMark {
        let file = dir.join(FILE);
        let finding = fs::read(&file).ok();
        DamageMark {
            file: Some(file),
            finding: Mutex::new(finding.map(|text| String::from_utf8_lossy(&text).into_owned())),
        }
    }

    pub(in crate::state::storage) fn get(&self) -> Option<String> {
        self.finding.lock().clone()
    }

    /// Sets the mark if the error shows damage. Returns the error.
    pub(in crate::state::storage) fn note(&self, error: StorageError) -> StorageError {
        if error.is_damage() && self.get().is_none() {
            *self.finding.lock() = Some(error.to_string());
            if let Some(Err(error)) = self
                .file
                .as_ref()
                .map(|file| fs::write(file, error.to_string()))
            {
                tracing::warn!(%error, "cannot record that the store is damaged; a restart forgets it");
            }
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
        *self.finding.lock() = None;
        Ok(())
    }
}
