//! An open raft log: writing, reading, trimming and purging.
//!
//! One thread may write while others read, trim and purge. Only the writer waits for a sync.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use raft::eraftpb::{Entry, HardState};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::disk::Directory;
use super::error::WalError;
use super::index::{Index, Location};
use super::record::{Envelope, Metadata, Record};
use super::recovery::{LogHistory, Losses, recover};
use super::scan::{self, CRC_MISMATCH, Loss};
use super::segment::{self, Segment, SegmentId};
use super::spares::{self, Spares};
use super::writer::{SegmentWriter, WalSettings};
use crate::proto::peer::RaftSnapshotMetadata;
use crate::state::log_id::LogId;
use crate::state::storage::{DiskFailure, FailureKind};

/// The index of this many entries takes 20 MB of memory.
pub(crate) const MAX_KEPT_ENTRIES: u64 = 400_000;

/// Calls [`Wal::create`] on a real disk, and closes the new log.
pub(crate) fn create(
    dir: &Path,
    metadata: Metadata,
    base: LogId,
    hard_state: &HardState,
    entries: &[Entry],
) -> Result<(), WalError> {
    let settings = WalSettings::on_disk(dir);
    Wal::create(&settings, metadata, base, hard_state, entries).map(drop)
}

/// Like [`create`], but the log begins with the record of a snapshot as etcd writes it.
pub(crate) fn create_for_etcd(
    dir: &Path,
    metadata: Metadata,
    snapshot: &RaftSnapshotMetadata,
    hard_state: &HardState,
    entries: &[Entry],
) -> Result<(), WalError> {
    let settings = WalSettings::on_disk(dir);
    let mut writer = SegmentWriter::begin(settings, metadata, SegmentId::default(), 0, None)?;
    let base = LogId {
        index: snapshot.index,
        term: snapshot.term,
    };
    writer.encoder().snapshot(base, snapshot.conf_state.clone());
    writer.write(entries, hard_state)
}

/// A raft log that this process has locked.
pub struct Wal {
    dir: Arc<dyn Directory>,
    /// Set to `None` after a failure, which blocks all further writes. Retrying would be unsafe: a
    /// failed sync may have lost data even if a later sync succeeds.
    writer: Mutex<Option<SegmentWriter>>,
    /// Never locked during I/O.
    durable: Mutex<Durable>,
    spares: Spares,
    findings: Notify,
}

/// The log as of the last completed write.
///
/// Invariants, checked before each write, some only with debug assertions:
///
/// - The term and the commit index never fall, and a vote does not change within its term.
/// - The entries have no gap, and reach at least to the commit index.
/// - A committed entry is never replaced, except by a snapshot that includes it.
struct Durable {
    index: Index,
    hard_state: HardState,
    /// The ids of the segments, oldest first.
    ids: Vec<SegmentId>,
    /// The last segment. Readers share the writer's file descriptor, because closing a second
    /// descriptor would release the file lock.
    last: Arc<Segment>,
    /// Where the last write ends in `last`.
    end: u64,
    /// What is wrong, and the sequence number of the last segment that may be affected.
    damage: Option<(DiskFailure, u64)>,
    /// The highest index that was passed to [`Wal::trim`].
    trimmable: u64,
    /// See [`Wal::keep_segments`].
    kept_segments: usize,
}

impl Wal {
    /// Atomically creates a log in a directory that does not contain one yet. `base` is the entry
    /// before the first one.
    pub fn create(
        settings: &WalSettings,
        metadata: Metadata,
        base: LogId,
        hard_state: &HardState,
        entries: &[Entry],
    ) -> Result<Wal, WalError> {
        let id = SegmentId::default();
        let mut writer = SegmentWriter::begin(settings.clone(), metadata, id, 0, None)?;
        writer.encoder().snapshot(base, None);
        writer.write(entries, hard_state)?;
        let mut index = Index::after(base);
        index_written(&mut index, entries, &writer);
        Ok(Wal::new(
            settings,
            vec![id],
            writer,
            index,
            hard_state.clone(),
        ))
    }

    /// Opens the log of a member; `None` if the directory has none.
    ///
    /// The log must begin at or before the index `applied`. Up to `history_entries` entries before
    /// that index stay readable for lagging peers, if they are still on disk.
    /// `losses` says whether a log that has lost writes is refused.
    pub fn open(
        settings: &WalSettings,
        member_id: u64,
        applied: u64,
        history: impl Into<LogHistory>,
        losses: Losses,
    ) -> Result<Option<Wal>, WalError> {
        let ids = segment::list(&*settings.dir)?;
        if ids.is_empty() {
            return Ok(None);
        }
        let history: LogHistory = history.into();
        let read = |history| recover(settings, &ids, member_id, applied, history, losses);
        let (writer, index, hard_state) = match read(history) {
            // Damage to segments that only the archive wants must not cost the member its log.
            Err(error) if history.segments > 0 => {
                let recovered = read(history.entries.into())?;
                tracing::warn!(%error, "cannot read the old part of the raft log");
                recovered
            }
            outcome => outcome?,
        };
        spares::remove_stale(&*settings.dir)?;
        Ok(Some(Wal::new(settings, ids, writer, index, hard_state)))
    }

    fn new(
        settings: &WalSettings,
        ids: Vec<SegmentId>,
        writer: SegmentWriter,
        index: Index,
        hard_state: HardState,
    ) -> Wal {
        let durable = Durable {
            index,
            hard_state,
            ids,
            last: writer.segment.clone(),
            end: writer.offset,
            damage: None,
            trimmable: 0,
            kept_segments: 0,
        };
        Wal {
            dir: settings.dir.clone(),
            writer: Mutex::new(Some(writer)),
            durable: Mutex::new(durable),
            spares: Spares::default(),
            findings: Notify::new(),
        }
    }

    pub fn hard_state(&self) -> HardState {
        self.durable.lock().hard_state.clone()
    }

    /// The entry before the first one.
    pub fn base(&self) -> LogId {
        self.durable.lock().index.base()
    }

    pub fn last_index(&self) -> u64 {
        self.durable.lock().index.last_index()
    }

    /// The term of an entry or of the base.
    pub fn term(&self, index: u64) -> Option<u64> {
        self.durable.lock().index.term(index)
    }

    /// Whether `id` is an entry of this log, or its base.
    pub(crate) fn contains(&self, id: LogId) -> bool {
        self.term(id.index) == Some(id.term)
    }

    /// The hard state with which a member continues if its store has applied the entry `applied`.
    /// The store may be ahead of the log, as after a crash while a snapshot was installed.
    ///
    /// `None` if the log has committed another entry at that index: the log and the store then do
    /// not belong together.
    pub(crate) fn hard_state_after(&self, applied: LogId) -> Option<HardState> {
        let mut hard_state = self.hard_state();
        if applied.index <= hard_state.commit && !self.contains(applied) {
            return None;
        }
        hard_state.commit = hard_state.commit.max(applied.index);
        if hard_state.term < applied.term {
            (hard_state.term, hard_state.vote) = (applied.term, 0);
        }
        Some(hard_state)
    }

    /// Persists entries and a hard state, atomically. With a `snapshot`, the log first drops all
    /// entries and takes the snapshot's last entry as its base.
    ///
    /// # Panics
    /// If the write lowers the term, or begins after a gap or at a committed entry. Nothing is
    /// written then.
    pub fn persist(
        &self,
        snapshot: Option<LogId>,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<(), WalError> {
        let mut slot = self.writer.lock();
        let mut writer = slot.take().ok_or(WalError::FailedBefore)?;
        let hard_state = hard_state.unwrap_or_else(|| self.hard_state());
        let is_damaged = {
            let durable = self.durable.lock();
            durable.check_write(snapshot, entries, &hard_state);
            durable.damage_of(durable.last.id).is_some()
        };
        if snapshot.is_some() || writer.is_full() || is_damaged {
            let first_index = snapshot.map_or_else(|| self.last_index() + 1, |id| id.index);
            let mut next = writer.begin_next(first_index, self.spares.take())?;
            match snapshot {
                Some(snapshot) => next.encoder().snapshot(snapshot, None),
                None => next.encoder().state(&self.hard_state()),
            }
            next.write(entries, &hard_state)?;
            std::mem::replace(&mut writer, next).seal()?;
        } else {
            writer.write(entries, &hard_state)?;
        }

        let mut durable = self.durable.lock();
        if durable.last.id != writer.segment.id {
            debug_assert_eq!(writer.segment.id.sequence, durable.last.id.sequence + 1);
            durable.ids.push(writer.segment.id);
            durable.last = writer.segment.clone();
        }
        if let Some(snapshot) = snapshot {
            durable.index = Index::after(snapshot);
        }
        index_written(&mut durable.index, entries, &writer);
        (durable.hard_state, durable.end) = (hard_state, writer.offset);
        *slot = Some(writer);
        Ok(())
    }

    /// Reads and verifies the entries `[low, high)`. Stops before exceeding `max_bytes`, but always
    /// returns at least one entry. If they are trimmed during the call, it may fail, or return
    /// other entries.
    pub fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, WalError> {
        let locations = self.locate(low, high, max_bytes)?;
        let entries = retry_io_error(|| self.read_at(&locations, low));
        entries.inspect_err(|error| self.note_damage(locations[0].sequence, error))
    }

    fn read_at(&self, locations: &[Location], low: u64) -> Result<Vec<Entry>, WalError> {
        let mut entries = Vec::with_capacity(locations.len());
        for run in locations.chunk_by(|a, b| a.sequence == b.sequence) {
            let segment = self.segment(run[0].sequence, low)?;
            let start = run[0].offset;
            let bytes = segment.read(start, run[run.len() - 1].end())?;
            for location in run {
                let record = Envelope::parse(&bytes, (location.offset - start) as usize)
                    .filter(|(envelope, _)| envelope.follows(location.previous_crc))
                    .and_then(|(envelope, _)| envelope.into_record());
                match record {
                    Some(Record::Entry(entry)) => entries.push(entry),
                    _ => return Err(segment.damaged(location.offset, CRC_MISMATCH)),
                }
            }
        }
        Ok(entries)
    }

    /// What a read or [`Wal::verify`] has found. The next write then starts a new segment, and the
    /// log is sound again once all earlier ones are purged.
    pub(crate) fn damage(&self) -> Option<DiskFailure> {
        let durable = self.durable.lock();
        durable.damage_of(durable.ids[0]).cloned()
    }

    /// Resolves if [damage](Wal::damage) is found after this call.
    pub(crate) fn next_finding(&self) -> Notified<'_> {
        self.findings.notified()
    }

    /// Reads all segments, and notes any [damage](Wal::damage). Returns only other errors.
    /// If all are sound, an earlier I/O error no longer counts as damage.
    pub(crate) fn verify(&self) -> Result<(), WalError> {
        let durable = self.durable.lock();
        let ids = durable.ids[segment::after_last_gap(&durable.ids)..].to_vec();
        let (last, end) = (durable.last.clone(), durable.end);
        drop(durable);
        let verify_last = |crc| {
            // Once the next segment has its name, this one is cut to its records.
            let is_cut = last.size()? <= end;
            let listed = segment::list(&*self.dir)?;
            if !listed.contains(&last.id) || is_cut && listed.last() == Some(&last.id) {
                return Err(last.damaged(end, Loss::End.problem()));
            }
            scan::verify(&last, crc, Some(end))
        };
        let mut crc = None;
        let mut is_sound = true;
        for id in ids {
            let verified = retry_io_error(|| match id == last.id {
                true => verify_last(crc),
                false => Segment::open(&*self.dir, id).and_then(|it| scan::verify(&it, crc, None)),
            });
            crc = match verified {
                // A segment that is purged meanwhile may end in zeros too early.
                Ok(crc) => crc.filter(|_| self.durable.lock().ids[0] <= id),
                Err(error) if error.kind().is_damage() => {
                    self.note_damage(id.sequence, &error);
                    is_sound = false;
                    None
                }
                Err(error) => return Err(error),
            };
        }
        if is_sound {
            let mut durable = self.durable.lock();
            durable
                .damage
                .take_if(|(failure, _)| failure.kind == FailureKind::Unreadable);
        }
        Ok(())
    }

    /// Notes the error of a read from a segment, unless that was purged meanwhile.
    fn note_damage(&self, sequence: u64, error: &WalError) {
        let mut durable = self.durable.lock();
        let first = durable.ids[0];
        if error.kind().is_damage()
            && first.sequence <= sequence
            && durable.damage_of(first).is_none()
        {
            durable.damage = Some((error.failure(), durable.last.id.sequence));
            self.findings.notify_waiters();
        }
    }

    /// The error for a log that ends before its store does.
    pub(crate) fn behind_the_store(&self) -> WalError {
        let problem = "the raft log lacks entries that the store has applied";
        let durable = self.durable.lock();
        durable.last.damaged(durable.end, problem)
    }

    /// Makes entry `index` the base, if the log contains it. The store must be durable up
    /// to that entry. Nothing changes on disk until [`Wal::purge`].
    pub fn trim(&self, index: u64) {
        let mut durable = self.durable.lock();
        durable.trimmable = durable.trimmable.max(index);
        durable.trim(index);
    }

    /// Exempts the entries in the newest `count` segments from trimming, up to
    /// [`MAX_KEPT_ENTRIES`]. With a lower count, the trims that were held back take effect.
    pub(crate) fn keep_segments(&self, count: usize) {
        let mut durable = self.durable.lock();
        if std::mem::replace(&mut durable.kept_segments, count) > count {
            let index = durable.trimmable;
            durable.trim(index);
        }
    }

    /// Deletes the segments that contain only entries before the base, and all spare files.
    pub fn purge(&self) -> Result<(), WalError> {
        self.purge_with(0, |id| self.dir.remove(&id.name()))?;
        self.spares.remove_all(&*self.dir)
    }

    /// Like [`Wal::purge`], but leaves the newest `kept` of those segments, and keeps some files of
    /// the others for new segments, as long as the disk has room for them.
    pub(crate) fn recycle_all_but(&self, kept: usize) -> Result<(), WalError> {
        self.spares.remove_unless_reusable(&*self.dir)?;
        if self.damage().is_some() {
            return self.purge();
        }
        self.purge_with(kept, |id| self.spares.add(&*self.dir, id))
    }

    /// Suspends or resumes the reuse of spare files. A copy of the directory fails if a file that it
    /// has listed is renamed.
    pub(crate) fn hold_spares(&self, is_held: bool) {
        self.spares.is_held.store(is_held, Relaxed);
    }

    fn purge_with(
        &self,
        kept: usize,
        purge: impl Fn(SegmentId) -> io::Result<()>,
    ) -> Result<(), WalError> {
        let mut durable = self.durable.lock();
        let unneeded = segment::first_needed(&durable.ids, durable.index.base().index).unwrap_or(0);
        let purged: Vec<_> = durable.ids.drain(..unneeded.saturating_sub(kept)).collect();
        drop(durable);
        for id in purged {
            match purge(id) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                purged => purged.map_err(WalError::io("purge", id.path(&*self.dir)))?,
            }
        }
        Ok(())
    }

    fn locate(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Location>, WalError> {
        let durable = self.durable.lock();
        let (mut locations, mut bytes) = (Vec::new(), 0);
        for index in low..high {
            let Some(location) = durable.index.location(index) else {
                let dir = self.dir.path().to_owned();
                return Err(WalError::MissingEntry { dir, index });
            };
            bytes += u64::from(location.frame_bytes);
            if bytes > max_bytes && index > low {
                break;
            }
            locations.push(location);
        }
        Ok(locations)
    }

    /// Returns a segment. Older ones are reopened for each read, to keep few descriptors open.
    fn segment(&self, sequence: u64, index: u64) -> Result<Arc<Segment>, WalError> {
        let durable = self.durable.lock();
        if durable.last.id.sequence == sequence {
            return Ok(durable.last.clone());
        }
        let id = durable.ids.iter().rfind(|id| id.sequence == sequence);
        let Some(&id) = id else {
            let dir = self.dir.path().to_owned();
            return Err(WalError::MissingEntry { dir, index });
        };
        drop(durable);
        Segment::open(&*self.dir, id).map(Arc::new)
    }
}

impl Durable {
    fn damage_of(&self, id: SegmentId) -> Option<&DiskFailure> {
        let (finding, last) = self.damage.as_ref()?;
        (id.sequence <= *last).then_some(finding)
    }

    fn trim(&mut self, mut index: u64) {
        if self.kept_segments > 0 && self.damage_of(self.ids[0]).is_none() {
            let oldest = self.ids[self.ids.len().saturating_sub(self.kept_segments)];
            let by_count = self.index.last_index().saturating_sub(MAX_KEPT_ENTRIES);
            index = index.min(by_count.max(oldest.first_index.saturating_sub(1)));
        }
        self.index.trim(index);
    }

    /// Asserts that a write keeps the invariants. After a write that breaks one of the first three
    /// checks, the log could not be opened again, or would have lost committed entries.
    fn check_write(&self, snapshot: Option<LogId>, entries: &[Entry], next: &HardState) {
        let now = &self.hard_state;
        assert!(
            next.term >= now.term,
            "the term falls from {} to {}",
            now.term,
            next.term
        );
        let (mut committed, mut last) = (now.commit, self.index.last_index());
        if let Some(snapshot) = snapshot {
            assert!(
                snapshot.index >= committed,
                "a snapshot at {snapshot} drops entries that are committed up to {committed}"
            );
            (committed, last) = (snapshot.index, snapshot.index);
        }
        let follows = |entry: &Entry, last: u64| (committed + 1..=last + 1).contains(&entry.index);
        if let Some(first) = entries.first() {
            assert!(
                follows(first, last),
                "entry {} does not fit a log that is committed up to {committed} and ends at \
                 {last}",
                first.index
            );
        }
        // Merged writes may replace their own entries, so an index may fall within a write.
        debug_assert!(entries.is_sorted_by(|previous, entry| follows(entry, previous.index)));
        debug_assert!(next.term > now.term || now.vote == 0 || next.vote == now.vote);
        let last = entries.last().map_or(last, |entry| entry.index);
        debug_assert!((now.commit..=last).contains(&next.commit));
    }
}

/// An I/O error shows damage only if it repeats.
fn retry_io_error<T>(read: impl Fn() -> Result<T, WalError>) -> Result<T, WalError> {
    match read() {
        Err(error) if error.kind() == FailureKind::Unreadable => read(),
        outcome => outcome,
    }
}

fn index_written(index: &mut Index, entries: &[Entry], writer: &SegmentWriter) {
    debug_assert_eq!(entries.len(), writer.locations.len());
    for (entry, location) in entries.iter().zip(&writer.locations) {
        index.insert(entry.into(), *location);
    }
}
