//! Checks that a disk has room before a tool writes a snapshot or a store to it.
//!
//! A member may share that disk, so a tool that cannot succeed should not fill it first. The checks
//! refuse only what cannot fit. Work that passes them may still fail on a full disk.

use std::io::{self, ErrorKind};
use std::path::Path;

use bytesize::ByteSize;

use super::SnapshotFile;
use super::stream::Piece;

/// LZ4's window. No block of the store is compressed with a longer one.
const WINDOW_BYTES: usize = 64 << 10;

/// Fails unless the disk of `dir` can take `needed_bytes` more.
pub(crate) fn check_room(dir: &Path, needed_bytes: u64) -> io::Result<()> {
    let free_bytes = usable_bytes(dir);
    if needed_bytes <= free_bytes {
        return Ok(());
    }

    let [needed, free] = [needed_bytes, free_bytes].map(|bytes| ByteSize(bytes).display().si());
    let text = format!(
        "not enough disk space in {dir:?}: at least {needed} are needed, and {free} are free; make \
         room, or use a larger disk"
    );
    Err(io::Error::new(ErrorKind::StorageFull, text))
}

/// Like [`check_room`], for the snapshot that begins with `first`.
pub(crate) fn check_room_for_stream(dir: &Path, first: &Piece) -> io::Result<()> {
    check_room(dir, first.bytes.len() as u64 + first.remaining_bytes)
}

/// Like [`check_room`], for the store that is loaded from `file`. On a small disk this reads the whole
/// file, because only that shows how well its records compress.
pub(crate) fn check_room_to_load(dir: &Path, file: &SnapshotFile) -> io::Result<()> {
    if usable_bytes(dir) >= file.reader.byte_size() {
        return Ok(());
    }

    let mut compressed_bytes = 0;
    let mut block = Vec::new();
    let visited = file.visit(|found| {
        block.extend_from_slice(found.change.record);
        if block.len() >= WINDOW_BYTES {
            compressed_bytes += lz4_flex::compress(&block).len() as u64;
            block.clear();
        }
    });
    visited.map_err(io::Error::other)?;

    // RocksDB's LZ4 is another implementation, and may compress a little better.
    check_room(dir, compressed_bytes - compressed_bytes / 10)
}

/// The space that this user may take in `dir`, or in its nearest ancestor that exists. `u64::MAX` if
/// the file system does not tell.
pub(crate) fn usable_bytes(dir: &Path) -> u64 {
    // The last ancestor of a relative path is empty, and means the working directory.
    let measure = |ancestor: &Path| rustix::fs::statvfs(Path::new(".").join(ancestor)).ok();
    let Some(volume) = dir.ancestors().find_map(measure) else {
        return u64::MAX;
    };
    if volume.f_blocks == 0 {
        return u64::MAX;
    }

    // ext4 reserves some blocks for root.
    let is_root = rustix::process::geteuid().is_root();
    let blocks = if is_root {
        volume.f_bfree
    } else {
        volume.f_bavail
    };
    blocks.saturating_mul(volume.f_frsize)
}
