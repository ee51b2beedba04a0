//! Revisions: the store's clock.

use std::fmt;

use crate::state::storage::{Column, StorageError, keys};

/// Identifies one change. `main` counts the commands that changed something, and `sub` counts the
/// changes within one command (REV-2). Clients see only `main`.
///
/// A new store is at main revision 1 (REV-1), so the first change has main revision 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Revision {
    pub(super) main: i64,
    pub(super) sub: u32,
}

/// The state that a running command sees: the one just before its next change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandPosition {
    pub(super) next: Revision,
}

/// Bytes of an encoded revision.
pub(super) const ENCODED_LEN: usize = keys::REVISION_LEN;

/// The revision of a store without any change.
pub(super) const FIRST_MAIN: i64 = 1;

/// The compacted revision of a store that was never compacted (CMP-2).
pub(super) const NEVER_COMPACTED: i64 = -1;

impl Revision {
    pub(super) fn new(main: i64, sub: u32) -> Revision {
        Revision { main, sub }
    }

    /// A revision after all changes of `main`, and before those of the next main revision.
    pub(super) fn end_of(main: i64) -> Revision {
        Revision::new(main, u32::MAX)
    }

    pub(super) fn is_end(self) -> bool {
        self.sub == u32::MAX
    }

    /// The encoding for keys of `Log` and `Values`, and for revisions inside rows.
    pub(super) fn to_bytes(self) -> [u8; keys::REVISION_LEN] {
        keys::log(self.main, self.sub)
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Revision> {
        keys::parse_revision(bytes).map(|(main, sub)| Revision { main, sub })
    }

    /// Parses a key's row in `Deleted`.
    pub(super) fn of_deletion(key: &[u8], row: &[u8]) -> Result<Revision, StorageError> {
        let corrupt = || StorageError::corrupt(Column::Deleted, key, "the value is not a revision");
        Revision::from_bytes(row).ok_or_else(corrupt)
    }

    pub(super) fn from_log_key(key: &[u8]) -> Result<Revision, StorageError> {
        keys::parse_log(key).map(|(main, sub)| Revision { main, sub })
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.main, self.sub)
    }
}
