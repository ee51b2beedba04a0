//! Writes one object of an archive in a directory, durably and as a whole. All calls block.
//!
//! The library that reads these objects cannot write them, because it creates every missing folder.
//! Listings hide the unfinished files, whose names end with `#` and a number.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::IntoRawFd as _;
use std::path::PathBuf;

use crate::state::storage::data_dir::sync_dir;

/// If it is dropped unfinished, its file is deleted.
pub(super) struct ObjectFile {
    file: File,
    unfinished: UnfinishedName,
    path: PathBuf,
}

/// `None` once the file has its final name.
struct UnfinishedName(Option<PathBuf>);

impl ObjectFile {
    pub(super) fn create(path: PathBuf) -> io::Result<ObjectFile> {
        let mut number = 1;
        loop {
            let mut name = path.clone().into_os_string();
            name.push(format!("#{number}"));
            match File::create_new(&name) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                Err(error) => return Err(error),
                Ok(file) => {
                    let unfinished = UnfinishedName(Some(name.into()));
                    return Ok(ObjectFile {
                        file,
                        unfinished,
                        path,
                    });
                }
            }
        }
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    pub(super) fn complete(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        close(self.file)?;

        if let Some(name) = &self.unfinished.0 {
            fs::rename(name, &self.path)?;
        }
        self.unfinished.0 = None;
        sync_dir(self.path.parent().expect("an object is in a run"))
    }
}

/// Some network file systems store a file only when it is closed, and report a failure only then.
#[allow(unsafe_code, reason = "dropping a `File` ignores the error")]
fn close(file: File) -> io::Result<()> {
    // SAFETY: the descriptor is ours, and is not used again.
    if unsafe { libc::close(file.into_raw_fd()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

impl Drop for UnfinishedName {
    fn drop(&mut self) {
        if let Some(name) = &self.0
            && let Err(error) = fs::remove_file(name)
        {
            tracing::debug!(%error, "cannot delete an unfinished object; it expires with its run");
        }
    }
}
