//! Upgrades formats 1 and 2, which have `FORMAT`, `LOCK`, `state*` and `raft/` at the top
//! of the data directory.
//!
//! The first step writes the new version to the top-level `FORMAT`, so that earlier releases refuse
//! the directory. The last step removes that file. The steps in between are renames. After a crash,
//! the next start completes them. Other modules convert the contents: consensus rewrites the log,
//! and the store adds the column and the counts that format 1 lacks.

use std::path::Path;

use super::files::{
    at, check_movable, exists, has_entries, lock_file, move_entries, names_in, refused,
    remove_durably,
};
use super::{
    FORMAT, FORMAT_VERSION, MEMBER, SNAP, WAL, create_layout, is_state_file, read_format,
    write_format,
};
use crate::state::storage::OpenError;

pub(super) const LOCK: &str = "LOCK";

/// Whether the directory has an earlier format or an unfinished upgrade.
pub(super) fn is_due(path: &Path) -> Result<bool, OpenError> {
    match read_format(path)? {
        Some(format @ ..FORMAT_VERSION) if exists(&path.join(MEMBER).join(SNAP))? => Err(refused(
            path,
            format!(
                "it holds the data of two members, one in format {format} (FORMAT, raft, \
                 state*) and one in the folder member; move the unwanted one away"
            ),
        )),
        format => Ok(format.is_some()),
    }
}

pub(super) fn is_half_moved(path: &Path) -> Result<bool, OpenError> {
    Ok(is_due(path)? && names_in(path)?.iter().any(|name| is_state_file(name)))
}

/// Fails if an upgrade would be unable to move the raft log, or would leave it in the old place.
pub(super) fn check_log(path: &Path, wal_dir: Option<&Path>) -> Result<(), OpenError> {
    let old = path.join("raft");
    if !is_due(path)? || !has_entries(&old)? {
        return Ok(());
    }
    match wal_dir {
        None => check_movable(path, &old),
        Some(wal_dir) if has_entries(wal_dir)? => Ok(()),
        Some(_) => Err(refused(
            path,
            "--wal-dir is empty and the log is in the folder raft; move its files there",
        )),
    }
}

/// The first half of an upgrade: moves the state into `member/`. Offline tools do only this half,
/// because they do not know the server's `--wal-dir`.
pub(super) fn move_state(path: &Path) -> Result<(), OpenError> {
    let Some(from) = read_format(path)? else {
        return Ok(());
    };
    let lock = path.join(LOCK);
    let _lock = exists(&lock)?.then(|| lock_file(path, &lock)).transpose()?;
    if from < FORMAT_VERSION {
        for name in names_in(path)?.iter().filter(|name| is_state_file(name)) {
            check_movable(path, &path.join(name))?;
        }
        write_format(path).map_err(at(path))?;
        tracing::info!(
            from,
            to = FORMAT_VERSION,
            "upgrading the data directory's format"
        );
    }
    let member = path.join(MEMBER);
    create_layout(&member).map_err(at(&member))?;
    move_entries(path, &member.join(SNAP), is_state_file)?;
    for name in ["incoming", "outgoing", LOCK] {
        remove_durably(&path.join(name))?;
    }
    Ok(())
}

/// The second half of an upgrade: moves the raft log into `member/`, unless it is in `--wal-dir`.
pub(super) fn move_log(path: &Path, wal_dir: Option<&Path>) -> Result<(), OpenError> {
    if !is_due(path)? {
        return Ok(());
    }
    let old = path.join("raft");
    if wal_dir.is_none() {
        move_entries(&old, &path.join(MEMBER).join(WAL), |_| true)?;
    }
    if !has_entries(&old)? {
        remove_durably(&old)?;
    }
    remove_durably(&path.join(FORMAT))
}
