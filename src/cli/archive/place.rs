//! What the archive's commands share: its URL and key, their thread, and their temporary directory.

use std::ffi::OsString;
use std::path::Path;
use std::thread;

use clap::Args;

use crate::archive::{Bucket, Catalog};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::progress::ProgressBar;
use crate::cli::scratch::ScratchDir;
use crate::formats::entries::ENTRY_STACK_BYTES;
use crate::limits::tasks;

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

pub(super) fn scratch_in(dir: &Path) -> Result<ScratchDir, Failure> {
    let unwritable = |error| Failure::new(EXIT_ERROR, format!("cannot write to {dir:?}: {error}"));
    ScratchDir::create_in(dir).map_err(unwritable)
}
