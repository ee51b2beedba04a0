//! The events that watchers read from the store, and what a compaction does to them.
//!
//! A watcher may still have to read a revision when it is compacted: a very large deletion, a large
//! previous value, or a burst of writes. So **a compaction leaves the watchers that are reading a
//! view of the history that it removes.** A view delays the freeing of disk space. It is therefore
//! dropped as soon as no watcher has anything to read, when the watchers have been idle for too
//! long, and after [`MAX_AGE`] at the latest.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::recent::RecentEvents;
use crate::state::mvcc::{
    EventHead, EventRun, EventsPage, EventsRequest, ReadError, RevisionLimit, View, read_events,
};

/// How long a view is kept without a read while a queued response needs the store. etcd has such a
/// response in memory, so this is as long as any other stalled call may keep a view.
const MAX_IDLE_WHILE_QUEUED: Duration = Duration::from_secs(60);

/// The same while watchers are only behind. etcd cancels those at once.
const MAX_IDLE: Duration = Duration::from_secs(5);

/// Enough to send the largest possible response at 4 MB/s.
const MAX_AGE: Duration = Duration::from_secs(600);

/// With this many views, a further one replaces the least recently used.
const MAX_VIEWS: usize = 64;

/// A revision with more events is not held in memory, but read while it is sent.
const LARGE_REVISION: RevisionLimit = RevisionLimit {
    events: if cfg!(test) { 4 } else { 4096 },
    bytes: 4 << 20,
};

/// The events of the revisions from `compacted_revision` to `revision`.
pub(super) trait EventLog: Send + Sync {
    /// The events of this revision have no previous values (WAT-19).
    fn compacted_revision(&self) -> i64;

    fn revision(&self) -> i64;

    /// The page ends before a revision that is too large for memory, so it may be empty.
    fn page(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError>;

    /// Visits the events of a run, and reads no large value.
    fn scan(
        &self,
        run: &EventRun,
        with_prev: bool,
        visit: &mut dyn FnMut(EventHead<'_>),
    ) -> Result<(), ReadError>;

    /// Reads encoded events until the runs end, or the events have reached `max_bytes`.
    fn read(
        &self,
        runs: &[EventRun],
        with_prev: bool,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, ReadError>;
}

/// Opens the current log.
pub(super) type OpenLog = Box<dyn Fn() -> Result<Arc<dyn EventLog>, ReadError> + Send + Sync>;

pub(super) struct PastEvents {
    open_current: OpenLog,
    /// The last compaction that [`PastEvents::compacted`] was told of.
    compacted_revision: AtomicI64,
    /// The views that compactions have left, oldest first.
    retained: Mutex<Vec<RetainedLog>>,
    /// The number of [`PastReader`]s.
    readers: AtomicUsize,
    pub(super) recent: RecentEvents,
}

struct RetainedLog {
    log: Arc<dyn EventLog>,
    /// The revision of the compaction that has left it.
    until: i64,
    began: Instant,
    last_read: Instant,
}

/// Held by each response that still has to read events.
pub(super) struct PastReader(pub(super) Arc<PastEvents>);

impl PastEvents {
    pub(super) fn new(open_current: OpenLog, compacted_revision: i64) -> PastEvents {
        PastEvents {
            open_current,
            compacted_revision: compacted_revision.into(),
            retained: Mutex::default(),
            readers: AtomicUsize::new(0),
            recent: RecentEvents::default(),
        }
    }

    /// The log that has most of `revision`. It may have nothing of it.
    pub(super) fn log_with(&self, revision: i64) -> Result<Arc<dyn EventLog>, ReadError> {
        // Open it first. If it lacks the revision, the compaction has already left its view.
        let current = (self.open_current)()?;
        if revision > current.compacted_revision() {
            return Ok(current);
        }
        Ok(self.use_retained(revision).unwrap_or(current))
    }

    /// Like [`EventLog::scan`]. The scan counts as reading for as long as it takes.
    pub(super) fn scan(
        &self,
        log: &dyn EventLog,
        run: &EventRun,
        with_prev: bool,
        visit: &mut dyn FnMut(EventHead<'_>),
    ) -> Result<(), ReadError> {
        /// They take some tens of milliseconds.
        const EVENTS_PER_USE: u32 = 1 << 16;
        log.scan(run, with_prev, &mut |event| {
            if event.sub.is_multiple_of(EVENTS_PER_USE) {
                self.use_retained(run.revision);
            }
            visit(event);
        })
    }

    /// The oldest retained view that has `revision`, which then no longer counts as idle.
    pub(super) fn use_retained(&self, revision: i64) -> Option<Arc<dyn EventLog>> {
        for retained in self.retained.lock().iter_mut() {
            if (retained.log.compacted_revision()..=retained.until).contains(&revision) {
                retained.last_read = Instant::now();
                return Some(Arc::clone(&retained.log));
            }
        }
        None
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
        let log = (self.open_current)()?;
        let now = Instant::now();
        let mut retained = self.retained.lock();
        if retained.len() == MAX_VIEWS {
            let least_used = (0..MAX_VIEWS).min_by_key(|&index| retained[index].last_read);
            retained.remove(least_used.expect("there are views"));
        }
        retained.push(RetainedLog {
            log,
            until: revision,
            began: now,
            last_read: now,
        });
        Ok(())
    }

    pub(super) fn has_readers(&self) -> bool {
        self.readers.load(Ordering::Acquire) > 0
    }

    pub(super) fn has_retained(&self) -> bool {
        !self.retained.lock().is_empty()
    }

    /// Drops the views whose time is up. A read of one view keeps the later ones too, because its
    /// watcher needs them next.
    pub(super) fn release_expired(&self, now: Instant) {
        let max_idle = match self.has_readers() {
            true => MAX_IDLE_WHILE_QUEUED,
            false => MAX_IDLE,
        };
        let mut is_in_use = false;
        self.retained.lock().retain(|retained| {
            is_in_use |= now.duration_since(retained.last_read) < max_idle;
            is_in_use && now.duration_since(retained.began) < MAX_AGE
        });
    }

    pub(super) fn release_all(&self) {
        self.retained.lock().clear();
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

impl EventLog for View {
    fn compacted_revision(&self) -> i64 {
        self.event_rows().compacted_revision
    }

    fn revision(&self) -> i64 {
        self.event_rows().revision
    }

    fn page(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError> {
        read_events(self.event_rows(), request, LARGE_REVISION)
    }

    fn scan(
        &self,
        run: &EventRun,
        with_prev: bool,
        visit: &mut dyn FnMut(EventHead<'_>),
    ) -> Result<(), ReadError> {
        self.event_rows().scan(run, with_prev, visit)
    }

    fn read(
        &self,
        runs: &[EventRun],
        with_prev: bool,
        max_bytes: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        self.event_rows().read(runs, with_prev, max_bytes)
    }
}
