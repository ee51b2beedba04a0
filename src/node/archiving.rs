//! Runs the archive's writer on a thread of its own, so that its requests and its encryption never
//! delay a client.

use std::sync::Arc;

use tokio::task::JoinHandle;
use tracing::{error, warn};

use super::discovery::initial_cluster;
use super::running_member::RunningMember;
use super::settings;
use super::side_runtime::SideRuntime;
use crate::archive::{ArchiveSettings, Archiver, Bucket, LocalHistory};
use crate::config::{Config, ConfigError};

/// Checks the archive's URL and key. It sends no request, because a member that has data must not
/// depend on the bucket.
pub(super) fn open_bucket(config: &Config) -> Result<Option<Bucket>, ConfigError> {
    let Some(options) = &config.archive else {
        return Ok(None);
    };
    let owner = initial_cluster::archive_owner(config);
    if config.restores_archive && owner.has_default_token() {
        warn!(
            "--stele-archive-restore is used with a default --initial-cluster-token, so another \
             cluster with the same peer URLs can take over the archive; give each cluster its own \
             token, in a rolling restart if it already exists"
        );
    }

    let bucket = Bucket::open(&options.url, options.key_file.as_deref());
    let invalid = |error| ConfigError::Invalid(format!("--stele-archive: {error}"));
    bucket.map(Some).map_err(invalid)
}

/// The archiver, with the task and the thread that run it.
pub(super) struct Archiving {
    pub(super) archiver: Arc<Archiver>,
    task: JoinHandle<()>,
    _runtime: SideRuntime,
}

impl Archiving {
    /// Starts the archiver. Returns `None` if no archive is configured.
    pub(super) fn start(
        config: &Config,
        bucket: Option<Bucket>,
        member: &RunningMember,
    ) -> std::io::Result<Option<Archiving>> {
        let Some((options, bucket)) = config.archive.as_ref().zip(bucket) else {
            return Ok(None);
        };

        let commit = option_env!("STELE_GIT_SHA").unwrap_or_default();
        let wal_dir = member.data_dir.wal_dir(config.wal_dir.as_deref());
        let settings = ArchiveSettings {
            bucket,
            retention: options.retention,
            cluster_id: member.identity.cluster_id,
            owner: initial_cluster::archive_owner(config),
            published: member.published.clone(),
            restores_at_start: config.restores_archive,
            member_dirs: [member.data_dir.snap_dir(), wal_dir.clone()],
            markers: member.data_dir.markers(),
            release: format!("{} {commit}", env!("CARGO_PKG_VERSION")),
            decoder: settings::decoder(config),
        };
        let history = LocalHistory::new(member.threads.log(), wal_dir, member.store.clone());
        let archiver = Archiver::new(settings, member.consensus.clone(), history);

        let runtime = SideRuntime::for_archive()?;
        let task = runtime.handle().spawn(archiver.clone().run());
        Ok(Some(Archiving {
            archiver,
            task,
            _runtime: runtime,
        }))
    }

    /// Call this before the member hands over its leadership.
    pub(super) fn begin_stop(&self) {
        self.archiver.begin_stop();
    }

    /// Waits briefly for the last segment. The task must end, because it keeps the store open.
    pub(super) async fn stop(self) {
        self.archiver.finish().await;
        self.task.abort();
        if let Err(error) = self.task.await
            && error.is_panic()
        {
            error!(%error, "the archive's writer did not stop cleanly");
        }
    }
}
