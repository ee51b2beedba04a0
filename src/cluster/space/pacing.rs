//! Slows puts down near a full disk, so that a burst cannot use up the reserve before the alarm comes.
//!
//! Each measurement of the disk allows a number of bytes, including those still in flight. Further
//! puts wait for the next measurement.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// An allowance is this part of the free space. A put can take three times its size, all members admit
/// puts, and the alarm needs a few measurements.
const FREE_BYTES_PER_ALLOWED_BYTE: u64 = 64;

/// Puts never stop for this, because refusing them is the alarm's job.
const MIN_ALLOWED_BYTES: u64 = 256 << 10;

#[derive(Default)]
pub(super) struct WritePacer {
    allowance: Mutex<Allowance>,
    renewed: Notify,
    queue: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Allowance {
    left_bytes: u64,
    in_flight_bytes: u64,
}

/// Counts as in flight until it is dropped.
pub(crate) struct PacedWrite {
    pacer: Arc<WritePacer>,
    bytes: u64,
}

impl WritePacer {
    pub(super) fn renew(&self, free_bytes: u64) {
        let allowed_bytes = MIN_ALLOWED_BYTES.max(free_bytes / FREE_BYTES_PER_ALLOWED_BYTE);
        let mut allowance = self.allowance.lock();
        allowance.left_bytes = allowed_bytes.saturating_sub(allowance.in_flight_bytes);
        self.renewed.notify_one();
    }

    /// The last put of an allowance may exceed it, so a put of any size gets through.
    pub(super) async fn admit(self: &Arc<Self>, bytes: u64) -> PacedWrite {
        if self.try_take(bytes) {
            return self.in_flight(bytes);
        }
        let _first = self.queue.lock().await;
        while !self.try_take(bytes) {
            self.renewed.notified().await;
        }
        self.in_flight(bytes)
    }

    fn try_take(&self, bytes: u64) -> bool {
        let mut allowance = self.allowance.lock();
        if allowance.left_bytes == 0 {
            return false;
        }
        allowance.left_bytes = allowance.left_bytes.saturating_sub(bytes);
        allowance.in_flight_bytes += bytes;
        true
    }

    fn in_flight(self: &Arc<Self>, bytes: u64) -> PacedWrite {
        PacedWrite {
            pacer: self.clone(),
            bytes,
        }
    }
}

impl Drop for PacedWrite {
    fn drop(&mut self) {
        self.pacer.allowance.lock().in_flight_bytes -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_put_waits_for_a_measurement_after_those_in_flight() {
        let pacer = Arc::new(WritePacer::default());
        pacer.renew(0);
        let large = pacer.admit(2 * MIN_ALLOWED_BYTES).now_or_never().unwrap();
        let mut next = Box::pin(pacer.admit(1));
        assert!(next.as_mut().now_or_never().is_none());
        pacer.renew(0);
        assert!(next.as_mut().now_or_never().is_none());
        drop(large);
        pacer.renew(0);
        assert!(next.now_or_never().is_some());
    }
}
