//! `machine`, whose `Contents` has the accounts of [`super::auth`].

use super::auth::table::Accounts;
use crate::proto::etcdserverpb::{AlarmMember, Member};
use crate::proto::space::Quota;
use crate::state::lease::table::LeaseTime;
pub use crate::state::machine::*;
use crate::state::mvcc::Changes;
use crate::state::storage::StorageError;

pub mod command {
    pub use crate::state::machine::command::*;

    pub type MemberChangeReply = Vec<super::Member>;
}

pub mod txn {
    pub use crate::state::machine::command::ApplyError as ReadOnlyError;
    pub use crate::state::machine::txn::*;
}

#[derive(Debug, Clone)]
pub struct Contents {
    pub applied: (u64, u64),
    pub members: Vec<Member>,
    pub conf: Conf,
    pub removed: Vec<u64>,
    pub alarms: Vec<AlarmMember>,
    pub leases: Vec<LeaseTime>,
    pub accounts: Accounts,
    pub quotas: Vec<Quota>,
    pub version: Option<version::Version>,
    pub downgrade: Option<version::Version>,
}

impl Contents {
    pub fn read(changes: &Changes) -> Result<Contents, StorageError> {
        let contents = crate::state::machine::Contents::read(changes)?;
        Ok(Contents {
            applied: contents.applied,
            members: contents.members,
            conf: contents.conf,
            removed: contents.removed,
            alarms: contents.alarms,
            leases: contents.leases,
            accounts: contents.accounts.into(),
            quotas: contents.quotas,
            version: contents.version,
            downgrade: contents.downgrade,
        })
    }
}
