//! Notices a volume that is mounted over a member's directory.
//!
//! The member keeps using its open folders, so it never touches the volume. It reports the volume,
//! and restarts on it only if `decision` allows that.

pub(in crate::node) mod decision;

use std::path::PathBuf;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use super::records::KnownPeers;
use super::{MemberData, blocking};
use crate::config::Config;
use crate::metrics;
use crate::state::storage::data_dir::{DirLocation, MarkerFiles};
use crate::state::storage::{MIN_FREE_BYTES, free_bytes};
use decision::{LateVolume, MoveAction, MoveRules};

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
    // Only `auto` can join again.
    let restart = restart.filter(|_| config.initial.is_auto);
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

        let mut rules = MoveRules::new(member.identity);
        while replaced_path(&location).await.is_some() {
            if let Some(restart) = &restart {
                let volume = read_volume(&config, &member, &location).await;
                let mut voters = Vec::new();
                if volume.is_some_and(|volume| rules.is_of_own_history(volume)) {
                    voters = member.ask_voters().await;
                }

                let committed = member.consensus.status().committed_index;
                let action = rules.decide(volume, &voters, committed, Instant::now());
                member.is_leaving.store(rules.is_leaving(), SeqCst);
                if action == MoveAction::Move {
                    warn!(
                        "the volume belongs to this cluster and the other members are a quorum, so \
                         this member restarts on it and joins again"
                    );
                    return restart.cancel();
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
        member.is_leaving.store(false, SeqCst);
    }
}

/// `None` unless the paths lead to a whole data directory that has room for another store.
async fn read_volume(
    config: &Config,
    member: &MemberData,
    location: &DirLocation,
) -> Option<LateVolume> {
    let on_volume = MarkerFiles::in_data_dir(&config.data_dir);
    let location = location.clone();
    let data_dir = config.data_dir.clone();
    let read = move |member: &MemberData| {
        // A copy or a restore may still be incomplete, and an unmount reveals only leftovers.
        if !on_volume.is_original()
            || !location.is_wholly_replaced()
            || member.markers.is_detached()
        {
            return None;
        }
        if free_bytes(&data_dir) < member.engine.total_bytes() + 2 * MIN_FREE_BYTES {
            return None;
        }
        let owner = KnownPeers::read(&on_volume)?.identity();
        let is_owner_removed = member.published.is_removed(owner.member_id);
        // The volume of another history is not even probed.
        if is_owner_removed && location.check_writable().is_err() {
            return None;
        }
        Some(LateVolume {
            owner,
            is_owner_removed,
        })
    };
    member.blocking(read).await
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
