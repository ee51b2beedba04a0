//! Repairs the store or the log of a member that keeps running meanwhile.

use std::error::Error;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::fetching::Fetcher;
use super::records::{self, Repaired};
use super::{MemberData, ROUND, Reminder};
use crate::config::Config;
use crate::node::clients::publish;
use crate::proto::etcdserverpb::Member;
use crate::state::storage::data_dir::DataDir;
use crate::state::storage::{HeldFiles, Hold};

/// A store that cannot be repaired is verified this often. The error may have been a passing one,
/// or a compaction may have dropped the file.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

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
    verified_at: Option<Instant>,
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
            verified_at: None,
        }
    }

    pub(in crate::node) async fn run(mut self) {
        let mut reminder = Reminder::default();
        loop {
            sleep(ROUND).await;
            if self.member.engine.take_suspicion() && self.member.engine.damage().is_none() {
                self.verify_store().await;
            }
            if self.member.damage().is_none() {
                self.verified_at = None;
                continue;
            }
            match self.repair().await.map_err(|error| error.to_string()) {
                Ok(true) => return,
                Err(reason) if reminder.is_due(&reason) => {
                    warn!(reason, "cannot repair this member");
                }
                Ok(false) | Err(_) => {}
            }
            let is_due = self
                .verified_at
                .is_none_or(|at| at.elapsed() > RECHECK_INTERVAL);
            if is_due && self.member.engine.damage().is_some() {
                self.verify_store().await;
            }
        }
    }

    /// Returns true if the node is about to restart.
    async fn repair(&mut self) -> Result<bool, Box<dyn Error + Send + Sync>> {
        let (member, max_repairs) = (&self.member, self.max_repairs);
        let peers = Vec::from_iter(member.peers().into_iter().map(|seat| seat.urls));
        if peers.is_empty() && member.engine.damage().is_some() {
            return Err(NO_PEER.into());
        }
        member
            .blocking(move |it| records::check_limit(&it.notes, max_repairs))
            .await?;
        // The log comes first, because the restart on a new store must read it.
        if member.log.damage().is_some() {
            return self.renew_log().await.map(|()| false);
        }
        let fetched = self
            .fetched
            .as_ref()
            .ok_or("only the stele binary replaces a store")?;
        let Some(source) = self.fetcher.find_source(&peers).await else {
            return Ok(false);
        };
        let hold = member.engine.hold(HeldFiles::RaftLog)?;
        member.blocking(|it| it.log.verify()).await?;
        let is_fetched = member.log.damage().is_none() && self.fetcher.fetch(&source).await;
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
        if !member.blocking(|it| it.engine.has_room_to_flush()).await {
            return Err("the disk is full; make room".into());
        }
        member.blocking(|it| it.engine.flush()).await?;
        member.consensus.flushed(applied)?;
        for _ in 0..PURGE_ROUNDS {
            sleep(ROUND).await;
            if member.log.damage().is_none() {
                member
                    .blocking(|it| records::count(&it.notes, Repaired::Log))
                    .await;
                return Ok(());
            }
        }
        Err("the damaged segments are kept for a copy of the data directory".into())
    }

    async fn verify_store(&mut self) {
        match self.member.blocking(|it| it.engine.verify()).await {
            Err(error) if !error.is_damage() => warn!(%error, "cannot verify the store"),
            outcome => debug!(?outcome, "verified the store"),
        }
        self.verified_at = Some(Instant::now());
    }
}
