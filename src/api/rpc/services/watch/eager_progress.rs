//! Sends progress without a request, to watchers that have `progress_notify`.
//!
//! kube-apiserver serves a consistent read from its cache once its watch has reached the store's
//! revision. If the last write was to other keys, only progress ends that wait, and the API server
//! requests progress at most every 100 ms. So a stream that keeps asking gets progress as soon as
//! the revision advances, for [`EAGER_AFTER_REQUEST`] after each request. Only this member's
//! revision matters, so the read may use another member.
//!
//! Such watchers also get progress after a compaction, so that they can resume without a reload.
//!
//! The stream's own task does the work, and pauses after each round. The cost therefore does not
//! grow with the rate of writes.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::state::watch::StreamHandle;

/// A stream keeps asking once it has made more requests than this. A client that asks only once or
/// twice may count on getting nothing else: Kubernetes' own `RunTestConsistentList` does.
const PLAIN_REQUESTS: u64 = 2;

/// By then the API server may ask again, and is answered at once. A longer time would only cost it
/// CPU time for progress that no read waits for.
const EAGER_AFTER_REQUEST: Duration = Duration::from_millis(200);

/// The shortest pause between two rounds of a stream. It limits the client's work.
const MIN_PAUSE: Duration = Duration::from_millis(1);

/// About twenty times the CPU time of waking a stream, and of one response. So all eager progress
/// takes about a twentieth of a core.
const PAUSE_PER_STREAM: Duration = Duration::from_micros(400);
const PAUSE_PER_WATCHER: Duration = Duration::from_micros(40);

/// Limits the cost of a client that compacts all the time.
const PAUSE_AFTER_COMPACTION: Duration = Duration::from_secs(1);

/// Counts a member's streams that are getting eager progress. They share its CPU time equally.
#[derive(Default)]
pub(crate) struct EagerStreams(AtomicU32);

/// Keeps a stream in the count until it is dropped.
struct Counted<'a>(&'a EagerStreams);

impl EagerStreams {
    fn join(&self) -> Counted<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Counted(self)
    }

    /// How long a stream pauses after a round over this many watchers.
    fn pause(&self, watchers: usize) -> Duration {
        let watchers = u32::try_from(watchers).unwrap_or(u32::MAX);
        let alone = PAUSE_PER_STREAM + PAUSE_PER_WATCHER * watchers;
        let streams = self.0.load(Ordering::Relaxed);
        alone.saturating_mul(streams).max(MIN_PAUSE)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// One stream's eager progress.
#[derive(Default)]
pub(super) struct EagerProgress {
    /// Signalled when the stream creates a watcher with `progress_notify`.
    wanted: Notify,
    /// Signalled when a request moves `eager_until`.
    requested: Notify,
    requests: Mutex<Requests>,
}

#[derive(Default)]
struct Requests {
    count: u64,
    eager_until: Option<Instant>,
}

impl EagerProgress {
    pub(super) fn enable(&self) {
        self.wanted.notify_one();
    }

    pub(super) fn record_request(&self) {
        let mut requests = self.requests.lock();
        requests.count += 1;
        if requests.count > PLAIN_REQUESTS {
            requests.eager_until = Some(Instant::now() + EAGER_AFTER_REQUEST);
            self.requested.notify_one();
        }
    }

    pub(super) async fn run(&self, handle: &StreamHandle, streams: &EagerStreams) -> ! {
        self.wanted.notified().await;
        // Boxed, to keep other streams small.
        let after_requests = Box::pin(self.follow_requests(handle, streams));
        let after_compactions = Box::pin(follow_compactions(handle));
        tokio::select! {
            biased;
            never = after_requests => never,
            never = after_compactions => never,
        }
    }

    async fn follow_requests(&self, handle: &StreamHandle, streams: &EagerStreams) -> ! {
        loop {
            self.requested.notified().await;
            let _counted = streams.join();
            while let Some(end) = self.eager_until() {
                if timeout_at(end, handle.new_progress()).await.is_ok() {
                    send_and_pause(handle, streams).await;
                }
            }
            // The revision may have advanced during the last pause.
            send_and_pause(handle, streams).await;
        }
    }

    /// When the effect of the last request ends. `None` if it has ended.
    fn eager_until(&self) -> Option<Instant> {
        let end = self.requests.lock().eager_until?;
        (Instant::now() < end).then_some(end)
    }
}

async fn send_and_pause(handle: &StreamHandle, streams: &EagerStreams) {
    let watchers = handle.send_new_progress();
    sleep(streams.pause(watchers)).await;
}

async fn follow_compactions(handle: &StreamHandle) -> ! {
    let mut compacted = handle.compacted_revision();
    loop {
        compacted = handle.compaction_after(compacted).await;
        handle.send_new_progress();
        sleep(PAUSE_AFTER_COMPACTION).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_eager_from_its_third_request_on() {
        let progress = EagerProgress::default();
        for is_eager in [false, false, true, true] {
            progress.record_request();
            assert_eq!(progress.requests.lock().eager_until.is_some(), is_eager);
        }
    }

    #[test]
    fn the_rate_of_responses_is_bounded_for_any_number_of_streams_and_watchers() {
        for (streams, watchers) in [(1, 1), (200, 1), (1, 10_000), (5_000, 5_000)] {
            let all = EagerStreams::default();
            let counted: Vec<_> = (0..streams).map(|_| all.join()).collect();
            let rounds_per_second = f64::from(streams) / all.pause(watchers).as_secs_f64();
            assert!(rounds_per_second <= 2_500.0);
            assert!(rounds_per_second * watchers as f64 <= 25_000.0);
            drop(counted);
            assert_eq!(all.pause(1), MIN_PAUSE);
        }
    }
}
