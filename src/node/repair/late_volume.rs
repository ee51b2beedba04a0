//! Notices a volume that is mounted over a member's directory.
//!
//! The member keeps using its open folders, so it never touches the volume. It only reports the
//! volume. That may have another history or a removed id, so a person decides when to restart.

use std::path::PathBuf;
use std::time::Duration;

use tracing::error;

use super::blocking;
use crate::limits::shared_timer::next_round;
use crate::metrics;
use crate::state::storage::data_dir::DirLocation;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Runs `work`, but drops it as soon as one of the folders is replaced.
pub(in crate::node) async fn unless_replaced<T>(
    location: &DirLocation,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        _ = until_replaced(location) => None,
        done = work => Some(done),
    }
}

/// Reports a replaced directory, in the log and in a metric.
pub(in crate::node) async fn watch(location: DirLocation) {
    loop {
        metrics::STELE_DATA_DIR_REPLACED.set(0);
        let path = until_replaced(&location).await;
        metrics::STELE_DATA_DIR_REPLACED.set(1);
        error!(
            path = %path.display(),
            advice = "read \"A late volume\" in docs/operate/repair.md before you restart any member",
            "the data directory was replaced, as by a late mount; this member still writes to the \
             former one, which its next start will not see"
        );

        while replaced_path(&location).await.is_some() {
            next_round(CHECK_INTERVAL).await;
        }
    }
}

async fn until_replaced(location: &DirLocation) -> PathBuf {
    loop {
        if let Some(path) = replaced_path(location).await {
            return path;
        }
        next_round(CHECK_INTERVAL).await;
    }
}

pub(in crate::node) async fn replaced_path(location: &DirLocation) -> Option<PathBuf> {
    let location = location.clone();
    blocking(move || location.replaced_path().map(PathBuf::from)).await
}
