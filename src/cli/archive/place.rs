//! What the archive's commands share: its URL and key, their thread, and their temporary directory.

use std::ffi::OsString;
use std::path::Path;
use std::thread;

use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use crate::archive::{Bucket, Catalog};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::progress::ProgressBar;
use crate::cli::scratch::ScratchDir;
use crate::formats::entries::ENTRY_STACK_BYTES;
use crate::limits::tasks;
use crate::state::storage::data_dir::remove_dir;

#[derive(Debug, Args)]
pub(in crate::cli) struct ArchivePlace {
    /// The archive, as in --stele-archive
    url: String,
    #[command(flatten)]
    key: ArchiveKeyOption,
}

impl ArchivePlace {
    pub(super) async fn read(&self) -> Result<Catalog, Failure> {
        self.key.read(&self.url).await
    }
}

#[derive(Debug, Args)]
pub(in crate::cli) struct ArchiveKeyOption {
    /// The key of an encrypted archive, as in --stele-archive-key-file
    #[arg(
        long = "key-file",
        value_name = "KEY_FILE",
        alias = "stele-archive-key-file",
        env = "ETCD_STELE_ARCHIVE_KEY_FILE"
    )]
    archive_key_file: Option<OsString>,
}

impl ArchiveKeyOption {
    pub(in crate::cli) async fn read(&self, url: &str) -> Result<Catalog, Failure> {
        // An empty variable means no key, as it does for the server.
        let key_file = self
            .archive_key_file
            .as_ref()
            .filter(|path| !path.is_empty());
        let bucket = Bucket::open(url, key_file.map(Path::new))?;
        Ok(Catalog::read(&bucket).await?)
    }
}

/// Runs `work` on a thread that may block, and whose stack is large enough for a replay.
pub(in crate::cli) fn on_replay_thread(
    work: impl AsyncFnOnce() -> Result<String, Failure> + Send,
) -> Result<String, Failure> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build()?;
    let outcome = thread::scope(|scope| {
        let thread = thread::Builder::new().stack_size(ENTRY_STACK_BYTES);
        let thread = thread.spawn_scoped(scope, || tasks::block_on(&runtime, work()));
        thread.map(thread::ScopedJoinHandle::join)
    })?;
    outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Shows a replay's steps in a progress bar, until it is dropped.
pub(super) fn progress() -> impl FnMut(&str, f64) {
    let mut bar = ProgressBar::new();
    move |step, fraction| bar.show(fraction, || format!("{step:<20}"))
}

/// A temporary directory that is gone by the time that SIGINT or SIGTERM has ended the command. In a
/// container, the command is often the first process, and its cleaner cannot outlive it.
pub(super) fn scratch_in(dir: &Path) -> Result<ScratchDir, Failure> {
    let unwritable = |error| Failure::new(EXIT_ERROR, format!("cannot write to {dir:?}: {error}"));
    let scratch = ScratchDir::create_in(dir).map_err(unwritable)?;
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let mut signals = signal(kind)?;
        let path = scratch.path().to_owned();
        tasks::spawn(async move {
            if signals.recv().await.is_some() {
                // The replay still runs, and may create a file during the first attempt.
                if let Err(error) = remove_dir(&path).or_else(|_| remove_dir(&path)) {
                    eprintln!("cannot remove {path:?}: {error}");
                }
                exit_at_once(128 + kind.as_raw_value());
            }
        });
    }
    Ok(scratch)
}

/// Skips RocksDB's global destructors, which would run while the replay still uses it.
#[allow(unsafe_code, reason = "the standard library has no `_exit`")]
fn exit_at_once(code: i32) -> ! {
    // SAFETY: `_exit` only ends the process.
    unsafe { libc::_exit(code) }
}
