//! What a member records for its repairs: who its peers are, and when it has repaired itself.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::warn;

use super::{MemberData, POLL_INTERVAL, WaitLogLimit};
use crate::cluster::peers::requests::MemberInfo;
use crate::metrics;
use crate::state::machine::HistoryId;
use crate::state::machine::members::Identity;
use crate::state::storage::data_dir::{MarkerFile, MarkerFiles};

/// The period for which `--stele-max-repairs` counts.
const DAY_SECONDS: u64 = 24 * 60 * 60;

/// The member list and the history, for a start at which the store does not open.
#[derive(PartialEq, Serialize, Deserialize)]
pub(in crate::node) struct KnownPeers {
    pub(in crate::node) cluster_id: u64,
    pub(in crate::node) member_id: u64,
    pub(in crate::node) peers: Vec<MemberInfo>,
    #[serde(default)]
    pub(in crate::node) history_id: HistoryId,
}

impl KnownPeers {
    pub(in crate::node) fn read(markers: &MarkerFiles) -> Option<KnownPeers> {
        serde_json::from_str(&markers.read(MarkerFile::Peers)?).ok()
    }

    pub(in crate::node) fn identity(&self) -> Identity {
        Identity {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
        }
    }
}

/// Keeps [`KnownPeers`] up to date.
pub(in crate::node) async fn record_peers(member: MemberData, cluster_changed: Arc<Notify>) {
    let mut recorded = member
        .blocking(|member| KnownPeers::read(&member.markers))
        .await;
    let log_limit = WaitLogLimit::default();
    loop {
        let known = KnownPeers {
            cluster_id: member.identity.cluster_id,
            member_id: member.identity.member_id,
            peers: member.peers(),
            history_id: member.published.history_id(),
        };
        if recorded.as_ref() == Some(&known) {
            cluster_changed.notified().await;
            continue;
        }

        let text = serde_json::to_string(&known).expect("members are plain data");
        match member
            .blocking(move |member| member.markers.write(MarkerFile::Peers, &text))
            .await
        {
            Ok(()) => recorded = Some(known),
            Err(error) if log_limit.is_due() => warn!(%error, "cannot write member/snap/peers"),
            Err(_) => {}
        }
        // A member that catches up passes through many member lists, and each write is synced.
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[derive(Clone, Copy)]
pub(in crate::node) enum Repaired {
    Store,
    Log,
    Member,
}

impl Repaired {
    fn metric_label(self) -> &'static str {
        match self {
            Repaired::Store => "store",
            Repaired::Log => "log",
            Repaired::Member => "member",
        }
    }

    fn log_message(self) -> &'static str {
        match self {
            Repaired::Store => {
                "repaired the store; the old one stays in member/snap/set-aside* until you delete it"
            }
            Repaired::Log => "repaired the raft log",
            Repaired::Member => {
                "replaced this member; its old files stay in the folders set-aside* until you delete them"
            }
        }
    }
}

/// Makes the counters visible, so that monitoring sees their first increase.
pub(in crate::node) fn register_counters() {
    for repaired in [Repaired::Store, Repaired::Log, Repaired::Member] {
        metrics::STELE_REPAIRS_TOTAL.with_label_values(&[repaired.metric_label()]);
    }
}

pub(in crate::node) fn increment_counter(repaired: Repaired) {
    metrics::STELE_REPAIRS_TOTAL
        .with_label_values(&[repaired.metric_label()])
        .inc();
}

/// Logs a repair, and counts it in the metric and towards `--stele-max-repairs`.
pub(in crate::node) fn record_repair(markers: &MarkerFiles, repaired: Repaired) {
    let text = repaired.log_message();
    let mut times = recent_repair_times(markers);
    times.push(unix_time().as_secs());
    warn!(
        repairs_in_24_hours = times.len(),
        "{text}; check this member's disk"
    );
    increment_counter(repaired);

    let times: Vec<_> = times.iter().map(u64::to_string).collect();
    if let Err(error) = markers.write(MarkerFile::Repairs, &times.join(" ")) {
        warn!(%error, "cannot record the repair, so it does not count towards --stele-max-repairs");
    }
}

/// Fails if the member has used up its repairs.
pub(in crate::node) fn check_limit(markers: &MarkerFiles, max_repairs: u64) -> Result<(), String> {
    let count = recent_repair_times(markers).len() as u64;
    if count < max_repairs {
        return Ok(());
    }
    Err(format!(
        "--stele-max-repairs is {max_repairs}, and this member has had {count} in 24 hours; \
         replace its disk, or raise the option"
    ))
}

/// Returns the Unix times, in seconds, of the repairs in the last 24 hours.
fn recent_repair_times(markers: &MarkerFiles) -> Vec<u64> {
    let text = markers.read(MarkerFile::Repairs).unwrap_or_default();
    let now = unix_time().as_secs();
    let times = text.split(' ').filter_map(|time| time.parse().ok());
    times
        .filter(|time| now.abs_diff(*time) < DAY_SECONDS)
        .collect()
}

pub(super) fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}
