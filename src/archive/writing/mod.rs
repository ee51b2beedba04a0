//! A running member's side of the archive.
//!
//! Every member notes twice a second what it has applied, and keeps more of its raft log
//! (`history`). A leader finds the run that it can continue (`resume`), and begins its own. It then
//! uploads `segments`, and beside them writes `bases` and deletes old objects (`expiry`).
//!
//! The tasks here only read the log and the store. If the bucket is slow or away, they fall behind,
//! and the entries wait in the raft log. A failed request is repeated for as long as the member leads.

mod bases;
mod expiry;
mod history;
mod resume;
mod retry;
mod segments;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tracing::{error, info, warn};

use super::format::{ParentRun, Rules, RunName, RunStart, Time};
use super::{ArchiveError, Bucket};
use crate::cluster::consensus::Consensus;
use crate::formats::entries::EntryDecoder;
use crate::metrics;
use bases::BaseKeeper;
use expiry::{ListingTurn, keep_expiring, upkeep_interval};
pub(crate) use history::{LocalHistory, kept_log_segments};
use retry::insist;
use segments::{SegmentUploader, Uploaded};
#[cfg(test)]
pub(super) use {expiry::expired, resume::last_segment};

/// The time between two segments. With the upload's time, this is what a disaster loses.
const TICK: Duration = Duration::from_millis(500);

/// How often a member checks whether it has become the leader, or no longer is.
const LEADER_POLL: Duration = Duration::from_millis(100);

/// A member that stops waits this long for its last segment.
const FINISH_LIMIT: Duration = Duration::from_secs(3);

/// The writer rests this long after a panic.
const RESTART_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct ArchiveSettings {
    pub(crate) bucket: Bucket,
    pub(crate) retention: Duration,
    pub(crate) cluster_id: u64,
    /// Names this build of stele.
    pub(crate) release: String,
    pub(crate) decoder: EntryDecoder,
}

pub(crate) struct Archiver {
    settings: ArchiveSettings,
    consensus: Consensus,
    history: Arc<LocalHistory>,
    uploaded: watch::Sender<Uploaded>,
    /// The end of this leadership's last run. After a gap, it is the only link to the line.
    written: Mutex<Option<ParentRun>>,
}

impl Archiver {
    pub(crate) fn new(
        settings: ArchiveSettings,
        consensus: Consensus,
        history: LocalHistory,
    ) -> Arc<Archiver> {
        Arc::new(Archiver {
            settings,
            consensus,
            history: Arc::new(history),
            uploaded: watch::Sender::default(),
            written: Mutex::default(),
        })
    }

    /// Runs until it is dropped. A panic in the archive does not stop the member.
    pub(crate) async fn run(self: Arc<Self>) {
        metrics::STELE_ARCHIVE_ENABLED.set(1);
        let lead = async {
            loop {
                let (mut task, archiver) = (JoinSet::new(), self.clone());
                task.spawn(async move { archiver.lead().await });
                if let Some(Err(error)) = task.join_next().await {
                    error!(%error, "the archive's writer panicked, and will start again");
                }
                sleep(RESTART_PAUSE).await;
            }
        };
        tokio::join!(self.observe(), lead);
    }

    /// On a leader, waits briefly until the archive has all applied entries.
    pub(crate) async fn finish(&self) {
        if self.consensus.caught_up_leader_term().is_none() {
            return;
        }
        let (applied, mut uploaded) = (
            self.consensus.status().applied_index,
            self.uploaded.subscribe(),
        );
        let finished = async {
            self.tick().await;
            uploaded
                .wait_for(|it| it.has_base && it.index >= applied)
                .await
                .is_ok()
        };
        if timeout(FINISH_LIMIT, finished).await != Ok(true) {
            warn!("stopping before the archive is complete; the next leader will continue it");
        }
    }

    async fn observe(&self) {
        let (mut ticks, mut complete_at) = (interval(TICK), Time::now());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.tick().await;
            let (uploaded, now) = (*self.uploaded.borrow(), Time::now());
            if !self.consensus.status().is_leader {
                complete_at = now;
            } else if uploaded.has_base {
                complete_at = complete_at.max(uploaded.complete_at);
            }
            let age_ms = (now.0 - complete_at.0).max(0);
            metrics::STELE_ARCHIVE_AGE_SECONDS.set(age_ms as f64 / 1000.0);
        }
    }

    async fn tick(&self) {
        if let Err(error) = self.read(LocalHistory::observe).await {
            warn!(%error, "cannot read the applied index for the archive");
        }
    }

    async fn lead(&self) -> Infallible {
        let (bucket, leading) = (&self.settings.bucket, || {
            self.consensus.caught_up_leader_term()
        });
        match bucket.prepare().await {
            Ok(()) => info!(url = bucket.url(), "the archive is reachable"),
            Err(error) => {
                error!(%error, "the archive is not usable, so there is no continuous backup");
            }
        }
        loop {
            if let Some(term) = leading() {
                let deposed = async {
                    while leading() == Some(term) {
                        sleep(LEADER_POLL).await;
                    }
                };
                tokio::select! {
                    () = deposed => {}
                    never = self.write_runs() => match never {},
                }
            }
            sleep(LEADER_POLL).await;
        }
    }

    /// Writes the runs of one leadership. Each gap begins another run.
    async fn write_runs(&self) -> Infallible {
        // Another leader may have continued the run of an earlier leadership.
        *self.written.lock() = None;
        loop {
            insist(TICK, || self.write_run()).await;
            sleep(LEADER_POLL).await;
        }
    }

    /// Writes one run. Returns if the raft log no longer has the run's next entry.
    async fn write_run(&self) -> Result<(), ArchiveError> {
        let ArchiveSettings {
            bucket, cluster_id, ..
        } = &self.settings;
        self.uploaded.send_replace(Uploaded::default());
        while !self.read(LocalHistory::observe).await? {}
        let resumed = resume::find(bucket, *cluster_id, &self.history).await?;
        let (parent, first, before) = match &resumed {
            Some(it) => (Some(it.parent.clone()), it.anchor, it.last_moment),
            None => {
                let anchor = self.read(LocalHistory::newest_anchor).await?;
                (self.written.lock().clone(), anchor, None)
            }
        };
        let (name, rules) = (RunName::new(*cluster_id), self.rules().await?);
        let run = name.text.as_str();
        match &parent {
            Some(parent) if resumed.is_some() => {
                info!(run, after = parent.run, "continuing the archive");
            }
            Some(parent) => warn!(
                run,
                "last-archived-index" = parent.last,
                "next-index" = first,
                "the archive has a gap, because the raft log no longer has the entries that were \
                 not archived; it continues with a new base"
            ),
            None => info!(run, "starting a new line in the archive, with a base"),
        }
        let start = RunStart {
            parent,
            first,
            rules,
        };
        let uploader = SegmentUploader {
            bucket,
            history: &self.history,
            run: &name,
            uploaded: &self.uploaded,
            written: &self.written,
        };
        let listing = ListingTurn::default();
        let keeper = BaseKeeper {
            bucket,
            history: &self.history,
            run: &name,
            start: &start,
            interval: upkeep_interval(self.settings.retention),
            listing: &listing,
            uploaded: &self.uploaded,
        };
        let write = async {
            let stored = bucket.encode(&name.start(), &start);
            insist(TICK, || async {
                bucket.put(&name.start(), stored.clone()).await
            })
            .await;
            self.uploaded
                .send_modify(|it| it.has_base = resumed.is_some());
            tokio::select! {
                () = uploader.run(first, before) => {}
                never = keeper.run() => match never {},
            }
        };
        // Expiry waits for no write, because a full bucket refuses writes until something expires.
        let retention = self.settings.retention;
        tokio::select! {
            () = write => Ok(()),
            never = keep_expiring(bucket, &name, &start, retention, &listing) => match never {},
        }
    }

    async fn rules(&self) -> Result<Rules, ArchiveError> {
        let decoder = &self.settings.decoder;
        Ok(Rules {
            release: self.settings.release.clone(),
            forced_term: self.read(LocalHistory::forced_term).await?,
            min_ttl_seconds: decoder.min_ttl_seconds,
            max_learners: decoder.max_learners,
            bcrypt_cost: decoder.bcrypt_cost,
        })
    }

    async fn read<T: Send + 'static>(
        &self,
        read: fn(&LocalHistory) -> Result<T, ArchiveError>,
    ) -> Result<T, ArchiveError> {
        let history = self.history.clone();
        spawn_blocking(move || read(&history)).await?
    }
}
