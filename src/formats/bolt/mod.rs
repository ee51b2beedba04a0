//! The file format of bbolt, the database in which etcd keeps its data.
//!
//! The [`BoltWriter`] creates a file in one pass over sorted buckets, in constant memory. The
//! [`BoltReader`] treats the file as untrusted. This module knows nothing about etcd's buckets;
//! [`snapshot`](crate::formats::snapshot) handles those.
//!
//! A file is a sequence of pages. We write pages of 4 KiB and also read other sizes. All numbers
//! are little-endian.
//!
//! ```text
//! page 0, 1   meta: points to the root; the one with the higher transaction id is current
//! page 2      free list: the unused pages
//! others      leaves with keys and values, and the branches above them
//! ```
//!
//! | part | fields (bytes) |
//! |---|---|
//! | page | id (8), kind (2), element count (2), overflow pages (4), elements, their data |
//! | leaf element | is bucket (4), key offset from the element (4), key and value length (4 each) |
//! | branch element | key offset (4), key length (4), child page (8) |
//! | meta, after the page header | magic (4), version (4), page size (4), flags (4), then: |
//! | | root page, sequence, free list, page count, transaction id, FNV1a checksum (8 each) |
//! | bucket value | root page (8), sequence (8); root 0 means that an inline page follows |

mod ahead;
mod meta;
mod page;
mod read;
#[cfg(test)]
pub(crate) mod tests;
mod write;

pub(crate) use ahead::ReadAhead;
pub(crate) use ahead::ReadAt;
pub(crate) use page::Entry;
pub use read::BoltReader;
pub use write::{BoltWriter, Layout};

use std::io;
use thiserror::Error;

/// Why a file cannot be read.
#[derive(Debug, Error)]
pub enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Neither meta page is valid.
    #[error("not a bbolt database: {0}")]
    Foreign(&'static str),
    #[error("the file is truncated: it has {len} bytes, but should have {expected}")]
    Cut { len: u64, expected: u64 },
    #[error("page {page}: {problem}")]
    Damaged { page: u64, problem: &'static str },
}

fn damaged(page: u64, problem: &'static str) -> Error {
    Error::Damaged { page, problem }
}
