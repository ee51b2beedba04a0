//! Throttles snapshot transfers.
//!
//! A transfer competes with replication for disk, network and CPU, and no fixed rate suits every
//! machine. So while the store is being written to, the sender pauses after each chunk for as long
//! as it took to read and send the chunk, up to a limit. With an idle store it does not pause.

use std::time::Duration;

/// Limit on one pause. If a chunk took longer than this, most of the time was spent waiting for the
/// receiver or for a round trip, which uses no local resources.
const MAX_PAUSE: Duration = Duration::from_millis(5);

/// The throttle of one transfer.
#[derive(Default)]
pub(super) struct TransferThrottle {
    seen_bytes: u64,
}

impl TransferThrottle {
    /// How long to pause after a chunk. `worked` is the time that the chunk took. A change of
    /// `unflushed_bytes` shows that the store is being written to.
    pub(super) fn pause(&mut self, worked: Duration, unflushed_bytes: u64) -> Duration {
        let seen_bytes = std::mem::replace(&mut self.seen_bytes, unflushed_bytes);
        match seen_bytes == unflushed_bytes {
            true => Duration::ZERO,
            false => worked.min(MAX_PAUSE),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_pauses_while_others_write() {
        let mut throttle = TransferThrottle::default();
        let worked = Duration::from_millis(2);
        assert_eq!(throttle.pause(worked, 0), Duration::ZERO);
        assert_eq!(throttle.pause(worked, 10), worked);
        assert_eq!(throttle.pause(10 * MAX_PAUSE, 20), MAX_PAUSE);
        assert_eq!(throttle.pause(worked, 20), Duration::ZERO);
        // A lower byte count also means activity: the store was flushed and then written to.
        assert_eq!(throttle.pause(worked, 5), worked);
    }
}
