//! `--stele-archive-restore`: gives the founder of a cluster the archive's newest state.
//!
//! The store is built in a folder of its own, and one rename puts it in place. A member that is
//! interrupted before that is still empty, and begins again.

use std::error::Error;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::archive::{Bucket, EndedLine, Founder, SCRATCH_PREFIX};
use crate::config::{ArchiveOptions, Config};
use crate::formats::entries::ENTRY_STACK_BYTES;
use crate::limits::tasks;
use crate::node::discovery::initial_cluster;
use crate::node::side_runtime::SideRuntime;
use crate::proto::etcdserverpb::Member;
use crate::state::machine::members::Identity;
use crate::state::storage::data_dir::{DataDir, create_dir_durably, rename_durably};

/// An attempt lists the archive, and may have downloaded much of it.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A complete store that is not in its place yet.
pub(in crate::node) struct RestoredStore {
    line: EndedLine,
}

impl RestoredStore {
    /// Renames the store into `dir`, which must have no state folder. Deletes nothing.
    pub(in crate::node) fn install(self, dir: &DataDir) -> io::Result<()> {
        rename_durably(&self.line.state_dir, &dir.state_dir())?;
        warn!(
            line = self.line.name,
            from = %self.line.moment,
            keys = self.line.restored.keys,
            revision = self.line.restored.revision,
            "restored the archive, with a higher revision; any later writes are lost"
        );
        Ok(())
    }
}

/// Removes what an attempt has left.
pub(in crate::node) fn clean_up(data_dir: &Path) -> io::Result<()> {
    remove(&scratch_in(data_dir))
}

fn scratch_in(data_dir: &Path) -> PathBuf {
    data_dir.join(format!("{SCRATCH_PREFIX}founder"))
}

fn remove(dir: &Path) -> io::Result<()> {
    if dir.try_exists()? {
        fs::remove_dir_all(dir)
    } else {
        Ok(())
    }
}

/// The founder must try again. The reason is logged, and a pause has passed.
pub(in crate::node) struct NotRestored;

/// Builds a store from the archive. Returns `None` if there is no archive, or if it is empty.
/// Writes only below `data_dir`, and never to the archive. Dropping the future ends the work.
pub(in crate::node) async fn attempt(
    config: &Config,
    data_dir: &Path,
    identity: Identity,
    members: &[Member],
) -> Result<Option<RestoredStore>, NotRestored> {
    let Some(archive) = config.archive.clone() else {
        return Ok(None);
    };

    let founder = Founder {
        identity,
        members: members.to_vec(),
        owner: initial_cluster::archive_owner(config),
        adopted_line: config.adopted_line.clone(),
        cancelled: CancellationToken::new(),
    };
    let _cancel_on_drop = founder.cancelled.clone().drop_guard();

    let began = Instant::now();
    let reason = match build_on_own_thread(archive, scratch_in(data_dir), founder).await {
        Ok(store) => return Ok(store),
        Err(error) => error.to_string(),
    };
    warn!(
        reason,
        "waiting to restore the archive; `stele archive prune` removes an unwanted line, and \
         `stele snapshot restore` restores a chosen state"
    );
    pause_after_attempt(began).await;
    Err(NotRestored)
}

pub(super) async fn pause_after_attempt(began: Instant) {
    tokio::time::sleep(RETRY_PAUSE.max(began.elapsed() / 4)).await;
}

type BuildResult = Result<Option<RestoredStore>, Box<dyn Error + Send + Sync>>;

/// A replay blocks, and needs a large stack.
async fn build_on_own_thread(
    archive: ArchiveOptions,
    scratch: PathBuf,
    founder: Founder,
) -> BuildResult {
    let runtime = SideRuntime::for_archive()?;
    let (mut done, outcome) = oneshot::channel();
    let work = move || {
        runtime.handle().block_on(async {
            tokio::select! {
                built = build(&archive, &scratch, founder).boxed_local() => drop(done.send(built)),
                () = done.closed() => {}
            }
        });
    };

    let thread = thread::Builder::new().name("stele-restore".into());
    let thread = thread.stack_size(ENTRY_STACK_BYTES).spawn(work)?;
    // The process must not exit while the thread uses RocksDB. The runtime waits for this task.
    tasks::spawn_blocking(move || thread.join());
    outcome.await?
}

async fn build(archive: &ArchiveOptions, scratch: &Path, founder: Founder) -> BuildResult {
    let bucket = Bucket::open(&archive.url, archive.key_file.as_deref())?;
    remove(scratch)?;
    create_dir_durably(scratch)?;
    let Some(line) = EndedLine::restore(&bucket, founder, scratch).await? else {
        info!(
            url = bucket.url(),
            "the archive is empty, so the cluster is new"
        );
        return Ok(None);
    };
    Ok(Some(RestoredStore { line }))
}
