//! A running member's side of the archive.
//!
//! Every member notes twice a second what it has applied, and keeps more of its raft log
//! (`history`). A leader finds the run that it can continue (`resume`), and begins its own. It then
//! uploads `segments` and `bases`, and deletes old objects (`expiry`, `retention`).
//!
//! ```text
//!  segments, bases ── add to ──┐             leader          followers
//!                            chain ── reach ── age ── heartbeats ── age
//!  checks ─────── remove from ─┘
//! ```
//!
//! The tasks here only read the log and the store. If the bucket is slow or away, they fall behind,
//! and the entries wait in the raft log. A failed request is repeated for as long as the member leads.

mod age;
mod bases;
mod chain;
mod checks;
mod expiry;
mod heartbeats;
mod history;
mod open_run;
mod resume;
mod retention;
mod retry;
mod room;
mod segments;
mod succession;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::format::{ParentRun, Rules, RunName, RunStart};
use super::{ArchiveError, ArchiveOwner, Bucket};
use crate::cluster::consensus::Consensus;
use crate::formats::entries::EntryDecoder;
use crate::metrics;
use crate::state::machine::Published;
use age::ArchiveAge;
use chain::RestoreChain;
pub(crate) use history::{LocalHistory, kept_log_segments};
use open_run::OpenRun;
use retention::{MAX_HEARTBEAT_INTERVAL, heartbeat_interval};
use retry::retry_forever;
use segments::SegmentStart;
#[cfg(test)]
pub(super) use {
    expiry::{expired, oldest_retained},
    resume::last_segment,
};

/// A follower's evidence can be two heartbeats old, so it shows an age below this as 0.
const FOLLOWER_PRECISION: Duration = MAX_HEARTBEAT_INTERVAL.saturating_mul(3);

/// A base begins again if one of its parts fails for this long.
const BASE_PATIENCE: Duration = Duration::from_secs(120);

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
    /// From the options. Each run adds the URLs of the published members.
    pub(crate) owner: ArchiveOwner,
    pub(crate) published: Arc<Published>,
    /// `--stele-archive-restore`.
    pub(crate) restores_at_start: bool,
    /// The directories of the store and of the raft log.
    pub(crate) member_dirs: [PathBuf; 2],
    /// Names this build of stele.
    pub(crate) release: String,
    pub(crate) decoder: EntryDecoder,
}

pub(crate) struct Archiver {
    settings: ArchiveSettings,
    consensus: Consensus,
    history: Arc<LocalHistory>,
    chain: watch::Sender<RestoreChain>,
    age: Mutex<ArchiveAge>,
    shown_age: watch::Sender<Duration>,
    /// Cancelled if the member begins to stop while it leads.
    stopping: CancellationToken,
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
            chain: watch::Sender::default(),
            age: Mutex::new(ArchiveAge::new(Instant::now())),
            shown_age: watch::Sender::default(),
            stopping: CancellationToken::new(),
        })
    }

    /// How far the archive is behind. Unlike the archiver, the receiver does not keep the store open.
    pub(crate) fn shown_age(&self) -> watch::Receiver<Duration> {
        self.shown_age.subscribe()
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
        let observe = self.stopping.run_until_cancelled(self.observe());
        tokio::join!(observe, self.show_age(), lead);
    }

    /// From now on, a leader keeps its run after it has handed over, because all members may be
    /// stopping. It adds only the segment of [`Archiver::finish`], which a successor ignores.
    pub(crate) fn begin_stop(&self) {
        if self.consensus.caught_up_leader_term().is_some() {
            self.stopping.cancel();
        }
    }

    /// If this member writes the archive, waits briefly until it has all applied entries.
    pub(crate) async fn finish(&self) {
        if !self.stopping.is_cancelled() && self.consensus.caught_up_leader_term().is_none() {
            return;
        }
        let (applied, mut chain) = (
            self.consensus.status().applied_index,
            self.chain.subscribe(),
        );
        let finished = async {
            while self.history.observed.borrow().index < applied {
                self.tick().await;
                sleep(LEADER_POLL / 10).await;
            }
            chain.wait_for(|it| it.reach() >= applied).await.is_ok()
        };
        if timeout(FINISH_LIMIT, finished).await != Ok(true) {
            warn!("stopping before the archive is complete; the next leader will continue it");
        }
    }

    async fn observe(&self) {
        let mut ticks = interval(time_between_segments());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            // This gives the age the very time of each segment's end.
            self.age();
            self.tick().await;
        }
    }

    /// Waits for no disk and no bucket, so the metric cannot freeze.
    async fn show_age(&self) {
        loop {
            let age = self.age();
            let is_known = self.consensus.status().is_leader || age > FOLLOWER_PRECISION;
            let age = if is_known { age } else { Duration::ZERO };
            self.shown_age.send_replace(age);
            metrics::STELE_ARCHIVE_AGE_SECONDS.set(age.as_millis() as f64 / 1000.0);
            sleep(TICK).await;
        }
    }

    fn age(&self) -> Duration {
        let (mut age, chain, now) = (self.age.lock(), self.chain.borrow(), Instant::now());
        age.note_applied(self.consensus.status().applied_index, now);
        if let Some(checked_at) = chain.checked_at {
            let trusted_for =
                heartbeat_interval(self.settings.retention) * (checks::HEARTBEATS_PER_CHECK + 1);
            age.note_reach(chain.reach(), checked_at + trusted_for);
        }
        age.at(now)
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
        match self.runs().await {
            Ok(_) => info!(url = bucket.url(), "the archive is reachable"),
            Err(error) => {
                error!(%error, "the archive is not usable, so there is no continuous backup");
            }
        }
        let own_runs = || async { Ok(self.runs().await?.0) };
        let interval = heartbeat_interval(self.settings.retention);
        loop {
            let term = leading().or(self.stopping.is_cancelled().then_some(0));
            let changed = async {
                while match self.stopping.is_cancelled() {
                    true => term.is_some(),
                    false => leading() == term,
                } {
                    sleep(LEADER_POLL).await;
                }
            };
            let work = async {
                match term {
                    Some(_) => self.write_runs().await,
                    None => heartbeats::keep_reading(bucket, own_runs, interval, &self.age).await,
                }
            };
            tokio::select! {
                () = changed => {}
                never = work => match never {},
            }
        }
    }

    /// The runs of this cluster's id, and the newest of all runs. Fails if this member must not write.
    async fn runs(&self) -> Result<(Vec<RunName>, Option<RunName>), ArchiveError> {
        let bucket = &self.settings.bucket;
        if self.settings.restores_at_start {
            // A founder would take a directory underneath a missing volume for the archive.
            bucket.check_present().await?;
        }
        bucket.prepare(&self.settings.member_dirs).await?;
        let mut runs = bucket.runs().await?;
        let newest = runs.last().cloned();
        runs.retain(|run| run.cluster_id == self.settings.cluster_id);
        resume::check_key(bucket, &runs).await?;
        Ok((runs, newest))
    }

    /// Writes the runs of one leadership. A gap or a lost folder begins another run.
    async fn write_runs(&self) -> Infallible {
        // After a gap, the end of the last run is the only link to the line.
        let mut written = None;
        loop {
            let (run, start) = retry_forever(TICK, || self.open_run(written.as_ref())).await;
            // Expiry waits for no write, because a full bucket refuses writes until something expires.
            tokio::select! {
                () = self.write_run(&run, start) => {}
                never = expiry::keep_expiring(&run) => match never {},
            }
            if let last @ 1.. = self.chain.borrow().uploaded {
                let run = run.name.text.clone();
                written = Some(ParentRun { run, last });
            }
            drop(run);
            sleep(LEADER_POLL).await;
        }
    }

    async fn open_run(
        &self,
        written: Option<&ParentRun>,
    ) -> Result<(OpenRun<'_>, SegmentStart), ArchiveError> {
        let (bucket, wanted) = (&self.settings.bucket, self.settings.retention);
        let (runs, newest) = self.runs().await?;
        while !self.read(LocalHistory::observe).await? {}
        let resumed = resume::find(bucket, &runs, &self.history).await?;
        let (parent, first, before) = match &resumed {
            Some(it) => (Some(&it.parent), it.anchor, it.last_moment),
            None => {
                let written = written.filter(|it| runs.iter().any(|run| run.text == it.run));
                (written, self.read(LocalHistory::newest_anchor).await?, None)
            }
        };
        let mut open = OpenRun {
            bucket,
            patient_bucket: bucket.patient(BASE_PATIENCE)?,
            history: &self.history,
            chain: &self.chain,
            name: Arc::new(RunName::after(newest.as_ref(), self.settings.cluster_id)),
            start: RunStart {
                parent: parent.cloned(),
                first,
                rules: self.rules().await?,
                replaced: Vec::new(),
                owner: Some(self.owner()),
                retention: Some(
                    resume::retention_of(bucket, parent)
                        .await?
                        .handed_on(wanted),
                ),
            },
            began: Instant::now(),
            heartbeat_interval: heartbeat_interval(wanted),
            base_size: Mutex::default(),
        };
        open.start.replaced = succession::replaced_by(&open, newest.as_ref()).await?;
        let (run, now) = (open.name.text.as_str(), *self.history.observed.borrow());
        match parent {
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
            None if newest.is_some() && !now.is_of_restored_cluster() => warn!(
                run,
                revision = now.revision,
                "starting a new line in the archive, beside a history that this cluster does not \
                 continue; if the cluster has lost its data, stop it, and see `stele archive list` \
                 and --stele-archive-restore"
            ),
            None => info!(run, "starting a new line in the archive, with a base"),
        }
        Ok((open, SegmentStart { first, before }))
    }

    /// Returns if the raft log no longer has the run's next entry, or if the run's folder is gone.
    async fn write_run(&self, run: &OpenRun<'_>, start: SegmentStart) {
        retry_forever(TICK, || run.put_start()).await;
        let inherited = checks::inherit(run).await;
        let objects = inherited.objects();
        self.chain.send_replace(inherited);
        let member_dirs = &self.settings.member_dirs;
        let upkeep = async {
            let beating = heartbeats::keep_writing(run, || self.age());
            tokio::join!(
                beating,
                bases::keep_writing(run),
                checks::read_back(run, objects)
            )
            .0
        };
        tokio::select! {
            () = segments::keep_uploading(run, start) => {}
            () = checks::keep_checking(run) => {}
            never = succession::check_auto_restore(run), if self.settings.restores_at_start => match never {},
            never = room::keep_checking(run, member_dirs), if self.settings.restores_at_start => match never {},
            never = upkeep => match never {},
        }
    }

    fn owner(&self) -> ArchiveOwner {
        let members = self.settings.published.members();
        let urls = members.iter().flat_map(|member| member.peer_ur_ls.clone());
        self.settings.owner.clone().with_urls(urls)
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

fn time_between_segments() -> Duration {
    fail::fail_point!("archive_hurries", |_| Duration::from_millis(2));
    TICK
}
