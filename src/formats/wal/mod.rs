//! The raft log on disk, in the format of etcd's write-ahead log.
//!
//! The log is a directory of segments. A segment is a sequence of records whose
//! checksums form one chain through the whole log:
//!
//! ```text
//! 0000000000000000-0000000000000000.wal   crc metadata snapshot state | entry entry state | ...
//! 0000000000000001-0000000000006b2a.wal   crc metadata state | entry state | state | 0 0 0 ...
//! sequence         first index                                 one write             preallocated
//! ```
//!
//! - A write is durable when it returns. It ends with a state record, and after a
//!   crash it counts only if that record is there: all of a write survives, or none.
//! - An entry replaces all earlier records with the same or a higher index.
//! - A torn last write is removed with a warning. Other damage is an error that names
//!   the file and the offset.
//! - After a failed write or sync, all later writes fail.
//!
//! Two protobuf fields are our own, and etcd's tools skip them: the context of an
//! entry, and [`Metadata::is_stele`]. This module does not look into an entry's data.
//!
//! | file | job |
//! |---|---|
//! | `log` | [`Wal`]: the open log, shared by the threads that write, read and purge it |
//! | `record` | the bytes of a record |
//! | `segment` | file names, and which segment contains an entry |
//! | `writer` | appending, preallocating, starting a segment |
//! | `spares` | reusing the files of trimmed segments |
//! | `reserved` | writing on a full disk |
//! | `scan` | reading segments in order; telling a torn write from damage |
//! | `recovery` | opening an existing log |
//! | `index` | where each entry is |
//! | `reader` | reading a log that etcd wrote |
//! | `remains` | reading what is left of a damaged log |
//! | `disk` | the file operations, which a simulation replaces |

mod disk;
mod error;
mod index;
mod log;
mod reader;
mod record;
mod recovery;
mod remains;
mod reserved;
mod scan;
mod segment;
mod spares;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

pub use disk::{Directory, SegmentFile};
pub use error::WalError;
pub use log::Wal;
pub(crate) use log::create;
pub(crate) use log::{MAX_KEPT_ENTRIES, create_for_etcd};
pub(crate) use raft::eraftpb::EntryType;
pub use raft::eraftpb::{Entry, HardState};
pub use reader::{LogContents, WalReader, first_index, metadata};
pub use record::Metadata;
pub(crate) use recovery::LogHistory;
pub use recovery::Losses;
pub(crate) use remains::LogRemains;
pub(crate) use writer::SEGMENT_BYTES;
pub use writer::WalSettings;

use raft::eraftpb::SnapshotMetadata;

use crate::state::log_id::LogId;

impl From<&Entry> for LogId {
    fn from(entry: &Entry) -> LogId {
        LogId {
            index: entry.index,
            term: entry.term,
        }
    }
}

impl From<&SnapshotMetadata> for LogId {
    fn from(snapshot: &SnapshotMetadata) -> LogId {
        LogId {
            index: snapshot.index,
            term: snapshot.term,
        }
    }
}
