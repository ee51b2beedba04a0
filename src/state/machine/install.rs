//! Installs a snapshot, which is a copy of another member's state.
//!
//! A member receives a snapshot when it joins or falls too far behind. All rows are replaced except
//! this member's identity and the index of the install. Before switching over, the member loads the
//! snapshot as it would at startup, so an unreadable snapshot never replaces a working state.

use std::path::Path;

use tracing::error;

use super::alarms::Alarms;
use super::members::history_id::Beginning;
use super::members::{Conf, Identity, Members};
use super::version::Versions;
use super::{AuthTable, LeaseTable, Machine, Reloaded};
use crate::state::log_id::LogId;
use crate::state::mvcc;
use crate::state::storage::{Batch, Column, Engine, Lookup as _, StorageError};

/// Row of `Meta`: the applied index (big-endian) with which this member got its state from a peer.
const INSTALLED: &[u8] = b"installed";

/// A snapshot's raft metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Description {
    /// Index and term of the last entry that the snapshot includes.
    pub applied: LogId,
    /// The voters and learners in the snapshot.
    pub conf: Conf,
}

/// Reads the metadata of a copy made by [`Engine::checkpoint`], without modifying it.
pub(crate) fn describe(engine: &Engine, dir: &Path) -> Result<Description, StorageError> {
    let checkpoint = engine.open_checkpoint(dir)?;
    Ok(Description {
        applied: mvcc::applied_in(&checkpoint)?,
        conf: Members::open(&checkpoint)?.conf(),
    })
}

/// Durably makes a copy of a peer's state the state of the member `identity`, and returns its last
/// entry. Fails if this release does not support the state's cluster version.
pub(crate) fn adopt(copy: &Engine, identity: Identity) -> Result<LogId, StorageError> {
    Versions::open(copy)?;
    let applied = mvcc::applied_in(copy)?;
    copy.write(own_rows(Some(identity), applied))?;
    copy.flush()?;
    Ok(applied)
}

fn own_rows(identity: Option<Identity>, applied: LogId) -> Batch {
    let mut rows = Batch::new();
    if let Some(identity) = identity {
        identity.put(&mut rows);
    }
    rows.put(Column::Meta, INSTALLED, &applied.index.to_be_bytes());
    rows
}

/// Whether the state is still as a peer has sent it. Only then can it be ahead of a sound log.
pub(crate) fn is_just_installed(state: &Engine) -> Result<bool, StorageError> {
    let (row, applied) = (
        state.get(Column::Meta, INSTALLED)?,
        mvcc::applied_in(state)?,
    );
    Ok(row.is_some_and(|row| row == applied.index.to_be_bytes()))
}

impl Machine {
    /// Durably replaces the state with the snapshot in `dir`. `applied` is the snapshot's last
    /// entry. The machine must have no uncommitted changes. The effects that its next commit
    /// returns include the replacement.
    ///
    /// # Errors
    /// Nothing changes if the snapshot is unreadable, does not match `applied`, or is not newer
    /// than the current state. After any other failure the machine must not be used again. When the
    /// member restarts, it finds either the old state or the new one.
    pub fn install_snapshot(&mut self, dir: &Path, applied: LogId) -> Result<(), StorageError> {
        assert!(
            self.effects.events.is_empty(),
            "an install must follow a commit"
        );
        let engine = self.engine.clone();
        let next = engine.open_next(dir)?;
        let state = next.generation().as_ref();
        let found = mvcc::applied_in(state)?;
        if found != applied || found.index <= self.applied.index {
            let problem = format!(
                "the snapshot ends at {found}, but its sender announced {applied}, and this \
                 member has applied {}",
                self.applied
            );
            return Err(StorageError::corrupt(Column::Meta, b"applied", problem));
        }
        // Check the cluster version first. If it is unsupported, loading the other tables could
        // fail with a misleading error.
        let versions = Versions::open(state)?;
        let leases = LeaseTable::open(state)?;
        let auth = AuthTable::open(state)?;
        let alarms = Alarms::open(state)?;
        let members = Members::open(state)?;
        let beginning = Beginning::open(state)?;
        let has_data = self.writer.revision() > 1;
        if has_data && self.beginning.id.is_unknown() && !beginning.id.is_unknown() {
            let folder = engine.set_copy_aside()?;
            error!(
                folder = %folder.display(),
                advice = "see \"Members have different histories\" in docs/operate/runbooks.md",
                "a snapshot that may have another history replaces this member's data; kept a copy"
            );
        }
        engine.write_next(&next, own_rows(Identity::load(&engine)?, applied))?;
        self.writer.switch(next)?;

        self.leases = leases;
        self.published.set_leases(&self.leases);
        self.replace_auth(auth);
        self.alarms = alarms;
        self.members = members;
        self.published.set_history_id(beginning.id);
        self.beginning = beginning;
        let before = std::mem::replace(&mut self.versions, versions);
        self.versions.show(before.cluster);
        self.published.set_alarms(self.alarms.list());
        self.publish_members();
        self.applied = self.writer.last_applied();
        self.effects.members_changed = true;
        self.effects.reloaded = Some(Reloaded {
            revision: self.writer.revision(),
            leases: self.leases.leases().collect(),
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::state::lease::table::committed_keys;
    use crate::state::mvcc::Reads as _;
    use crate::state::storage::Settings;

    fn open(dir: &Path) -> Machine {
        let engine = Engine::open(dir, &Settings::default()).unwrap();
        Machine::open(Arc::new(engine)).unwrap().0
    }

    fn open_at(dir: &Path, index: u64) -> Machine {
        let mut machine = open(dir);
        machine.skip(index, 1);
        machine.commit().unwrap();
        machine
    }

    /// A crash between the install and the log's record of it leaves the store ahead of a sound log.
    #[test]
    fn a_state_counts_as_just_installed_until_it_applies_an_entry() {
        let root = tempfile::tempdir().unwrap();
        let [theirs, copy, ours] = ["theirs", "copy", "ours"].map(|dir| root.path().join(dir));
        open_at(&theirs, 9).engine.checkpoint(&copy).unwrap();
        let mut receiver = open_at(&ours, 3);
        assert_eq!(is_just_installed(&receiver.engine), Ok(false));

        receiver.install_snapshot(&copy, (9, 1).into()).unwrap();
        assert_eq!(is_just_installed(&receiver.engine), Ok(true));

        receiver.skip(10, 1);
        receiver.commit().unwrap();
        assert_eq!(is_just_installed(&receiver.engine), Ok(false));
    }

    #[test]
    fn readers_get_the_keys_of_leases_from_the_installed_state_at_once() {
        let root = tempfile::tempdir().unwrap();
        let [theirs, copy, ours] = ["theirs", "copy", "ours"].map(|dir| root.path().join(dir));
        let mut sender = open(&theirs);
        let mut receiver = open(&ours);
        for (machine, key, index) in [(&mut sender, "new", 9), (&mut receiver, "old", 3)] {
            machine.leases.grant(&mut machine.writer, 7, 60).unwrap();
            machine.leases.attach(&mut machine.writer, key.into(), 7, 0);
            machine.skip(index, 1);
            machine.commit().unwrap();
        }
        sender.engine.checkpoint(&copy).unwrap();

        receiver.install_snapshot(&copy, (9, 1).into()).unwrap();
        let keys = committed_keys(&receiver.engine, &receiver.published.attachments(), 7);
        assert_eq!(keys.unwrap(), ["new"]);
    }

    #[test]
    fn each_view_has_the_revision_of_its_own_state() {
        let root = tempfile::tempdir().unwrap();
        let [theirs, copy, ours] = ["theirs", "copy", "ours"].map(|dir| root.path().join(dir));
        let mut sender = open(&theirs);
        let mut staged = sender.writer.begin();
        staged.put("key".into(), "".into(), 0).unwrap();
        staged.finish();
        sender.skip(9, 1);
        sender.commit().unwrap();
        sender.engine.checkpoint(&copy).unwrap();

        let mut receiver = open_at(&ours, 3);
        let before = receiver.store.view().unwrap();
        receiver.install_snapshot(&copy, (9, 1).into()).unwrap();
        assert_eq!(before.revision(), 1);
        let view_again = || assert_eq!(receiver.store.view().unwrap().revision(), 2);
        assert_eq!(crate::state::storage::rows_touched(view_again), 0);
    }

    #[test]
    fn a_state_that_is_not_newer_or_not_the_announced_one_replaces_nothing() {
        for (index, announced) in [(9, (8, 1)), (9, (9, 2)), (3, (3, 1)), (2, (2, 1))] {
            let root = tempfile::tempdir().unwrap();
            let [theirs, copy, ours] = ["theirs", "copy", "ours"].map(|dir| root.path().join(dir));
            open_at(&theirs, index).engine.checkpoint(&copy).unwrap();

            let mut receiver = open_at(&ours, 3);
            let error = receiver
                .install_snapshot(&copy, announced.into())
                .unwrap_err();
            assert!(
                error.to_string().contains("its sender announced"),
                "{error}"
            );
            assert_eq!(receiver.last_applied(), (3, 1).into());
        }
    }

    /// Such a state has another history, and clients would see the revision go back.
    #[test]
    fn a_state_with_a_lower_revision_replaces_nothing() {
        let root = tempfile::tempdir().unwrap();
        let [theirs, copy, ours] = ["theirs", "copy", "ours"].map(|dir| root.path().join(dir));
        open_at(&theirs, 9).engine.checkpoint(&copy).unwrap();

        let mut receiver = open(&ours);
        let mut staged = receiver.writer.begin();
        staged.put("key".into(), "".into(), 0).unwrap();
        staged.finish();
        receiver.skip(3, 1);
        receiver.commit().unwrap();

        let error = receiver.install_snapshot(&copy, (9, 1).into()).unwrap_err();
        assert!(error.to_string().contains("ends at revision 1"), "{error}");
        assert_eq!(receiver.writer.revision(), 2);
    }

    #[test]
    fn a_state_that_cannot_be_read_replaces_nothing() {
        for row in [
            "compact/scheduled",
            "lease/",
            "auth/state",
            "alarm/",
            "member/",
        ] {
            let root = tempfile::tempdir().unwrap();
            let [theirs, copy, ours] = ["theirs", "copy", "ours"].map(|dir| root.path().join(dir));
            let sender = open_at(&theirs, 9);
            let mut damage = Batch::new();
            damage.put(Column::Meta, row.as_bytes(), b"\xff");
            sender.engine.write(damage).unwrap();
            sender.engine.checkpoint(&copy).unwrap();

            let mut receiver = open_at(&ours, 3);
            let error = receiver.install_snapshot(&copy, (9, 1).into()).unwrap_err();
            assert!(error.to_string().contains(row), "{error}");
            receiver.engine.flush().unwrap();
            drop(receiver);
            assert_eq!(open(&ours).last_applied(), (3, 1).into());
        }
    }
}
