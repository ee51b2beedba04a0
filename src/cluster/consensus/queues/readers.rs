//! Readers that have their read index, and wait until this member has applied it.
//!
//! The drive loop adds them, and the thread that applies entries releases them. They do not pass
//! through the apply queue, so readers cannot fill that queue during a slow apply.

use parking_lot::Mutex;

use super::waiter::{Milestone, Reader};
use crate::cluster::consensus::replica::Cancellable as _;

/// Groups of readers, each with its read index. The limits on client connections bound their
/// number, because readers that have given up are dropped on every tick.
#[derive(Default)]
pub(in crate::cluster::consensus) struct WaitingReaders(Mutex<Vec<(u64, Vec<Reader>)>>);

impl WaitingReaders {
    /// Adds readers whose read index is `index`, and answers those that need not wait. `applied`
    /// must return the current applied index.
    pub(in crate::cluster::consensus) fn add(
        &self,
        index: u64,
        mut readers: Vec<Reader>,
        applied: impl FnOnce() -> u64,
    ) {
        let confirmed = readers.extract_if(.., |reader| reader.until == Milestone::Committed);
        confirmed.for_each(Reader::answer);
        // Read the applied index under the lock, or a concurrent `release` could miss the readers.
        let mut groups = self.0.lock();
        if index > applied() {
            groups.extend((!readers.is_empty()).then_some((index, readers)));
        } else {
            drop(groups);
            readers.into_iter().for_each(Reader::answer);
        }
    }

    /// Answers the readers whose index is applied. Call this after raising the applied index.
    pub(in crate::cluster::consensus) fn release(&self, applied: u64) {
        let mut groups = self.0.lock();
        let due = groups.extract_if(.., |(index, _)| *index <= applied);
        let due: Vec<_> = due.collect();
        drop(groups);
        let readers = due.into_iter().flat_map(|(_, readers)| readers);
        readers.for_each(Reader::answer);
    }

    pub(in crate::cluster::consensus) fn drop_abandoned(&self) {
        self.0.lock().retain_mut(|(_, readers)| {
            readers.retain(|reader| !reader.has_given_up());
            !readers.is_empty()
        });
    }
}
