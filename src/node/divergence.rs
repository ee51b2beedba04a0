//! Keeps this member out of the cluster if its data differs, and no repair may replace it.
//!
//! The member stops, so it neither votes nor sends its state, and no snapshot replaces its store. A
//! file records the reason, so that a supervisor that restarts the process does not bring it back.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use tokio_util::sync::CancellationToken;
use tracing::error;

use super::StartError;
use crate::cluster::chores::{check_hash, compare_with_etcd};
use crate::cluster::consensus::Consensus;
use crate::state::storage::data_dir::sync_dir;

/// Stops a member until an operator has decided about its data.
#[derive(Clone)]
pub(super) struct DivergenceStop {
    pub(super) file: PathBuf,
    /// Cancelling this stops the member.
    pub(super) unfit: CancellationToken,
}

impl DivergenceStop {
    /// `reason` follows "this member has stopped because" at each later start.
    pub(super) fn stop_member(&self, reason: &str) {
        if let Err(error) = record(&self.file, reason) {
            let file = self.file.display();
            error!(%file, %error, "cannot record the difference; do not start this member again");
        }
        self.unfit.cancel();
    }
}

/// Regularly compares this member's data with etcd's, and stops the member if they differ.
pub(super) async fn watch(
    consensus: Consensus,
    subject: check_hash::Subject,
    stop: DivergenceStop,
) {
    let Some(divergence) = compare_with_etcd::run(consensus, subject).await else {
        return;
    };
    error!(%divergence, "this member stops, because its data differs from etcd's");
    stop.stop_member(&divergence.to_string());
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
