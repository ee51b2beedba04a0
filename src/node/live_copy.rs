//! Detects that another program is copying the data directory, and suspends file deletions.
//!
//! kubeadm runs `cp -r` on the directory before each upgrade. The copy fails if a file disappears
//! meanwhile, and kubeadm retries for 30 s. The copied log must also have every entry that the
//! copied state lacks. inotify reports two signs:
//!
//! - `member/` is listed. Every copy begins with this, but so do `du` and `find`. The member only
//!   spares the newest few trimmed segments of the raft log, which lasts until the second sign.
//! - Another program reads a file. This starts a *hold*: no file of the log or the state is
//!   deleted. It may come too late for kubeadm's first attempt, but not for the second.
//!
//! inotify does not name the process that reads. But the server never reopens the marker files, and
//! it closes a data file of the state only to delete it, unless it is short of descriptors. A copy
//! reaches one or the other early, in any order. With too few descriptors, only the markers count.
//!
//! The end of a copy cannot be detected, so a hold ends some time after the last sign, or when it
//! keeps too many bytes.
//!
//! Backup jobs for etcd often copy only `member/snap/db`, and would succeed without saving
//! anything. So opening that file causes a warning, unless the same copy also opens `member/FORMAT`.

use std::ffi::{CStr, OsStr};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use crate::limits::{LogLimit, tasks};
use crate::state::storage::{DataDir, DiskUse, Engine, HeldFiles, Hold, free_bytes, used_bytes};

/// A sign counts for as long as kubeadm retries, plus the time of one copy on a slow disk.
const RETRY_TIME: Duration = Duration::from_secs(30);
const SLOW_COPY_BYTES_PER_SECOND: u64 = 20 << 20;

/// What a listing keeps of the trimmed log: 64 MiB, or several seconds of heavy writing.
const SPARED_SEGMENTS: usize = 8;

/// A hold may keep as many bytes as the store has, or this many if the store is smaller.
const MIN_BOUND_BYTES: u64 = 1 << 30;

/// The server deletes a file within this time after it has closed it.
const DELETION_TIME: Duration = Duration::from_secs(1);

/// So many closed files are observed at once. One that stays is enough.
const MAX_CLOSED_FILES: usize = 256;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Installs the inotify watches. The returned future handles their events until it is dropped.
pub(super) fn watch(
    data_dir: &DataDir,
    wal_dir: PathBuf,
    engine: Arc<Engine>,
) -> impl Future<Output = ()> + use<> {
    let holder = Holder::new(data_dir, wal_dir, engine.clone());
    async move {
        if let Err(error) = async { holder?.run().await }.await {
            engine.spare_log_segments(0);
            // This is not a warning: running out of inotify instances is common, and it matters
            // only if the directory is copied.
            info!(%error, "cannot watch the data directory; a copy of it may fail under load");
        }
    }
}

struct Holder {
    engine: Arc<Engine>,
    wal_dir: PathBuf,
    min_bound_bytes: u64,
    events: AsyncFd<OwnedFd>,
    member_watch: i32,
    format_watch: i32,
    placeholder_watch: i32,
    placeholder_warning: LogLimit<60>,
    /// The first read of the placeholder that has not been judged yet.
    placeholder_read_at: Option<Instant>,
    format_read_at: Option<Instant>,
    /// The time of the last sign of each kind, while it counts.
    listed_at: Option<Instant>,
    read_at: Option<Instant>,
    /// Data files that were closed after a listing, either by a copy or by the server.
    closed: Vec<(PathBuf, Instant)>,
    holds: Vec<Hold>,
}

impl Holder {
    #[allow(deprecated, reason = "`AsyncFd` is sound with an `OwnedFd`")]
    fn new(data_dir: &DataDir, wal_dir: PathBuf, engine: Arc<Engine>) -> io::Result<Holder> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let watch = |path| inotify::add_watch(&events, path, WatchFlags::OPEN);
        let [format, placeholder] = data_dir.marker_files();
        Ok(Holder {
            engine,
            wal_dir,
            min_bound_bytes: MIN_BOUND_BYTES,
            member_watch: watch(data_dir.member_dir())?,
            format_watch: watch(format)?,
            placeholder_watch: watch(placeholder)?,
            placeholder_warning: LogLimit::new(),
            placeholder_read_at: None,
            format_read_at: None,
            events: AsyncFd::with_interest(events, Interest::READABLE)?,
            listed_at: None,
            read_at: None,
            closed: Vec::new(),
            holds: Vec::new(),
        })
    }

    async fn run(mut self) -> io::Result<()> {
        loop {
            let signs = [self.listed_at, self.read_at, self.placeholder_read_at];
            let is_active = signs.iter().any(Option::is_some);
            tokio::select! {
                ready = self.events.readable() => ready?.clear_ready(),
                () = sleep(CHECK_INTERVAL), if is_active => {}
            }
            let checking = move || {
                self.read_events()?;
                self.check().map(|()| self)
            };
            self = tasks::spawn_blocking(checking).await??;
            // Limits the work that a busy copy or monitor causes.
            sleep(CHECK_INTERVAL / 10).await;
        }
    }

    fn read_events(&mut self) -> io::Result<()> {
        // Room for an event with the longest file name.
        let mut buffer = [MaybeUninit::uninit(); 512];
        let mut reader = inotify::Reader::new(self.events.get_ref(), &mut buffer);
        let state_dir = self.engine.files_dir();
        let now = Instant::now();
        loop {
            let event = match reader.next() {
                Err(rustix::io::Errno::AGAIN) => return Ok(()),
                event => event?,
            };
            let name = event.file_name().map(CStr::to_bytes);
            if [self.format_watch, self.placeholder_watch].contains(&event.wd()) {
                self.read_at = Some(now);
                if event.wd() == self.format_watch {
                    self.format_read_at = Some(now);
                } else {
                    self.placeholder_read_at.get_or_insert(now);
                }
            } else if event.wd() == self.member_watch {
                // Events with a name are about subfolders, which the server opens too.
                if name.is_none() {
                    self.listed_at = Some(now);
                    // Installing a snapshot moves the state to another folder.
                    let events = self.events.get_ref();
                    match inotify::add_watch(events, &state_dir, WatchFlags::CLOSE_NOWRITE) {
                        Ok(_) | Err(rustix::io::Errno::NOENT) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
            } else if let Some(name) = name
                && (name.ends_with(b".sst") || name.ends_with(b".blob"))
                && self.listed_at.or(self.read_at).is_some()
                && self.closed.len() < MAX_CLOSED_FILES
            {
                let file = state_dir.join(OsStr::from_bytes(name));
                self.closed.push((file, now));
            }
        }
    }

    /// Keeps or releases files according to the signs.
    fn check(&mut self) -> io::Result<()> {
        let is_due = |(_, closed_at): &mut (PathBuf, Instant)| closed_at.elapsed() > DELETION_TIME;
        for (file, closed_at) in self.closed.extract_if(.., is_due) {
            // The server would have deleted the file by now, so another program has closed it.
            if file.exists() && !self.engine.is_short_of_descriptors() {
                self.read_at = self.read_at.max(Some(closed_at));
            }
        }

        let store_bytes = self.engine.total_bytes();
        let length = RETRY_TIME + Duration::from_secs(store_bytes / SLOW_COPY_BYTES_PER_SECOND);
        for sign in [&mut self.listed_at, &mut self.read_at] {
            sign.take_if(|seen_at| seen_at.elapsed() > length);
        }

        if self.take_lone_read(Instant::now(), length) && self.placeholder_warning.is_due() {
            warn!(
                "another program has opened member/snap/db, which holds no data; a copy of that \
                 file alone is no backup, so use `stele snapshot save`"
            );
        }

        let files_dir = self.engine.files_dir();
        let free_bytes = free_bytes(&self.wal_dir).min(free_bytes(&files_dir));
        // A copy must never make the disk count as full.
        let has_room = DiskUse::Optional.room_in(free_bytes, 0) > 0;
        let spares = self.listed_at.is_some() && has_room;
        self.engine
            .spare_log_segments(if spares { SPARED_SEGMENTS } else { 0 });

        if let Some(read_at) = self.read_at {
            let dir_bytes = used_bytes(&self.wal_dir)? + used_bytes(&files_dir)?;
            let kept_bytes = dir_bytes.saturating_sub(store_bytes);
            let bound_bytes = store_bytes.max(self.min_bound_bytes);
            if kept_bytes > bound_bytes || !has_room {
                self.read_at = None;
                // After a longer silence, the copy has ended.
                if read_at.elapsed() < RETRY_TIME && !self.holds.is_empty() {
                    warn!(
                        kept_bytes,
                        bound_bytes,
                        free_bytes,
                        "no room to keep more files for a copy of the data directory; \
                         a copy that is still running may be unusable, so save a snapshot instead"
                    );
                }
            }
        }

        if self.read_at.is_none() {
            self.holds.clear();
        } else if self.holds.is_empty() {
            debug!(?length, "keeping files for a copy of the data directory");
            for held in [HeldFiles::RaftLog, HeldFiles::State] {
                let hold = self.engine.hold(held).map_err(io::Error::other)?;
                self.holds.push(hold);
            }
        }
        Ok(())
    }

    /// Whether the placeholder was read, but `FORMAT` not within `copy_time` before or after it.
    fn take_lone_read(&mut self, now: Instant, copy_time: Duration) -> bool {
        let Some(read_at) = self.placeholder_read_at.take_if(|at| *at + copy_time < now) else {
            return false;
        };
        self.format_read_at
            .is_none_or(|at| at + copy_time < read_at)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::state::storage::{Batch, Column, Settings, open_data_dir};

    #[tokio::test]
    async fn only_a_copy_without_the_format_file_is_a_lone_read() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = open_data_dir(&root.path().join("data")).unwrap();
        let engine = Arc::new(Engine::open(&data_dir.state_dir(), &Settings::default()).unwrap());
        let [format, placeholder] = &data_dir.marker_files();
        for (files, is_lone) in [
            (vec![placeholder], true),
            (vec![placeholder, format], false),
            (vec![format, placeholder], false),
        ] {
            let mut holder = Holder::new(&data_dir, root.path().into(), engine.clone()).unwrap();
            // A monitor's `du` must not hide a useless backup.
            used_bytes(&data_dir.member_dir()).unwrap();
            let begun = Instant::now();
            for file in files {
                fs::read(file).unwrap();
                holder.read_events().unwrap();
                assert!(!holder.take_lone_read(begun, RETRY_TIME));
            }

            let later = Instant::now() + 2 * RETRY_TIME;
            assert_eq!(holder.take_lone_read(later, RETRY_TIME), is_lone);
        }
    }

    #[tokio::test]
    async fn only_a_reader_starts_a_hold_and_its_bytes_end_it() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = open_data_dir(&root.path().join("data")).unwrap();
        let wal_dir = root.path().join("wal");
        fs::create_dir(&wal_dir).unwrap();
        let engine = Arc::new(Engine::open(&data_dir.state_dir(), &Settings::default()).unwrap());
        let mut holder = Holder::new(&data_dir, wal_dir.clone(), engine.clone()).unwrap();
        holder.min_bound_bytes = 16 << 20;
        let mut is_held = || {
            holder.read_events().unwrap();
            for (_, closed_at) in &mut holder.closed {
                *closed_at -= 2 * DELETION_TIME;
            }
            holder.check().unwrap();
            engine.is_log_held()
        };
        assert!(!is_held());
        assert_eq!(engine.spared_log_segments(), 0);

        used_bytes(&data_dir.member_dir()).unwrap();
        assert!(!is_held());
        assert_eq!(engine.spared_log_segments(), SPARED_SEGMENTS);
        for value in [b"1", b"2"] {
            let mut batch = Batch::new();
            batch.put(Column::ALL[0], b"key", value);
            engine.write(batch).unwrap();
            engine.flush().unwrap();
        }
        engine.rewrite_all();
        assert!(!is_held(), "the server's own work is no copy");

        let files = fs::read_dir(engine.files_dir()).unwrap();
        let mut files = files.map(|entry| entry.unwrap().path());
        let table = files.find(|file| file.extension().is_some_and(|extension| extension == "sst"));
        for file in [table.unwrap(), data_dir.marker_files()[0].clone()] {
            fs::write(wal_dir.join("segment"), []).unwrap();
            fs::read(file).unwrap();
            assert!(is_held());
            fs::write(wal_dir.join("segment"), vec![1; 17 << 20]).unwrap();
            assert!(!is_held());
        }
    }
}
