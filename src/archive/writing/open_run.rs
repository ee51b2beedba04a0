//! The state that the tasks of the current run share.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::chain::RestoreChain;
use super::history::LocalHistory;
use crate::archive::format::{ArchiveRetention, BaseSize, RunName, RunStart};
use crate::archive::{ArchiveError, Bucket};

pub(super) struct OpenRun<'a> {
    pub(super) bucket: &'a Bucket,
    /// The same bucket, but it retries each request for longer. Long jobs use it, such as a base.
    pub(super) retrying_bucket: Bucket,
    pub(super) history: &'a Arc<LocalHistory>,
    pub(super) chain: &'a watch::Sender<RestoreChain>,
    pub(super) name: Arc<RunName>,
    pub(super) start: RunStart,
    pub(super) began: Instant,
    pub(super) heartbeat_interval: Duration,
    /// The store's size at the newest base that this run has written.
    pub(super) base_size: Mutex<Option<BaseSize>>,
}

impl OpenRun<'_> {
    /// The retention that is in force now.
    pub(super) fn retention(&self) -> ArchiveRetention {
        let first = self.start.retention.expect("this release records it");
        first.after(self.began.elapsed())
    }

    pub(super) async fn put_start(&self) -> Result<(), ArchiveError> {
        let name = self.name.start();
        let stored = self.bucket.encode(&name, &self.start);
        self.bucket.put(&name, stored).await
    }

    /// Waits until this run has uploaded the entries up to `index`.
    pub(super) async fn until_uploaded(&self, index: u64) {
        self.until_chain(|chain| chain.uploaded >= index).await;
    }

    /// Waits until the chain meets the condition.
    pub(super) async fn until_chain(&self, condition: impl FnMut(&RestoreChain) -> bool) {
        let mut chain = self.chain.subscribe();
        // The wait cannot fail, because `self` borrows the sender.
        drop(chain.wait_for(condition).await);
    }
}

impl Drop for OpenRun<'_> {
    /// Clears the chain. Nothing checks it any more, so it must no longer lower the age.
    fn drop(&mut self) {
        self.chain.send_replace(RestoreChain::default());
    }
}
