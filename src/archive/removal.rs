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
    /// With these entries, the run's folder goes too.
    pub(super) const ALL: Range<u64> = 0..u64::MAX;

    pub(crate) fn folder(&self) -> &str {
        &self.run.name.text
    }

    fn bases(&self) -> impl Iterator<Item = &BaseName> {
        self.run
            .bases
            .iter()
            .filter(|it| self.entries.contains(&it.moment.index))
    }

    fn segments(&self) -> impl Iterator<Item = &SegmentName> {
        self.run
            .segments
            .iter()
            .filter(|it| self.entries.contains(&it.end.index))
    }

    /// The numbers of bases and of segments, and their total size.
    pub(crate) fn size(&self) -> (usize, usize, u64) {
        let bytes = self
            .bases()
            .map(|it| it.bytes)
            .chain(self.segments().map(|it| it.bytes));
        (self.bases().count(), self.segments().count(), bytes.sum())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries != RunRemoval::ALL && self.size() == (0, 0, 0)
    }

    /// The bases go first, so that an interruption leaves no hole behind one.
    pub(super) async fn carry_out(&self, bucket: &Bucket) -> Result<(), ArchiveError> {
        let name = &self.run.name;
        let bases = self.bases().map(|it| name.base(it.moment)).collect();
        bucket.delete(bases).await?;
        let segments = Vec::from_iter(self.segments());
        for group in segments.chunks(OBJECTS_PER_REQUEST) {
            let names = group.iter().map(|it| name.segment(it)).collect();
            bucket.delete(names).await?;
        }
        let mut steps = self.run.steps.clone();
        steps.retain(|it| self.entries.contains(&it.from.index));
        let steps = steps.iter().map(|it| name.step(it)).collect();
        bucket.delete(steps).await?;
        if self.entries == RunRemoval::ALL {
            bucket.delete_run(name).await?;
        }
        Ok(())
    }
}
