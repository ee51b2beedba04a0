//! Keeps this member out of the cluster once its data differs from that of the etcd members.
//!
//! The member stops, so it neither votes nor sends its state. A file records the reason, so that a
//! supervisor that restarts the process does not bring the member back.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use tokio_util::sync::CancellationToken;
use tracing::error;

use super::StartError;
use crate::cluster::chores::{check_hash, compare_with_etcd};
use crate::cluster::consensus::Consensus;
use crate::state::storage::data_dir::sync_dir;

/// Regularly compares this member's data with etcd's. If they differ, writes the reason to `file`
/// and cancels `unfit`, which stops the member.
pub(super) async fn watch(
    consensus: Consensus,
    subject: check_hash::Subject,
    file: PathBuf,
    unfit: CancellationToken,
) {
    let Some(divergence) = compare_with_etcd::run(consensus, subject).await else {
        return;
    };
    error!(%divergence, "this member stops, because its data differs from etcd's");
    if let Err(error) = record(&file, &divergence.to_string()) {
        error!(file = %file.display(), %error, "cannot record the difference; do not start this member again");
    }
    unfit.cancel();
}

/// Fails if an earlier run has found a difference.
pub(super) fn check_none(file: PathBuf) -> Result<(), StartError> {
    let reason = match fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => error.to_string(),
        Ok(reason) => reason.trim_end().to_owned(),
    };
    Err(StartError::Diverged { file, reason })
}

fn record(path: &Path, reason: &str) -> io::Result<()> {
    let mut file = File::create(path)?;
    writeln!(file, "{reason}")?;
    file.sync_all()?;
    path.parent().map_or(Ok(()), sync_dir)
}
