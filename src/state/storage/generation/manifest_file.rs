//! Reads the manifest that `CURRENT` names, without RocksDB.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::state::storage::StorageError;
use crate::state::storage::copies::manifest::{self, Listing, ManifestEnd};

/// Lets RocksDB open a store only if it will read the same records as our reader. After an unreadable
/// record, RocksDB may refuse the store, but it may also hang, or apply later edits to a wrong state.
pub(super) fn check_before_opening(dir: &Path) -> Result<(), StorageError> {
    if is_new(dir).map_err(|error| StorageError::files(dir, &error))? {
        return Ok(());
    }

    let (path, content) = current_manifest(dir)?;
    let problem = match ManifestEnd::of(&content) {
        ManifestEnd::Sound => return Ok(()),
        ManifestEnd::Torn => "the last write is torn, and only a start of the server can remove it",
        ManifestEnd::Damaged => "a record is unreadable",
    };
    Err(StorageError::damaged(&path, problem))
}

/// Without `CURRENT`, RocksDB would take any folder for a new store, and delete its tables.
fn is_new(dir: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(true),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        if name == "CURRENT" || name.as_encoded_bytes().ends_with(b".sst") {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) fn read_manifest(dir: &Path) -> Result<Listing, StorageError> {
    let (path, content) = current_manifest(dir)?;
    let unknown = || StorageError::files(&path, &io::Error::other("has an unknown field"));
    manifest::list(&content).ok_or_else(unknown)
}

/// The manifest's path and content.
fn current_manifest(dir: &Path) -> Result<(PathBuf, Vec<u8>), StorageError> {
    let read = |path: &Path| fs::read(path).map_err(|error| StorageError::files(path, &error));
    let current = dir.join("CURRENT");
    let text = String::from_utf8_lossy(&read(&current)?).into_owned();
    let name = text.strip_suffix('\n').filter(|name| is_manifest(name));
    let path = dir.join(name.ok_or_else(|| StorageError::damaged(&current, "names no MANIFEST"))?);
    let content = read(&path)?;
    Ok((path, content))
}

fn is_manifest(name: &str) -> bool {
    let number = name.strip_prefix("MANIFEST-");
    number.is_some_and(|number| number.parse::<u64>().is_ok())
}
