//! Loads a base into a temporary store, and applies segments to it.
//!
//! The real state machine applies the entries. After each entry for which the segment has a
//! [`Moment`], the revision must be the one that the cluster had.
//!
//! These functions block their thread. Only the downloads run on the runtime's other threads. The
//! thread needs [`ENTRY_STACK_BYTES`](crate::formats::entries::ENTRY_STACK_BYTES).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _};
use tempfile::TempDir;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::base_copy::{BaseCopy, check_not_cancelled};
use super::runs::{Run, get_segment};
use crate::archive::format::{ArchiveSegment, BaseName, Moment, SegmentName};
use crate::archive::{ArchiveError, Bucket};
use crate::formats::entries::EntryDecoder;
use crate::formats::snapshot::{self, ClusterRows, Founding, RestoreError, Restored, SnapshotFile};
use crate::formats::wal::Entry;
use crate::limits::tasks;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{AlarmRequest, AlarmType};
use crate::state::machine::command::Header;
use crate::state::machine::reply::Audience;
use crate::state::machine::{ApplyFault, Body, Command, Machine};
use crate::state::mvcc::{Changes, Store};
use crate::state::storage::{Engine, RewriteError, RewriteScope, Settings};

/// With a round trip of 50 ms, this many downloads fetch a quiet day within seconds.
const CONCURRENT_SEGMENTS: usize = 32;

/// The running downloads are together no larger than one large segment, so that a link that can
/// write the archive can also read it without timeouts.
const CONCURRENT_BYTES: u64 = 6 << 20;

/// Staged changes are written to the store when they reach this size.
const MAX_STAGED_BYTES: usize = 1 << 20;

/// The store's folder in the temporary directory.
const STATE: &str = "state";

/// Receives the current step, and the fraction of it that is done.
pub(super) type Report<'a> = &'a mut dyn FnMut(&str, f64);

/// The point at which a replay captures the state that it returns.
#[derive(Clone, Copy)]
pub(super) enum Until {
    Index(u64),
    Revision(i64),
}

pub(super) struct Replay {
    machine: Machine,
    store: Store,
    /// The last moment that the replay has confirmed.
    pub(super) checked: Moment,
    engine: Arc<Engine>,
    /// The store's size and compacted revision when its files last had no garbage.
    clean_bytes: u64,
    clean_revision: i64,
    cancelled: CancellationToken,
    /// Dropped last.
    dir: TempDir,
}

impl Replay {
    /// Downloads a base, and loads it into a new store below `scratch`.
    pub(super) async fn load(
        bucket: &Bucket,
        (run, base): (&Run, &BaseName),
        scratch: &Path,
        cancelled: CancellationToken,
        report: Report<'_>,
    ) -> Result<Replay, ArchiveError> {
        let name = run.name.base(base.moment);
        let dir = tempfile::tempdir_in(scratch)?;
        let state_dir = dir.path().join(STATE);
        let should_compress = snapshot::is_short_of_room(base.bytes, dir.path());
        let mut copy = BaseCopy::create(dir.path(), should_compress, cancelled.clone())?;
        let downloaded = |fraction| report("downloading the base", fraction);
        bucket
            .download(&name, base.bytes, &mut copy, downloaded)
            .await?;

        let damaged = |error| bucket.object_error(&name, format!("is damaged: {error}"));
        let file = SnapshotFile::of_source(copy).map_err(damaged)?;
        let cluster = ClusterRows::read(&file).map_err(damaged)?.cluster;
        let index = cluster.applied.index;
        if index != base.moment.index {
            return Err(bucket.object_error(
                &name,
                format!("has the wrong name: it ends at entry {index}"),
            ));
        }

        snapshot::check_room_to_load(scratch, &file)?;
        let engine = Arc::new(Engine::open(&state_dir, &Settings::default())?);
        let loaded = |fraction| report("loading the base", fraction);
        match snapshot::load(&file, &engine, &state_dir, 0, loaded) {
            Ok(_) => {}
            Err(RestoreError::File(error)) => return Err(damaged(error)),
            Err(error) => return Err(io::Error::other(error).into()),
        }
        // Without its quotas and members, the store would accept writes that the cluster refused.
        engine.write(snapshot::quota_rows(&file).map_err(damaged)?)?;
        cluster.write(&engine, None)?;
        drop(file);

        let (machine, store) = Machine::open(engine.clone())?;
        let mut replay = Replay {
            clean_bytes: engine.total_bytes(),
            clean_revision: store.compacted_revision(),
            engine,
            cancelled,
            machine,
            store,
            checked: base.moment,
            dir,
        };
        replay
            .check_revision(base.moment)
            .map_err(|problem| bucket.object_error(&name, problem))?;

        // A load leaves large values in table files. Until the first write, they can move to blob
        // files slice by slice. Later, freeing any of them needs room for a copy of all.
        if snapshot::is_short_of_room(replay.clean_bytes, scratch) {
            replay.rewrite()?;
        }
        Ok(replay)
    }

    /// Returns the state at `until`, or at the end of the segments. The replay goes on to the next
    /// moment in the same segment, so that the last entries are checked too.
    pub(super) async fn apply(
        &mut self,
        bucket: &Bucket,
        segments: &[(&Run, &SegmentName)],
        until: Until,
        report: Report<'_>,
    ) -> Result<Changes, ArchiveError> {
        let byte_permits = Arc::new(Semaphore::new(CONCURRENT_BYTES as usize));
        let download = |&(run, &name): &(&Run, &SegmentName)| {
            let bucket = bucket.clone();
            let run = run.name.clone();
            let byte_permits = byte_permits.clone();
            tasks::spawn(async move {
                let bytes = name.bytes.min(CONCURRENT_BYTES) as u32;
                let _permit = byte_permits.acquire_many(bytes).await;
                get_segment(&bucket, &run, &name).await
            })
        };
        let mut downloads = stream::iter(segments)
            .map(download)
            .buffered(CONCURRENT_SEGMENTS);

        for (done, (run, name)) in segments.iter().enumerate() {
            if self.has_reached(until) {
                break;
            }
            report("replaying", done as f64 / segments.len() as f64);
            let start = run
                .start
                .as_ref()
                .map_err(|problem| ArchiveError::Target(problem.clone()))?;
            let segment = downloads.next().await.expect("each segment has one")?;
            let segment = segment.map_err(|error| {
                error.advising(&format!("a restore is possible up to {}", self.checked))
            })?;

            let bad = |problem| bucket.object_error(&run.name.segment(name), problem);
            let decoder = start.rules.decoder();
            if let Some(state) = self.apply_segment(&segment, &decoder, until, &bad)? {
                return Ok(state);
            }
        }
        self.state()
    }

    /// Returns the state at `until`, if the segment reaches it. `bad` makes an error that names the
    /// segment.
    fn apply_segment(
        &mut self,
        segment: &ArchiveSegment,
        decoder: &EntryDecoder,
        until: Until,
        bad: &dyn Fn(String) -> ArchiveError,
    ) -> Result<Option<Changes>, ArchiveError> {
        let mut result = None;
        let applied = self.machine.last_applied().index;
        let mut moments = segment
            .moments
            .iter()
            .filter(|moment| moment.index > applied)
            .peekable();
        for (index, entry) in segment.indexed().filter(|(index, _)| *index > applied) {
            let last = self.machine.last_applied();
            if index != last.index + 1 || entry.term < last.term {
                return Err(bad(format!("does not follow entry {last}")));
            }
            match entry.at(index) {
                Some(entry) => self.apply_entry(&entry, decoder, bad)?,
                None => self.machine.skip(index, entry.term),
            }

            if result.is_none() && self.has_reached(until) {
                result = Some(self.state()?);
            }
            if let Some(moment) = moments.next_if(|moment| moment.index == index) {
                self.check_revision(*moment).map_err(bad)?;
            }
            if result.is_some() && (self.checked.index == index || moments.peek().is_none()) {
                break;
            }
        }
        Ok(result)
    }

    fn apply_entry(
        &mut self,
        entry: &Entry,
        decoder: &EntryDecoder,
        bad: &dyn Fn(String) -> ArchiveError,
    ) -> Result<(), ArchiveError> {
        check_not_cancelled(&self.cancelled)?;
        let Entry { index, term, .. } = *entry;
        let unreadable = |error: &dyn std::error::Error| {
            bad(format!("has an unreadable entry {index}: {error}"))
        };
        let Some(command) = decoder.command(entry).map_err(|error| unreadable(&error))? else {
            self.machine.skip(index, term);
            return Ok(());
        };
        match self
            .machine
            .apply_for(Audience::Nobody, index, term, &command)
        {
            // The cluster has rejected the same commands.
            Ok(_reply_or_rejection) => {}
            Err(ApplyFault::Storage(error)) => return Err(error.into()),
            Err(ApplyFault::Unknown(error)) => return Err(unreadable(&error)),
        }

        let is_compaction = matches!(command.body, Some(Body::Compaction(_)));
        if is_compaction || self.machine.staged_bytes() >= MAX_STAGED_BYTES {
            self.machine.commit()?;
            while self.machine.compaction_step()? {}
            while self.machine.can_merge() {
                self.machine.merge_step()?;
            }
            self.reclaim_space()?;
        }
        Ok(())
    }

    /// Frees the space of compacted history, as the member did while it applied these entries.
    fn reclaim_space(&mut self) -> io::Result<()> {
        self.engine.fit_merges().map_err(io::Error::other)?;
        let has_garbage = self.store.compacted_revision() > self.clean_revision;
        let grown_bytes = self.engine.total_bytes().saturating_sub(self.clean_bytes);
        // This never rewrites on a large disk, and leaves working space on a small one.
        if has_garbage && grown_bytes > self.engine.free_bytes() / 4 {
            self.rewrite()?;
        }
        Ok(())
    }

    fn rewrite(&mut self) -> io::Result<()> {
        match self.store.rewrite_files(RewriteScope::Garbage) {
            // The rest of the replay may fit anyway. If not, a write reports the full disk.
            Err(error @ RewriteError::NoRoom { .. }) => debug!(%error, "skipped a rewrite"),
            outcome => outcome.map_err(io::Error::other)?,
        }
        self.clean_bytes = self.engine.total_bytes();
        self.clean_revision = self.store.compacted_revision();
        Ok(())
    }

    /// Makes the store that of a new cluster's member, closes it, and returns its folder.
    pub(super) fn into_member_store(
        mut self,
        founding: &Founding,
    ) -> Result<(PathBuf, Restored), ArchiveError> {
        self.machine.commit()?;
        self.disarm_nospace()?;
        drop(self.machine);
        drop(self.store);
        let restored = snapshot::restore_in_place(&self.engine, founding)?;
        let engine = Arc::into_inner(self.engine);
        drop(engine.expect("an open store must not be moved"));
        Ok((self.dir.keep().join(STATE), restored))
    }

    /// Clears NOSPACE. The alarm was about the lost members' disks, and only they would have cleared
    /// it. A new member raises its own if the store is still too large.
    fn disarm_nospace(&mut self) -> Result<(), ArchiveError> {
        for alarm in self.machine.published().alarms().iter() {
            let request = AlarmRequest {
                action: AlarmAction::Deactivate.into(),
                member_id: alarm.member_id,
                alarm: AlarmType::Nospace.into(),
            };
            let command = Command {
                header: Some(Header {
                    is_member: true,
                    ..Header::default()
                }),
                body: Some(Body::Alarm(request)),
            };
            let last = self.machine.last_applied();
            let applied = self.machine.apply(last.index + 1, last.term, &command);
            let reply = applied.map_err(io::Error::other)?;
            reply.map_err(io::Error::other)?;
        }
        self.machine.commit()?;
        Ok(())
    }

    /// Fails unless the replay has the revision that the cluster had at `moment`.
    fn check_revision(&mut self, moment: Moment) -> Result<(), String> {
        let found = self.machine.revision();
        if found != moment.revision {
            return Err(format!(
                "does not replay as it was applied: after entry {} the cluster had revision {}, but \
                 the replay has {found}; use the release of stele that wrote it, or another moment",
                moment.index, moment.revision
            ));
        }
        self.checked = moment;
        Ok(())
    }

    fn has_reached(&self, until: Until) -> bool {
        match until {
            Until::Index(index) => self.machine.last_applied().index >= index,
            Until::Revision(revision) => self.machine.revision() >= revision,
        }
    }

    pub(super) fn state(&mut self) -> Result<Changes, ArchiveError> {
        self.machine.commit()?;
        Ok(self.store.changes()?)
    }
}
