//! Finds damage, keeps it on this member, and repairs it.
//!
//! A store holds only committed entries, so any peer's store can take its place. That needs neither
//! raft nor a leader. The log holds this member's votes and acknowledged entries, which no peer
//! can give back.
//!
//! | damaged | while the member runs | at a start |
//! |---|---|---|
//! | store | fetch a peer's, then restart on it | fetch a peer's |
//! | log | start a new segment, flush the store, drop the others | refuse; with `auto`, get a new id |
//!
//! | file | job |
//! |---|---|
//! | `scrub` | reads all files, and compares the keys with their history, slowly |
//! | `comparing` | compares the members' hashes, and marks a store that differs from the majority's |
//! | `histories` | reports the peers that have another history |
//! | `containing` | reports damage, and moves the leadership and the clients away |
//! | `running` | the first column above; the second is in `opening` |
//! | `late_volume` | notices a volume that is mounted over the directory |
//! | `fetching` | gets a verified store from a peer |
//! | `answering` | the peer's side, also of `auto` |
//! | `restart` | decides whether the process opens another node |
//! | `records` | the known peers, and the count of repairs |

pub(super) mod answering;
pub(super) mod comparing;
pub(super) mod containing;
pub(super) mod fetching;
pub(super) mod histories;
pub(super) mod late_volume;
pub(super) mod planted;
pub(super) mod records;
pub(super) mod restart;
pub(super) mod running;
pub(super) mod scrub;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;

use crate::cluster::consensus::Consensus;
use crate::cluster::peers::PeerInquiry;
use crate::cluster::peers::requests::{MemberInfo, MemberReport, PeerState};
use crate::cluster::peers::transfer::IncomingSnapshots;
use crate::config::Config;
use crate::formats::wal::Wal;
use crate::limits::shared_timer::next_round;
use crate::limits::{LogLimit, tasks};
use crate::state::machine::Published;
use crate::state::machine::members::Identity;
use crate::state::storage::Engine;
use crate::state::storage::data_dir::MarkerFiles;

/// How often a member in trouble looks for a change. Asking the peers this often costs them little.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often a sound member looks for damage without being woken. A missed finding must not last.
const SOUND_POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) const REPLACE_BY_HAND: &str =
    "remove this member and add it again with empty directories";

pub(super) const CHECK_DISK: &str = "check the disk and that all volumes are mounted; if the \
     error remains, see docs/operate/repair.md";

/// How long a late volume or an I/O error has to last before a member acts on it. By default that
/// is 10 s, so a wiped member is still back within half a minute.
pub(super) fn grace_period(config: &Config) -> Duration {
    /// Members that the list lacks must have time to connect before a cluster is created. They
    /// dial twice a second.
    const MIN: Duration = Duration::from_secs(2);
    MIN.max(10 * config.election_timeout)
}

/// A first start waits for volumes and for the other members. Only a longer wait deserves a warning.
pub(super) fn usual_start_time(config: &Config) -> Duration {
    3 * grace_period(config)
}

pub(super) fn salvage_advice(data_dir: &Path) -> String {
    format!(
        "check that all volumes are mounted; then save what is sound with `stele snapshot restore \
         {} --data-dir NEW`, or restore a snapshot",
        data_dir.display()
    )
}

/// The parts of a running member that the tasks of this module use.
#[derive(Clone)]
pub(super) struct MemberData {
    pub(super) identity: Identity,
    pub(super) consensus: Consensus,
    pub(super) published: Arc<Published>,
    pub(super) engine: Arc<Engine>,
    pub(super) log: Arc<Wal>,
    pub(super) markers: MarkerFiles,
    pub(super) inquiry: PeerInquiry,
    pub(super) incoming: Arc<IncomingSnapshots>,
    /// Whether so many voters have another history that the rest is no quorum.
    pub(super) is_outnumbered: Arc<AtomicBool>,
}

impl MemberData {
    pub(super) fn damage(&self) -> Option<String> {
        let failure = self.engine.damage().or_else(|| self.log.damage());
        failure.map(|failure| failure.text)
    }

    /// Resolves when the store or the log may be damaged, or the member is quarantined.
    async fn until_in_trouble(&self) {
        loop {
            // Subscribe before the check, so that no finding is missed.
            let in_store = self.engine.next_finding();
            let in_log = self.log.next_finding();
            let is_outnumbered = self.is_outnumbered.load(Relaxed);
            if self.engine.is_in_doubt() || self.log.damage().is_some() || is_outnumbered {
                return;
            }
            tokio::select! {
                () = in_store => {}
                () = in_log => {}
                () = next_round(SOUND_POLL_INTERVAL) => {}
                () = self.consensus.quarantined() => return,
            }
        }
    }

    pub(super) fn members(&self) -> Vec<MemberInfo> {
        self.published
            .members()
            .iter()
            .map(MemberInfo::from)
            .collect()
    }

    pub(super) fn peers(&self) -> Vec<MemberInfo> {
        let mut members = self.members();
        members.retain(|member| member.id != self.identity.member_id);
        members
    }

    /// Asks each other voter for its report. `None` if it does not reply under its id.
    async fn ask_voters(&self) -> Vec<Option<MemberReport>> {
        let mut voters = self.peers();
        voters.retain(|peer| !peer.is_learner);
        join_all(voters.iter().map(|voter| self.ask(voter))).await
    }

    pub(super) async fn ask(&self, peer: &MemberInfo) -> Option<MemberReport> {
        match self.inquiry.peer_state(&peer.urls).await {
            Ok((_, PeerState::Member(report))) if report.member_id == peer.id => Some(report),
            _ => None,
        }
    }

    /// Runs `work` on a thread that may block.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&MemberData) -> T + Send + 'static,
    ) -> T {
        let member = self.clone();
        blocking(move || work(&member)).await
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let outcome = tasks::spawn_blocking(work).await;
    match outcome.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and will drop the caller.
        Err(Err(_)) => std::future::pending().await,
    }
}

fn in_hex(ids: &BTreeSet<u64>) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("{id:x}")).collect();
    ids.join(",")
}

/// Limits the log lines of a member that waits.
pub(super) type WaitLogLimit = LogLimit<30>;
