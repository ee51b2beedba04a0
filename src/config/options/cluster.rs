//! Options for elections, membership changes, corruption checks and raft log retention.

use std::time::Duration;

use crate::config::features::{Feature, FeatureGate};
use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, flags, invalid};

/// etcd's upper limit. A longer election timeout is probably a mistake.
const MAX_ELECTION_TIMEOUT_MS: u64 = 50_000;

/// Settings for this member's part in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cluster {
    /// Whether to shorten the wait for the first election after startup.
    pub advances_first_election: bool,
    /// Whether raft's pre-vote phase is enabled.
    pub has_pre_vote: bool,
    /// Whether changes of membership that would lose the quorum are refused.
    pub checks_reconfiguration: bool,
    /// Maximum number of learners in the cluster.
    pub max_learners: u32,
    /// Number of applied entries between two trims of the raft log.
    pub snapshot_entries: u64,
    /// Number of entries kept for slow followers when the raft log is trimmed.
    pub catch_up_entries: u64,
    /// Whether to compare hashes with the peers before serving clients.
    pub checks_corruption_first: bool,
    /// How often the leader compares the members' hashes. `None` means never.
    pub corruption_check_interval: Option<Duration>,
    /// Whether the leader replicates the remaining time of leases that have a long TTL.
    pub has_lease_checkpoints: bool,
    /// Whether the leader automatically promotes learners that have caught up.
    pub promotes_learners: bool,
    /// `--force-new-cluster`: keep the data but become a cluster of one member.
    pub is_forced_new: bool,
}

pub(crate) fn cluster(values: &FlagValues, features: &[Feature]) -> Result<Cluster, ConfigError> {
    let interval = values.get(flags::CORRUPT_CHECK_TIME);
    let Ok(max_learners) = u32::try_from(values.get(flags::MAX_LEARNERS)) else {
        return invalid("--max-learners must be from 0 to 4294967295");
    };
    if values.get(flags::COMPACT_HASH_CHECK_TIME).is_zero() {
        return invalid("--compact-hash-check-time must be >0 (set to 0s)");
    }
    Ok(Cluster {
        advances_first_election: values.get(flags::INITIAL_ELECTION_TICK_ADVANCE),
        has_pre_vote: values.get(flags::PRE_VOTE),
        checks_reconfiguration: values.get(flags::STRICT_RECONFIG_CHECK),
        max_learners,
        snapshot_entries: values.get(flags::SNAPSHOT_COUNT),
        catch_up_entries: values.get(flags::SNAPSHOT_CATCHUP_ENTRIES),
        checks_corruption_first: FeatureGate::InitialCorruptCheck.is_on(features),
        corruption_check_interval: Some(interval).filter(|interval| !interval.is_zero()),
        has_lease_checkpoints: FeatureGate::LeaseCheckpoint.is_on(features),
        promotes_learners: FeatureGate::AutoPromoteLearners.is_on(features),
        is_forced_new: values.get(flags::FORCE_NEW_CLUSTER),
    })
}

/// Returns the heartbeat interval and the election timeout.
pub(crate) fn raft_times(values: &FlagValues) -> Result<(Duration, Duration), ConfigError> {
    let heartbeat = values.get(flags::HEARTBEAT_INTERVAL);
    let election = values.get(flags::ELECTION_TIMEOUT);
    if heartbeat == 0 {
        return invalid("--heartbeat-interval must be >0 (set to 0ms)");
    }
    if heartbeat.saturating_mul(5) > election {
        return invalid(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as \
             --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > MAX_ELECTION_TIMEOUT_MS {
        return invalid(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than \
             {MAX_ELECTION_TIMEOUT_MS}ms"
        ));
    }
    Ok((
        Duration::from_millis(heartbeat),
        Duration::from_millis(election),
    ))
}
