//! The events that watchers read from the store, and what a compaction does to them.
//!
//! A watcher may still have to read a revision when it is compacted: a very large deletion, a large
//! previous value, or a burst of writes. So **a compaction leaves the watchers that are reading a
//! view of the history that it removes.**
//!
//! A view delays the freeing of disk space, so the files grow with each write while it exists. It is
//! dropped when those writes exceed a limit in bytes, when its time is up, or when no watcher has
//! anything to read. The oldest view always goes first, so a slow watcher cannot cost a faster one its
//! history.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::recent::RecentEvents;
use super::source::{EventLog, EventSource};
use crate::limits::LogLimit;
use crate::state::mvcc::ReadError;

/// How long a view is kept without a read, which is as long as any other stalled call may keep one.
/// A watcher that is behind reads the view only when its client has emptied half of the queue.
const MAX_IDLE: Duration = Duration::from_secs(60);

/// Enough to send the largest possible response at 4 MB/s.
const MAX_AGE: Duration = Duration::from_secs(600);

/// Each view keeps a RocksDB snapshot and a version of the count index. With only a few, a burst of
/// compactions would cancel a watcher whose events etcd would have queued.
pub(super) const MAX_VIEWS: usize = 64;

pub(super) struct PastEvents {
    source: Arc<dyn EventSource>,
    /// The last compaction that [`PastEvents::compacted`] was told of.
    compacted_revision: AtomicI64,
    /// The views that the last compactions have left, oldest first.
    retained: Mutex<VecDeque<RetainedLog>>,
    /// The number of [`PastReader`]s.
    readers: AtomicUsize,
    release_log: LogLimit<60>,
    pub(super) recent: RecentEvents,
}

struct RetainedLog {
    log: Arc<dyn EventLog>,
    /// The revision of the compaction that has left it.
    until: i64,
    /// [`EventSource::written_bytes`] at that compaction.
    written_bytes: u64,
    began: Instant,
    last_read: Instant,
}

/// Held by each response that still has to read events.
pub(super) struct PastReader(pub(super) Arc<PastEvents>);

impl PastEvents {
    pub(super) fn new(source: Arc<dyn EventSource>) -> PastEvents {
        PastEvents {
            compacted_revision: source.compacted_revision().into(),
            source,
            retained: Mutex::default(),
            readers: AtomicUsize::new(0),
            release_log: LogLimit::new(),
            recent: RecentEvents::default(),
        }
    }

    /// The oldest log that reaches `revision`. If that revision is gone, the log begins at the first
    /// later one that is still kept.
    pub(super) fn log_with(&self, revision: i64) -> Result<Arc<dyn EventLog>, ReadError> {
        // Open it first. If it lacks the revision, the compaction has already left its view.
        let current = self.source.open_log()?;
        if revision > current.compacted_revision() {
            return Ok(current);
        }

        let mut retained = self.retained.lock();
        let first = retained.partition_point(|view| view.until < revision);
        // The reader needs the later views next.
        let now = Instant::now();
        for view in retained.range_mut(first..) {
            view.last_read = now;
        }
        Ok(retained
            .get(first)
            .map_or(current, |view| Arc::clone(&view.log)))
    }

    pub(super) fn last_compaction(&self) -> i64 {
        self.compacted_revision.load(Ordering::Relaxed)
    }

    /// Returns whether the store's compacted revision is news.
    pub(super) fn compacted(&self, revision: i64) -> bool {
        self.compacted_revision.swap(revision, Ordering::Relaxed) != revision
    }

    /// Keeps the history up to `revision`. The store must not have begun to remove it.
    pub(super) fn retain(&self, revision: i64) -> Result<(), ReadError> {
        let now = Instant::now();
        let view = RetainedLog {
            log: self.source.open_log()?,
            until: revision,
            written_bytes: self.source.written_bytes(),
            began: now,
            last_read: now,
        };

        let mut retained = self.retained.lock();
        if retained.len() == MAX_VIEWS {
            retained.pop_front();
        }
        retained.push_back(view);
        Ok(())
    }

    pub(super) fn has_readers(&self) -> bool {
        self.readers.load(Ordering::Acquire) > 0
    }

    pub(super) fn has_retained(&self) -> bool {
        !self.retained.lock().is_empty()
    }

    /// See [`Hub::limit_compacted_history`](super::Hub::limit_compacted_history).
    pub(super) fn release_beyond(&self, max_bytes: u64, compacted_revision: i64) {
        let released = self.release_while(|view| {
            let grown_bytes = self.source.written_bytes() - view.written_bytes;
            view.until <= compacted_revision && grown_bytes >= max_bytes
        });
        if let Some(revision) = released
            && self.release_log.is_due()
        {
            tracing::info!(
                revision,
                max_bytes,
                "dropped compacted history to make room; watchers that are further behind are cancelled"
            );
        }
    }

    pub(super) fn release_expired(&self, now: Instant) {
        self.release_while(|view| now >= view.last_read + MAX_IDLE || now >= view.began + MAX_AGE);
    }

    pub(super) fn release_all(&self) {
        self.retained.lock().clear();
    }

    /// Returns the revision up to which history was dropped, if any.
    fn release_while(&self, is_due: impl Fn(&RetainedLog) -> bool) -> Option<i64> {
        let mut retained = self.retained.lock();
        let due = retained.iter().take_while(|view| is_due(view)).count();
        retained.drain(..due).next_back().map(|view| view.until)
    }
}

impl PastReader {
    pub(super) fn new(past: &Arc<PastEvents>) -> PastReader {
        past.readers.fetch_add(1, Ordering::AcqRel);
        PastReader(Arc::clone(past))
    }
}

impl Drop for PastReader {
    fn drop(&mut self) {
        self.0.readers.fetch_sub(1, Ordering::AcqRel);
    }
}
