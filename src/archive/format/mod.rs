//! The archive's stored format: the `names` of objects, their `contents`, and the `seal` that
//! encrypts them. docs/internals/archive.md describes it. Every later release must read it.

mod contents;
mod names;
mod owner;
mod seal;

pub(super) use contents::{
    ArchiveRetention, ArchiveSegment, ArchivedEntry, BaseSize, ParentRun, ReplacedRun, Rules,
    RunStart, WriterHeartbeat, pack, unpack,
};
pub(super) use names::{BaseName, RunName, SegmentName};
pub(crate) use names::{ClockStep, Moment, Time};
pub(crate) use owner::ArchiveOwner;
pub(super) use seal::{ArchiveKey, Opener, Sealer, is_sealed};
