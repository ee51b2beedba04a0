//! Keeps several reads in flight when a batch of look-ups waits for the disk.
//!
//! RocksDB reads the large values of a batch one after another. On a cold disk, a watcher that is
//! behind would then get old values more slowly than clients write new ones, and never catch up.
//! **If the first look-ups of a batch wait for the disk, several threads share the rest.**

use std::panic::resume_unwind;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use super::sleep::with_time_asleep;
use crate::limits::threads;

/// A thread takes this many keys at a time.
const STEP_KEYS: usize = 4;

/// A step that the page cache answers takes a fraction of this. So does starting a thread.
const SLOW_STEP: Duration = Duration::from_micros(300);

/// One batch gets at most this many more threads.
const HELPERS_PER_BATCH: usize = 7;

/// All batches together get at most this many. Beyond that, the disk has enough to do.
const MAX_HELPERS: usize = 32;

static HELPERS: AtomicUsize = AtomicUsize::new(0);

/// Calls `read` for parts of `keys`, and returns the results in the order of the keys.
pub(super) fn read_in_parts<K: Sync, T: Send, E: Send>(
    keys: &[K],
    read: impl Fn(&[K]) -> Result<Vec<T>, E> + Sync,
) -> Result<Vec<T>, E> {
    if keys.len() <= 2 * STEP_KEYS {
        return read(keys);
    }
    let (first, rest) = keys.split_at(STEP_KEYS);
    let (found, slept) = with_time_asleep(|| read(first));
    let mut found = found?;
    if slept < SLOW_STEP {
        found.extend(read(rest)?);
        return Ok(found);
    }
    let wanted = HELPERS_PER_BATCH.min(rest.len().div_ceil(STEP_KEYS) - 1);
    let permits = Vec::from_iter(std::iter::from_fn(ThreadPermit::take).take(wanted));
    for step in read_on_threads(rest, 1 + permits.len(), read) {
        found.extend(step?);
    }
    Ok(found)
}

/// Reads a few keys at a time on up to `threads` threads, one of which is the caller's.
fn read_on_threads<K: Sync, R: Send>(
    keys: &[K],
    threads: usize,
    read: impl Fn(&[K]) -> R + Sync,
) -> Vec<R> {
    let steps = Vec::from_iter(keys.chunks(STEP_KEYS));
    let next = AtomicUsize::new(0);
    let take = || {
        let position = next.fetch_add(1, Relaxed);
        Some((position, read(steps.get(position)?)))
    };
    let work = || Vec::from_iter(std::iter::from_fn(take));
    let mut done = thread::scope(|scope| {
        let thread = || thread::Builder::new().name("stele-read".into());
        // If a thread cannot be started, the others do its work.
        let start = |_| thread().spawn_scoped(scope, work).ok();
        let helpers = Vec::from_iter((1..threads.min(steps.len())).filter_map(start));
        let mut done = work();
        for helper in helpers {
            done.extend(helper.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        done
    });
    done.sort_unstable_by_key(|(position, _)| *position);
    done.into_iter().map(|(_, result)| result).collect()
}

/// Counts in [`HELPERS`] while it exists.
struct ThreadPermit;

impl ThreadPermit {
    fn take() -> Option<ThreadPermit> {
        let add = |helpers| (helpers < threads::optional(MAX_HELPERS)).then_some(helpers + 1);
        let taken = HELPERS.fetch_update(Relaxed, Relaxed, add);
        taken.ok().map(|_| ThreadPermit)
    }
}

impl Drop for ThreadPermit {
    fn drop(&mut self) {
        HELPERS.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::time::Instant;

    use super::*;

    #[test]
    fn reads_that_only_compute_stay_on_their_thread() {
        // Until a thread has slept once, the kernel's count of its sleeps is not trusted.
        thread::sleep(SLOW_STEP);
        let stays = || {
            let read = |keys: &[u8]| {
                let began = Instant::now();
                while began.elapsed() < 10 * SLOW_STEP {}
                Ok::<_, ()>(vec![thread::current().id(); keys.len()])
            };
            read_in_parts(&[0; 40], read) == Ok(vec![thread::current().id(); 40])
        };
        // A page fault or the allocator's lock can put the thread to sleep in one attempt.
        assert!((0..5).any(|_| stays()));
    }

    #[test]
    fn slow_reads_are_shared_and_keep_their_order_and_their_errors() {
        let keys = Vec::from_iter(0..201);
        let read = |bad_key| {
            read_in_parts(&keys, |keys| {
                thread::sleep(10 * SLOW_STEP);
                let one = |&key| match key == bad_key {
                    true => Err(key),
                    false => Ok((key, thread::current().id())),
                };
                keys.iter().map(one).collect()
            })
        };
        let (found, threads): (Vec<i32>, HashSet<_>) = read(-1).unwrap().into_iter().unzip();
        assert_eq!(found, keys);
        assert!((2..=1 + HELPERS_PER_BATCH).contains(&threads.len()));
        assert_eq!(read(200), Err(200));
    }
}
