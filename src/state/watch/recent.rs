//! The events whose previous values were read last. All watchers of a key need the same event at
//! about the same time, so only the first stream reads and encodes it.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::state::mvcc::EventRun;

/// About the size of a stream's queue, which bounds how far synced streams are apart.
const MAX_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct RecentEvents(Mutex<KeptEvents>);

#[derive(Default)]
struct KeptEvents {
    /// By revision and position.
    events: BTreeMap<(i64, u32), Bytes>,
    bytes: usize,
}

impl RecentEvents {
    /// The first event of `run`, with its previous value.
    pub(super) fn get(&self, run: &EventRun) -> Option<Bytes> {
        let kept = self.0.lock();
        kept.events.get(&(run.revision, run.subs.start)).cloned()
    }

    pub(super) fn add(&self, run: &EventRun, event: Bytes) {
        let mut kept = self.0.lock();
        kept.bytes += event.len();
        let replaced = kept.events.insert((run.revision, run.subs.start), event);
        kept.bytes -= replaced.map_or(0, |event| event.len());
        while kept.bytes > MAX_BYTES
            && let Some((_, oldest)) = kept.events.pop_first()
        {
            kept.bytes -= oldest.len();
        }
    }
}
