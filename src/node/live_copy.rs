//! Detects that another program is copying the data directory, and suspends file deletions.
//!
//! kubeadm runs `cp -r` on the directory before each upgrade. The copy fails if a file disappears
//! meanwhile, and kubeadm retries for 30 s. inotify reports two signs of a copy:
//!
//! - `member/` is listed. Every copy begins with this. It suspends deletions in the raft log, so
//!   that the copied log has every entry that the copied state lacks.
//! - A marker file, which the running server never reopens, is opened. This suspends deletions of
//!   RocksDB's files. It may come too late for kubeadm's first attempt, but not for the second.
//!   `du` and `find` open no files, so they do not trigger it.
//!
//! Such a suspension is a *hold*. The end of a copy cannot be detected, so a hold ends after a
//! timeout, or when the disk is nearly full.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info};

use crate::storage::{DataDir, Engine, HeldFiles};

/// Deletions are suspended for as long as kubeadm retries, plus the time of one copy on a slow
/// disk.
const RETRY_TIME: Duration = Duration::from_secs(30);
const SLOW_COPY_BYTES_PER_SECOND: u64 = 20 << 20;

/// Each further sign of a copy extends the suspension of deletions. A suspension lasts at most this
/// many times its normal length. Without a limit, a program that polls the directory would block
/// deletions forever.
const MAX_LENGTHS: u32 = 4;

/// The minimum time between two suspensions of deletions. Consensus can delete old log segments
/// during this pause.
const PAUSE: Duration = Duration::from_secs(1);

/// Deletions resume when free space falls below this or a quarter of the disk, whichever is
/// smaller.
const MIN_FREE_BYTES: u64 = 1 << 30;
const DISK_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Installs the inotify watches. The returned future handles their events until it is dropped.
pub(super) fn watch(
    data_dir: &DataDir,
    wal_dir: PathBuf,
    engine: Arc<Engine>,
) -> impl Future<Output = ()> + use<> {
    let (signs, member_dir) = (Signs::new(data_dir), data_dir.member_dir());
    let serving = async move {
        let signs = signs?;
        tokio::try_join!(
            signs.read(),
            hold_after(&signs.listed, &engine, HeldFiles::RaftLog, &wal_dir),
            hold_after(&signs.opened, &engine, HeldFiles::State, &member_dir),
        )
    };
    async {
        if let Err(error) = serving.await {
            // This is not a warning: running out of inotify instances is common, and it matters
            // only if the directory is copied.
            info!(%error, "cannot watch the data directory; a copy of it may fail under load");
        }
    }
}

struct Signs {
    events: AsyncFd<OwnedFd>,
    member_watch: i32,
    listed: Notify,
    opened: Notify,
}

impl Signs {
    #[allow(deprecated, reason = "`AsyncFd` is sound with an `OwnedFd`")]
    fn new(data_dir: &DataDir) -> io::Result<Signs> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        for file in data_dir.marker_files() {
            inotify::add_watch(&events, file, WatchFlags::OPEN)?;
        }
        Ok(Signs {
            member_watch: inotify::add_watch(&events, data_dir.member_dir(), WatchFlags::OPEN)?,
            events: AsyncFd::with_interest(events, Interest::READABLE)?,
            listed: Notify::new(),
            opened: Notify::new(),
        })
    }

    async fn read(&self) -> io::Result<()> {
        // Room for an event with the longest file name.
        let mut buffer = [MaybeUninit::uninit(); 512];
        let drain = |events: &OwnedFd| {
            let mut reader = inotify::Reader::new(events, &mut buffer);
            loop {
                let event = reader.next()?;
                if event.wd() != self.member_watch {
                    self.opened.notify_one();
                // An event without a file name means that `member/` itself was listed. Events with
                // a name are about its subfolders, which the server opens too.
                } else if event.file_name().is_none() {
                    self.listed.notify_one();
                }
            }
        };
        self.events.async_io(Interest::READABLE, drain).await
    }
}

/// Suspends deletions in `dir` each time that `sign` is notified.
async fn hold_after(
    sign: &Notify,
    engine: &Arc<Engine>,
    held: HeldFiles,
    dir: &Path,
) -> io::Result<()> {
    loop {
        sign.notified().await;
        let hold = engine.hold(held).map_err(io::Error::other)?;
        let length =
            RETRY_TIME + Duration::from_secs(engine.total_bytes() / SLOW_COPY_BYTES_PER_SECOND);
        debug!(
            ?held,
            ?length,
            "keeping files for a copy of the data directory"
        );
        let mut end = Instant::now() + length;
        let latest_end = Instant::now() + length * MAX_LENGTHS;
        while Instant::now() < end && has_room(dir) {
            if timeout(DISK_CHECK_INTERVAL, sign.notified()).await.is_ok() {
                end = latest_end.min(Instant::now() + length);
            }
        }
        tokio::task::spawn_blocking(|| drop(hold)).await?;
        sleep(PAUSE).await;
    }
}

fn has_room(dir: &Path) -> bool {
    rustix::fs::statvfs(dir).is_ok_and(|disk| {
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        bytes(disk.f_bavail) >= MIN_FREE_BYTES.min(bytes(disk.f_blocks) / 4)
    })
}
