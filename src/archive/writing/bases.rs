//! Decides when the line needs a new base, and writes it.
//!
//! A base is due if the line has none that a replay can start from, once a day, and when the
//! segments since the last base outweigh it. From time to time the keeper lists the archive, and
//! notices if an object is missing. It notices much sooner if the whole run is gone.

use std::convert::Infallible;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use super::expiry::ListingTurn;
use super::history::LocalHistory;
use super::retry::insist;
use super::segments::Uploaded;
use crate::archive::error::unless_bad_object;
use crate::archive::format::{BaseName, RunName, RunStart, Sealer, Time};
use crate::archive::reading::{Run, line_of, lines_of, read_runs};
use crate::archive::{ArchiveError, Bucket, Line};
use crate::formats::snapshot::{self, Piece, SaveError};
use crate::metrics;
use crate::state::mvcc::Changes;

/// Fewer bytes of segments replay within seconds, and are not worth a base.
const MIN_LOG_BYTES: u64 = 256 << 20;

/// S3 takes at most 10,000 parts of at least 5 MiB.
const MIN_PART_BYTES: u64 = 5 << 20;
const MAX_PARTS: u64 = 9000;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The run's `start` is read this often. It is gone if someone has emptied the bucket.
const START_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// An attempt may have read the whole store before it failed.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The encoding of a base rests for half as long after this much work, to leave CPU time to clients.
const WORK: Duration = Duration::from_millis(2);

pub(super) struct BaseKeeper<'a> {
    pub(super) bucket: &'a Bucket,
    pub(super) history: &'a Arc<LocalHistory>,
    pub(super) run: &'a RunName,
    pub(super) start: &'a RunStart,
    /// The longest time between two bases, and between two listings.
    pub(super) interval: Duration,
    pub(super) listing: &'a ListingTurn,
    pub(super) uploaded: &'a watch::Sender<Uploaded>,
}

/// The newest base, and the segments after it.
struct SinceBase {
    base: BaseName,
    listed_bytes: u64,
    /// [`Uploaded::bytes`] at the time of the listing.
    uploaded_bytes: u64,
}

impl SinceBase {
    fn is_due(&self, uploaded: Uploaded, now: Time, interval: Duration) -> bool {
        let log_bytes = self.listed_bytes + uploaded.bytes - self.uploaded_bytes;
        let is_old = i128::from(now.0 - self.base.moment.time_ms) >= interval.as_millis() as i128;
        let has_changed = uploaded.index > self.base.moment.index;
        has_changed && (is_old || log_bytes > self.base.bytes.max(MIN_LOG_BYTES))
    }
}

impl BaseKeeper<'_> {
    pub(super) async fn run(&self) -> Infallible {
        // A run is found by its segments, so a base must not come before the first of them.
        let mut uploaded = self.uploaded.subscribe();
        drop(uploaded.wait_for(|uploaded| uploaded.index > 0).await);
        let interval = self.interval;
        loop {
            let mut since = insist(RETRY_PAUSE, || self.survey()).await;
            let (surveyed_at, mut checked_at) = (Instant::now(), Instant::now());
            while since.is_none() || surveyed_at.elapsed() < interval {
                let now = *uploaded.borrow();
                if since
                    .as_ref()
                    .is_none_or(|it| it.is_due(now, Time::now(), interval))
                {
                    since = Some(SinceBase {
                        base: insist(RETRY_PAUSE, || self.write_base()).await,
                        listed_bytes: 0,
                        uploaded_bytes: now.bytes,
                    });
                    self.uploaded.send_modify(|it| it.has_base = true);
                }
                sleep(CHECK_INTERVAL).await;
                if checked_at.elapsed() >= START_CHECK_INTERVAL {
                    if !insist(RETRY_PAUSE, || self.has_start()).await {
                        break;
                    }
                    checked_at = Instant::now();
                }
            }
        }
    }

    async fn has_start(&self) -> Result<bool, ArchiveError> {
        let start = self.bucket.get::<RunStart>(&self.run.start()).await;
        Ok(unless_bad_object(start)?.is_ok())
    }

    /// Returns `None` if the line needs a base now.
    async fn survey(&self) -> Result<Option<SinceBase>, ArchiveError> {
        let _turn = self.listing.lock().await;
        let uploaded = *self.uploaded.borrow();
        let runs = read_runs(self.bucket, Some(self.run.cluster_id)).await?;
        if !runs
            .iter()
            .any(|run| run.name == *self.run && run.start.is_ok())
        {
            warn!(
                run = self.run.text,
                "the archive has lost objects of the current run"
            );
            let name = self.run.start();
            self.bucket
                .put(&name, self.bucket.encode(&name, self.start))
                .await?;
        }
        let lines = lines_of(self.bucket, &runs).await?;
        let own = line_of(&lines, &self.run.text);
        let stretch = own.and_then(|line| line.stretches().pop());
        let has_base = stretch.is_some_and(|stretch| stretch.to.index >= uploaded.index);
        self.uploaded.send_modify(|it| it.has_base = has_base);
        let own = own.filter(|_| has_base);
        Ok(own.and_then(|own| self.since_base(own, uploaded.bytes)))
    }

    fn since_base(&self, line: &Line, uploaded_bytes: u64) -> Option<SinceBase> {
        let rules = |start: &RunStart| (start.rules.release.clone(), start.rules.forced_term);
        let has_own_rules = |run: &Run| {
            run.start
                .as_ref()
                .is_ok_and(|it| rules(it) == rules(self.start))
        };
        let (_, &base) = line
            .bases()
            .next_back()
            .filter(|(run, _)| has_own_rules(run))?;
        let later = || {
            line.segments()
                .filter(|(_, it)| it.end.index > base.moment.index)
        };
        later()
            .all(|(run, _)| has_own_rules(run))
            .then(|| SinceBase {
                base,
                listed_bytes: later().map(|(_, segment)| segment.bytes).sum(),
                uploaded_bytes,
            })
    }

    async fn write_base(&self) -> Result<BaseName, ArchiveError> {
        let (history, began) = (self.history.clone(), Instant::now());
        let (state, moment) = spawn_blocking(move || history.state()).await??;
        let name = self.run.base(moment);
        let sealer = self.bucket.sealer(&name);
        let mut upload = self.bucket.begin_upload(name).await?;
        let ((parts, mut queue), (done, outcome)) = (mpsc::channel(1), oneshot::channel());
        // Use a plain thread, because a runtime would wait for a blocking task at shutdown.
        let thread = thread::Builder::new().name("stele-base".into());
        thread.spawn(move || done.send(encode(&state, sealer, &parts)))?;
        let (mut bytes, mut free_at_first) = (0, None);
        while let Some(part) = queue.recv().await {
            // The state that is being read keeps deleted data on disk, and a slow bucket prolongs that.
            let free_bytes = self.history.free_bytes()?;
            if free_bytes < *free_at_first.get_or_insert(free_bytes) / 2 {
                let reason = "gave up a base, because the free disk space has halved meanwhile";
                return Err(std::io::Error::other(reason).into());
            }
            bytes += part.len() as u64;
            upload.put(part).await?;
        }
        outcome.await.map_err(std::io::Error::other)??;
        // Otherwise the next leader could continue from an entry before the base, and miss it.
        let mut uploaded = self.uploaded.subscribe();
        drop(uploaded.wait_for(|it| it.index >= moment.index).await);
        upload.finish().await?;
        metrics::STELE_ARCHIVE_WRITTEN_BYTES_TOTAL.inc_by(bytes);
        info!(revision = moment.revision, bytes, took = ?began.elapsed(), "wrote a base to the archive");
        Ok(BaseName { moment, bytes })
    }
}

/// Sends the stored bytes in parts of one size, as some S3 servers require. Ends early if the
/// receiver is dropped.
fn encode(
    state: &Changes,
    mut sealer: Sealer,
    parts: &mpsc::Sender<Vec<u8>>,
) -> Result<(), SaveError> {
    let (mut part_bytes, mut working_since) = (0, Instant::now());
    let go_on = || {
        if working_since.elapsed() >= WORK {
            thread::sleep(WORK / 2);
            working_since = Instant::now();
        }
        !parts.is_closed()
    };
    let send = |piece: Piece| {
        if part_bytes == 0 {
            part_bytes = (piece.remaining_bytes / MAX_PARTS).max(MIN_PART_BYTES) as usize;
        }
        sealer.push(&piece.bytes);
        if sealer.output.len() < part_bytes {
            return true;
        }
        let rest = sealer.output.split_off(part_bytes);
        parts
            .blocking_send(std::mem::replace(&mut sealer.output, rest))
            .is_ok()
    };
    snapshot::stream(state, go_on, send)?;
    for part in sealer.finish().chunks(part_bytes) {
        parts
            .blocking_send(part.to_vec())
            .map_err(|_| SaveError::GivenUp)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::Moment;

    #[test]
    fn a_base_is_due_after_a_change_if_the_last_is_old_or_outweighed() {
        const MIB: u64 = 1 << 20;
        const DAY: Duration = Duration::from_secs(24 * 60 * 60);
        for (base_mib, log_mib, index, age_hours, is_due) in [
            (1, 0, 7, 100, false),
            (1, 0, 8, 23, false),
            (1, 0, 8, 24, true),
            (1, 256, 8, 0, false),
            (1, 258, 8, 0, true),
            (1000, 998, 8, 0, false),
            (1000, 1002, 8, 0, true),
        ] {
            let moment = Moment {
                index: 7,
                ..Moment::default()
            };
            let since = SinceBase {
                base: BaseName {
                    moment,
                    bytes: base_mib * MIB,
                },
                listed_bytes: log_mib / 2 * MIB,
                uploaded_bytes: 5,
            };
            let uploaded = Uploaded {
                index,
                bytes: 5 + log_mib / 2 * MIB,
                ..Uploaded::default()
            };
            let found = since.is_due(uploaded, Time(age_hours * 3_600_000), DAY);
            assert_eq!(found, is_due, "{base_mib} {log_mib} {index} {age_hours}");
        }
    }
}
