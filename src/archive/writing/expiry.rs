//! Deletes the objects that no retained time needs.
//!
//! **The newest base that is older than the retention stays, and everything before it goes.** That
//! holds only for the writer's own line. A run that another line uses too is left alone.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use crate::archive::format::Time;
use crate::archive::reading::Run;
use crate::archive::{ArchiveError, Bucket, Line};

/// S3 deletes at most this many objects with one request.
const OBJECTS_PER_REQUEST: usize = 1000;

pub(super) async fn expire(
    bucket: &Bucket,
    lines: &[Line],
    own: &Line,
    retention: Duration,
) -> Result<(), ArchiveError> {
    let mut others = lines.iter().filter(|line| !std::ptr::eq(*line, own));
    if let Some(fork) = others.find(|line| own.shared_with(line).is_some()) {
        let fork = fork.name();
        warn!(
            fork,
            "the archive has a fork, so the runs that both lines use do not expire"
        );
    }
    let retention_ms = i64::try_from(retention.as_millis()).unwrap_or(i64::MAX);
    let groups = expired(lines, own, Time(Time::now().0.saturating_sub(retention_ms)));
    for mut group in groups {
        while let names = Vec::from_iter(group.by_ref().take(OBJECTS_PER_REQUEST))
            && !names.is_empty()
        {
            bucket.delete(names).await?;
        }
    }
    Ok(())
}

type Names<'a> = Box<dyn Iterator<Item = String> + Send + 'a>;

/// The objects that only the times before `oldest` need. If the groups are deleted in their order,
/// an interruption leaves the line whole.
pub(in crate::archive) fn expired<'a>(
    lines: &[Line],
    own: &'a Line,
    oldest: Time,
) -> Vec<Names<'a>> {
    // Stop at the first retained base, in case a later leader's clock was behind.
    let old = own
        .bases()
        .take_while(|(_, base)| base.moment.time() <= oldest);
    let Some((keeper, kept)) = old.last() else {
        return Vec::new();
    };
    let index = kept.moment.index;
    let others = || lines.iter().filter(|line| !std::ptr::eq(*line, own));
    let is_own = |run: &Run| !others().any(|line| line.has(&run.name.text));
    let parts = own.parts.iter().map(|(run, _)| run);
    let earlier = parts.take_while(|run| run.name != keeper.name);
    let repeats = own.repeats.iter().filter(|run| run.last_index() < index);
    let whole = repeats
        .chain(earlier)
        .map(|run| (Arc::as_ref(run), u64::MAX));

    let mut groups: Vec<Names<'a>> = Vec::new();
    for (run, end) in whole
        .chain([(keeper, index)])
        .filter(|(run, _)| is_own(run))
    {
        let bases = run.bases.iter().filter(move |it| it.moment.index < end);
        groups.push(Box::new(bases.map(|it| run.name.base(it.moment))));
        let segments = run.segments.iter().filter(move |it| it.end.index < end);
        groups.push(Box::new(segments.map(|it| run.name.segment(it))));
        groups.push(Box::new(
            (end == u64::MAX).then(|| run.name.start()).into_iter(),
        ));
    }
    groups
}
