//! Finds and damages the files in a member's data directory. The member may be running.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::keys::Keys;
use crate::support::process::Server;

/// Kinds of files, as [`kind`] names them.
pub const TABLE: &str = ".sst";
pub const BLOB: &str = ".blob";
pub const SEGMENT: &str = ".wal";
pub const MANIFEST: &str = "MANIFEST";
pub const CURRENT: &str = "CURRENT";
pub const SET_ASIDE: &str = "set-aside";

/// A file's name without its number.
pub fn kind(path: &Path) -> &str {
    let name = path.file_name().unwrap().to_str().unwrap();
    match name.find('.') {
        Some(dot) if name.starts_with(|first: char| first.is_ascii_digit()) => &name[dot..],
        _ => name.trim_end_matches(|last: char| last.is_ascii_digit() || last == '-'),
    }
}

/// The files below `folder`, sorted. Leaves out snapshots in transfer and files that are set aside.
pub fn below(folder: &Path) -> Vec<PathBuf> {
    below_except(folder, &["incoming", "outgoing", SET_ASIDE])
}

/// Like [`below`], but leaves nothing out.
pub fn all_below(folder: &Path) -> Vec<PathBuf> {
    below_except(folder, &[])
}

fn below_except(folder: &Path, skipped: &[&str]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in unless_gone(fs::read_dir(folder)).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_file() {
            files.push(path);
        } else if path.is_dir() && !skipped.contains(&kind(&path)) {
            files.extend(below_except(&path, skipped));
        }
    }
    files.sort();
    files
}

pub fn of_kind(server: &Server, wanted: &str) -> Vec<PathBuf> {
    let mut files = below(&server.data_dir());
    files.retain(|path| kind(path) == wanted);
    files
}

/// `None` if the member has deleted the file meanwhile. Panics on any other error.
pub fn unless_gone<T>(outcome: io::Result<T>) -> Option<T> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        outcome => Some(outcome.unwrap()),
    }
}

/// Opens the file for writing too. Otherwise the member would suspect a copy of its directory, and
/// keep its damaged files for half a minute.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    File::options()
        .read(true)
        .write(true)
        .open(path)?
        .read_to_end(&mut content)?;
    Ok(content)
}

pub fn overwrite(path: &Path, offset: usize, bytes: &[u8]) -> io::Result<()> {
    File::options()
        .write(true)
        .open(path)?
        .write_all_at(bytes, offset as u64)
}

pub fn truncate(path: &Path, length: usize) -> io::Result<()> {
    File::options()
        .write(true)
        .open(path)?
        .set_len(length as u64)
}

/// The offsets of each copy of a value's middle part. Compression may change the value's ends.
pub fn find<'a>(content: &'a [u8], value: &'a [u8]) -> impl Iterator<Item = usize> + 'a {
    let part = &value[value.len() / 2..][..16];
    let windows = content.windows(part.len()).enumerate();
    windows.filter_map(move |(offset, window)| (window == part).then_some(offset))
}

/// Flips one bit in each copy that the store has of the middle key's value. Returns the files.
pub fn flip_value(server: &Server, keys: Keys) -> Vec<PathBuf> {
    let (value, mut damaged) = (keys.value(keys.middle()), Vec::new());
    for path in [of_kind(server, TABLE), of_kind(server, BLOB)].concat() {
        let content = unless_gone(read(&path)).unwrap_or_default();
        for offset in find(&content, &value) {
            overwrite(&path, offset, &[content[offset] ^ 1]).unwrap();
            damaged.push(path.clone());
        }
    }
    assert!(!damaged.is_empty(), "no file has the value");
    damaged
}

pub fn remove(server: &Server, kind: &str) {
    let paths = of_kind(server, kind);
    assert!(!paths.is_empty(), "there is no {kind} file");
    paths.iter().try_for_each(fs::remove_file).unwrap();
}

/// Leaves an empty data directory, like a new volume.
pub fn empty(server: &Server) {
    let member = server.data_dir().join("member");
    while member.exists() {
        // A running member may create a file during the removal.
        if let Err(error) = fs::remove_dir_all(&member) {
            assert_eq!(error.kind(), ErrorKind::DirectoryNotEmpty);
        }
    }
}
