//! Reads the manifest that `CURRENT` names, without RocksDB.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::state::storage::StorageError;
use crate::state::storage::copies::manifest::{self, Listing};

/// Refuses a manifest on which RocksDB would hang.
pub(super) fn check_before_opening(dir: &Path) -> Result<(), StorageError> {
    // RocksDB creates a missing manifest, and reports why it cannot read one.
    let Ok((path, content)) = current_manifest(dir) else {
        return Ok(());
    };
    if manifest::has_recycled_kind(&content) {
        return Err(StorageError::damaged(&path, "a record has an invalid type"));
    }
    Ok(())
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
