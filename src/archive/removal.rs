//! Deletes the objects of a run that end within a range of entries.

use std::ops::Range;

use super::format::{BaseName, SegmentName};
use super::reading::Run;
use super::{ArchiveError, Bucket};

/// S3 deletes at most this many objects with one request.
const OBJECTS_PER_REQUEST: usize = 1000;

pub(crate) struct RunRemoval<'a> {
    pub(super) run: &'a Run,
    pub(super) entries: Range<u64>,
}

impl RunRemoval<'_> {
    /// Removing this range deletes the whole run, including its `start` and its heartbeat.
    pub(super) const ALL: Range<u64> = 0..u64::MAX;

    pub(crate) fn folder(&self) -> &str {
        &self.run.name.text
    }

    fn bases(&self) -> impl Iterator<Item = &BaseName> {
        self.run
            .bases
            .iter()
            .filter(|base| self.entries.contains(&base.moment.index))
    }

    fn segments(&self) -> impl Iterator<Item = &SegmentName> {
        self.run
            .segments
            .iter()
            .filter(|segment| self.entries.contains(&segment.end.index))
    }

    /// The numbers of bases and of segments, and their total size.
    pub(crate) fn size(&self) -> (usize, usize, u64) {
        let base_bytes: u64 = self.bases().map(|base| base.bytes).sum();
        let segment_bytes: u64 = self.segments().map(|segment| segment.bytes).sum();
        let bytes = base_bytes + segment_bytes;
        (self.bases().count(), self.segments().count(), bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries != RunRemoval::ALL && self.size() == (0, 0, 0)
    }

    /// Deletes the objects. Bases are deleted first, so that an interruption leaves no base whose
    /// segments are missing.
    pub(super) async fn execute(&self, bucket: &Bucket) -> Result<(), ArchiveError> {
        let name = &self.run.name;
        let bases = self.bases().map(|base| name.base(base.moment)).collect();
        bucket.delete(bases).await?;

        let segments: Vec<_> = self.segments().collect();
        for group in segments.chunks(OBJECTS_PER_REQUEST) {
            let names = group.iter().map(|segment| name.segment(segment)).collect();
            bucket.delete(names).await?;
        }

        let mut steps = self.run.steps.clone();
        steps.retain(|step| self.entries.contains(&step.from.index));
        let steps = steps.iter().map(|step| name.step(step)).collect();
        bucket.delete(steps).await?;

        if self.entries == RunRemoval::ALL {
            bucket.delete_run(name).await?;
        }
        Ok(())
    }
}
