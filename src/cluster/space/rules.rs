//! What a member does about its space, as a pure function of measurements. The numbers in the
//! comments are those of the rules in docs/reference/disk-space.md.

/// From this percentage of the limit on, a member frees space, before writes must be refused.
const NEARLY_FULL_PERCENT: u64 = 80;

/// The alarm is cleared below this percentage, so that the next write does not raise it again.
const CLEAR_PERCENT: u64 = 90;

/// Freeing less than this percentage is not worth the lost history or the rewrite.
const WORTHWHILE_PERCENT: u64 = 5;

/// The percentage of the remaining room that watchers may cost. The rest takes the writes that arrive
/// while their history is cleaned up.
const WATCHER_PERCENT: u64 = 25;

/// `--stele-compact-when-full`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CompactWhenFull {
    #[default]
    Never,
    Always,
}

/// How full the store is, by the limit that it will reach first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Fill {
    pub used_bytes: u64,
    /// `u64::MAX` if there is no limit.
    pub limit_bytes: u64,
}

impl Fill {
    pub(super) fn left_bytes(self) -> u64 {
        self.limit_bytes.saturating_sub(self.used_bytes)
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Measured {
    pub(super) mode: CompactWhenFull,
    pub(super) quota_bytes: u64,
    /// The store's live files and memtables.
    pub(super) file_bytes: u64,
    /// The length of the keys and values of all versions, and the part of it that is history.
    pub(super) exact_bytes: u64,
    pub(super) history_bytes: u64,
    /// Whether `exact_bytes` has risen since the last measurement.
    pub(super) has_grown: bool,
    /// The files without their garbage, and what the reserve allows. `None` without a reserve.
    pub(super) reserve: Option<Fill>,
    pub(super) free_bytes: u64,
    /// How much may still be written before the store's disk needs its reserve.
    pub(super) spare_bytes: u64,
    pub(super) is_disk_full: bool,
    pub(super) is_sole_voter: bool,
    /// Set while the member's own alarm is active: the cost of the write that raised it, or 0.
    pub(super) alarm: Option<u64>,
    /// Set if there was a compaction since the last rewrite: how much the size has changed since.
    pub(super) unreclaimed_bytes: Option<u64>,
    /// Whether the member itself has compacted since the last rewrite.
    pub(super) has_discarded: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SpaceDecision {
    pub(super) fill: Fill,
    /// The size of the files at which the disk or its reserve refuses writes.
    pub(super) file_ceiling_bytes: u64,
    pub(super) has_alarm: bool,
    /// Whether the member drops the older half of the history.
    pub(super) discards: bool,
    pub(super) rewrites: bool,
    /// How much the store may write while watchers keep the history that a compaction has removed.
    pub(super) watcher_bytes: u64,
}

pub(super) fn decide(now: &Measured) -> SpaceDecision {
    // 1 and 7.
    let by_quota = Fill {
        used_bytes: now.file_bytes.min(now.exact_bytes),
        limit_bytes: now.quota_bytes,
    };
    let is_tighter = |reserve: &Fill| reserve.left_bytes() < by_quota.left_bytes();
    let fill = now.reserve.filter(is_tighter).unwrap_or(by_quota);
    let is_above = |bytes, share| bytes >= percent(fill.limit_bytes, share);

    // 2, 3 and 8. A write raises the alarm when it is refused. Here a member raises it because of
    // writes that came through other members.
    let refuses_writes = now.is_disk_full && now.is_sole_voter;
    let disk_left_bytes = now.reserve.map_or(u64::MAX, Fill::left_bytes);
    let ceiling_bytes = now.file_bytes.saturating_add(disk_left_bytes);
    let is_full = match now.alarm {
        Some(cost) => is_above(fill.used_bytes, CLEAR_PERCENT) || fill.left_bytes() <= cost,
        None => now.has_grown && fill.left_bytes() == 0,
    };

    // 4. On a disk without room for three more copies, RocksDB may not free space by itself.
    let is_short = now.alarm.is_some() || now.is_disk_full || now.has_discarded;
    let is_large = is_above(now.file_bytes, NEARLY_FULL_PERCENT);
    let is_pressed = is_large || now.free_bytes / 3 < now.file_bytes;
    let disk_bytes = now.file_bytes.saturating_add(now.free_bytes);
    let worthwhile_bytes = percent(fill.limit_bytes.min(disk_bytes), WORTHWHILE_PERCENT);
    let is_worth_a_rewrite = |bytes| is_short || is_pressed && bytes > worthwhile_bytes;
    let rewrites = now.unreclaimed_bytes.is_some_and(is_worth_a_rewrite);

    // 4. Watchers' history only adds to the files, which meet the quota only beyond the exact size.
    let quota_room_bytes = match now.exact_bytes < now.quota_bytes {
        true => now.quota_bytes,
        false => by_quota.left_bytes(),
    };
    let room_bytes = quota_room_bytes.min(disk_left_bytes).min(now.spare_bytes);

    // 5 and 6. Garbage goes first, if it may be what fills the store.
    let is_nearly_full = now.alarm.is_some() || is_above(fill.used_bytes, NEARLY_FULL_PERCENT);
    let counts_garbage = refuses_writes || fill.used_bytes != now.exact_bytes;
    let has_history = now.history_bytes > worthwhile_bytes;
    let halves = is_nearly_full && has_history && !(rewrites && counts_garbage);
    SpaceDecision {
        fill,
        file_ceiling_bytes: if refuses_writes { 0 } else { ceiling_bytes },
        has_alarm: is_full || refuses_writes,
        discards: now.mode == CompactWhenFull::Always && halves,
        rewrites,
        watcher_bytes: percent(room_bytes, WATCHER_PERCENT),
    }
}

fn percent(bytes: u64, percent: u64) -> u64 {
    (u128::from(bytes) * u128::from(percent) / 100) as u64
}

#[cfg(test)]
mod tests {
    use super::CompactWhenFull::Always;
    use super::*;

    /// A member of a cluster with a quota of 100 and a large disk. Half of its store is history.
    fn member(file_bytes: u64, exact_bytes: u64) -> Measured {
        Measured {
            quota_bytes: 100,
            file_bytes,
            exact_bytes,
            history_bytes: exact_bytes / 2,
            has_grown: true,
            free_bytes: 10_000,
            ..Measured::default()
        }
    }

    fn in_words(decision: SpaceDecision) -> String {
        let fill = decision.fill;
        let word = |is_said, word| if is_said { word } else { "" };
        [
            &format!("{}/{}", fill.used_bytes, fill.limit_bytes),
            word(decision.file_ceiling_bytes == 0, " refuse"),
            word(decision.has_alarm, " alarm"),
            word(decision.rewrites, " rewrite"),
            word(decision.discards, " discard"),
        ]
        .concat()
    }

    #[test]
    #[rustfmt::skip]
    fn the_rules_as_cases() {
        let reserve = |used_bytes, limit_bytes| Some(Fill { used_bytes, limit_bytes });
        let (alarm, half) = (Some(0), member(50, 50));
        let full_disk = Measured { is_disk_full: true, free_bytes: 1, ..half };
        let cases = [
            // The smaller size counts, and a small disk lowers no limit.
            (member(160, 75), "75/100"),
            (member(75, 500), "75/100"),
            (Measured { free_bytes: 10, ..half }, "50/100"),
            // The alarm comes with a write, and goes when there is room for that write.
            (member(100, 100), "100/100 alarm"),
            (Measured { has_grown: false, ..member(120, 120) }, "120/100"),
            (Measured { alarm, ..member(90, 90) }, "90/100 alarm"),
            (Measured { alarm, ..member(200, 89) }, "89/100"),
            (Measured { alarm: Some(50), ..half }, "50/100 alarm"),
            // Garbage is freed when space is scarce, and not after every small compaction.
            (Measured { unreclaimed_bytes: Some(40), ..half }, "50/100"),
            (Measured { unreclaimed_bytes: Some(40), ..member(80, 40) }, "40/100 rewrite"),
            (Measured { unreclaimed_bytes: Some(4), ..member(80, 40) }, "40/100"),
            (Measured { unreclaimed_bytes: Some(40), free_bytes: 100, ..half }, "50/100 rewrite"),
            (Measured { unreclaimed_bytes: Some(0), alarm, ..member(95, 99) }, "95/100 alarm rewrite"),
            (Measured { unreclaimed_bytes: Some(0), has_discarded: true, ..half }, "50/100 rewrite"),
            // By default a full store keeps its history.
            (Measured { alarm, ..member(100, 100) }, "100/100 alarm"),
            (Measured { mode: Always, ..member(79, 79) }, "79/100"),
            (Measured { mode: Always, ..member(80, 80) }, "80/100 discard"),
            (Measured { mode: Always, history_bytes: 5, ..member(80, 80) }, "80/100"),
            (Measured { mode: Always, unreclaimed_bytes: Some(9), ..member(80, 300) }, "80/100 rewrite"),
            (Measured { mode: Always, unreclaimed_bytes: Some(9), ..member(160, 80) }, "80/100 rewrite discard"),
            // A reserve applies if it leaves less room than the quota.
            (Measured { reserve: reserve(50, 500), ..half }, "50/100"),
            (Measured { reserve: reserve(50, 50), ..member(50, 25) }, "50/50 alarm"),
            // A full disk costs no history. With several voters, the cluster's alarm refuses writes.
            (full_disk, "50/100"),
            (Measured { alarm, ..full_disk }, "50/100"),
            (Measured { is_sole_voter: true, ..full_disk }, "50/100 refuse alarm"),
            (Measured { is_sole_voter: true, alarm, ..half }, "50/100"),
        ];
        for (measured, expected) in cases {
            assert_eq!(in_words(decide(&measured)), expected, "{measured:?}");
        }
    }

    #[test]
    fn watchers_get_a_share_of_the_room_that_their_history_could_take() {
        let share = |file_bytes, exact_bytes, spare_bytes| {
            let measured = Measured {
                quota_bytes: 1000,
                file_bytes,
                exact_bytes,
                spare_bytes,
                ..Measured::default()
            };
            decide(&measured).watcher_bytes
        };
        assert_eq!(share(5000, 990, 9000), 250);
        assert_eq!(share(5000, 200, 400), 100);
        assert_eq!(share(5000, 200, 0), 0);
        // This store fits its quota only because its files are compressed.
        assert_eq!(share(800, 5000, 9000), 50);
    }
}
