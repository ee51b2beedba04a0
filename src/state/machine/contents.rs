//! Everything in a state except its keys, for export to a snapshot file.

use super::alarms::Alarms;
use super::members::{Conf, Members};
use super::version::{Version, Versions};
use super::{AuthTable, LeaseTable};
use crate::proto::etcdserverpb::{AlarmMember, Member};
use crate::proto::space::Quota;
use crate::state::auth::table::Accounts;
use crate::state::lease::table::LeaseTime;
use crate::state::log_id::LogId;
use crate::state::mvcc::{Changes, applied_in, quotas_in};
use crate::state::storage::StorageError;

/// The data other than keys. It is read from a [`Changes`], so it is consistent with the keys.
#[derive(Debug, Clone)]
pub struct Contents {
    /// Index and term of the last entry applied.
    pub applied: LogId,
    /// Sorted by id.
    pub members: Vec<Member>,
    pub conf: Conf,
    /// The ids of removed members.
    pub removed: Vec<u64>,
    /// Membership changes up to this term are ignored, because of `--force-new-cluster`.
    pub(crate) forced_term: u64,
    pub alarms: Vec<AlarmMember>,
    /// Sorted by id.
    pub leases: Vec<LeaseTime>,
    pub accounts: Accounts,
    /// Sorted by prefix.
    pub quotas: Vec<Quota>,
    /// The cluster version, once it is decided.
    pub version: Option<Version>,
    /// The target version, while a downgrade is enabled.
    pub downgrade: Option<Version>,
}

impl Contents {
    /// Reads only [`Self::forced_term`].
    pub(crate) fn forced_term_in(changes: &Changes) -> Result<u64, StorageError> {
        Ok(Members::open(changes.snapshot())?.forced_term)
    }

    /// Reads everything into memory. Only the lease list can be large: 1 MB per 10,000 leases.
    pub fn read(changes: &Changes) -> Result<Contents, StorageError> {
        let state = changes.snapshot();
        let (members, versions) = (Members::open(state)?, Versions::open(state)?);
        let mut leases: Vec<LeaseTime> = LeaseTable::open_without_keys(state)?.leases().collect();
        leases.sort_unstable();
        Ok(Contents {
            applied: applied_in(state)?,
            members: members.list(),
            conf: members.conf(),
            removed: members.removed(),
            forced_term: members.forced_term,
            alarms: Alarms::open(state)?.list(),
            leases,
            accounts: AuthTable::open(state)?.accounts(),
            quotas: quotas_in(state)?,
            version: versions.decided(),
            downgrade: versions.downgrade,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::state::mvcc::Store;
    use crate::state::storage::{Engine, Settings, rows_touched};

    #[test]
    fn leases_are_listed_without_reading_their_keys() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &Settings::default()).unwrap();
        let (store, mut writer) = Store::open(Arc::new(engine)).unwrap();
        let mut leases = LeaseTable::default();
        leases.grant(&mut writer, 7, 60).unwrap();
        for key in 0..200 {
            leases.attach(&mut writer, key.to_string().into(), 7, 0);
        }
        writer.commit(1, 1).unwrap();
        let changes = store.changes().unwrap();
        let rows = rows_touched(|| assert_eq!(Contents::read(&changes).unwrap().leases.len(), 1));
        assert!(rows < 50, "{rows} rows were touched");
    }
}
