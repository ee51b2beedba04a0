//! Writes many rows at once, in bounded memory.
//!
//! `bulk` fills an empty state from sorted `runs`. `sorter` sorts rows by revision, and
//! `write_behind` writes batches while the caller builds the next ones.

pub(super) mod bulk;
mod runs;
pub(super) mod sorter;
pub(super) mod write_behind;
