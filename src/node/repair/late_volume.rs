//! Notices a volume that is mounted over a member's directory.
//!
//! The member keeps using its open folders, so it never touches the volume. It must not simply go
//! back to the volume's data either: its peers rely on what it has acknowledged since. But a
//! cluster that was created only because all volumes were late gives way to the real one.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use super::records::KnownPeers;
use super::{MemberData, blocking};
use crate::config::Config;
use crate::metrics;
use crate::state::machine::members::Identity;
use crate::state::storage::data_dir::{DirLocation, MarkerFiles};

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

/// Reports a replaced directory. Cancels `restart` if the member should start again on it.
pub(in crate::node) async fn watch(
    config: Config,
    member: MemberData,
    location: DirLocation,
    restart: Option<CancellationToken>,
) {
    let may_create_cluster = config.private().is_auto || config.private().restores_archive;
    let restart = restart.filter(|_| may_create_cluster);
    loop {
        metrics::STELE_DATA_DIR_REPLACED.set(0);
        let path = until_replaced(&location).await;
        metrics::STELE_DATA_DIR_REPLACED.set(1);
        let on_volume = MarkerFiles::in_data_dir(&config.data_dir);
        let owner = blocking(move || KnownPeers::read(&on_volume)).await;
        error!(
            path = %path.display(),
            advice = advice(&config, member.identity, owner),
            "the data directory was replaced, as by a late mount; this member still writes to the \
             former one, which its next start will not see"
        );

        while replaced_path(&location).await.is_some() {
            if let Some(restart) = &restart
                && volume_has_earlier_cluster(&config, &member, &location).await
            {
                warn!(
                    "the volume has the data of an earlier cluster, so this member returns to it; \
                     writes since this start remain only in the directory below the mount point"
                );
                return restart.cancel();
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// `owner` is the member whose data the path leads to now.
fn advice(config: &Config, own: Identity, owner: Option<KnownPeers>) -> &'static str {
    let is_same_cluster = owner.is_some_and(|owner| owner.cluster_id == own.cluster_id);
    if config.private().is_auto && is_same_cluster {
        "restart such members soon, one at a time (docs/operate/repair.md)"
    } else {
        "read \"A late volume\" in docs/operate/repair.md before you restart any member"
    }
}

/// Whether the volume has the data of an earlier cluster. Without `auto`, two clusters can have the
/// same ids. Their logs must never meet, so only a sole member may switch between them.
async fn volume_has_earlier_cluster(
    config: &Config,
    member: &MemberData,
    location: &DirLocation,
) -> bool {
    let on_volume = MarkerFiles::in_data_dir(&config.data_dir);
    let location = location.clone();
    let check = move |member: &MemberData| {
        // A copy or a restore may still be incomplete.
        let is_earlier = on_volume.is_original() && on_volume.is_older_than(&member.markers);
        // An unmount reveals only leftovers.
        if !is_earlier || !location.is_wholly_replaced() || member.markers.is_detached() {
            return false;
        }
        KnownPeers::read(&on_volume).is_some_and(|known| {
            known.cluster_id != member.identity.cluster_id || member.peers().is_empty()
        })
    };
    member.blocking(check).await
}

async fn until_replaced(location: &DirLocation) -> PathBuf {
    loop {
        if let Some(path) = replaced_path(location).await {
            return path;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

pub(in crate::node) async fn replaced_path(location: &DirLocation) -> Option<PathBuf> {
    let location = location.clone();
    blocking(move || location.replaced_path().map(PathBuf::from)).await
}
