//! Keeps a founder from serving an empty store if the archive has its cluster's data.
//!
//! Such a store would tell clients that all keys are missing, and would use their revisions again.
//! This check is for a founder without `--stele-archive-restore`; `restoring` is for the others.

use super::bootstrap;
use crate::archive::EarlierLine;
use crate::config::{Bootstrap, Config};
use crate::node::discovery::initial_cluster;
use crate::node::side_runtime::SideRuntime;
use crate::node::{StartError, archiving};

/// Like [`doubt`], for a founder that is about to restore a snapshot, which may be older than the
/// archive. `None` also if the other founders have just begun the line.
pub(crate) async fn doubt_of_snapshot(
    config: &Config,
    new: &Bootstrap,
) -> Result<Option<String>, StartError> {
    let Some(reason) = doubt(config).await? else {
        return Ok(None);
    };
    let is_late = bootstrap::is_late_founder(config, new).await?;
    Ok((!is_late).then_some(reason))
}

/// Why the cluster may have run before. `None` if the archive has no line of it.
pub(super) async fn doubt(config: &Config) -> Result<Option<String>, StartError> {
    let Some(bucket) = archiving::open_bucket(config)? else {
        return Ok(None);
    };
    let url = bucket.url().to_owned();
    let owner = initial_cluster::archive_owner(config);

    // A volume that hangs must not keep the process from stopping.
    let runtime = SideRuntime::for_archive().map_err(StartError::Threads)?;
    let finding = async move { EarlierLine::find(&bucket, &owner).await };
    Ok(match runtime.handle().spawn(finding).await? {
        Ok(None) => None,
        Ok(Some(EarlierLine { name, end })) => Some(format!(
            "this member has no data, but line {name} of the archive has the same \
             --initial-cluster-token, and data up to {end}; mount the member's volume, or restore \
             the archive with --stele-archive-restore or `stele snapshot restore {url}`; for an \
             empty cluster, give --stele-archive a new prefix, or run `stele archive prune {url} \
             --line {name}`"
        )),
        Err(error) => Some(format!(
            "this member has no data, and the archive may have its cluster's: {error}; make the \
             archive readable, or start a new cluster once without --stele-archive"
        )),
    })
}
