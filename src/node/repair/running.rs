//! Repairs the store or the log of a member that keeps running meanwhile.
//!
//! An error may pass, so the member keeps verifying its files. It repairs them only if a
//! verification has failed too, and after an I/O error only if that lasts for the grace period.

use std::error::Error;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::fetching::{FetchRetries, Fetcher};
use super::records::{self, Repaired};
use super::{CHECK_DISK, MemberData, ROUND, Reminder, grace_period};
use crate::config::Config;
use crate::node::clients::publish;
use crate::proto::etcdserverpb::Member;
use crate::state::storage::data_dir::DataDir;
use crate::state::storage::{HeldFiles, Hold, is_io_error};

/// The pause between two verifications after an I/O error. Each begins with the file that has failed.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// Wrong content seldom goes away, so the pause then doubles up to this.
const MAX_PAUSE: Duration = Duration::from_secs(600);

const NO_PEER: &str = "it has no peer; try `etcdctl snapshot save` while it runs, because it may \
     hold data that its files have lost; if that fails, stop it and run `stele snapshot restore` \
     on its data directory";

/// Gets a value when a fetched store is in place, and the node should restart. The value keeps the
/// log's segments that the store needs.
pub(in crate::node) type Fetched = watch::Sender<Option<Hold>>;

pub(in crate::node) struct Repairer {
    member: MemberData,
    own: Member,
    max_repairs: u64,
    fetcher: Fetcher,
    /// `None` for a node that cannot restart itself.
    fetched: Option<Fetched>,
    retries: FetchRetries,
    grace_period: Duration,
}

impl Repairer {
    pub(in crate::node) fn new(
        config: &Config,
        dir: &DataDir,
        member: MemberData,
        fetched: Option<Fetched>,
    ) -> Repairer {
        Repairer {
            own: publish::own_member(config, member.identity.member_id),
            max_repairs: config.private().max_repairs,
            fetcher: Fetcher::new(config, dir, member.identity),
            member,
            fetched,
            retries: FetchRetries::default(),
            grace_period: grace_period(config),
        }
    }

    pub(in crate::node) async fn run(mut self) {
        loop {
            sleep(ROUND).await;
            if self.member.engine.take_suspicion() {
                self.verify_store().await;
            }
            if self.verify_or_repair().await {
                return;
            }
        }
    }

    /// Returns false once the member is sound, and true if the node is about to restart.
    async fn verify_or_repair(&mut self) -> bool {
        let began = Instant::now();
        let mut verify_at = began;
        let mut pause = Duration::ZERO;
        let mut reminder = Reminder::default();
        while let Some(error) = self.last_error() {
            let may_pass = is_io_error(&error);
            if Instant::now() >= verify_at {
                self.verify_failed_files().await;
                pause = match may_pass {
                    true => MIN_PAUSE,
                    false => (2 * pause).clamp(MIN_PAUSE, MAX_PAUSE),
                };
                verify_at = Instant::now() + pause;
                continue;
            }
            if !may_pass || began.elapsed() >= self.grace_period {
                match self.repair().await.map_err(|error| error.to_string()) {
                    Ok(true) => return true,
                    Err(reason) if reminder.is_due(&reason) => {
                        warn!(reason, "cannot repair this member");
                    }
                    Ok(false) | Err(_) => {}
                }
            }
            sleep(ROUND).await;
        }
        false
    }

    fn last_error(&self) -> Option<String> {
        self.member
            .engine
            .last_read_error()
            .or_else(|| self.member.log.damage())
    }

    /// Returns true if the node is about to restart.
    async fn repair(&mut self) -> Result<bool, Box<dyn Error + Send + Sync>> {
        let member = &self.member;
        let peers: Vec<_> = member.peers().into_iter().map(|peer| peer.urls).collect();
        if peers.is_empty()
            && let Some(finding) = member.engine.damage()
        {
            let advice = if is_io_error(&finding) {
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
        // The log comes first, because the restart on a new store must read it.
        if member.log.damage().is_some() {
            return self.renew_log().await.map(|()| false);
        }
        let fetched = self
            .fetched
            .as_ref()
            .ok_or("only the stele binary replaces a store")?;
        let Some(source) = self.fetcher.find_source(&peers, &mut self.retries).await else {
            return Ok(false);
        };
        // If the storage is shared, the peer may be sound because the outage has just ended.
        self.verify_store().await;
        if member.engine.damage().is_none() {
            return Ok(false);
        }
        let hold = member.engine.hold(HeldFiles::RaftLog)?;
        member.blocking(|member| member.log.verify()).await?;
        let is_fetched =
            member.log.damage().is_none() && self.fetcher.fetch(&source, &mut self.retries).await;
        if is_fetched {
            fetched.send_replace(Some(hold));
        }
        Ok(is_fetched)
    }

    /// The process still knows its term and vote. So it needs none of the old segments once the
    /// store durably has an entry of a new one.
    async fn renew_log(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        /// The trim thread deletes the segments within this time, unless a copy is running.
        const PURGE_ROUNDS: usize = 120;
        let member = &self.member;
        publish::propose(&member.consensus, &self.own).await?;
        let applied = member.consensus.status().applied_index;
        if !member
            .blocking(|member| member.engine.has_room_to_flush())
            .await
        {
            return Err("the disk is full; make room".into());
        }
        member.blocking(|member| member.engine.flush()).await?;
        member.consensus.flushed(applied)?;
        for _ in 0..PURGE_ROUNDS {
            sleep(ROUND).await;
            if member.log.damage().is_none() {
                member
                    .blocking(|member| records::count(&member.markers, Repaired::Log))
                    .await;
                return Ok(());
            }
        }
        Err("the damaged segments are kept for a copy of the data directory".into())
    }

    async fn verify_failed_files(&self) {
        if self.member.engine.last_read_error().is_some() {
            self.verify_store().await;
        }
        if self.member.log.damage().is_some()
            && let Err(error) = self.member.blocking(|member| member.log.verify()).await
        {
            warn!(%error, "cannot verify the raft log");
        }
    }

    async fn verify_store(&self) {
        match self.member.blocking(|member| member.engine.verify()).await {
            Err(error) if !error.is_damage() => warn!(%error, "cannot verify the store"),
            outcome => debug!(?outcome, "verified the store"),
        }
    }
}
