//! Decides whether a member may compact history to make room.
//!
//! Deleted and overwritten values occupy space until a compaction, which cannot be undone. When
//! etcd reaches its quota, it refuses writes and keeps this history. Applications may rely on the
//! history being kept. By default, a member therefore compacts only for one of the reasons in
//! [`HistoryPolicy::permission`].

use std::time::{Duration, Instant};

use super::{CLEANUP_PERCENT, CLEAR_PERCENT, WORTHWHILE_PERCENT, percent, share};

/// A deletion of keys up to this long before a NOSPACE alarm still counts as an attempt to make
/// room. Such a deletion may itself have raised the alarm, because it writes to the store.
const DELETION_WINDOW: Duration = Duration::from_secs(10);

/// `--stele-compact-when-full`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompactWhenFull {
    Auto,
    Always,
    Never,
}

/// How full a store is, and how its size divides into live data and history.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Fill {
    pub(super) limit_bytes: u64,
    /// The store's size on disk, after compression and including indexes.
    pub(super) used_bytes: u64,
    /// The uncompressed size of the current keys and values.
    pub(super) live_bytes: u64,
    /// The value of `live_bytes` when the NOSPACE alarm was raised. It is 0 if no alarm has been
    /// raised since the last measurement.
    pub(super) live_bytes_at_alarm: u64,
    /// The uncompressed size of the deleted and overwritten versions.
    pub(super) history_bytes: u64,
    pub(super) has_own_alarm: bool,
    pub(super) has_prefix_quotas: bool,
    pub(super) is_quota_above_disk: bool,
}

impl Fill {
    pub(super) fn is_nearly_full(&self) -> bool {
        self.has_own_alarm || self.used_bytes >= percent(self.limit_bytes, CLEANUP_PERCENT)
    }

    /// Estimates how many bytes would be free below the limit if all history were compacted.
    pub(super) fn room_without_history(&self) -> u64 {
        self.limit_bytes
            .saturating_sub(self.on_disk(self.live_bytes))
    }

    /// False if there is little history, or if the current keys alone would keep an alarm active.
    pub(super) fn would_compaction_help(&self) -> bool {
        self.is_worthwhile(self.history_bytes)
            && self.on_disk(self.live_bytes) < percent(self.limit_bytes, CLEAR_PERCENT)
    }

    fn is_worthwhile(&self, bytes: u64) -> bool {
        self.on_disk(bytes) > percent(self.limit_bytes, WORTHWHILE_PERCENT)
    }

    fn on_disk(&self, bytes: u64) -> u64 {
        share(self.used_bytes, bytes, self.live_bytes + self.history_bytes)
    }
}

pub(super) struct HistoryPolicy {
    mode: CompactWhenFull,
    /// The highest `live_bytes` seen during the alarm or shortly before it.
    peak_live_bytes: u64,
    peak_at: Instant,
    /// False if the store has been nearly full ever since startup, as can happen after an upgrade
    /// or an import. In that case, a disk that is smaller than the quota is no reason to compact.
    /// This gives the operator time to enlarge the disk.
    has_had_room: bool,
}

impl HistoryPolicy {
    pub(super) fn new(mode: CompactWhenFull, now: Instant) -> HistoryPolicy {
        HistoryPolicy {
            mode,
            peak_live_bytes: 0,
            peak_at: now,
            has_had_room: false,
        }
    }

    /// Records a measurement. If history may be compacted, returns the reason to be logged.
    pub(super) fn permission(&mut self, fill: &Fill, now: Instant) -> Option<&'static str> {
        self.has_had_room |= !fill.is_nearly_full();
        let is_peak_old = !fill.has_own_alarm && now > self.peak_at + DELETION_WINDOW;
        let live_bytes = fill.live_bytes.max(fill.live_bytes_at_alarm);
        if is_peak_old || live_bytes >= self.peak_live_bytes {
            (self.peak_live_bytes, self.peak_at) = (live_bytes, now);
        }
        let deleted_bytes = self.peak_live_bytes - fill.live_bytes;
        match self.mode {
            CompactWhenFull::Never => None,
            CompactWhenFull::Always => Some("--stele-compact-when-full=always"),
            _ if fill.has_prefix_quotas => Some("a prefix has a quota"),
            _ if fill.has_own_alarm && fill.is_worthwhile(deleted_bytes) => {
                Some("keys were deleted to make room")
            }
            _ if fill.is_quota_above_disk && self.has_had_room => {
                Some("the disk is smaller than the quota")
            }
            CompactWhenFull::Auto => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::CompactWhenFull::{Always, Auto, Never};
    use super::*;

    fn fill(live_bytes: u64, history_bytes: u64) -> Fill {
        Fill {
            limit_bytes: 100,
            used_bytes: live_bytes + history_bytes,
            live_bytes,
            history_bytes,
            has_own_alarm: live_bytes + history_bytes >= 100,
            ..Fill::default()
        }
    }

    /// Feeds the policy one measurement per minute. Returns whether the policy permits a compaction
    /// after the last measurement.
    fn compacts(mode: CompactWhenFull, fills: &[Fill]) -> bool {
        let mut now = Instant::now();
        let mut policy = HistoryPolicy::new(mode, now);
        fills.iter().fold(false, |_, fill| {
            now += Duration::from_secs(60);
            policy.permission(fill, now).is_some() && fill.would_compaction_help()
        })
    }

    #[test]
    fn at_the_quota_only_a_large_recent_deletion_costs_history() {
        assert!(compacts(Auto, &[fill(50, 50), fill(47, 53), fill(44, 56)]));
        assert!(compacts(Auto, &[fill(70, 0), fill(0, 110)]));
        assert!(!compacts(Auto, &[fill(2, 0), fill(2, 98), fill(0, 100)]));
        assert!(!compacts(Auto, &[fill(50, 0), fill(1, 49), fill(1, 99)]));
        assert!(!compacts(Never, &[fill(100, 0), fill(0, 100)]));
    }

    #[test]
    fn history_stays_if_compacting_it_would_not_help() {
        assert!(compacts(Always, &[fill(10, 80)]));
        assert!(!compacts(Always, &[fill(85, 5)]));
        assert!(!compacts(Always, &[fill(93, 7)]));
    }

    #[test]
    fn a_store_that_starts_on_too_small_a_disk_keeps_its_history() {
        let with_history = |bytes| Fill {
            is_quota_above_disk: true,
            ..fill(10, bytes)
        };
        assert!(compacts(Auto, &[10, 80].map(with_history)));
        assert!(!compacts(Auto, &[80, 150].map(with_history)));
    }
}
