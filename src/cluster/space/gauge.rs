//! Decides from the reserve alone whether a member is full. It uses no I/O and no clock.
//!
//! ```text
//!  left of the reserve   0 ─────────── half ───── 3/4 ───── whole ──>
//!  while it shrinks           Full       │  Short  │  Short  │  Roomy
//!  after it was full          Full       │  Full   │  Short  │  Roomy
//! ```
//!
//! A full member frees its raft log, because the regular trim needs writes, which an alarm refuses.
//! It cannot free the log's last segment, so its reserve may never be whole again.

/// Each flush makes new files. So after its first, a full member flushes only for this much: half a
/// segment of the log.
const WORTH_A_FLUSH_BYTES: u64 = 4 << 20;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiskLevel {
    #[default]
    Roomy,
    /// The reserve cannot be refilled. The member warns, and refuses nothing.
    Short,
    /// Half of the reserve was spent. Puts are refused unless a majority has room.
    Full,
}

/// The reserve of one disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReserveReading {
    /// What the pending writes will leave of it. Free space beyond it counts too.
    pub(crate) left_bytes: u64,
    pub(crate) whole_bytes: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Unflushed {
    pub(crate) bytes: u64,
    /// Whether a flush would find room, if need be in the reserve.
    pub(crate) fits: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogAction {
    Keep,
    /// Trim up to the last flush. Peers that needed those entries may have caught up since.
    Trim,
    FlushAndTrim,
}

#[derive(Default)]
pub(crate) struct DiskGauge {
    level: DiskLevel,
    /// Whether the member has flushed since it became full.
    has_flushed: bool,
}

impl DiskGauge {
    pub(crate) fn level(&self) -> DiskLevel {
        self.level
    }

    /// Takes the readings of all of the member's disks. The worst one sets the level.
    pub(crate) fn decide(&mut self, disks: &[ReserveReading], unflushed: Unflushed) -> LogAction {
        let has_recovered = disks.iter().all(ReserveReading::is_mostly_left);
        if self.level != DiskLevel::Full || has_recovered {
            let levels = disks.iter().map(ReserveReading::level);
            self.level = levels.max().unwrap_or_default();
        }
        if self.level != DiskLevel::Full {
            self.has_flushed = false;
            return LogAction::Keep;
        }

        // A flush that fails would stop the member.
        if unflushed.fits && (!self.has_flushed || unflushed.bytes >= WORTH_A_FLUSH_BYTES) {
            self.has_flushed = true;
            return LogAction::FlushAndTrim;
        }
        LogAction::Trim
    }
}

impl ReserveReading {
    fn is_mostly_left(&self) -> bool {
        self.left_bytes >= self.whole_bytes / 4 * 3
    }

    pub(super) fn level(&self) -> DiskLevel {
        if self.left_bytes >= self.whole_bytes {
            DiskLevel::Roomy
        } else if self.left_bytes >= self.whole_bytes / 2 {
            DiskLevel::Short
        } else {
            DiskLevel::Full
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_from_below_half_of_its_reserve_until_three_quarters() {
        use DiskLevel::{Full, Roomy, Short};
        let mut gauge = DiskGauge::default();
        for (left_bytes, level) in [
            (128, Roomy),
            (64, Short),
            (63, Full),
            (95, Full),
            (96, Short),
            (64, Short),
            (0, Full),
            (128, Roomy),
        ] {
            let reading = ReserveReading {
                left_bytes,
                whole_bytes: 128,
            };
            let unflushed = Unflushed {
                bytes: 0,
                fits: true,
            };
            gauge.decide(&[reading], unflushed);
            assert_eq!(gauge.level(), level, "{left_bytes} left");
        }
    }
}
