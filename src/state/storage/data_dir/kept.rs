//! The folder in which an import keeps etcd's files.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::PLACEHOLDER;
use super::files::write_durably;

const README: &str = "\
These are etcd's files as they were when stele imported them. They lack every later write.

To go back to etcd, stop stele and run `stele convert --to-etcd DATA-DIR`. That loses nothing, and
does not need this folder. Delete this folder once you have checked the data.

Do not put these files back on a member of a cluster. The member would forget its votes and
acknowledged writes, and the members' data could then differ without any error.

If all newer data is lost, restore the whole cluster from the file snap/db of ONE member, the one
that was imported last. Copy that file to every member, and run there:

    etcdutl snapshot restore db --skip-hash-check --data-dir NEW-DIR --name ... --initial-cluster ...
";

/// How often to check whether the kept database was deleted.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn write_readme(kept: &Path) -> io::Result<()> {
    write_durably(&kept.join("README"), README)
}

/// Keeps etcd's old database locked until it is dropped.
///
/// An etcd that was started during the import has opened that file, and waits for its lock. If it
/// got the lock, it would run on the old database together with stele's log.
#[derive(Debug)]
pub(super) struct KeptLock {
    /// Dropping this ends the thread that owns the file.
    _stop: mpsc::SyncSender<()>,
}

impl KeptLock {
    /// Takes over the locked `database`.
    pub(super) fn new(database: File) -> io::Result<KeptLock> {
        // etcd needs an exclusive lock. Tools that only read the file take a shared one.
        database.lock_shared()?;
        let (stop, stopped) = mpsc::sync_channel(0);
        let holding = move || {
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                match free_if_deleted(&database) {
                    Ok(false) => {}
                    Ok(true) => return,
                    Err(error) => tracing::debug!(%error, "cannot check etcd's old database"),
                }
            }
        };
        thread::Builder::new()
            .name("kept-lock".to_owned())
            .spawn(holding)?;
        Ok(KeptLock { _stop: stop })
    }
}

/// An open file keeps its disk space after it is deleted. So this replaces the content of a deleted
/// database with the placeholder, on which a waiting etcd fails. Returns whether it was deleted.
fn free_if_deleted(database: &File) -> io::Result<bool> {
    if database.metadata()?.nlink() > 0 {
        return Ok(false);
    }
    database.set_len(0)?;
    database.write_all_at(PLACEHOLDER.as_bytes(), 0)?;
    Ok(true)
}
