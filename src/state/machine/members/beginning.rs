//! Calculates the two parts of a [`HistoryId`]: one at a restore, and one from the log.

use super::FIRST_ENTRY;
use super::history_id::HistoryId;
use crate::state::log_id::LogId;
use crate::state::machine::{Contents, Machine};
use crate::state::mvcc::{Changes, ReadError};
use crate::state::storage::StorageError;

impl HistoryId {
    /// The id of a cluster that begins with this restored state. Reads the whole state.
    ///
    /// Files that differ only in their members or their layout give the same id. Members that are
    /// restored by different releases compare it, so its calculation must not change.
    pub(crate) fn of_restored(state: &Changes) -> Result<HistoryId, StorageError> {
        let contents = Contents::read(state)?;
        let auth_revision = contents.accounts.revision.max(1);
        if state.revision() == 1 && contents.leases.is_empty() && auth_revision == 1 {
            return Ok(HistoryId::EMPTY);
        }

        let keys = state.hash_kv(0).map_err(|error| match error {
            ReadError::Storage(error) => error,
            other => unreachable!("every state has its own revision: {other}"),
        })?;
        let mut hash = crc32c::crc32c_append(keys.hash, &state.revision().to_be_bytes());
        hash = crc32c::crc32c_append(hash, &auth_revision.to_be_bytes());
        for lease in &contents.leases {
            hash = crc32c::crc32c_append(hash, &lease.id.to_be_bytes());
        }
        Ok(HistoryId::of_data(hash))
    }
}

impl Machine {
    /// Shows the machine a committed entry, from which it may complete the [`HistoryId`]. The entry
    /// need not be applied yet, and may be shown again.
    pub fn note_committed(&mut self, at: LogId, data: &[u8]) {
        let beginning = &mut self.beginning;
        let Some(seen_index) = beginning.seen_index.filter(|seen| *seen < at.index) else {
            return;
        };

        // The entries of the first term add the founders, and follow from the options.
        let is_proposed = at.term > FIRST_ENTRY.term && !data.is_empty();
        if at.index != seen_index + 1 {
            // Another release has applied the entries between, so the part stays unknown.
            beginning.seen_index = None;
        } else if is_proposed {
            beginning.id = beginning.id.with_entry(crc32c::crc32c(data));
            beginning.seen_index = None;
        } else {
            beginning.seen_index = Some(at.index);
        }
        beginning.put(&mut self.writer);
        self.published.set_history_id(beginning.id);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::state::machine::members::{Identity, Start};
    use crate::state::storage::{Engine, Settings};

    /// A founder's second entry, a leader's empty one, and two proposals.
    const LOG: [(u64, &str); 4] = [(1, "founder"), (2, ""), (2, "first"), (2, "second")];

    /// Runs a new member, which restarts after each entry. It is not shown the entry at `unseen`.
    fn id_after(log: &[(u64, &str)], unseen: u64) -> HistoryId {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(&dir.path().join("state"), &Settings::default());
        let engine = Arc::new(engine.unwrap());
        let identity = Identity {
            cluster_id: 1,
            member_id: 1,
        };
        identity.bootstrap(&engine, &[], Start::NewCluster).unwrap();

        for (index, (term, data)) in (2..).zip(log) {
            let (mut machine, _) = Machine::open(engine.clone()).unwrap();
            if index != unseen {
                machine.note_committed(LogId { index, term: *term }, data.as_bytes());
            }
            machine.skip(index, *term);
            machine.commit().unwrap();
        }
        Machine::open(engine).unwrap().0.published().history_id()
    }

    #[test]
    fn only_the_first_proposed_entry_counts() {
        let id = id_after(&LOG, 0);
        assert_eq!(id, id_after(&LOG[..3], 0));
        assert!(!id.differs_from(id_after(&LOG[..2], 0)));
        assert!(id.differs_from(id_after(&[LOG[0], LOG[1], LOG[3]], 0)));
        assert_eq!(HistoryId::from(u64::from(id)), id);
    }

    /// The member ran 0.7.0 for that entry, and must not take a later one for the first.
    #[test]
    fn a_member_that_has_missed_the_entry_differs_from_nobody() {
        assert_eq!(id_after(&LOG, 4), HistoryId::EMPTY);
        assert!(!HistoryId::EMPTY.differs_from(id_after(&LOG, 0)));
        assert!(!HistoryId::default().differs_from(id_after(&LOG, 0)));
    }
}
