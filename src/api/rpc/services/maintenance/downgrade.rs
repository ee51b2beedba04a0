//! `Downgrade`: validate, enable and cancel, with etcd's answers (MNT-28).
//!
//! The target version is replicated and shown by `Status`. No data is converted, so the cluster
//! version and the storage version do not change. Reporting a lower storage version would mislead
//! operators, because in etcd that means that the older binary can open the data directory.

use tonic::Result;

use super::MaintenanceService;
use crate::api::rpc::access::Call;
use crate::api::rpc::status;
use crate::proto::etcdserverpb::downgrade_request::DowngradeAction as Action;
use crate::proto::etcdserverpb::{DowngradeInfo, DowngradeRequest, DowngradeResponse};
use crate::state::machine::command::{Downgrade, Version};

impl MaintenanceService {
    pub(crate) async fn downgrade(
        &self,
        call: Call<DowngradeRequest>,
    ) -> Result<DowngradeResponse> {
        let Call { caller, message } = call;
        let action = Action::try_from(message.action).map_err(|_| status::UNKNOWN_METHOD)?;
        let wanted = match action {
            Action::Cancel => None,
            Action::Validate | Action::Enable => {
                Some(parse(&message.version).ok_or(status::WRONG_DOWNGRADE_FORMAT)?)
            }
        };
        self.consensus.read_barrier().await?;
        let cluster = self
            .published
            .cluster_version()
            .ok_or(status::NO_CLUSTER_VERSION)?;
        let target = wanted
            .map(|wanted| self.validate(cluster, wanted))
            .transpose()?;
        // Cancelling while no downgrade is enabled succeeds, as in etcd.
        if action != Action::Validate && target != self.published.downgrade() {
            let origin = self.authorizer.origin(&caller).await?;
            let proposed = self.consensus.propose(origin, Downgrade { target }).await;
            proposed.map_err(status::of_request)?;
            if let Some(target) = target {
                tracing::warn!(
                    "target-version" = target.text(),
                    "a downgrade is enabled, but the cluster version is lowered only after a \
                     member runs etcd (see `stele convert --to-etcd`)"
                );
            }
        }
        Ok(DowngradeResponse {
            header: self.header.current(),
            version: format!("{}.{}", cluster.major, cluster.minor),
        })
    }

    pub(super) fn downgrade_info(&self) -> DowngradeInfo {
        let target = self.published.downgrade();
        DowngradeInfo {
            enabled: target.is_some(),
            target_version: target.map(|target| target.text()).unwrap_or_default(),
        }
    }

    /// The only valid target is one minor version below the cluster's.
    fn validate(&self, cluster: Version, wanted: (i64, i64)) -> Result<Version> {
        if wanted != (cluster.major.into(), i64::from(cluster.minor) - 1) {
            return Err(status::INVALID_DOWNGRADE_TARGET.into());
        }
        if self.published.downgrade().is_some() {
            return Err(status::DOWNGRADE_IN_PROGRESS.into());
        }
        Ok(Version {
            minor: cluster.minor - 1,
            ..cluster
        })
    }
}

/// Major and minor of `3.6`, or of a semantic version such as `3.6.1-rc.0+build`.
fn parse(text: &str) -> Option<(i64, i64)> {
    parse_semantic(text).or_else(|| parse_semantic(&format!("{text}.0")))
}

fn parse_semantic(text: &str) -> Option<(i64, i64)> {
    let (text, build) = text.split_once('+').unwrap_or((text, ""));
    let (numbers, prerelease) = text.split_once('-').unwrap_or((text, ""));
    let is_word = |word: &str| {
        !word.is_empty()
            && word
                .chars()
                .all(|each| each.is_ascii_alphanumeric() || each == '-')
    };
    let is_label = |label: &str| label.is_empty() || label.split('.').all(is_word);
    let mut numbers = numbers.splitn(3, '.').map(|number| number.parse().ok());
    let (major, minor, _patch) = (numbers.next()??, numbers.next()??, numbers.next()??);
    (is_label(prerelease) && is_label(build)).then_some((major, minor))
}
