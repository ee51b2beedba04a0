//! Starts a member's background tasks, and reports when one panics.

pub(super) mod full_disks;

use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::sync::watch as value;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;
use tracing::error;

use super::discovery::initial_cluster;
use super::divergence::DivergenceStop;
use super::repair::running::{FetchedSender, Repairer};
use super::repair::{comparing, containing, histories, late_volume, records, scrub};
use super::running_member::RunningMember;
use super::{divergence, live_copy, settings};
use crate::api::rpc::LocalPeerCalls;
use crate::cluster::chores::{
    auto_compact, check_hash, checkpoint_leases, cluster_version, expire_leases, promote_learners,
};
use crate::cluster::space::{SpaceKeeper, collect_garbage};
use crate::config::Config;
use crate::limits::tasks;

/// The running chores and their supervisor.
pub(super) struct Chores {
    supervisor: JoinHandle<()>,
    stopping: CancellationToken,
    /// Cancelled when a chore panics.
    pub(super) broken: CancellationToken,
}

impl Chores {
    /// Starts the chores that the options enable. They cancel `unfit` if this member's data differs, and
    /// may not be replaced. `is_ready` becomes true when clients are served.
    pub(super) fn start(
        config: &Config,
        member: &RunningMember,
        peer_service: Arc<LocalPeerCalls>,
        unfit: CancellationToken,
        is_ready: &value::Receiver<bool>,
        fetched: Option<FetchedSender>,
    ) -> Chores {
        let mut running = JoinSet::new();
        let consensus = || member.consensus.clone();

        // A lease's time must not run while its holder cannot renew it.
        let expiring = expire_leases::run(consensus(), member.lessor.clone());
        running.spawn(once_ready(is_ready.clone(), expiring).boxed());
        if config.cluster.has_lease_checkpoints {
            let recording = checkpoint_leases::run(consensus(), member.lessor.clone());
            running.spawn(once_ready(is_ready.clone(), recording).boxed());
        }

        running.spawn(
            auto_compact::run(
                consensus(),
                member.store.clone(),
                settings::auto_compaction(config),
            )
            .boxed(),
        );
        if let Some(interval) = config.cluster.corruption_check_interval {
            running.spawn(check_hash::run(consensus(), member.subject(), interval).boxed());
        }

        let peers = member.peers.clone();
        let published = member.published.clone();
        running.spawn(cluster_version::run(consensus(), peers, published).boxed());
        let checking = initial_cluster::watch(
            config.clone(),
            member.identity.member_id,
            member.published.clone(),
        );
        running.spawn(once_ready(is_ready.clone(), checking).boxed());

        let file = member.data_dir.diverged_file();
        let stop = DivergenceStop { file, unfit };
        running.spawn(divergence::watch(consensus(), member.subject(), stop.clone()).boxed());

        if config.cluster.promotes_learners {
            let promote = move |id| {
                let peer_service = peer_service.clone();
                async move { peer_service.promote_learner(id).await }
            };
            let published = member.published.clone();
            running.spawn(promote_learners::run(consensus(), published, promote).boxed());
        }

        spawn_disk_chores(&mut running, config, member);
        for file in settings::certificate_files(config) {
            running.spawn(file.watch_expiry().boxed());
        }
        spawn_repair_chores(&mut running, config, member, stop, fetched);
        Chores::supervise(running)
    }

    pub(super) fn supervise(mut running: JoinSet<()>) -> Chores {
        let stopping = CancellationToken::new();
        let broken = CancellationToken::new();
        let stopped = stopping.clone();
        let report = broken.clone();
        let supervisor = tasks::spawn(async move {
            while let Some(Some(ended)) = stopped.run_until_cancelled(running.join_next()).await {
                // A normal return is not a failure: it means that the chore had nothing to do.
                if let Err(error) = ended {
                    error!(%error, "a background task panicked");
                    report.cancel();
                }
            }
            running.shutdown().await;
        });
        Chores {
            supervisor,
            stopping,
            broken,
        }
    }

    /// Stops the chores and waits for them, because they keep the store open.
    pub(super) async fn stop(self) {
        self.stopping.cancel();
        if let Err(error) = self.supervisor.await {
            error!(%error, "the background tasks did not stop cleanly");
        }
    }
}

/// Starts the chores that watch the disk space, and that free or keep files.
fn spawn_disk_chores(running: &mut JoinSet<()>, config: &Config, member: &RunningMember) {
    let disks = settings::disks(config, &member.data_dir);
    let wal_dir = disks.wal_dir.clone();
    let limit = member.limit.clone();
    let log_reserve = member.data_dir.reserves().separate_log.clone();
    let keeper = SpaceKeeper::new(limit.clone(), disks, log_reserve, config.compact_when_full);
    running.spawn(keeper.limiting(member.hub.clone()).run().boxed());
    running.spawn(full_disks::run(member.data(config), member.peers.clone(), limit).boxed());

    running.spawn(collect_garbage(member.store.clone()).boxed());
    running.spawn(live_copy::watch(&member.data_dir, wal_dir, member.engine.clone()).boxed());
}

/// Starts the chores that find and repair damage.
fn spawn_repair_chores(
    running: &mut JoinSet<()>,
    config: &Config,
    member: &RunningMember,
    stop: DivergenceStop,
    fetched: Option<FetchedSender>,
) {
    let data = member.data(config);
    let scrub_period = config.scrub_period;
    if !scrub_period.is_zero() {
        running.spawn(scrub::run(data.clone(), member.store.clone(), scrub_period).boxed());
        running.spawn(comparing::run(data.clone(), member.subject(), stop, scrub_period).boxed());
    }
    let cluster_changed = member.cluster_changed.clone();
    running.spawn(records::record_peers(data.clone(), cluster_changed).boxed());
    containing::update_quarantine(&data);
    running.spawn(containing::run(data.clone()).boxed());
    running.spawn(histories::run(data.clone()).boxed());

    let location = member.location.clone();
    running.spawn(late_volume::watch(location.clone()).boxed());
    running.spawn(
        Repairer::new(config, &member.data_dir, location, data, fetched)
            .run()
            .boxed(),
    );
}

/// Runs `chore` when clients are served. It never runs if the member stops before that.
async fn once_ready(mut is_ready: value::Receiver<bool>, chore: impl Future<Output = ()>) {
    if is_ready.wait_for(|is_ready| *is_ready).await.is_ok() {
        chore.await;
    }
}
