//! Opens the raft log at startup, and makes it consistent with the store.
//!
//! The log and the store become durable independently. Usually the log is ahead, and the entries
//! that the store lacks are applied again. The store can be ahead after a crash during a snapshot
//! install, or in a copy of a live directory. In that case the log is emptied, and continues from
//! the store's applied index. This is safe because the store contains only committed entries.
//! Without such a cause, a store that is ahead shows that the log has lost writes.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use super::error::ConsensusStartError;
use super::replica::{Recovered, StoredLog};
use crate::formats::earlier::raft_engine::OldFiles;
use crate::formats::entries::adding_founder;
use crate::formats::wal::{
    Entry, HardState, LogHistory, Losses, Metadata, Wal, WalError, WalSettings,
};
use crate::proto::etcdserverpb::Member;
use crate::state::log_id::LogId;
use crate::state::machine::members::FIRST_ENTRY;

/// Opens, converts or creates a member's log. `applied` is the last entry that the store has
/// applied, and `members` is the store's member list, sorted by id.
/// `is_installed` tells that a peer has sent the store as it is.
pub(super) fn open(
    settings: &WalSettings,
    owner: Metadata,
    applied: LogId,
    members: &[Member],
    history: LogHistory,
    losses: Losses,
    is_installed: bool,
) -> Result<Wal, ConsensusStartError> {
    let old_files = OldFiles::find(&*settings.dir)?;
    let found = Wal::open(settings, owner.member_id, applied.index, history, losses)?;
    let log = match found {
        Some(log) => log,
        None => match old_files.convert(settings, owner, applied.index)? {
            Some(log) => log,
            None => create(settings, owner, applied, members)?,
        },
    };
    if !log.contains(applied) {
        restart_after(&log, applied, losses, is_installed)?;
    }
    old_files.remove()?;
    // A member that joins later needs a snapshot, because the cluster's initial state may contain
    // data that is not in the log, for example after a restore. Every member trims its first entry,
    // so any leader has to send a snapshot.
    log.trim(FIRST_ENTRY.index.min(applied.index));
    Ok(log)
}

fn create(
    settings: &WalSettings,
    owner: Metadata,
    applied: LogId,
    members: &[Member],
) -> Result<Wal, WalError> {
    let LogId { index, term } = applied;
    if index > FIRST_ENTRY.index {
        return Err(WalError::NoLog(settings.dir.path().to_owned()));
    }
    // A founding member starts in term 1, so that its first election results in term 2, as in etcd
    // (GEN-6). A member that joins has no term.
    let hard_state = HardState {
        term,
        commit: index,
        ..HardState::default()
    };
    // As in etcd, a founder's log begins with one entry per founder, so all founders have the same
    // log. Applying these entries changes nothing, because the state already has the members.
    let founders = if index > 0 { members } else { &[] };
    let adding = |(index, founder)| Entry {
        index,
        term,
        ..adding_founder(founder)
    };
    let entries: Vec<Entry> = (1..).zip(founders).map(adding).collect();
    Wal::create(settings, owner, LogId::default(), &hard_state, &entries)
}

/// Empties a log that lacks the last applied entry.
fn restart_after(
    log: &Wal,
    applied: LogId,
    losses: Losses,
    is_installed: bool,
) -> Result<(), ConsensusStartError> {
    let index = applied.index;
    let hard_state = log.hard_state_after(applied);
    let hard_state = hard_state.ok_or(ConsensusStartError::OtherHistory { index })?;
    match losses {
        _ if is_installed => {}
        Losses::Refused => return Err(log.behind_the_store().into()),
        Losses::Accepted => tracing::warn!(
            applied = index,
            "last-index" = log.last_index(),
            "the store is ahead of the raft log, so the log restarts at the applied index; \
             possible causes: a copy of a running member, a truncated log"
        ),
    }
    Ok(log.persist(Some(applied), &[], Some(hard_state))?)
}

/// The state with which raft starts.
pub(super) fn recovered(log: &Wal, applied_index: u64) -> Recovered {
    let mut hard_state = log.hard_state();
    // A new commit index is usually persisted only with the next write to the log, so the store's
    // applied index may be higher.
    hard_state.commit = hard_state.commit.max(applied_index);
    Recovered {
        hard_state,
        truncated: log.base(),
        last_index: log.last_index(),
    }
}

impl StoredLog for Arc<Wal> {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> raft::Result<Vec<Entry>> {
        let entries = self.read(low, high, max_bytes);
        entries.map_err(|error| raft::StorageError::Other(error.into()).into())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        Wal::term(self, index).ok_or_else(|| raft::StorageError::Unavailable.into())
    }
}
