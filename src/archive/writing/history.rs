//! What a member can archive: its raft log, its store, and the moments at which it applied entries.
//!
//! Followers keep this history too, because the next leader must archive what the last one has not.
//! All functions here may wait for the disk.

use std::cmp::max_by_key;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::archive::ArchiveError;
use crate::archive::format::{ArchivedEntry, ClockStep, Moment, Time};
use crate::formats::wal::{SEGMENT_BYTES, Wal};
use crate::state::log_id::LogId;
use crate::state::machine::Contents;
use crate::state::mvcc::{Changes, Store, applied_in};
use crate::state::storage::free_bytes;

/// The raft log keeps this much for the archive. That is 45 s of a cluster of 5,000 nodes.
const MAX_KEPT_BYTES: u64 = 512 << 20;

/// The log keeps at most this fraction of the free space, so that the archive never fills a disk.
const FREE_BYTES_PER_KEPT_BYTE: u64 = 8;

/// The moments of 14 hours, in 3.2 MB. Older entries get the time of the oldest moment.
const MAX_MOMENTS: usize = 100_000;

/// An observation waits this long for a sync of the log. The next one follows soon.
const MAX_LOG_WAIT: Duration = Duration::from_millis(400);

/// A proposal is looked for among this many entries. Only elections add other entries.
const MAX_EMPTY_ENTRIES: u64 = 1000;

/// How many of its files the raft log in `dir` keeps after the store no longer needs them.
pub(crate) fn kept_log_segments(dir: &Path) -> usize {
    // A directory that cannot be measured does not exist yet, or is measured at the next tick.
    let kept_bytes = free_bytes(dir) / FREE_BYTES_PER_KEPT_BYTE;
    (kept_bytes.min(MAX_KEPT_BYTES) / SEGMENT_BYTES) as usize
}

pub(crate) struct LocalHistory {
    log: Arc<Wal>,
    wal_dir: PathBuf,
    store: Store,
    /// The moments are sorted by index.
    moments: Mutex<VecDeque<RecordedMoment>>,
    /// The last observation. The log has its entry, or has trimmed it.
    pub(super) observed: watch::Sender<Moment>,
}

struct RecordedMoment {
    moment: Moment,
    /// The latest time that the clock reached before the next moment.
    latest_time: Time,
}

/// A view of the store, with its last applied entry and its moment.
struct CapturedState {
    state: Changes,
    applied: LogId,
    moment: Moment,
}

impl LocalHistory {
    pub(crate) fn new(log: Arc<Wal>, wal_dir: PathBuf, store: Store) -> LocalHistory {
        LocalHistory {
            log,
            wal_dir,
            store,
            moments: Mutex::default(),
            observed: watch::Sender::default(),
        }
    }

    /// The store's state now.
    pub(super) fn state(&self) -> Result<(Changes, Moment), ArchiveError> {
        let captured = self.capture()?;
        Ok((captured.state, captured.moment))
    }

    /// Records the current moment. Returns false if the log has no moment of the current term yet.
    pub(super) fn observe(&self) -> Result<bool, ArchiveError> {
        self.log.keep_segments(kept_log_segments(&self.wal_dir));
        let CapturedState {
            state,
            applied,
            moment,
        } = self.capture()?;
        drop(state);

        // A member can apply an entry that other members have made durable. Its own log may still
        // have another entry at that index.
        let began = Instant::now();
        while !self.log.contains(applied) && applied.index >= self.oldest_index() {
            if began.elapsed() > MAX_LOG_WAIT {
                return Ok(self.observe_earlier(applied.term));
            }
            thread::sleep(MAX_LOG_WAIT / 100);
        }

        self.publish(moment);
        Ok(true)
    }

    /// Publishes the newest moment that the log has in `term`, if there is one. A slow log may never
    /// catch up with the store.
    fn observe_earlier(&self, term: u64) -> bool {
        let mut moments = self.moments(self.observed.borrow().index, u64::MAX);
        moments.retain(|moment| self.log.term(moment.index) == Some(term));
        let Some(newest) = moments.pop() else {
            return false;
        };
        self.publish(newest);
        true
    }

    fn publish(&self, moment: Moment) {
        self.observed.send_modify(|observed| {
            *observed = max_by_key(*observed, moment, |moment| moment.index);
        });
    }

    /// Takes a view of the store, and records its moment. A clock that has gone back does not make a
    /// known state look older than it is.
    fn capture(&self) -> Result<CapturedState, ArchiveError> {
        let mut moments = self.moments.lock();
        let oldest = self.log.base().index;
        let state = self.store.changes()?;
        let applied = applied_in(state.snapshot())?;
        let mut moment = Moment {
            index: applied.index,
            revision: state.revision(),
            time_ms: Time::now().0,
        };

        while moments.len() >= MAX_MOMENTS
            || moments
                .front()
                .is_some_and(|recorded| recorded.moment.index < oldest)
        {
            moments.pop_front();
        }
        match moments.back_mut() {
            Some(last) if last.moment.index >= moment.index => {
                last.latest_time = moment.time().max(last.latest_time);
                moment.time_ms = moment.time_ms.max(last.moment.time_ms);
            }
            _ => moments.push_back(RecordedMoment {
                moment,
                latest_time: moment.time(),
            }),
        }
        Ok(CapturedState {
            state,
            applied,
            moment,
        })
    }

    /// Whether the clock went back between two neighbouring moments. The first may be another member's.
    pub(super) fn step_between(&self, from: Moment, to: Moment) -> Option<ClockStep> {
        let moments = self.moments.lock();
        let end = moments.partition_point(|recorded| recorded.moment.index < to.index);
        let previous = moments.range(..end).last();
        let latest_ms = previous.map_or(0, |recorded| recorded.latest_time.0);
        let time_ms = latest_ms.max(from.time_ms);
        ClockStep::between(Moment { time_ms, ..from }, to.time())
    }

    /// Whether the store's data was found wrong. The log's entries are right even then.
    pub(super) fn is_store_wrong(&self) -> bool {
        self.store.engine().wrong_data().is_some()
    }

    /// The free space on the store's disk.
    pub(super) fn free_bytes(&self) -> u64 {
        self.store.engine().free_bytes()
    }

    /// The size of the store's files without their garbage.
    pub(super) fn store_bytes(&self) -> u64 {
        self.store
            .engine()
            .live_bytes(self.store.compacted_revision().max(0))
    }

    /// The first entry that the log still has.
    pub(super) fn oldest_index(&self) -> u64 {
        self.log.base().index + 1
    }

    /// Reads from `first` to `last`, but stops early at `max_bytes`. `None` if `first` is trimmed.
    pub(super) fn entries(
        &self,
        first: u64,
        last: u64,
        max_bytes: u64,
    ) -> Result<Option<Vec<ArchivedEntry>>, ArchiveError> {
        let entries = self.log.read(first, last + 1, max_bytes);
        // If the entries were trimmed during the read, their file may have been reused.
        if first < self.oldest_index() {
            return Ok(None);
        }
        Ok(Some(entries?.into_iter().map(ArchivedEntry::of).collect()))
    }

    pub(super) fn moments(&self, first: u64, last: u64) -> Vec<Moment> {
        let moments = self.moments.lock();
        let start = moments.partition_point(|recorded| recorded.moment.index < first);
        moments
            .range(start..)
            .map(|recorded| recorded.moment)
            .take_while(|moment| moment.index <= last)
            .collect()
    }

    /// Like [`LocalHistory::entries`], but goes back to the last proposal if the entries have none.
    /// Without one, nobody could tell to which history a run's last segment belongs. Also returns
    /// the first index.
    pub(super) fn anchored_entries(
        &self,
        first: u64,
        last: u64,
        max_bytes: u64,
    ) -> Result<Option<(u64, Vec<ArchivedEntry>)>, ArchiveError> {
        let Some(entries) = self.entries(first, last, max_bytes)? else {
            return Ok(None);
        };
        if !entries.iter().any(ArchivedEntry::is_proposal)
            && let Some(anchor) = self.last_proposal(first - 1)?
            && let Some(earlier) = self.entries(anchor, first - 1, u64::MAX)?
        {
            return Ok(Some((anchor, [earlier, entries].concat())));
        }
        Ok(Some((first, entries)))
    }

    /// The last observed proposal, or else the last observed entry. A run begins with it, so that the
    /// next leader can recognise the run even if nothing else is written.
    pub(super) fn newest_anchor(&self) -> Result<u64, ArchiveError> {
        let applied = self.observed.borrow().index;
        let proposal = self.last_proposal(applied)?;
        Ok(proposal.unwrap_or(applied.max(self.oldest_index())))
    }

    fn last_proposal(&self, last: u64) -> Result<Option<u64>, ArchiveError> {
        for index in (last.saturating_sub(MAX_EMPTY_ENTRIES)..=last).rev() {
            match self.entries(index, index, 0)? {
                Some(entries) if entries[0].is_proposal() => return Ok(Some(index)),
                Some(_) => {}
                None => break,
            }
        }
        Ok(None)
    }

    pub(super) fn forced_term(&self) -> Result<u64, ArchiveError> {
        Ok(Contents::forced_term_in(&self.store.changes()?)?)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::formats::wal::{Entry, HardState, Metadata, WalSettings};
    use crate::state::storage::{Engine, Settings};

    /// An empty store, and a log with five entries of term 1. Entries 2 and 5 are proposals.
    fn history_in(dir: &tempfile::TempDir) -> LocalHistory {
        history_of(dir, &["", "put", "", "", "put"])
    }

    /// An empty store, and a log of term 1 whose entries have this data.
    pub(in crate::archive::writing) fn history_of(
        dir: &tempfile::TempDir,
        data: &[&'static str],
    ) -> LocalHistory {
        let engine = Engine::open(&dir.path().join("state"), &Settings::default()).unwrap();
        let (store, _writer) = Store::open(engine.into()).unwrap();
        let entries = (1..).zip(data).map(|(index, &data)| Entry {
            index,
            term: 1,
            data: data.into(),
            ..Entry::default()
        });
        let wal_dir = dir.path().join("wal");
        let settings = WalSettings::on_disk(&wal_dir);
        let entries: Vec<_> = entries.collect();
        let owner = Metadata {
            member_id: 1,
            cluster_id: 7,
            is_stele: true,
        };
        let log = Wal::create(
            &settings,
            owner,
            LogId::default(),
            &HardState::default(),
            &entries,
        )
        .unwrap();
        LocalHistory::new(log.into(), wal_dir, store)
    }

    #[test]
    fn a_log_that_stays_behind_the_store_is_archived_as_far_as_it_goes() {
        let dir = tempfile::tempdir().unwrap();
        let history = history_in(&dir);
        for index in [2, 4, 6] {
            let moment = Moment {
                index,
                ..Moment::default()
            };
            let latest_time = moment.time();
            history.moments.lock().push_back(RecordedMoment {
                moment,
                latest_time,
            });
        }

        assert!(!history.observe_earlier(2));
        assert!(history.observe_earlier(1));
        assert_eq!(history.observed.borrow().index, 4);
    }

    /// A deposed leader can still archive the empty entry of its successor.
    #[test]
    fn a_segment_of_empty_entries_begins_with_the_last_proposal() {
        let dir = tempfile::tempdir().unwrap();
        let history = history_in(&dir);
        for (range, expected) in [((4, 4), (2, 3)), ((3, 5), (3, 3)), ((1, 1), (1, 1))] {
            let found = history.anchored_entries(range.0, range.1, 1000).unwrap();
            let (first, entries) = found.unwrap();
            assert_eq!((first, entries.len()), expected, "{range:?}");
        }
    }
}
