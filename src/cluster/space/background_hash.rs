//! Hashes the store for a comparison or a scrub, which no client waits for.
//!
//! A hash reads the whole store, and all members compute it at the same time. So it works for only a
//! share of the time, and leaves the processor and the disk to the clients. Meanwhile, compactions
//! cannot free the history that it reads, so it gives up if the disk gets short of space.

use std::cell::Cell;
use std::thread;
use std::time::{Duration, Instant};

use fail::fail_point;
use thiserror::Error;
use tokio_util::sync::CancellationToken;

use crate::limits::tasks;
use crate::state::mvcc::{Changes, HashKv, ReadError, Store};
use crate::state::storage::{DiskUse, StorageError};

/// The work between two pauses. A call that needs the same processor waits for about this long.
const SLICE: Duration = Duration::from_millis(1);

/// A pause is this many times as long as the work before it. Work includes the waits for a busy
/// disk, so the pauses grow with the load.
const PAUSE_FACTOR: u32 = 3;

/// A stall of the process must not make a long pause, which would delay a stop.
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// The time between two measurements of the disk. A small store is hashed before the first.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Error)]
pub(crate) enum BackgroundHashError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the disk is too full to keep the history while it is hashed")]
    NoRoom,
    #[error("the hash was cancelled")]
    Cancelled,
}

impl From<StorageError> for BackgroundHashError {
    fn from(error: StorageError) -> BackgroundHashError {
        BackgroundHashError::Read(error.into())
    }
}

/// Hashes `changes` of `store` at `revision`, without the row of `--bump-revision`. Dropping the
/// future ends the work.
pub(crate) async fn hash_in_background(
    store: &Store,
    changes: Changes,
    revision: i64,
) -> Result<HashKv, BackgroundHashError> {
    in_background(store, move |pacer| {
        fail_point!("background_hash");
        let changes = changes.without_bump_row();
        changes.hash_kv_paced(revision, &|| pacer.pace())
    })
    .await
}

/// Whether the store's current keys are those which its history leads to. Dropping the future ends
/// the work.
pub(crate) async fn check_keys_in_background(store: &Store) -> Result<bool, BackgroundHashError> {
    in_background(store, |pacer| {
        let changes = pacer.store.changes()?;
        changes.current_keys_match_history(&|| pacer.pace())
    })
    .await
}

async fn in_background<T: Send + 'static>(
    store: &Store,
    work: impl FnOnce(&Pacer) -> Result<T, BackgroundHashError> + Send + 'static,
) -> Result<T, BackgroundHashError> {
    let cancelled = CancellationToken::new();
    let _cancel_on_drop = cancelled.clone().drop_guard();
    let pacer = Pacer {
        store: store.clone(),
        cancelled,
        resumed_at: Cell::new(Instant::now()),
        measured_at: Cell::new(Instant::now()),
    };

    let working = tasks::spawn_blocking(move || work(&pacer));
    // The task fails only if the store panics or the runtime stops.
    working.await.unwrap_or(Err(BackgroundHashError::Cancelled))
}

struct Pacer {
    store: Store,
    cancelled: CancellationToken,
    resumed_at: Cell<Instant>,
    measured_at: Cell<Instant>,
}

impl Pacer {
    /// Called for each row.
    fn pace(&self) -> Result<(), BackgroundHashError> {
        let worked = self.resumed_at.get().elapsed();
        if worked < SLICE {
            return Ok(());
        }
        if self.cancelled.is_cancelled() {
            return Err(BackgroundHashError::Cancelled);
        }

        if self.measured_at.get().elapsed() >= MEASURE_INTERVAL {
            self.measured_at.set(Instant::now());
            let budget = self.store.engine().disk_budget();
            if budget.lasting_room_for(DiskUse::Optional) == 0 {
                return Err(BackgroundHashError::NoRoom);
            }
        }

        thread::sleep(MAX_PAUSE.min(PAUSE_FACTOR * worked));
        self.resumed_at.set(Instant::now());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::storage::{Engine, Settings};

    fn store_with_a_key(dir: &tempfile::TempDir) -> Store {
        let engine = Engine::open(&dir.path().join("state"), &Settings::default()).unwrap();
        let (store, mut writer) = Store::open(engine.into()).unwrap();
        let mut staged = writer.begin();
        staged.put("key".into(), "value".into(), 0).unwrap();
        staged.finish();
        writer.commit(1, 1).unwrap();
        store
    }

    /// Hashes the store as if both a pause and a measurement of the disk were due.
    fn hash(store: &Store, cancelled: CancellationToken) -> Result<HashKv, BackgroundHashError> {
        let now = Instant::now();
        let pacer = Pacer {
            store: store.clone(),
            cancelled,
            resumed_at: Cell::new(now.checked_sub(SLICE).unwrap()),
            measured_at: Cell::new(now.checked_sub(MEASURE_INTERVAL).unwrap()),
        };
        store.changes()?.hash_kv_paced(0, &|| pacer.pace())
    }

    #[test]
    fn a_hash_gives_up_when_the_disk_is_short_of_space() {
        let dir = tempfile::tempdir().unwrap();
        let store = store_with_a_key(&dir);
        let paced = hash(&store, CancellationToken::new()).unwrap();
        assert_eq!(paced.hash, store.hash_kv(0).unwrap().hash);

        // This engine has no ballast, and its reserve lacks more than the disk has.
        store.engine().reserve().refill(1 << 60, 0).unwrap();
        let outcome = hash(&store, CancellationToken::new());
        assert!(matches!(outcome, Err(BackgroundHashError::NoRoom)));
    }

    /// A stop of the member waits for the hash's thread.
    #[test]
    fn a_cancelled_hash_ends() {
        let dir = tempfile::tempdir().unwrap();
        let store = store_with_a_key(&dir);
        let cancelled = CancellationToken::new();
        cancelled.cancel();

        let outcome = hash(&store, cancelled);
        assert!(matches!(outcome, Err(BackgroundHashError::Cancelled)));
    }
}
