//! Deletions on a member that is short of space.
//!
//! A deletion frees nothing until a compaction, and first takes more space, because the history
//! records the deleted values. So a member refuses a deletion that would fill its disk. If root
//! (or anybody, without auth) deletes much during an alarm, the member also compacts the history.

use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::mpsc;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::cleanup::{earlier_reads, try_discard};
use super::limit::StoreLimit;
use super::rules::Discard;
use super::tally::{AdmittedDeletion, DeletedRanges, DeletionTally};
use crate::state::mvcc::DeletionSize;
use crate::state::storage::{
    DiskReservation, DiskUse, MIN_FREE_BYTES, SMALL_DELETION_BYTES, StorageError,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A deletion waits this long for other work to end. etcdctl's deadline is five seconds.
const SHORT_WAIT: Duration = Duration::from_secs(4);

/// Once the history is dropped for a deletion, it waits this long for the files to be rewritten.
const LONG_WAIT: Duration = Duration::from_secs(60);

/// After so many timeouts, which take minutes, a deletion is taken to be applied or lost.
const MAX_CATCH_UPS: u32 = 40;

/// More deletions than can be proposed at once. Any beyond these are not counted.
pub(super) const MAX_ENDED: usize = 1 << 17;

/// Who deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deleter {
    MayNotCompact,
    /// A transaction, whose deletions may not happen.
    MayCompactInTxn,
    MayCompact,
}

#[derive(Debug, Error)]
pub enum DeletionRefused {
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
pub struct Deleting {
    limit: Arc<StoreLimit>,
    /// Only `drop` takes it.
    deletion: Option<AdmittedDeletion>,
}

impl StoreLimit {
    /// Whether deletions must be admitted. Usually they need not.
    pub fn watches_deletions(&self, has_range: bool) -> bool {
        let room_bytes = || DiskUse::Deletion.room_in(self.outlook.load().spare_bytes);
        self.is_nospace() || has_range && self.store.max_deletion_bytes() > room_bytes()
    }

    /// Reserves a deletion's room, unless it [`Deleting::must_make_room`]. Drops no history.
    pub(crate) async fn reserve_deletion(
        self: &Arc<Self>,
        ranges: DeletedRanges,
        deleter: Deleter,
    ) -> Result<Deleting, DeletionRefused> {
        let size = self.measure(&ranges).await?;
        let may_compact = deleter != Deleter::MayNotCompact;
        let alarm_number = self.alarm_number().filter(|_| may_compact);
        // The history is lost after such a deletion anyway, so dropping it first may make the room.
        let is_costly = alarm_number.is_some() && self.costs_history(size.bytes);
        let gives_up = is_costly && deleter == Deleter::MayCompact;
        // While puts reserve nothing, refusing a small deletion would protect nothing.
        let is_free = size.written_bytes < SMALL_DELETION_BYTES && !self.is_nospace();
        let (bytes, began) = (if is_free { 0 } else { size.written_bytes }, Instant::now());
        let (room, making_room) = loop {
            let budget = self.disk_budget().await;
            // The room for which the history was dropped belongs to that deletion.
            let must_wait = self.is_making_room() && bytes >= SMALL_DELETION_BYTES;
            if !must_wait && let Some(room) = budget.reserve(DiskUse::Deletion, bytes) {
                break (Some(room), None);
            }
            let fits_after = |freed| DiskUse::Deletion.fits(bytes, budget.lasting_bytes() + freed);
            let needs_history = gives_up && !fits_after(0) && fits_after(self.droppable_bytes());
            if needs_history && let Ok(turn) = self.making_room.clone().try_acquire_owned() {
                break (None, Some(turn));
            }
            if !(needs_history || fits_after(0)) || began.elapsed() > SHORT_WAIT {
                return Err(DeletionRefused::NoRoom(bytes));
            }
            sleep(POLL_INTERVAL).await;
        };
        let deletion = Some(AdmittedDeletion {
            ranges,
            size,
            live_bytes: self.store.key_value_bytes(),
            alarm_number,
            room,
            making_room,
        });
        Ok(Deleting {
            limit: self.clone(),
            deletion,
        })
    }

    /// Releases the room of ended deletions once they are applied, and counts them for rule 5.
    pub(super) async fn settle_deletions(&self, mut ended: mpsc::Receiver<AdmittedDeletion>) {
        let (mut tally, mut batch) = (DeletionTally::default(), Vec::new());
        while ended.recv_many(&mut batch, MAX_ENDED).await > 0 {
            for tries in 0..MAX_CATCH_UPS {
                if self.catch_up().await.is_ok() {
                    break;
                }
                sleep(POLL_INTERVAL * tries).await;
            }
            batch.iter_mut().for_each(|deletion| deletion.room = None);
            // In this order, so that each deletion is either compacted or still counts.
            let (live_bytes, revision) = (self.store.key_value_bytes(), self.store.revision());
            for deletion in batch.drain(..) {
                let Some(alarm_number) = self.alarm_number() else {
                    break;
                };
                if tally.alarm_number != alarm_number {
                    tally = DeletionTally::new(alarm_number, None);
                }
                // The keeper logs a failure to measure the store.
                if deletion.alarm_number == Some(alarm_number)
                    && let Ok(left) = self.measure(&deletion.ranges).await
                    && let bytes @ 1.. = deletion.size.bytes.saturating_sub(left.bytes)
                    && self.costs_history(tally.add(bytes, deletion.live_bytes, live_bytes))
                {
                    tally = DeletionTally::new(alarm_number, Some(live_bytes));
                    // A compaction keeps the events of its own revision, so one more must follow.
                    self.give_up_history(revision + 1);
                }
            }
        }
    }

    /// Identifies the current NOSPACE alarm, if there is one.
    fn alarm_number(&self) -> Option<u64> {
        self.is_nospace().then(|| self.outlook.load().alarm_number)
    }

    async fn measure(&self, ranges: &DeletedRanges) -> Result<DeletionSize, DeletionRefused> {
        let (store, ranges) = (self.store.clone(), ranges.clone());
        Ok(spawn_blocking(move || store.deletion_size(&ranges)).await??)
    }

    /// Proposes the compaction only once. A retry could take the history after the deletion has failed.
    async fn trade_history_for_room(&self, deletion: &AdmittedDeletion) -> Option<DiskReservation> {
        // A running read would keep the dropped history on disk.
        timeout(SHORT_WAIT, earlier_reads(&self.store)).await.ok()?;
        let has_alarm = || self.alarm_number() == deletion.alarm_number;
        let revision = has_alarm().then(|| self.store.revision())?;
        // A proposal that has timed out may have been applied all the same.
        if let Err(error) = try_discard(self, Discard::UpTo(revision)).await
            && (self.catch_up().await.is_err() || self.store.compacted_revision() < revision)
        {
            warn!(%error, "failed to compact the history for a deletion");
            return None;
        }
        // Makes the keeper rewrite the files.
        self.give_up_history(revision);
        let (bytes, began) = (deletion.size.written_bytes, Instant::now());
        // Without the alarm clients write again, and a late deletion would take their new keys.
        while began.elapsed() < if has_alarm() { LONG_WAIT } else { SHORT_WAIT } {
            match self.disk_budget().await.reserve(DiskUse::Deletion, bytes) {
                None => sleep(POLL_INTERVAL).await,
                room => return room,
            }
        }
        None
    }

    /// What a full compaction would free at least. The file with the latest revision stays.
    fn droppable_bytes(&self) -> u64 {
        let live_bytes = self.store.engine().live_bytes(self.store.revision());
        self.store
            .total_bytes()
            .saturating_sub(live_bytes + MIN_FREE_BYTES)
    }

    fn costs_history(&self, deleted_bytes: u64) -> bool {
        let costly_bytes = self.outlook.load().costly_bytes;
        costly_bytes.is_some_and(|bytes| deleted_bytes >= bytes)
    }

    fn give_up_history(&self, revision: i64) {
        self.given_up.send_modify(|it| *it = revision.max(*it));
    }
}

impl Deleting {
    pub(crate) fn must_make_room(&self) -> bool {
        self.deletion
            .as_ref()
            .is_some_and(|it| it.making_room.is_some())
    }

    /// Drops the history if the deletion has no room yet, and waits for that room. Do not cancel
    /// this call, or the history is lost in vain.
    pub(crate) async fn make_room(&mut self) -> Result<(), DeletionRefused> {
        let Some(deletion) = self.deletion.as_mut().filter(|it| it.room.is_none()) else {
            return Ok(());
        };
        deletion.room = tokio::select! {
            room = self.limit.trade_history_for_room(deletion) => room,
            () = self.limit.consensus.stopped() => None,
        };
        let refusal = DeletionRefused::NoRoom(deletion.size.written_bytes);
        deletion.room.as_ref().map(drop).ok_or(refusal)
    }
}

impl Drop for Deleting {
    fn drop(&mut self) {
        // A deletion without room was never proposed.
        let may_apply = |it: &AdmittedDeletion| it.size.keys > 0 && it.room.is_some();
        let deletion = self.deletion.take().filter(may_apply);
        if let (Some(deletion), Some(ended)) = (deletion, &self.limit.outlook.load().ended) {
            // If the keeper has stopped or is far behind, the room is released at once.
            let _ = ended.try_send(deletion);
        }
    }
}
