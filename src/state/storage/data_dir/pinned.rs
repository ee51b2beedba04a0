//! Paths that follow a folder when it is moved.
//!
//! Runbooks swap the folder `member` for a restored one while the old server is still stopping.
//! RocksDB and the raft log create and delete files by path, and would do so in the restored folder.
//! So the server opens its folders once, and reaches them through their descriptors in `/proc`.

use std::borrow::Cow;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use parking_lot::RwLock;

const PREFIX: &str = "/proc/self/fd/";

/// The pinned folders are never closed. Any thread may still have a path, which would lead to
/// another folder once the descriptor's number is reused.
static FOLDERS: RwLock<Vec<File>> = RwLock::new(Vec::new());

/// Returns a path that leads to this folder until the process exits. Fails without `/proc`.
pub(crate) fn pin(dir: &Path) -> io::Result<PathBuf> {
    let flags = libc::O_PATH | libc::O_DIRECTORY;
    let folder = File::options().read(true).custom_flags(flags).open(dir)?;
    let opened = folder.metadata()?;
    let is_same = |other: Metadata| other.dev() == opened.dev() && other.ino() == opened.ino();
    let path_of = |folder: &File| PathBuf::from(format!("{PREFIX}{}", folder.as_raw_fd()));

    // A member that waits opens its folders again and again.
    let known: Vec<_> = FOLDERS.read().iter().map(path_of).collect();
    if let Some(path) = known
        .into_iter()
        .find(|path| fs::metadata(path).is_ok_and(is_same))
    {
        return Ok(path);
    }

    let path = path_of(&folder);
    if !is_same(fs::metadata(path.join("."))?) {
        return Err(io::Error::other(format!(
            "{PREFIX} leads to another folder"
        )));
    }
    FOLDERS.write().push(folder);
    Ok(path)
}

/// Replaces each pinned path in a message with the folder's present path.
pub(crate) fn with_real_paths(text: &str) -> Cow<'_, str> {
    let Some((head, tail)) = text.split_once(PREFIX) else {
        return text.into();
    };
    let mut shown = head.to_owned();
    for part in tail.split(PREFIX) {
        let rest = part.trim_start_matches(|character: char| character.is_ascii_digit());
        let number = &part[..part.len() - rest.len()];
        let is_pinned = FOLDERS
            .read()
            .iter()
            .any(|folder| number.parse() == Ok(folder.as_raw_fd()));
        let link = format!("{PREFIX}{number}");
        if is_pinned && let Ok(real) = fs::read_link(&link) {
            shown += &real.to_string_lossy();
        } else {
            shown += &link;
        }
        shown += rest;
    }
    shown.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pinned_path_follows_its_folder_and_is_shown_as_the_real_one() {
        let root = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| root.path().canonicalize().unwrap().join(name));
        fs::create_dir(&old).unwrap();
        let pinned = pin(&old).unwrap();
        fs::rename(&old, &new).unwrap();
        fs::write(pinned.join("file"), "").unwrap();
        assert!(new.join("file").exists());
        assert_eq!(pin(&new).unwrap(), pinned);
        let text = |dir: &Path| format!("{0}/file, /proc/self/fd/1, {0}", dir.display());
        assert_eq!(with_real_paths(&text(&pinned)), text(&new));
    }
}
