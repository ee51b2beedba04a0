//! Sets quotas on prefixes. [`mvcc`](crate::state::mvcc) stores them and tracks their usage.
//!
//! etcd lacks these quotas, and would accept writes that the other members refuse. So no quota can be
//! set while a member may be running etcd. Setting one also raises the cluster's command set, which
//! matters only when a log in the first format is replayed.

use super::version::Version;
use super::{ApplyError, CommandError, Header, Machine};
use crate::proto::space::Quota;

impl Machine {
    pub(super) fn set_quota(
        &mut self,
        header: Option<&Header>,
        quota: &Quota,
    ) -> Result<(), ApplyError> {
        if self.may_have_etcd(header) {
            return Err(CommandError::QuotaBesideEtcd.into());
        }
        self.commit_staged()?;
        self.writer.set_quota(quota)??;
        self.versions
            .raise_commands(&mut self.writer, Version::QUOTAS.commands);
        self.publish_members();
        Ok(())
    }
}
