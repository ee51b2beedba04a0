//! The settings of consensus, and its fixed limits.

use std::path::PathBuf;
use std::time::Duration;

use super::MAX_WAITING_BYTES;
use crate::formats::entries::EntryDecoder;
use crate::formats::wal::WalSettings;

/// The default number of entries between two flushes of the store. After a crash, up to this many
/// entries are applied again, at about 10 us each.
pub(crate) const ENTRIES_PER_FLUSH: u64 = 32_768;

/// Limit on the size of the committed entries in one `Ready`. A restart replays the log in chunks
/// of this size.
const COMMITTED_BYTES_PER_READY: u64 = 4 << 20;

/// Limit on the size of the entries in one message to a follower, as in etcd.
const MAX_MESSAGE_BYTES: u64 = 1 << 20;

/// Limit on the unacknowledged entries per follower, in full messages: 32 MB. Smaller messages count
/// by their size (`replica::in_flight`). When a follower reconnects, raft reads this much from disk
/// at once, which delays heartbeats by some tens of milliseconds.
const MAX_INFLIGHT_MESSAGES: usize = 32;

// The messages in flight must fit in a peer's send queue. Otherwise the transport would drop some,
// and raft would read and send them again.
const _: () =
    assert!(MAX_INFLIGHT_MESSAGES as u64 * MAX_MESSAGE_BYTES <= MAX_WAITING_BYTES as u64 / 2);

/// A read index request is repeated after this long (GEN-12).
const READ_RETRY: Duration = Duration::from_millis(500);

/// The settings of one member.
#[derive(Debug, Clone)]
pub struct ConsensusSettings {
    /// The directory of the raft log. It is created if it is missing.
    pub raft_dir: PathBuf,
    /// This member's id. Never 0.
    pub member_id: u64,
    /// One tick of raft's clock.
    pub heartbeat: Duration,
    /// Must be at least twice `heartbeat`.
    pub election_timeout: Duration,
    /// The maximum size of an encoded command (LIM-1).
    pub max_request_bytes: usize,
    /// A command that takes longer than this to apply is logged.
    pub slow_apply: Duration,
    /// Acknowledge writes before they are durable. Only for testing other software.
    pub unsafe_no_fsync: bool,
    /// Use raft's pre-vote before an election.
    pub pre_vote: bool,
    /// If true, the first election after startup begins before a whole election timeout has passed.
    pub initial_election_tick_advance: bool,
    /// Remove all other members, and keep the data.
    pub is_forced_new: bool,
    /// The number of entries between two flushes of the store. Large entries cause an earlier
    /// flush. The log is trimmed after each flush.
    pub entries_per_flush: u64,
    /// The number of applied entries that the log keeps for lagging peers. With `None`, it keeps
    /// all entries since the previous flush.
    pub catch_up_entries: Option<u64>,
    /// This member's options, which are used when it applies an entry that etcd proposed.
    pub decoder: EntryDecoder,
    /// Whether the member applies committed entries before its own sync.
    pub applies_before_sync: bool,
    /// The member's memory limit.
    pub memory_bytes: Option<usize>,
}

impl ConsensusSettings {
    /// The share of the memory for the entries that wait for the log, and again for those that wait
    /// for the store. Both queues fill up when the disk stalls.
    pub(super) fn queue_bytes(&self) -> usize {
        self.memory_bytes.map_or(usize::MAX, |bytes| bytes / 8)
    }

    /// The leader's window, in full messages. A follower drops appends beyond its `queue_bytes`, and
    /// each drop costs it two syncs. Members usually have equal memory, so half of that share fits.
    fn inflight_messages(&self) -> usize {
        let messages = self.queue_bytes() / 2 / MAX_MESSAGE_BYTES as usize;
        messages.clamp(1, MAX_INFLIGHT_MESSAGES)
    }

    /// How long a request may take: 5 s plus two election timeouts (GEN-12).
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }

    pub(crate) fn wal(&self) -> WalSettings {
        WalSettings {
            unsafe_no_fsync: self.unsafe_no_fsync,
            ..WalSettings::on_disk(&self.raft_dir)
        }
    }

    pub(super) fn tick(&self) -> Duration {
        self.heartbeat.max(Duration::from_millis(1))
    }

    pub(super) fn read_retry_ticks(&self) -> u64 {
        (READ_RETRY.as_millis() / self.tick().as_millis()) as u64
    }

    pub(super) fn raft_config(&self, applied_index: u64) -> raft::Config {
        let heartbeat = self.tick();
        let ticks = self.election_timeout.as_millis() / heartbeat.as_millis();
        raft::Config {
            id: self.member_id,
            election_tick: usize::try_from(ticks).unwrap_or(usize::MAX).max(2),
            heartbeat_tick: 1,
            applied: applied_index,
            max_size_per_msg: MAX_MESSAGE_BYTES,
            max_inflight_msgs: self.inflight_messages(),
            check_quorum: true,
            pre_vote: self.pre_vote,
            max_committed_size_per_ready: COMMITTED_BYTES_PER_READY,
            ..raft::Config::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::consensus::tests::fixture::settings;

    #[test]
    fn only_a_member_with_little_memory_has_a_smaller_window() {
        for (mebibytes, messages) in [(None, 32), (Some(512), 32), (Some(128), 8), (Some(1), 1)] {
            let settings = ConsensusSettings {
                memory_bytes: mebibytes.map(|mebibytes| mebibytes << 20),
                ..settings("unused".as_ref(), 1)
            };
            assert_eq!(settings.inflight_messages(), messages);
        }
    }
}
