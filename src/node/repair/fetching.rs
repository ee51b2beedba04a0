//! Fetches a sound peer's store, and leaves it where the next start takes it.
//!
//! The store fits if the log reaches back to its last entry. If it is ahead of the log, the start
//! goes on as after a raft snapshot. The old store stays until then.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use rand::seq::IndexedRandom as _;
use tracing::{info, warn};

use super::{WaitLogLimit, blocking};
use crate::cluster::peers::PeerInquiry;
use crate::cluster::peers::requests::{PeerReply, PeerState};
use crate::cluster::peers::transfer::lending;
use crate::config::Config;
use crate::formats::wal;
use crate::node::settings;
use crate::state::machine::members::Identity;
use crate::state::machine::{HistoryId, adopt};
use crate::state::storage::data_dir::{DataDir, DirLocation, rename_durably};
use crate::state::storage::{
    self, DiskBudget, DiskReservation, DiskUse, Engine, MIN_FREE_BYTES, SpaceReserve,
};

/// The pause after a failed transfer doubles between these. Otherwise a disk that damages all it
/// gets would keep the peers busy.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(600);

/// Paces the attempts and the log lines of a [`Fetcher`].
#[derive(Default)]
pub(in crate::node) struct FetchRetries {
    log_limit: WaitLogLimit,
    backoff: Duration,
    tried_at: Option<Instant>,
}

/// A peer whose store can replace this one. Sources are ordered by their applied index.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) struct StoreSource {
    applied_index: u64,
    url: String,
    bytes: u64,
}

#[derive(Clone)]
pub(in crate::node) struct Fetcher {
    inquiry: PeerInquiry,
    identity: Identity,
    storage: storage::Settings,
    reserve: Arc<SpaceReserve>,
    location: DirLocation,
    snap_dir: PathBuf,
    incoming_dir: PathBuf,
    repaired_dir: PathBuf,
    wal_dir: PathBuf,
}

impl Fetcher {
    pub(in crate::node) fn new(
        config: &Config,
        dir: &DataDir,
        location: &DirLocation,
        identity: Identity,
    ) -> Fetcher {
        Fetcher {
            inquiry: settings::inquiry(config),
            identity,
            storage: settings::storage(config),
            reserve: dir.reserves().store.clone(),
            location: location.clone(),
            snap_dir: dir.snap_dir(),
            incoming_dir: dir.incoming_dir(),
            repaired_dir: dir.repaired_dir(),
            wal_dir: dir.wal_dir(config.wal_dir.as_deref()),
        }
    }

    /// Chooses a peer that has no other history than `history_id`. If there is none, the log says why.
    pub(in crate::node) async fn find_source(
        &self,
        peers: &[Vec<String>],
        history_id: HistoryId,
        retries: &mut FetchRetries,
    ) -> Option<StoreSource> {
        if retries
            .tried_at
            .is_some_and(|at| at.elapsed() < retries.backoff)
        {
            return None;
        }

        let mut sources = Vec::new();
        let mut reasons = Vec::new();
        for reply in self.inquiry.peer_states(peers).await {
            let fetcher = self.clone();
            match blocking(move || fetcher.check_source(reply, history_id)).await {
                Ok(source) => sources.push(source),
                Err(reason) => reasons.push(reason),
            }
        }
        let reasons = reasons.join("; ");
        if sources.is_empty() && retries.log_limit.is_due_for(&reasons) {
            warn!(
                reasons,
                "waiting for a sound store from a peer; see docs/operate/repair.md"
            );
        }

        // The newest store fits best, but its member must not be the only one that is ever tried.
        let source = match retries.tried_at {
            None => sources.iter().max(),
            Some(_) => sources.choose(&mut rand::rng()),
        };
        source.cloned()
    }

    /// Returns whether the store is in place. If not, the log says why.
    pub(in crate::node) async fn fetch(
        &self,
        source: &StoreSource,
        retries: &mut FetchRetries,
    ) -> bool {
        info!(from = source.url, "fetching a sound store");
        let Err(error) = self.transfer(source).await else {
            // If the disk cannot read this store either, another copy would only fill it.
            retries.backoff = MAX_BACKOFF;
            retries.tried_at = Some(Instant::now());
            return true;
        };
        retries.backoff = (2 * retries.backoff).clamp(MIN_BACKOFF, MAX_BACKOFF);
        retries.tried_at = Some(Instant::now());
        warn!(error, retry_in = ?retries.backoff, "cannot fetch a sound store");
        false
    }

    async fn transfer(&self, source: &StoreSource) -> Result<(), String> {
        let _reservation = self.reserve(&source.url, source.bytes)?;
        let parent = self.incoming_dir.clone();
        let dir = lending::fetch(&self.inquiry, &source.url, self.identity, parent).await?;
        let fetcher = self.clone();
        blocking(move || {
            let staged = fetcher.stage_for_next_start(&dir.path);
            drop(dir);
            staged.map_err(|error| error.to_string())
        })
        .await
    }

    /// Returns the peer as a source, or the reason why its store cannot be used.
    fn check_source(&self, reply: PeerReply, history_id: HistoryId) -> Result<StoreSource, String> {
        let (url, peer_state) = reply?;
        let PeerState::Member(report) = peer_state else {
            return Err(format!("{url} has no usable data"));
        };
        let Identity {
            cluster_id,
            member_id,
        } = self.identity;
        let first_index = wal::first_index(&self.wal_dir).map_err(|error| error.to_string())?;

        if report.cluster_id != cluster_id {
            return Err(format!(
                "{url} belongs to another cluster, {:x}",
                report.cluster_id
            ));
        }
        report.check_history(&url, history_id)?;
        if !report.members.iter().any(|member| member.id == member_id) {
            return Err(format!(
                "{url} does not list member {member_id:x}; if it was removed, empty any --wal-dir too"
            ));
        }
        if report.is_damaged {
            return Err(format!("{url} is damaged too"));
        }
        if report.applied_index < first_index.unwrap_or(0).max(1) {
            return Err(format!("{url} is behind this member's raft log"));
        }

        // A disk without room is a reason to wait, not a failed transfer.
        drop(self.reserve(&url, report.state_bytes)?);
        Ok(StoreSource {
            applied_index: report.applied_index,
            url,
            bytes: report.state_bytes,
        })
    }

    fn reserve(&self, url: &str, bytes: u64) -> Result<DiskReservation, String> {
        let budget = DiskBudget::of(&self.snap_dir, &self.reserve);
        budget.reserve(DiskUse::Optional, bytes).ok_or_else(|| {
            let needed = ByteSize(bytes + 2 * MIN_FREE_BYTES);
            format!(
                "not enough disk space to copy the store of {url}; make {needed} free, and \
                 delete any folder member/snap/set-aside*"
            )
        })
    }

    /// Gives the fetched store in `dir` this member's id, and moves it to where a start looks for it.
    fn stage_for_next_start(&self, dir: &Path) -> Result<(), Box<dyn std::error::Error>> {
        let applied = adopt(&Engine::open(dir, &self.storage)?, self.identity)?;
        let first_index = wal::first_index(&self.wal_dir)?;
        if first_index.is_some_and(|first_index| applied.index < first_index) {
            return Err("the store is behind this member's raft log".into());
        }

        // The restart would open the late volume, and not this store.
        if let Some(path) = self.location.replaced_path() {
            return Err(format!("{} was replaced during the transfer", path.display()).into());
        }
        Ok(rename_durably(dir, &self.repaired_dir)?)
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::cluster::consensus::tests::fixture::{member_of, open_engine};
    use crate::cluster::peers::requests::{MemberInfo, MemberReport};
    use crate::formats::wal::tests::{OWNER, state};
    use crate::formats::wal::{Wal, WalSettings};
    use crate::node::tests::config;
    use crate::state::log_id::LogId;
    use crate::state::machine::Machine;
    use crate::state::storage::open_data_dir;

    const OWN: Identity = Identity {
        cluster_id: OWNER.cluster_id,
        member_id: OWNER.member_id,
    };
    const LOG_BASE: LogId = LogId { index: 50, term: 2 };

    /// For a member whose log begins at [`LOG_BASE`].
    fn fetcher() -> (Fetcher, TempDir) {
        let root = tempfile::tempdir().unwrap();
        let config = config(root.path(), "");
        let dir = open_data_dir(&config.data_dir).unwrap();

        let settings = WalSettings::on_disk(&dir.wal_dir(None));
        let log = Wal::create(&settings, OWNER, LogId::default(), &state(2, 0, 0), &[]);
        let log = log.unwrap();
        let hard_state = state(LOG_BASE.term, 0, LOG_BASE.index);
        log.persist(Some(LOG_BASE), &[], Some(hard_state)).unwrap();
        log.purge().unwrap();

        let location = dir.location(None).unwrap();
        (Fetcher::new(&config, &dir, &location, OWN), root)
    }

    #[test]
    fn a_source_is_sound_lists_this_member_and_has_reached_its_log() {
        let (fetcher, _root) = fetcher();
        let is_source = |change: fn(&mut MemberReport)| {
            let mut report = MemberReport {
                cluster_id: OWN.cluster_id,
                member_id: 2,
                leader: 0,
                members: vec![MemberInfo::from(&member_of(OWN.member_id))],
                is_damaged: false,
                applied_index: LOG_BASE.index,
                state_bytes: 0,
                space: Default::default(),
                history_id: 7.into(),
                leadership: None,
            };
            change(&mut report);
            let reply = Ok((String::new(), PeerState::Member(report)));
            fetcher.check_source(reply, 7.into()).is_ok()
        };

        assert!(is_source(|_| {}));
        assert!(!is_source(|report| report.cluster_id += 1));
        assert!(!is_source(|report| report.members[0].id += 1));
        assert!(!is_source(|report| report.is_damaged = true));
        assert!(!is_source(|report| report.history_id = 8.into()));
        assert!(!is_source(|report| report.applied_index -= 1));

        // The copy would fill the disk.
        assert!(!is_source(|report| report.state_bytes = 1 << 60));
    }

    /// The log may have been trimmed during the transfer.
    #[test]
    fn a_fetched_store_is_kept_only_if_it_reaches_the_log() {
        let (fetcher, root) = fetcher();
        for (index, fits) in [(LOG_BASE.index - 1, false), (LOG_BASE.index, true)] {
            let engine = open_engine(root.path());
            let (mut machine, store) = Machine::open(engine.clone()).unwrap();
            machine.skip(index, LOG_BASE.term);
            machine.commit().unwrap();
            engine.flush().unwrap();
            drop((machine, store, engine));

            let staged = fetcher.stage_for_next_start(&root.path().join("state"));
            assert_eq!(staged.is_ok(), fits);
            assert_eq!(fetcher.repaired_dir.exists(), fits);
        }
    }
}
