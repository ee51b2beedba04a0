//! Generates lease ids that rise, in etcd's layout (LEA-1).
//!
//! Locks and registries name keys after their lease, so a list of such keys shows the oldest first.
//!
//! | bits | content |
//! |---|---|
//! | 1 | zero |
//! | 15 | the low bits of the member id |
//! | 48 | the low bits of the Unix time, in 1/256 ms |
//!
//! etcd reads the clock once, and then counts. Here each id follows the clock. Two members with the
//! same low bits, or a clock that was set back, therefore cause only a rare single collision.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

const TIME_BITS: u32 = 48;
const TICKS_PER_MILLI: u128 = 256;

pub(crate) struct LeaseIds {
    member_id: u64,
    last_ticks: Mutex<u64>,
}

impl LeaseIds {
    pub(crate) fn new(member_id: u64) -> LeaseIds {
        LeaseIds {
            member_id,
            last_ticks: Mutex::new(0),
        }
    }

    pub(super) fn next(&self) -> i64 {
        // With a clock before 1970, the ids only count.
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        self.next_at(now.unwrap_or_default())
    }

    fn next_at(&self, unix_time: Duration) -> i64 {
        let ticks = (unix_time.as_micros() * TICKS_PER_MILLI / 1000) as u64;
        let mut last_ticks = self.last_ticks.lock();
        *last_ticks = ticks.max(*last_ticks + 1);
        let time = *last_ticks % (1 << TIME_BITS);
        let id = ((self.member_id << TIME_BITS) | time).cast_signed() & i64::MAX;
        // Zero means "no lease".
        id.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_rise_with_any_clock_and_after_a_restart_and_differ_between_members() {
        let now = Duration::from_millis(0x0123_4567_89ab);
        let ids = LeaseIds::new(0x1111_f00d);
        assert_eq!(ids.next_at(now), 0x700d_2345_6789_ab00);
        assert_eq!(ids.next_at(now), 0x700d_2345_6789_ab01);
        assert_eq!(ids.next_at(Duration::ZERO), 0x700d_2345_6789_ab02);
        let restarted = LeaseIds::new(0x1111_f00d);
        let later = now + Duration::from_millis(1);
        assert_eq!(restarted.next_at(later), 0x700d_2345_6789_ac00);
        assert_eq!(LeaseIds::new(7).next_at(now), 0x0007_2345_6789_ab00);
    }
}
