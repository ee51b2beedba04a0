//! The continuous backup: the leader copies its state and its applied entries to a bucket, from
//! which any moment can be restored.
//!
//! ```text
//!  run A (one leadership)   base ── segment ── segment ─┬─ segment
//!  run B continues run A                                └─ segment ── base ── segment
//!  run C, a foreign cluster                base ── segment
//! ```
//!
//! A *base* is a snapshot file, and a *segment* holds applied entries. A *run* is the folder of one
//! leadership. It has a random name, so no two writers share an object and none needs a lock. A
//! *line* is a chain of runs that continue each other: A and B above are one line, and C is another.
//!
//! | module | job |
//! |---|---|
//! | `format/` | the names and bytes of the objects, and their encryption |
//! | `bucket` | reads and writes objects in a directory or an object store |
//! | `store_url` | makes that store from a URL |
//! | `directory` | keeps a directory from filling the member's disk or hiding a missing volume |
//! | `in_use` | remembers a directory, so that a later start does not create it again |
//! | `listing` | lists a directory, and overlooks no error |
//! | `removal` | deletes a part of a run |
//! | `reading/` | finds the lines, and replays one |
//! | `writing/` | the tasks of a running member |
//!
//! No other part of a member waits for the archive. docs/internals/archive.md has the format.

mod bucket;
mod directory;
mod error;
mod format;
mod in_use;
mod listing;
mod object_file;
mod reading;
mod removal;
mod store_url;
#[cfg(test)]
mod tests;
mod writing;

/// The temporary folders of a replay begin with this.
pub(crate) const SCRATCH_PREFIX: &str = "stele-replay-";

pub(crate) use bucket::Bucket;
pub(crate) use error::ArchiveError;
pub(crate) use format::{ArchiveOwner, ClockStep, Moment, Time};
pub(crate) use in_use::record_in_use;
pub(crate) use reading::{
    Catalog, EarlierLine, EndedLine, Founder, Line, SeenRevisions, Stretch, Target, USUAL_BUMP,
    check_restorable, check_writer, choose, has_writer, hash_at, is_archive, prune, restore,
    verify, without,
};
pub(crate) use writing::{ArchiveSettings, Archiver, LocalHistory, kept_log_segments};
