//! Repairs the store or the log of a member that keeps running meanwhile.
//! `decision` says when, and this file does the I/O.

pub(in crate::node) mod decision;

use std::error::Error;
use std::time::Instant;

use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::fetching::{FetchRetries, Fetcher};
use super::late_volume::replaced_path;
use super::records::{self, Repaired};
use super::{CHECK_DISK, MemberData, POLL_INTERVAL, WaitLogLimit, grace_period};
use crate::config::Config;
use crate::node::clients::publish;
use crate::proto::etcdserverpb::Member;
use crate::state::storage::data_dir::{DataDir, DirLocation};
use crate::state::storage::{Engine, FailureKind, HeldFiles, Hold, StorageError};
use decision::{Failures, RepairAction, RepairRules};

const NO_PEER: &str = "it has no peer; try `etcdctl snapshot save` while it runs, because it may \
     hold data that its files have lost; if that fails, stop it and run `stele snapshot restore` \
     on its data directory";

const WRONG_WITHOUT_PEER: &str = "it has no peer; stop it, and run `stele snapshot restore \
     --skip-hash-check` on its data directory, which takes the keys from their history";

/// Gets a value when a fetched store is in place, and the node should restart. The value keeps the
/// log's segments that the store needs.
pub(in crate::node) type FetchedSender = watch::Sender<Option<Hold>>;

/// What the node does after an attempt to repair it.
#[derive(PartialEq)]
enum AfterRepair {
    KeepRunning,
    /// A peer's store was fetched, and the next start installs it.
    Restart,
}

pub(in crate::node) struct Repairer {
    member: MemberData,
    location: DirLocation,
    own: Member,
    max_repairs: u64,
    fetcher: Fetcher,
    /// `None` for a node that cannot restart itself.
    fetched: Option<FetchedSender>,
    retries: FetchRetries,
    rules: RepairRules,
}

impl Repairer {
    pub(in crate::node) fn new(
        config: &Config,
        dir: &DataDir,
        location: DirLocation,
        member: MemberData,
        fetched: Option<FetchedSender>,
    ) -> Repairer {
        Repairer {
            own: publish::own_member(config, member.identity.member_id),
            max_repairs: config.max_repairs,
            fetcher: Fetcher::new(config, dir, &location, member.identity),
            member,
            location,
            fetched,
            retries: FetchRetries::default(),
            rules: RepairRules::new(grace_period(config)),
        }
    }

    /// Returns when the node is about to restart.
    pub(in crate::node) async fn run(mut self) {
        let log_limit = WaitLogLimit::default();
        let mut was_sound = false;
        loop {
            sleep(POLL_INTERVAL).await;
            if was_sound {
                self.member.until_in_trouble().await;
            }
            if self.member.engine.take_suspicion() {
                self.verify_store(Engine::verify).await;
            }

            let failures = self.failures().await;
            let action = self.rules.decide(failures, Instant::now());
            was_sound = action == RepairAction::Wait && failures.is_empty();
            match action {
                RepairAction::Wait => {}
                RepairAction::Verify => self.verify(failures).await,
                repair => match self.repair(repair).await.map_err(|error| error.to_string()) {
                    Ok(AfterRepair::Restart) => return,
                    Err(reason) if log_limit.is_due_for(&reason) => {
                        warn!(reason, "cannot repair this member");
                    }
                    Ok(AfterRepair::KeepRunning) | Err(_) => {}
                },
            }
        }
    }

    async fn failures(&self) -> Failures {
        let MemberData { engine, log, .. } = &self.member;
        let damage = engine.damage();
        let is_store_marked = damage.is_some();
        let store_failure = damage.or_else(|| engine.last_failed_read());
        Failures {
            store: store_failure.map(|failure| failure.kind),
            is_store_marked,
            log: log.damage().map(|failure| failure.kind),
            is_below_late_volume: is_store_marked && replaced_path(&self.location).await.is_some(),
        }
    }

    /// Makes one attempt to repair the log or the store.
    async fn repair(
        &mut self,
        action: RepairAction,
    ) -> Result<AfterRepair, Box<dyn Error + Send + Sync>> {
        let member = &self.member;
        let mut peers = member.peers();
        let wrong_data = member.engine.wrong_data();
        if peers.is_empty()
            && let Some(failure) = member.engine.damage()
        {
            let advice = if wrong_data.is_some() {
                WRONG_WITHOUT_PEER
            } else if failure.kind == FailureKind::Unreadable {
                CHECK_DISK
            } else {
                NO_PEER
            };
            return Err(advice.into());
        }

        let max_repairs = self.max_repairs;
        member
            .blocking(move |member| records::check_limit(&member.markers, max_repairs))
            .await?;

        if action == RepairAction::RenewLog {
            self.renew_log().await?;
            return Ok(AfterRepair::KeepRunning);
        }

        // A member outside the majority may be wrong too, without knowing it yet.
        let majority = wrong_data.map(|wrong| wrong.majority).unwrap_or_default();
        if peers.iter().any(|peer| majority.contains(&peer.id)) {
            peers.retain(|peer| majority.contains(&peer.id));
        }
        let urls = Vec::from_iter(peers.into_iter().map(|peer| peer.urls));
        self.fetch_store(&urls).await
    }

    /// Fetches the store of one of the `peers`, and then asks the node to restart.
    async fn fetch_store(
        &mut self,
        peers: &[Vec<String>],
    ) -> Result<AfterRepair, Box<dyn Error + Send + Sync>> {
        let member = &self.member;
        let fetched = self
            .fetched
            .as_ref()
            .ok_or("only the stele binary replaces a store")?;
        let history_id = member.published.history_id();
        let finding = self
            .fetcher
            .find_source(peers, history_id, &mut self.retries);
        let Some(source) = finding.await else {
            return Ok(AfterRepair::KeepRunning);
        };

        // If the storage is shared, the peer may be sound because the outage has just ended.
        self.verify_store(Engine::verify).await;
        if member.engine.damage().is_none() {
            return Ok(AfterRepair::KeepRunning);
        }

        // The restart replays the log on the fetched store, so the log must stay whole and readable.
        let hold = member.engine.hold(HeldFiles::RaftLog)?;
        member.blocking(|member| member.log.verify()).await?;
        if member.log.damage().is_some() {
            return Ok(AfterRepair::KeepRunning);
        }

        if !self.fetcher.fetch(&source, &mut self.retries).await {
            return Ok(AfterRepair::KeepRunning);
        }
        fetched.send_replace(Some(hold));
        Ok(AfterRepair::Restart)
    }

    /// Gets rid of the damaged segments of the log.
    ///
    /// The process still knows its term and vote. So it needs none of the old segments once the
    /// store durably has an entry of a new one.
    async fn renew_log(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        /// The trim thread deletes the segments within this many polls, unless a copy is running.
        const MAX_TRIM_POLLS: usize = 120;
        let member = &self.member;
        // Any new entry will do, and publishing this member again is harmless.
        publish::propose(&member.consensus, &self.own).await?;
        let applied = member.consensus.status().applied_index;

        let has_room = member
            .blocking(|member| member.engine.has_room_to_flush())
            .await;
        if !has_room {
            return Err("the disk is full; make room".into());
        }
        member.blocking(|member| member.engine.flush()).await?;
        member.consensus.flushed(applied)?;

        for _ in 0..MAX_TRIM_POLLS {
            sleep(POLL_INTERVAL).await;
            if member.log.damage().is_none() {
                member
                    .blocking(|member| records::record_repair(&member.markers, Repaired::Log))
                    .await;
                return Ok(());
            }
        }
        Err("the damaged segments are kept for a copy of the data directory".into())
    }

    async fn verify(&self, failures: Failures) {
        if failures.store.is_some() {
            self.verify_store(Engine::verify_after_failed_read).await;
        }
        if failures.log.is_some()
            && let Err(error) = self.member.blocking(|member| member.log.verify()).await
        {
            warn!(%error, "cannot verify the raft log");
        }
    }

    async fn verify_store(&self, verify: fn(&Engine) -> Result<(), StorageError>) {
        // Sound files would not make wrong data right.
        if self.member.engine.wrong_data().is_some() {
            return;
        }
        match self
            .member
            .blocking(move |member| verify(&member.engine))
            .await
        {
            Err(error) if !error.is_damage() => warn!(%error, "cannot verify the store"),
            outcome => debug!(?outcome, "verified the store"),
        }
    }
}
