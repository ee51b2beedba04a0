//! Fetches a sound peer's store, and leaves it where the next start takes it.
//!
//! The store fits if the log reaches back to its last entry. If it is ahead of the log, the start
//! goes on as after a raft snapshot. The old store stays until then.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use rand::seq::IndexedRandom as _;
use tracing::{info, warn};

use super::{REPLACE_BY_HAND, Reminder, blocking};
use crate::cluster::peers::PeerInquiry;
use crate::cluster::peers::questions::{Heard, PeerStanding};
use crate::cluster::peers::transfer::lending;
use crate::config::Config;
use crate::formats::wal;
use crate::node::settings;
use crate::state::machine::adopt;
use crate::state::machine::members::Identity;
use crate::state::storage::data_dir::{DataDir, rename_durably};
use crate::state::storage::{self, DiskBudget, DiskReservation, DiskUse, Engine};

/// The pause after a failed transfer doubles between these. Otherwise a disk that damages all it
/// gets would keep the peers busy.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(600);

pub(super) struct Fetcher {
    target: Target,
    inquiry: PeerInquiry,
    reminder: Reminder,
    backoff: Duration,
    not_before: Instant,
}

/// A peer whose store would do. The newest store is the greatest.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoreSource {
    applied_index: u64,
    url: String,
    bytes: u64,
}

#[derive(Clone)]
struct Target {
    identity: Identity,
    storage: storage::Settings,
    snap_dir: PathBuf,
    incoming_dir: PathBuf,
    repaired_dir: PathBuf,
    wal_dir: PathBuf,
}

impl Fetcher {
    pub(super) fn new(config: &Config, dir: &DataDir, identity: Identity) -> Fetcher {
        let target = Target {
            identity,
            storage: settings::storage(config),
            snap_dir: dir.snap_dir(),
            incoming_dir: dir.incoming_dir(),
            repaired_dir: dir.repaired_dir(),
            wal_dir: dir.wal_dir(config.wal_dir.as_deref()),
        };
        Fetcher {
            target,
            inquiry: settings::inquiry(config),
            reminder: Reminder::default(),
            backoff: MIN_BACKOFF,
            not_before: Instant::now(),
        }
    }

    /// Chooses a peer. If there is none, the log says why.
    pub(super) async fn find_source(&mut self, peers: &[Vec<String>]) -> Option<StoreSource> {
        if Instant::now() < self.not_before {
            return None;
        }
        let (heard, target) = (self.inquiry.standings(peers).await, self.target.clone());
        let judged =
            blocking(move || Vec::from_iter(heard.into_iter().map(|it| target.judge(it)))).await;
        let sources = Vec::from_iter(judged.iter().flatten().cloned());
        let reasons = Vec::from_iter(judged.into_iter().filter_map(Result::err)).join("; ");
        if sources.is_empty() && self.reminder.is_due(&reasons) {
            warn!(
                reasons,
                "waiting for a sound store from a peer; if none will come, {REPLACE_BY_HAND}, or \
                 without a quorum run `stele snapshot restore` on a data directory"
            );
        }
        // The newest store fits best, but its member must not be the only one that is ever tried.
        let source = match self.backoff {
            MIN_BACKOFF => sources.iter().max(),
            _ => sources.choose(&mut rand::rng()),
        };
        source.cloned()
    }

    /// Returns whether the store is in place. If not, the log says why.
    pub(super) async fn fetch(&mut self, source: &StoreSource) -> bool {
        let url = source.url.as_str();
        info!(from = url, "fetching a sound store");
        let (inquiry, target) = (&self.inquiry, self.target.clone());
        let fetching = async move {
            let _room = target.reserve(url, source.bytes)?;
            let dir =
                lending::fetch(inquiry, url, target.identity, target.incoming_dir.clone()).await?;
            blocking(move || {
                let dir = dir;
                target.keep(&dir.path).map_err(|error| error.to_string())
            })
            .await
        };
        let Err(error) = fetching.await else {
            return true;
        };
        warn!(error, retry_in = ?self.backoff, "cannot fetch a sound store");
        self.not_before = Instant::now() + self.backoff;
        self.backoff = MAX_BACKOFF.min(2 * self.backoff);
        false
    }
}

impl Target {
    fn judge(&self, heard: Heard) -> Result<StoreSource, String> {
        let (url, standing) = heard?;
        let PeerStanding::Member(report) = standing else {
            return Err(format!("{url} has no usable data"));
        };
        let Identity {
            cluster_id,
            member_id,
        } = self.identity;
        let first = wal::first_index(&self.wal_dir).map_err(|error| error.to_string())?;
        let problem = if report.cluster_id != cluster_id {
            format!("belongs to another cluster, {:x}", report.cluster_id)
        } else if !report.seats.iter().any(|seat| seat.id == member_id) {
            format!(
                "does not list member {member_id:x}; if it was removed, empty any --wal-dir too"
            )
        } else if report.is_damaged {
            "is damaged too".to_owned()
        } else if report.applied_index < first.unwrap_or(0).max(1) {
            "is behind this member's raft log".to_owned()
        } else {
            let (applied_index, bytes) = (report.applied_index, report.state_bytes);
            // A disk without room is a reason to wait, not a failed transfer.
            drop(self.reserve(&url, bytes)?);
            return Ok(StoreSource {
                applied_index,
                url,
                bytes,
            });
        };
        Err(format!("{url} {problem}"))
    }

    fn reserve(&self, url: &str, bytes: u64) -> Result<DiskReservation, String> {
        let budget = DiskBudget::of(&self.snap_dir).map_err(|error| error.to_string())?;
        budget.reserve(DiskUse::Repair, bytes).ok_or_else(|| {
            let needed = ByteSize(bytes + DiskUse::Repair.margin_bytes(0));
            format!("{url} has a store for which this disk lacks room; make {needed} free")
        })
    }

    fn keep(&self, dir: &Path) -> Result<(), Box<dyn std::error::Error>> {
        let applied = adopt(&Engine::open(dir, &self.storage)?, self.identity)?;
        if Some(applied.index) < wal::first_index(&self.wal_dir)? {
            return Err("the store is behind this member's raft log".into());
        }
        Ok(rename_durably(dir, &self.repaired_dir)?)
    }
}
