//! Compares the [`RestoreChain`] with the bucket.
//!
//! A new leader lists the chain that it inherits, and reads it once. From then on it checks that
//! each object is still there and has its size. Only `verify` finds later damage within an object.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::TryStreamExt as _;
use sha2::{Digest as _, Sha256};
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::chain::RestoreChain;
use super::open_run::OpenRun;
use super::retry::retry_forever;
use crate::archive::ArchiveError;
use crate::archive::error::unless_bad_object;
use crate::archive::format::{ArchiveSegment, BaseName, RunName, RunStart};
use crate::metrics;

/// The run's `start` is checked as often as a heartbeat is written, and the whole chain less often.
pub(super) const HEARTBEATS_PER_CHECK: u32 = 3;

/// The first segment waits for the listing of the inherited chain. After this time, a base replaces it.
const LISTING_LIMIT: Duration = Duration::from_secs(20);

const CHECKSUM_BYTES: usize = 32;

pub(super) async fn inherit(run: &OpenRun<'_>) -> RestoreChain {
    let listed = timeout(LISTING_LIMIT, list_inherited(run)).await;
    let listed = listed.unwrap_or_else(|late| Err(io::Error::from(late).into()));
    let chain = listed.unwrap_or_else(|error| {
        warn!(%error, "cannot check the archive's earlier runs, so it gets a new base");
        RestoreChain::default()
    });
    RestoreChain {
        checked_at: Some(Instant::now()),
        ..chain
    }
}

/// Goes back through the run's ancestors to the newest base, and then forward through their segments.
async fn list_inherited(run: &OpenRun<'_>) -> Result<RestoreChain, ArchiveError> {
    let (bucket, own) = (run.bucket, &run.start.rules);
    let mut chain = RestoreChain::default();
    let mut parent = run.start.parent.clone();
    let mut parts = Vec::new();
    let base = loop {
        let Some((name, last)) =
            parent.and_then(|it| Some((Arc::new(RunName::parse(&it.run)?), it.last)))
        else {
            return Ok(chain);
        };
        let start: RunStart = bucket.get(&name.start()).await?;
        chain.has_other_rules |=
            start.rules.release != own.release || start.rules.forced_term != own.forced_term;
        let listed: Vec<_> = bucket.list(name.bases(), None).try_collect().await?;
        let bases = listed
            .iter()
            .filter_map(|it| BaseName::parse(it.location.as_ref(), it.size));
        let bases = bases.filter(|it| it.moment.index <= last);
        parts.push((name.clone(), last));
        if let Some(base) = bases.max_by_key(|it| (it.moment.index, it.moment.time_ms)) {
            chain.base = Some((name, base));
            break base;
        }
        parent = start.parent;
    };
    for (name, last) in parts.into_iter().rev() {
        let next = base.moment.index + 1;
        let mut segments: Vec<_> = bucket.list_segments(&name, next).try_collect().await?;
        segments.retain(|it| (next..=last).contains(&it.end.index));
        segments.sort_by_key(|it| it.end.index);
        for segment in segments {
            chain.add_segment(&name, segment);
        }
        chain.earlier_runs.push(name);
    }
    Ok(chain)
}

/// Reads the inherited objects, until one is bad or a new base has replaced them.
pub(super) async fn read_back(run: &OpenRun<'_>, objects: Vec<(String, u64)>) {
    for (name, bytes) in objects.iter().rev() {
        if run.chain.borrow().earlier_runs.is_empty() {
            return;
        }
        let attempt = || async { unless_bad_object(read(run, name, *bytes).await) };
        if let Err(problem) = retry_forever(run.heartbeat_interval, attempt).await
            && report(run, vec![(name.clone(), problem)])
        {
            return;
        }
    }
}

async fn read(run: &OpenRun<'_>, name: &str, bytes: u64) -> Result<(), ArchiveError> {
    let (bucket, mut file) = (&run.patient_bucket, ChecksumReader::default());
    if BaseName::parse(name, bytes).is_none() {
        return bucket.get::<ArchiveSegment>(name).await.map(drop);
    }
    bucket.download(name, bytes, &mut file, drop).await?;
    match file.hasher.finalize()[..] == file.tail {
        true => Ok(()),
        false => Err(bucket.bad(name, "is damaged: its checksum is wrong")),
    }
}

/// Hashes a snapshot file, except for the checksum at its end.
#[derive(Default)]
struct ChecksumReader {
    hasher: Sha256,
    tail: Vec<u8>,
}

impl io::Write for ChecksumReader {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.tail.extend_from_slice(bytes);
        let count = self.tail.len().saturating_sub(CHECKSUM_BYTES);
        self.hasher.update(self.tail.drain(..count));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns if the run's whole folder is gone.
pub(super) async fn keep_checking(run: &OpenRun<'_>) {
    for round in (1..=HEARTBEATS_PER_CHECK).cycle() {
        sleep(run.heartbeat_interval).await;
        let attempt = || check(run, round == HEARTBEATS_PER_CHECK);
        if !retry_forever(run.heartbeat_interval, attempt).await {
            metrics::STELE_ARCHIVE_FAILURES_TOTAL.inc();
            return warn!(
                run = run.name.text,
                "the archive has lost the folder of the current run"
            );
        }
    }
}

/// Returns whether the run's folder exists.
async fn check(run: &OpenRun<'_>, is_full: bool) -> Result<bool, ArchiveError> {
    let (bucket, start) = (run.bucket, run.name.start());
    if let Err(problem) = unless_bad_object(bucket.get::<RunStart>(&start).await)? {
        bucket.check_present().await?;
        if !bucket.runs().await?.contains(&run.name) {
            return Ok(false);
        }
        run.put_start().await?;
        bucket.get::<RunStart>(&start).await?;
        warn!(problem, "the archive has lost objects of the current run");
    } else if !is_full {
        return Ok(true);
    }
    let chain = run.chain.borrow().clone();
    let (objects, mut lost) = (chain.objects(), Vec::new());
    let folders = Vec::from_iter(objects.chunk_by(|a, b| folder_of(&a.0) == folder_of(&b.0)));
    for expected in folders {
        let names = expected.iter().map(|(name, _)| name.clone()).collect();
        for ((name, bytes), found) in expected.iter().zip(bucket.sizes(names).await?) {
            let problem = match found {
                Some(found) if found == *bytes => continue,
                Some(found) => format!("{name} has {found} bytes instead of {bytes}"),
                None => format!("{name} is missing"),
            };
            lost.push((name.clone(), problem));
        }
    }
    for earlier in &chain.earlier_runs {
        let read = unless_bad_object(bucket.get::<RunStart>(&earlier.start()).await)?;
        lost.extend(read.err().map(|problem| (earlier.start(), problem)));
    }
    report(run, lost);
    run.chain
        .send_modify(|it| it.checked_at = Some(Instant::now()));
    Ok(true)
}

fn folder_of(object: &str) -> &str {
    object.rsplit_once('/').unwrap_or_default().0
}

/// `lost` has names and problems. Returns whether the chain needed any of them.
fn report(run: &OpenRun<'_>, mut lost: Vec<(String, String)>) -> bool {
    run.chain
        .send_modify(|chain| lost.retain(|(name, _)| chain.lose(name)));
    if let Some((_, problem)) = lost.first() {
        metrics::STELE_ARCHIVE_FAILURES_TOTAL.inc();
        warn!(
            problem,
            objects = lost.len(),
            "the archive has a hole, so it gets a new base"
        );
    }
    !lost.is_empty()
}
