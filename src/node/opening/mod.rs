//! A member's start: it opens its data, has it repaired, or creates or joins a cluster.
//!
//! The start is a loop of *passes*. A pass locks the directory, reads it, checks that it is writable,
//! and asks the peers if the decision depends on them. Then it acts. If that yields no open data,
//! the pass releases the directory, and the next one begins. Sound data needs only one pass.
//!
//! A volume may be mounted late, and an I/O error may be transient. So a pass changes the cluster or
//! moves data only if the previous pass had the same finding, and only as its last step. It moves
//! files aside and never deletes them.
//!
//! `auto` means `--initial-cluster-state auto`: the peers' replies decide whether an empty member
//! creates a cluster or joins one. Without it, an empty member bootstraps at once, as in etcd.
//! Either way, a founder that has an archive reads it first.
//!
//! | step | files |
//! |---|---|
//! | read the disk | `inspection`, with `directory` and `loading` |
//! | ask the peers | `asking`, with `survey` |
//! | decide | `decision` |
//! | act | `actions`, with `bootstrap`, `first_run`, `restoring`, `creation` and `advice` |

mod actions;
mod advice;
mod asking;
mod bootstrap;
pub(super) mod creation;
pub(super) mod decision;
pub(super) mod directory;
pub(super) mod first_run;
mod inspection;
pub(super) mod loading;
pub(super) mod restoring;
pub(super) mod survey;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;
use tracing::info;

use super::repair::fetching::FetchRetries;
use super::repair::{POLL_INTERVAL, WaitLogLimit, grace_period, late_volume};
use super::{StartError, StartMode};
use crate::api::rpc::SERVER_VERSION;
use crate::config::Config;
use crate::limits::tasks;
use crate::metrics;
use crate::state::storage::data_dir::{DirLocation, LockedDir};
use asking::PeerContact;
use creation::NewMember;
use decision::{ClusterState, DiskState, Evidence, PassFinding, PassHistory, decide};
use inspection::{Inspection, MemberFiles, inspect};
use loading::Opened;
use restoring::RestoredStore;
use survey::ClusterView;

/// Each pass opens the store, so a disk that stays bad is read only this often.
const LONG_PAUSE: Duration = Duration::from_secs(3);

/// Why a start has ended without a node.
pub(crate) enum NotStarted {
    Failed(StartError),
    /// The cluster has removed this member. This never occurs with [`StartMode::Embedded`].
    Removed,
}

impl<E: Into<StartError>> From<E> for NotStarted {
    fn from(error: E) -> NotStarted {
        NotStarted::Failed(error.into())
    }
}

/// The state that is kept from one pass to the next.
struct Startup {
    config: Arc<Config>,
    mode: StartMode,
    began: Instant,
    /// Cancelling this aborts nothing. It signals that the start now waits for peers or the archive.
    waiting: CancellationToken,
    history: PassHistory,
    /// Where and when the previous pass has read the disk.
    last_read: Option<LastDiskRead>,
    /// The first pass that asks the peers opens this.
    contact: Option<PeerContact>,
    /// The new member's ids. They are determined only once, because a discovery service must not
    /// register the member twice.
    planned: Option<NewMember>,
    /// What the previous pass has got from the archive.
    from_archive: Option<FromArchive>,
    /// Whether this member has asked to replace its old id. The cluster removes that id first, and
    /// may then fail to add the new one. The next attempt still counts as a replacement.
    has_asked_to_replace: bool,
    fetch_retries: FetchRetries,
    damage_log: WaitLogLimit,
    refusal_log: WaitLogLimit,
    wait_log: WaitLogLimit,
}

struct LastDiskRead {
    location: DirLocation,
    began: Instant,
}

enum FromArchive {
    /// The archive has nothing to restore, or the member gets its data from its peers.
    Empty,
    Store(RestoredStore),
}

/// What one pass has seen.
struct Pass {
    inspection: Inspection,
    /// How long to wait before the next pass, if this one achieves nothing.
    pause: Duration,
    view: ClusterView,
    finding: PassFinding,
    evidence: Evidence,
    from_archive: Option<FromArchive>,
}

/// Runs passes until the data is open. The first uses `dir`, and each later one takes the lock again.
pub(super) async fn open(
    config: &Config,
    dir: LockedDir,
    mode: &StartMode,
    waiting: &CancellationToken,
) -> Result<Opened, NotStarted> {
    let mut startup = Startup {
        config: Arc::new(config.clone()),
        mode: mode.clone(),
        began: Instant::now(),
        waiting: waiting.clone(),
        history: PassHistory::default(),
        last_read: None,
        contact: None,
        planned: None,
        from_archive: None,
        has_asked_to_replace: false,
        fetch_retries: FetchRetries::default(),
        damage_log: WaitLogLimit::default(),
        refusal_log: WaitLogLimit::default(),
        wait_log: WaitLogLimit::default(),
    };
    let opened = startup.run(dir).await;
    if let Some(contact) = startup.contact {
        contact.close().await;
    }
    let opened = opened?;

    let identity = opened.identity;
    metrics::set_identity(SERVER_VERSION, identity.member_id);
    info!(
        data_dir = %config.data_dir.display(),
        cluster_id = format!("{:x}", identity.cluster_id),
        member_id = format!("{:x}", identity.member_id),
        revision = opened.store.revision(),
        "opened the store"
    );
    Ok(opened)
}

impl Startup {
    async fn run(&mut self, mut dir: LockedDir) -> Result<Opened, NotStarted> {
        loop {
            let pass = self.observe(dir).await?;
            let decision = decide(pass.finding, pass.evidence);
            if let Some(opened) = self.act(decision, pass).await? {
                return Ok(opened);
            }
            dir = self.blocking(|config, _| directory::lock(config)).await?;
        }
    }

    /// Reads the disk, asks the peers, and compares the finding with those of the earlier passes.
    async fn observe(&mut self, dir: LockedDir) -> Result<Pass, StartError> {
        // Reading a volume that has just appeared takes time. The peers must not hear "empty" meanwhile.
        if let Some(contact) = &self.contact
            && let Some(last_read) = &self.last_read
            && late_volume::replaced_path(&last_read.location)
                .await
                .is_some()
        {
            contact.reply.send_replace(None);
        }

        let began = Instant::now();
        let inspection = self
            .blocking(|config, mode| inspect(config, mode, dir))
            .await?;
        let elapsed = self.record_disk_read(&inspection.location, began);

        let view = self.ask_peers(&inspection.files).await?;
        // If a replacement has only removed the old id, the next join is still a replacement.
        let cluster = match view.state {
            ClusterState::ListsNeither if self.has_asked_to_replace => ClusterState::ListsUrl,
            state => state,
        };
        let finding = PassFinding {
            disk: inspection.files.state(),
            cluster,
            is_auto: self.config.initial.is_auto,
        };
        let grace = grace_period(&self.config);
        let evidence = self.history.add(finding, elapsed, grace);
        if let Some(contact) = &self.contact {
            contact.update_reply(&self.history);
        }

        let pause = match self.history.lasting_disk() {
            _ if evidence == Evidence::Once => POLL_INTERVAL,
            None | Some(DiskState::Empty) => POLL_INTERVAL,
            Some(_) => LONG_PAUSE,
        };
        Ok(Pass {
            inspection,
            pause,
            view,
            finding,
            evidence,
            from_archive: self.from_archive.take(),
        })
    }

    /// Returns the time since the previous read. Discards the results of the earlier passes if they
    /// have read another directory.
    fn record_disk_read(&mut self, location: &DirLocation, began: Instant) -> Duration {
        let read = LastDiskRead {
            location: location.clone(),
            began,
        };
        let Some(previous) = self.last_read.replace(read) else {
            return Duration::ZERO;
        };
        if previous.location.differs_from(location) {
            info!("the data directory has changed, as it does when a volume is mounted");
            self.history = PassHistory::default();
            self.from_archive = None;
        }
        began - previous.began
    }

    /// Asks the peers for the cluster's state, unless the decision does not depend on it.
    async fn ask_peers(&mut self, files: &MemberFiles) -> Result<ClusterView, StartError> {
        let is_auto = self.config.initial.is_auto;
        let not_asked = ClusterView::without_leader(ClusterState::Unknown, Vec::new());
        let unusable = match files {
            MemberFiles::Sound(_) => return Ok(not_asked),
            MemberFiles::Unusable(data) => Some(data),
            MemberFiles::Untouched(_) | MemberFiles::Empty(_) if is_auto => None,
            MemberFiles::Untouched(_) | MemberFiles::Empty(_) => return Ok(not_asked),
        };

        self.waiting.cancel();
        let contact = match &mut self.contact {
            Some(contact) => contact,
            absent => absent.insert(PeerContact::open(&self.config).await?),
        };
        match unusable {
            Some(data) => Ok(contact.ask_as_damaged(&self.config, data).await),
            None => contact.ask_as_empty().await,
        }
    }

    /// Runs `work` on a thread that may block. It keeps any lock that it owns, even if the start is
    /// cancelled.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Config, &StartMode) -> Result<T, StartError> + Send + 'static,
    ) -> Result<T, StartError> {
        let config = self.config.clone();
        let mode = self.mode.clone();
        tasks::spawn_blocking(move || work(&config, &mode)).await?
    }
}
