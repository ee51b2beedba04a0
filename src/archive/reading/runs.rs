//! Lists the objects of each run, and reads its `start` and its heartbeat.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use crate::archive::error::unless_bad_object;
use crate::archive::format::{
    ArchiveSegment, BaseName, ClockStep, ParentRun, RunName, RunStart, SegmentName, WriterHeartbeat,
};
use crate::archive::{ArchiveError, Bucket};

const CONCURRENT_RUNS: usize = 8;

/// A failed listing is retried until one of these two limits is reached.
const LISTING_ATTEMPTS: u32 = 10;
const LISTING_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// One leadership's objects. A week of heavy writes is 1.2 million segments, or 50 MB here.
#[derive(Debug)]
pub(in crate::archive) struct Run {
    pub(in crate::archive) name: RunName,
    /// The error says why the object cannot be read.
    pub(in crate::archive) start: Result<RunStart, String>,
    /// Read before the listing, so it names no segment that the listing cannot have.
    pub(in crate::archive) heartbeat: Option<WriterHeartbeat>,
    /// When the heartbeat was last written, by the bucket's clock.
    pub(super) heartbeat_modified_ms: Option<i64>,
    pub(in crate::archive) steps: Vec<ClockStep>,
    /// Sorted by index.
    pub(in crate::archive) bases: Vec<BaseName>,
    /// Sorted by index.
    pub(in crate::archive) segments: Vec<SegmentName>,
}

impl Run {
    pub(in crate::archive) fn parent(&self) -> Option<&ParentRun> {
        self.start.as_ref().ok()?.parent.as_ref()
    }

    /// The last entry in a segment, or else in a base. 0 if there is neither.
    pub(in crate::archive) fn last_index(&self) -> u64 {
        let of_base = self.bases.last().map_or(0, |base| base.moment.index);
        self.segments
            .last()
            .map_or(of_base, |segment| segment.end.index)
    }

    fn has_hole(&self) -> bool {
        let mut pairs = self.segments.windows(2);
        pairs.any(|pair| pair[1].first > pair[0].end.index + 1)
    }

    /// Adds the listed objects that are new, but no segment beyond `last`.
    async fn list(&mut self, bucket: &Bucket, last: u64) -> Result<(), ArchiveError> {
        let mut objects = bucket.list(self.name.text.clone(), None);
        while let Some(listed) = objects.try_next().await? {
            let object = String::from(listed.location);
            if object.ends_with("/heartbeat") {
                self.heartbeat_modified_ms = Some(listed.last_modified.timestamp_millis());
            }
            if let Some(step) = ClockStep::parse(&object)
                && !self.steps.contains(&step)
            {
                self.steps.push(step);
            }
            if let Some(base) = BaseName::parse(&object, listed.size) {
                self.bases.push(base);
            }
            if let Some(segment) = SegmentName::parse(&object, listed.size)
                && segment.end.index <= last
            {
                self.segments.push(segment);
            }
        }

        self.bases
            .sort_unstable_by_key(|base| (base.moment.index, base.moment.time_ms));
        self.bases.dedup();
        self.segments
            .sort_unstable_by_key(|segment| segment.end.index);
        self.segments.dedup();
        self.segments.shrink_to_fit();
        Ok(())
    }
}

/// Whether this is an archive's URL, or a directory with a run in it.
pub(crate) fn is_archive(path: &Path) -> bool {
    let mut entries = path.read_dir().into_iter().flatten().flatten();
    (path.to_string_lossy().contains("://") && !path.exists())
        || entries.any(|entry| RunName::parse(&entry.file_name().to_string_lossy()).is_some())
}

/// Reads a listed segment. If the writer has merged it since, takes its part of the merged one.
pub(super) async fn get_segment(
    bucket: &Bucket,
    run: &RunName,
    name: &SegmentName,
) -> Result<ArchiveSegment, ArchiveError> {
    let error = match bucket.get(&run.segment(name)).await {
        Err(error @ ArchiveError::Object { .. }) => error,
        outcome => return outcome,
    };

    let last = name.end.index;
    let mut later = bucket.list_segments(run, last + 1);
    while let Some(segment) = later.try_next().await? {
        if segment.first <= name.first && segment.end.index > last {
            let mut merged: ArchiveSegment = bucket.get(&run.segment(&segment)).await?;
            let entry_count = (last + 1).saturating_sub(merged.first);
            merged.entries.truncate(entry_count as usize);
            merged.moments.retain(|moment| moment.index <= last);
            return Ok(merged);
        }
    }
    Err(error)
}

pub(in crate::archive) async fn read_runs(
    bucket: &Bucket,
    names: Vec<RunName>,
) -> Result<Vec<Arc<Run>>, ArchiveError> {
    let runs = stream::iter(names).map(|name| read_run(bucket, name));
    runs.buffered(CONCURRENT_RUNS).try_collect().await
}

async fn read_run(bucket: &Bucket, name: RunName) -> Result<Arc<Run>, ArchiveError> {
    let mut run = Run {
        start: unless_bad_object(bucket.get(&name.start()).await)?,
        heartbeat: unless_bad_object(bucket.get(&name.heartbeat()).await)?.ok(),
        name,
        heartbeat_modified_ms: None,
        steps: Vec::new(),
        bases: Vec::new(),
        segments: Vec::new(),
    };

    // The library does not repeat a listing whose response is cut off.
    let began = Instant::now();
    for attempt in 1.. {
        match run.list(bucket, u64::MAX).await {
            Ok(()) => break,
            Err(_) if attempt < LISTING_ATTEMPTS && began.elapsed() < LISTING_TIMEOUT => {}
            Err(error) => return Err(error),
        }
    }

    // The listing of a directory can miss a file that is being added, and show the next one.
    if run.has_hole() {
        run.list(bucket, run.last_index()).await?;
    }
    Ok(Arc::new(run))
}
