//! Sets quotas on prefixes. [`mvcc`](crate::state::mvcc) stores them and tracks their usage.
//!
//! A member whose release lacks quota support would accept writes that the others refuse. Setting
//! the first quota therefore raises the cluster version, which keeps such releases from joining.
//! etcd lacks these quotas too, so no quota can be set while a member may be running etcd.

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
