//! A running member's side of the archive.
//!
//! A *base* is a snapshot, and a *segment* is a range of raft entries. A *run* is the folder that one
//! leader writes them to. Runs that continue each other form a *line*.
//!
//! Every member records twice a second what it has applied, and keeps more of its raft log
//! (`history`). A leader finds the run that it can continue (`resume`), and begins its own. It then
//! uploads `segments` and `bases`, and deletes old objects (`expiry`, `retention`).
//!
//! Every member reports the archive's `age`: how far the archive lags behind.
//!
//! ```text
//!  segments, bases ── add objects ──> chain <── remove lost objects ── checks
//!                                       │ the last restorable entry
//!                                       v
//!                               the leader's age ── heartbeats ──> a follower's age
//! ```
//!
//! The tasks here only read the log and the store. If the bucket is slow or unreachable, they fall
//! behind, and the entries wait in the raft log. A failed request is retried while the member leads.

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
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::format::{ParentRun, Rules, RunName, RunStart};
use super::{ArchiveError, ArchiveOwner, Bucket};
use crate::cluster::consensus::Consensus;
use crate::formats::entries::EntryDecoder;
use crate::limits::tasks;
use crate::metrics;
use crate::state::machine::Published;
use crate::state::storage::data_dir::MarkerFiles;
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

/// A follower reports an age up to this as 0. Even with a healthy archive, its evidence can be two
/// heartbeat intervals old: one until the leader writes again, and one until the follower polls.
const FOLLOWER_PRECISION: Duration = MAX_HEARTBEAT_INTERVAL.saturating_mul(3);

/// How long `OpenRun::retrying_bucket` retries one request. After that, a base starts over.
const REQUEST_RETRY_LIMIT: Duration = Duration::from_secs(120);

/// The time between two segments. With the upload's time, this is what a disaster loses.
const TICK: Duration = Duration::from_millis(500);

/// How often a member checks whether it has become the leader, or no longer is.
const LEADER_POLL: Duration = Duration::from_millis(100);

/// A member that stops waits this long for its last segment.
const FINISH_LIMIT: Duration = Duration::from_secs(3);

/// The writer waits this long after a panic.
const RESTART_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct ArchiveSettings {
    pub(crate) bucket: Bucket,
    pub(crate) retention: Duration,
    pub(crate) cluster_id: u64,
    /// The cluster's identity according to the options. Each run adds the members' peer URLs.
    pub(crate) owner: ArchiveOwner,
    pub(crate) published: Arc<Published>,
    /// Whether `--stele-archive-restore` is set.
    pub(crate) restores_at_start: bool,
    /// The directories of the store and of the raft log.
    pub(crate) member_dirs: [PathBuf; 2],
    pub(crate) markers: MarkerFiles,
    /// Names this build of stele.
    pub(crate) release: String,
    pub(crate) decoder: EntryDecoder,
}

pub(crate) struct Archiver {
    settings: ArchiveSettings,
    consensus: Consensus,
    history: Arc<LocalHistory>,
    /// The chain is empty unless this member writes a run.
    chain: watch::Sender<RestoreChain>,
    age: Mutex<ArchiveAge>,
    /// The age as the metric and the console show it.
    shown_age: watch::Sender<Duration>,
    /// Cancelled if the member begins to stop while it leads.
    stopping: CancellationToken,
}

struct ListedRuns {
    /// The runs with this cluster's id, oldest first.
    own: Vec<RunName>,
    /// The newest run of any cluster.
    newest: Option<RunName>,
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
        let observing = self.stopping.run_until_cancelled(self.keep_observing());
        tokio::join!(observing, self.keep_publishing_age(), self.supervise());
    }

    /// From now on, a leader keeps its run after it has handed over, because all members may be
    /// stopping. It adds only the segment of [`Archiver::finish`], which a successor ignores.
    pub(crate) fn begin_stop(&self) {
        if self.consensus.caught_up_leader_term().is_some() {
            self.stopping.cancel();
        }
    }

    /// If this member writes the archive, waits briefly until the archive has all applied entries.
    pub(crate) async fn finish(&self) {
        if !self.stopping.is_cancelled() && self.consensus.caught_up_leader_term().is_none() {
            return;
        }

        let applied = self.consensus.status().applied_index;
        let mut chain = self.chain.subscribe();
        let finished = async {
            while self.history.observed.borrow().index < applied {
                self.observe().await;
                sleep(LEADER_POLL / 10).await;
            }
            let restorable = chain.wait_for(|chain| chain.restorable_index() >= applied);
            restorable.await.is_ok()
        };
        if timeout(FINISH_LIMIT, finished).await != Ok(true) {
            warn!("stopping before the archive is complete; the next leader will continue it");
        }
    }

    /// Runs [`Archiver::lead_or_follow`] in a task of its own, and restarts it after a panic.
    async fn supervise(self: &Arc<Self>) {
        loop {
            // Unlike a `JoinHandle`, a `JoinSet` aborts its task when it is dropped.
            let mut task = JoinSet::new();
            let archiver = self.clone();
            task.spawn(async move { archiver.lead_or_follow().await });
            if let Some(Err(error)) = task.join_next().await {
                error!(%error, "the archive's writer panicked, and will start again");
            }
            sleep(RESTART_PAUSE).await;
        }
    }

    /// Records the applied index at each tick. On the leader, a new index triggers the next segment.
    async fn keep_observing(&self) {
        let mut ticks = interval(time_between_segments());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            // The next segment ends at the index that `observe` records. The age keeps its own samples
            // of the applied index, and is exact only if it has one from just before that.
            self.update_age();
            self.observe().await;
        }
    }

    /// Publishes the age at each tick. It waits for no disk and no bucket, so the metric cannot freeze.
    async fn keep_publishing_age(&self) {
        loop {
            let shown = age_to_show(self.update_age(), self.consensus.status().is_leader);
            self.shown_age.send_replace(shown);
            metrics::STELE_ARCHIVE_AGE_SECONDS.set(shown.as_millis() as f64 / 1000.0);
            sleep(TICK).await;
        }
    }

    /// Samples the applied index, adds the chain's evidence, and returns the resulting age.
    fn update_age(&self) -> Duration {
        let mut age = self.age.lock();
        let chain = self.chain.borrow();
        let now = Instant::now();
        age.record_applied(self.consensus.status().applied_index, now);

        // Only a leader has a checked chain. A follower gets its evidence in `heartbeats::keep_reading`.
        if let Some(checked_at) = chain.checked_at {
            // A check is trusted until the next one is due, plus one interval for that one to finish.
            let interval = heartbeat_interval(self.settings.retention);
            let trusted_until = checked_at + interval * (checks::HEARTBEATS_PER_CHECK + 1);
            age.record_restorable(chain.restorable_index(), trusted_until);
        }
        age.at(now)
    }

    async fn observe(&self) {
        if let Err(error) = self.read(LocalHistory::observe).await {
            warn!(%error, "cannot read the applied index for the archive");
        }
    }

    /// Writes the archive while this member leads, and reads the leader's heartbeats otherwise.
    async fn lead_or_follow(&self) -> Infallible {
        let bucket = &self.settings.bucket;
        match self.runs().await {
            Ok(_) => info!(url = bucket.url(), "the archive is reachable"),
            Err(error) => {
                error!(%error, "the archive is not usable, so there is no continuous backup");
            }
        }

        let own_runs = || async { Ok(self.runs().await?.own) };
        let interval = heartbeat_interval(self.settings.retention);
        loop {
            let term = self.consensus.caught_up_leader_term();
            let is_writer = self.stopping.is_cancelled() || term.is_some();
            let work = async {
                if is_writer {
                    self.write_runs().await
                } else {
                    heartbeats::keep_reading(bucket, own_runs, interval, &self.age).await
                }
            };
            tokio::select! {
                () = self.until_role_changes(term, is_writer) => {}
                never = work => match never {},
            }
        }
    }

    /// Waits until the term that this member leads is no longer `term`. A leader that is stopping
    /// remains the writer, as [`Archiver::begin_stop`] explains.
    async fn until_role_changes(&self, term: Option<u64>, is_writer: bool) {
        loop {
            let has_changed = if self.stopping.is_cancelled() {
                // `stopping` makes this member the writer, so only a reader has to switch.
                !is_writer
            } else {
                self.consensus.caught_up_leader_term() != term
            };
            if has_changed {
                return;
            }
            sleep(LEADER_POLL).await;
        }
    }

    /// Lists the runs. Fails if this member must not write to the bucket.
    async fn runs(&self) -> Result<ListedRuns, ArchiveError> {
        let bucket = &self.settings.bucket;
        if self.settings.restores_at_start {
            // A restore would mistake a directory underneath a missing volume for the archive.
            bucket.check_present().await?;
        }
        let member_dirs = &self.settings.member_dirs;
        bucket.prepare(member_dirs, &self.settings.markers).await?;
        let mut runs = bucket.runs().await?;
        let newest = runs.last().cloned();
        runs.retain(|run| run.cluster_id == self.settings.cluster_id);
        resume::check_key(bucket, &runs).await?;
        Ok(ListedRuns { own: runs, newest })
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

            let last = self.chain.borrow().uploaded;
            if last > 0 {
                let run = run.name.text.clone();
                written = Some(ParentRun { run, last });
            }
            drop(run);
            sleep(LEADER_POLL).await;
        }
    }

    /// Decides where a new run begins. `written` is the end of this leadership's previous run.
    async fn open_run(
        &self,
        written: Option<&ParentRun>,
    ) -> Result<(OpenRun<'_>, SegmentStart), ArchiveError> {
        let bucket = &self.settings.bucket;
        let ListedRuns { own, newest } = self.runs().await?;
        // `resume::find` needs an observation from this term. Each attempt waits for the raft log.
        while !self.read(LocalHistory::observe).await? {}

        let resumed = resume::find(bucket, &own, &self.history).await?;
        let parent = match &resumed {
            Some(resumed) => Some(&resumed.parent),
            None => written.filter(|written| own.iter().any(|run| run.text == written.run)),
        };
        let start = match &resumed {
            Some(resumed) => SegmentStart {
                first: resumed.anchor,
                before: resumed.last_moment,
            },
            None => SegmentStart {
                first: self.read(LocalHistory::newest_anchor).await?,
                before: None,
            },
        };

        let mut open = OpenRun {
            bucket,
            retrying_bucket: bucket.with_retry_timeout(REQUEST_RETRY_LIMIT)?,
            history: &self.history,
            chain: &self.chain,
            name: Arc::new(RunName::after(newest.as_ref(), self.settings.cluster_id)),
            start: self.run_start(parent, start.first).await?,
            began: Instant::now(),
            heartbeat_interval: heartbeat_interval(self.settings.retention),
            base_size: Mutex::default(),
        };
        open.start.replaced = succession::replaced_by(&open, newest.as_ref()).await?;
        self.log_new_run(&open, resumed.is_some(), newest.as_ref());
        Ok((open, start))
    }

    /// Builds a run's `start` object, except for the list of replaced runs.
    async fn run_start(
        &self,
        parent: Option<&ParentRun>,
        first: u64,
    ) -> Result<RunStart, ArchiveError> {
        let rules = self.rules().await?;
        let owner = self.owner();
        let inherited = resume::retention_of(&self.settings.bucket, parent).await?;
        Ok(RunStart {
            parent: parent.cloned(),
            first,
            rules,
            replaced: Vec::new(),
            owner: Some(owner),
            retention: Some(inherited.for_next_run(self.settings.retention)),
        })
    }

    fn log_new_run(&self, open: &OpenRun<'_>, is_resumed: bool, newest: Option<&RunName>) {
        let run = open.name.text.as_str();
        let observed = *self.history.observed.borrow();
        match &open.start.parent {
            Some(parent) if is_resumed => {
                info!(run, after = parent.run, "continuing the archive");
            }
            Some(parent) => warn!(
                run,
                "last-archived-index" = parent.last,
                "next-index" = open.start.first,
                "the archive has a gap, because the raft log no longer has the entries that were \
                 not archived; it continues with a new base"
            ),
            None if newest.is_some() && !observed.is_of_restored_cluster() => warn!(
                run,
                revision = observed.revision,
                "starting a new line in the archive, beside a history that this cluster does not \
                 continue; if the cluster has lost its data, stop it, and see `stele archive list` \
                 and --stele-archive-restore"
            ),
            None => info!(run, "starting a new line in the archive, with a base"),
        }
    }

    /// Writes one run, until the raft log no longer has its next entry or its folder is gone.
    async fn write_run(&self, run: &OpenRun<'_>, start: SegmentStart) {
        retry_forever(TICK, || run.put_start()).await;
        let inherited = checks::inherit(run).await;
        let objects = inherited.objects();
        self.chain.send_replace(inherited);

        let member_dirs = &self.settings.member_dirs;
        let auto_restores = self.settings.restores_at_start;
        let maintenance = async {
            let (never, _, ()) = tokio::join!(
                heartbeats::keep_writing(run, || self.update_age()),
                bases::keep_writing(run, &self.consensus),
                checks::read_back(run, objects)
            );
            never
        };
        tokio::select! {
            () = segments::keep_uploading(run, start) => {}
            () = checks::keep_checking(run) => {}
            never = succession::check_auto_restore(run), if auto_restores => match never {},
            never = room::keep_checking(run, member_dirs), if auto_restores => match never {},
            never = maintenance => match never {},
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

    /// Calls `read` on a thread that may wait for the disk.
    async fn read<T: Send + 'static>(
        &self,
        read: fn(&LocalHistory) -> Result<T, ArchiveError>,
    ) -> Result<T, ArchiveError> {
        let history = self.history.clone();
        tasks::spawn_blocking(move || read(&history)).await?
    }
}

fn time_between_segments() -> Duration {
    fail::fail_point!("archive_hurries", |_| Duration::from_millis(2));
    TICK
}

fn age_to_show(age: Duration, is_leader: bool) -> Duration {
    let is_significant = is_leader || age > FOLLOWER_PRECISION;
    if is_significant { age } else { Duration::ZERO }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader may have no archive, or may be unable to report its own age.
    #[test]
    fn a_follower_shows_an_age_that_a_healthy_archive_cannot_have() {
        let healthy = 2 * MAX_HEARTBEAT_INTERVAL;
        assert_eq!(age_to_show(healthy, true), healthy);
        assert_eq!(age_to_show(healthy, false), Duration::ZERO);
        assert_eq!(age_to_show(2 * healthy, false), 2 * healthy);
    }
}
