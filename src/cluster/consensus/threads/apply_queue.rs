//! The queue of committed entries, and the choice of the thread that applies them.
//!
//! Usually the apply thread applies them, while the next group of entries is being synced. If no
//! proposal waits, there is no next group, and waking a thread would only add work. Waking a thread
//! also gains nothing on a host with few processors. In both cases the drive loop, which runs raft,
//! applies a small group itself, provided that the apply thread is idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flume::{Receiver, Sender, TryRecvError};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::runtime::Handle;

use super::apply::{Applier, ApplyBatch, ApplyFailure};
use crate::state::machine::Machine;

/// Limit on the memory of the queued entries. Further committed entries wait in the raft log, and
/// must be read from there again. A member's own clients can have 64 MB in flight. The limit is
/// higher than that, so that these clients alone do not fill the queue, unless memory is short.
pub(in crate::cluster::consensus) const CAPACITY_BYTES: usize = 96 << 20;

/// About the memory that a queued entry takes besides its data, if it has a batch to itself.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// Creates the queue that feeds `applier`, and returns its two ends. `max_bytes` may lower its capacity.
pub(super) fn apply_queue(applier: Applier, max_bytes: usize) -> (ApplyQueue, ApplyLoop) {
    // The number of batches has no limit of its own, because `CAPACITY_BYTES` bounds it.
    let (sender, receiver) = flume::unbounded();
    let shared = Arc::new(SharedApplier {
        applier: Mutex::new(applier),
        in_flight: AtomicUsize::new(0),
        in_flight_bytes: AtomicUsize::new(0),
    });
    let queue = ApplyQueue {
        batches: sender,
        capacity_bytes: CAPACITY_BYTES.min(max_bytes),
        shared: shared.clone(),
    };
    let apply_loop = ApplyLoop {
        batches: receiver,
        shared,
    };
    (queue, apply_loop)
}

struct SharedApplier {
    applier: Mutex<Applier>,
    /// Batches sent and not applied yet.
    in_flight: AtomicUsize,
    in_flight_bytes: AtomicUsize,
}

/// The sending end of the queue, used by the drive loop.
pub(super) struct ApplyQueue {
    batches: Sender<ApplyBatch>,
    capacity_bytes: usize,
    shared: Arc<SharedApplier>,
}

impl ApplyQueue {
    pub(super) fn is_full(&self) -> bool {
        self.shared.in_flight_bytes.load(Ordering::Relaxed) >= self.capacity_bytes
    }

    /// Queues a batch for the apply thread.
    pub(super) fn send(&self, batch: ApplyBatch) {
        self.shared.in_flight.fetch_add(1, Ordering::Relaxed);
        let bytes = memory_of(&batch);
        self.shared
            .in_flight_bytes
            .fetch_add(bytes, Ordering::Relaxed);
        // Sending fails only after the apply thread has failed, which ends the drive loop too.
        let _ = self.batches.send(batch);
    }

    /// Applies a batch on the calling thread if the apply thread is idle, and otherwise queues it.
    /// Only the drive loop sends batches, so they stay in order.
    pub(super) fn apply_or_send(&self, batch: ApplyBatch) {
        if self.shared.in_flight.load(Ordering::Acquire) == 0
            && let Some(mut applier) = self.shared.applier.try_lock()
            && !applier.has_background_work()
        {
            if let Err(failure) = applier.apply_group([batch]) {
                applier.fail(failure);
            }
        } else {
            self.send(batch);
        }
    }
}

/// The receiving end of the queue, used by the apply thread.
pub(in crate::cluster::consensus) struct ApplyLoop {
    batches: Receiver<ApplyBatch>,
    shared: Arc<SharedApplier>,
}

impl ApplyLoop {
    /// Runs until the drive loop ends or applying fails. Returns the applied index.
    pub(super) fn run(self, runtime: Option<Handle>) -> u64 {
        self.shared.applier.lock().runtime = runtime;
        let outcome = self.apply_all();
        let mut applier = self.shared.applier.lock();
        if let Err(failure) = outcome {
            applier.fail(failure);
        }
        applier.machine().last_applied().index
    }

    fn apply_all(&self) -> Result<(), ApplyFailure> {
        while let Some(batch) = self.next_batch()? {
            self.apply_queued(batch)?;
        }
        if !self.shared.applier.lock().has_failed() {
            self.machine().prepare_close()?;
        }
        Ok(())
    }

    /// Does background work until a batch arrives. `None` when the drive loop has ended.
    fn next_batch(&self) -> Result<Option<ApplyBatch>, ApplyFailure> {
        while self.shared.applier.lock().has_background_work() {
            match self.batches.try_recv() {
                Ok(batch) => return Ok(Some(batch)),
                Err(TryRecvError::Disconnected) => return Ok(None),
                Err(TryRecvError::Empty) => self.shared.applier.lock().work_in_background()?,
            }
        }
        Ok(self.batches.recv().ok())
    }

    /// Applies a batch and those queued after it, as one write.
    fn apply_queued(&self, first: ApplyBatch) -> Result<(), ApplyFailure> {
        let (mut taken, mut bytes) = (0, 0);
        let batches = std::iter::once(first).chain(self.batches.try_iter());
        let batches = batches.inspect(|batch| {
            taken += 1;
            bytes += memory_of(batch);
        });
        self.shared.applier.lock().apply_group(batches)?;
        self.shared
            .in_flight_bytes
            .fetch_sub(bytes, Ordering::Relaxed);
        self.shared.in_flight.fetch_sub(taken, Ordering::Release);
        Ok(())
    }

    /// Applies the queued batches, or does one step of background work. For simulations.
    pub(in crate::cluster::consensus) fn step(&self) {
        let outcome = match self.batches.try_recv() {
            Ok(batch) => self.apply_queued(batch),
            Err(_) => {
                let mut applier = self.shared.applier.lock();
                match applier.has_background_work() {
                    true => applier.work_in_background(),
                    false => Ok(()),
                }
            }
        };
        if let Err(failure) = outcome {
            self.shared.applier.lock().fail(failure);
        }
    }

    pub(in crate::cluster::consensus) fn has_work(&self) -> bool {
        self.shared.applier.lock().has_background_work() || !self.batches.is_empty()
    }

    pub(in crate::cluster::consensus) fn machine(&self) -> MappedMutexGuard<'_, Machine> {
        MutexGuard::map(self.shared.applier.lock(), Applier::machine)
    }
}

fn memory_of(batch: &ApplyBatch) -> usize {
    batch.bytes() + batch.entries.len() * ENTRY_OVERHEAD_BYTES
}
