//! Functions of earlier releases in `formats::wal`, which includes this file.
//! In their signatures, a place in the log is the pair `(index, term)`.

use std::path::Path;

use crate::formats::wal::{
    Entry, HardState, Losses, Metadata, Wal, WalError, WalSettings, create_on_disk,
};
use crate::state::log_id::LogId;

pub fn create(
    dir: &Path,
    metadata: Metadata,
    base: (u64, u64),
    hard_state: &HardState,
    entries: &[Entry],
) -> Result<(), WalError> {
    create_on_disk(dir, metadata, base.into(), hard_state, entries)
}

#[doc(hidden)]
impl Wal {
    pub fn open(
        settings: &WalSettings,
        member_id: u64,
        applied: u64,
        history_entries: u64,
    ) -> Result<Option<Wal>, WalError> {
        Wal::open_checked(
            settings,
            member_id,
            applied,
            history_entries,
            Losses::Accepted,
        )
    }

    pub fn create(
        settings: &WalSettings,
        metadata: Metadata,
        base: (u64, u64),
        hard_state: &HardState,
        entries: &[Entry],
    ) -> Result<Wal, WalError> {
        Wal::create_after(settings, metadata, base.into(), hard_state, entries)
    }

    pub fn base(&self) -> (u64, u64) {
        self.base_id().into()
    }

    pub fn write(
        &self,
        snapshot: Option<(u64, u64)>,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<(), WalError> {
        self.persist(snapshot.map(LogId::from), entries, hard_state)
    }
}
