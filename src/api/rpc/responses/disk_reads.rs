//! Runs the short reads that RocksDB's caches cannot answer.
//!
//! Such a read may wait for the disk, so it belongs in the blocking pool. But the way there and back
//! costs three times as much as a read from the kernel's page cache, and RocksDB cannot be asked
//! which of the two a read will be. So the reads themselves are the evidence: **a read of one key
//! stays on its thread while such reads have lately slept less than [`ALLOWANCE`] on average.**
//!
//! A member starts with the pool. If the page cache loses data later, a serving thread waits for
//! one read, and the next reads use the pool again.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Semaphore;
use tonic::Result;

use super::blocking::in_turn;
use crate::state::storage::with_time_asleep;

/// This many short reads may wait for the disk at once. That keeps a fast disk busy, and leaves
/// most of the blocking pool's threads to other work.
const MAX_DISK_READS: usize = 64;

/// About the CPU time of a read from the page cache.
const ALLOWANCE: Duration = Duration::from_micros(10);

/// After a start or a long cold period, 2,000 reads must succeed without the disk.
const MAX_DEBT: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub(crate) struct DiskReads {
    /// Has [`MAX_DISK_READS`] permits.
    pub(crate) turns: Arc<Semaphore>,
    debt: Arc<SleepDebt>,
}

impl Default for DiskReads {
    fn default() -> DiskReads {
        DiskReads {
            turns: Arc::new(Semaphore::new(MAX_DISK_READS)),
            debt: Arc::new(SleepDebt(micros(MAX_DEBT).into())),
        }
    }
}

impl DiskReads {
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        is_one_key: bool,
        read: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        if !is_one_key {
            return in_turn(&self.turns, read).await;
        }
        if self.debt.is_paid() {
            return self.debt.observe(read);
        }
        let debt = self.debt.clone();
        in_turn(&self.turns, move || debt.observe(read)).await
    }
}

/// The microseconds that reads have slept beyond their allowance.
struct SleepDebt(AtomicU64);

impl SleepDebt {
    fn is_paid(&self) -> bool {
        self.0.load(Relaxed) == 0
    }

    fn observe<T>(&self, read: impl FnOnce() -> T) -> T {
        let (outcome, slept) = with_time_asleep(read);
        self.add(slept);
        outcome
    }

    fn add(&self, slept: Duration) {
        let next = |debt: u64| {
            let next = (debt + micros(slept)).saturating_sub(micros(ALLOWANCE));
            Some(next.min(micros(MAX_DEBT))).filter(|&next| next != debt)
        };
        // An error means that the debt stays as it is.
        let _ = self.0.fetch_update(Relaxed, Relaxed, next);
    }
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros() as u64
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn quick_reads_pay_for_a_slow_one() {
        let debt = SleepDebt(0.into());
        for (slept_micros, quick_reads) in [(0, 0), (10, 0), (300, 29), (60_000_000, 2000)] {
            debt.add(Duration::from_micros(slept_micros));
            let pay = || (!debt.is_paid()).then(|| debt.add(Duration::ZERO));
            assert_eq!(std::iter::from_fn(pay).count(), quick_reads);
        }
    }

    #[tokio::test]
    async fn a_read_that_sleeps_sends_the_next_to_the_pool() {
        let (reads, here) = (DiskReads::default(), thread::current().id());
        let stays = async |is_one_key, sleep| {
            let read = move || {
                thread::sleep(sleep);
                Ok(thread::current().id() == here)
            };
            reads.run(is_one_key, read).await.unwrap()
        };
        assert!(!stays(true, Duration::ZERO).await);
        reads.debt.0.store(0, Relaxed);
        assert!(!stays(false, Duration::ZERO).await);
        assert!(stays(true, Duration::from_millis(2)).await);
        assert!(!stays(true, Duration::ZERO).await);
    }
}
