//! Deletions on a member that is short of space.
//!
//! A deletion frees nothing until a compaction, and first takes more space, because the history
//! records the deleted values. So a deletion fits the disk, or is refused before anything happens.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::task::JoinError;
use tokio::time::{Instant, sleep};

use super::limit::StoreLimit;
use crate::limits::tasks;
use crate::state::storage::{DiskReservation, DiskUse, StorageError};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A deletion waits this long for other work to end. etcdctl's deadline is five seconds.
const MAX_WAIT: Duration = Duration::from_secs(4);

/// After so many timeouts, which take minutes, a deletion is taken to be applied or lost.
const MAX_CATCH_UPS: u32 = 40;

/// More deletions than can be proposed at once. Any beyond these release their room at once.
pub(super) const MAX_ENDED: usize = 1 << 17;

#[derive(Debug, Error)]
pub(crate) enum DeletionRefused {
    #[error(
        "recording this deletion takes about {0} bytes, which the member's disk does not have; \
         compact first, and then delete fewer keys at a time, or make room on the disk"
    )]
    NoRoom(u64),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Stopped(#[from] JoinError),
}

/// An admitted deletion, which holds its disk space. Drop it when the call ends. The keeper then
/// takes it over, because a large deletion often outlasts its caller.
pub(crate) struct Deleting {
    limit: Arc<StoreLimit>,
    /// `None` if there is nothing to delete.
    room: Option<DiskReservation>,
}

impl StoreLimit {
    /// Whether deletions must be admitted. Usually they need not.
    pub(crate) fn watches_deletions(&self, has_range: bool) -> bool {
        self.is_nospace()
            || has_range
                && self.store.max_deletion_bytes(self.file_bytes()) > self.deletion_room_bytes()
    }

    /// Reserves the disk space for deleting these pairs of key and range end, or refuses the deletion.
    pub(crate) async fn reserve_deletion(
        self: &Arc<Self>,
        ranges: Vec<(Bytes, Bytes)>,
    ) -> Result<Deleting, DeletionRefused> {
        let store = self.store.clone();
        let size = tasks::spawn_blocking(move || store.deletion_size(&ranges)).await??;
        let room = self.reserve_room(size.written_bytes).await?;
        Ok(Deleting {
            limit: self.clone(),
            room: (size.keys > 0).then_some(room),
        })
    }

    /// Waits briefly if running work holds the room, here or on a peer.
    async fn reserve_room(&self, bytes: u64) -> Result<DiskReservation, DeletionRefused> {
        let began = Instant::now();
        loop {
            let budget = self.disk_budget().await;
            let majority_bytes = self.majority_room.load().deletion_bytes;
            let fits_majority = bytes <= majority_bytes.saturating_sub(budget.deletion_bytes());
            if fits_majority && let Some(room) = budget.reserve(DiskUse::Deletion, bytes) {
                return Ok(room);
            }
            if bytes > budget.lasting_room_for(DiskUse::Deletion) || began.elapsed() > MAX_WAIT {
                return Err(DeletionRefused::NoRoom(bytes));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Releases the room of ended deletions once they are applied.
    pub(super) async fn settle_deletions(&self, mut ended: mpsc::Receiver<DiskReservation>) {
        let mut rooms = Vec::new();
        while ended.recv_many(&mut rooms, MAX_ENDED).await > 0 {
            for tries in 0..MAX_CATCH_UPS {
                if self.catch_up().await.is_ok() {
                    break;
                }
                sleep(POLL_INTERVAL * tries).await;
            }
            rooms.clear();
        }
    }
}

impl Drop for Deleting {
    fn drop(&mut self) {
        if let Some(room) = self.room.take()
            && let Some(ended) = &self.limit.outlook.load().ended
        {
            // If the keeper has stopped or is far behind, the room is released at once.
            let _ = ended.try_send(room);
        }
    }
}
