//! The mark of a state whose files are sound, but whose data is wrong.
//!
//! No checksum shows such damage, so no verification clears the mark. It is a file among the state's
//! own: it outlasts a restart, and goes away when the state is replaced.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::state::storage::StorageError;
use crate::state::storage::data_dir::{sync_dir, write_durably};

/// Its first line is the finding, and each further line a member's id in hexadecimal.
pub(in crate::state::storage) const FILE: &str = "WRONG";

/// Why the data of a state is known to be wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrongData {
    /// One line for the operator.
    pub finding: String,
    /// The members that agree with each other, and not with this state. Empty if the state
    /// contradicts itself.
    pub majority: Vec<u64>,
}

impl WrongData {
    /// Reads the mark of the state in `dir`.
    pub(super) fn read(dir: &Path) -> Result<Option<WrongData>, StorageError> {
        let file = dir.join(FILE);
        let bytes = match fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| StorageError::files(&file, &error))?,
        };
        let text = String::from_utf8_lossy(&bytes);
        let mut lines = text.lines();
        let finding = lines.next().unwrap_or_default().to_owned();
        let ids = lines.filter_map(|line| u64::from_str_radix(line, 16).ok());
        Ok(Some(WrongData {
            finding,
            majority: ids.collect(),
        }))
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), StorageError> {
        let mut text = format!("{}\n", self.finding);
        for id in &self.majority {
            text += &format!("{id:x}\n");
        }
        let file = dir.join(FILE);
        write_durably(&file, &text).map_err(|error| StorageError::files(&file, &error))
    }

    pub(super) fn remove(dir: &Path) -> Result<(), StorageError> {
        let removed = fs::remove_file(dir.join(FILE)).and_then(|()| sync_dir(dir));
        removed.map_err(|error| StorageError::files(dir, &error))
    }
}
