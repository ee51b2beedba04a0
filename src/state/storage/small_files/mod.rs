//! Merges small files, so that the number of files follows the data and not the store's age.
//!
//! Each flush makes files, however little it has. RocksDB never merges blob files, nor tables whose
//! keys ascend. The rule is: **a column may have [`FIXED_FILES`] tables, plus one for each
//! [`BYTES_PER_FILE`], and so may the blob files. Beyond that, small ones are merged.**
//!
//! A merge leaves out a file that is larger than the others together. So the file of a byte about
//! doubles with each merge, unless a flush splits the values while they move. A merge takes
//! its space like a slice of a rewrite, because it frees blocks and inodes. But it may use the reserve
//! only while that is whole.

pub(super) mod blobs;
mod tables;
#[cfg(test)]
mod tests;

use super::disk::{DiskBudget, DiskUse, SLICES_PER_ROOM};

/// More than the levels and the doublings up to [`SMALL_BYTES`] need together.
const FIXED_FILES: u64 = 24;

const BYTES_PER_FILE: u64 = 2 << 20;

/// Only smaller files are merged. If there are too many files, most are this small, so some of
/// those are neighbours.
const SMALL_BYTES: u64 = 2 * BYTES_PER_FILE;

/// A merge of this size takes a fraction of a second.
const MAX_MERGED_BYTES: u64 = 4 * SMALL_BYTES;

pub(super) fn are_too_many(files: u64, bytes: u64) -> bool {
    files > FIXED_FILES + bytes / BYTES_PER_FILE
}

fn max_merged_bytes(budget: &DiskBudget) -> u64 {
    MAX_MERGED_BYTES.min(budget.room_for(DiskUse::Rewrite) / SLICES_PER_ROOM)
}

/// Leaves out the files at both ends that are larger than the others together, but keeps two.
fn without_large_ends<F>(mut files: &[F], bytes_of: impl Fn(&F) -> u64) -> &[F] {
    while let [first, _, .., last] = files {
        let half_bytes = files.iter().map(&bytes_of).sum::<u64>() / 2;
        if bytes_of(first) > half_bytes {
            files = &files[1..];
        } else if bytes_of(last) > half_bytes {
            files = &files[..files.len() - 1];
        } else {
            break;
        }
    }
    files
}
