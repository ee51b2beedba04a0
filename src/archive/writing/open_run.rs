//! What the tasks of the current run share.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::chain::RestoreChain;
use super::history::LocalHistory;
use crate::archive::format::{BaseSize, KeptTime, RunName, RunStart};
use crate::archive::{ArchiveError, Bucket};

pub(super) struct OpenRun<'a> {
    pub(super) bucket: &'a Bucket,
    /// For bases and for expiry.
    pub(super) patient_bucket: Bucket,
    pub(super) history: &'a Arc<LocalHistory>,
    pub(super) chain: &'a watch::Sender<RestoreChain>,
    pub(super) name: Arc<RunName>,
    pub(super) start: RunStart,
    pub(super) began: Instant,
    pub(super) heartbeat_interval: Duration,
    /// Of the newest base that this run has written.
    pub(super) base_size: Mutex<Option<BaseSize>>,
}

impl OpenRun<'_> {
    pub(super) fn retention(&self) -> KeptTime {
        let first = self.start.retention.expect("this release records it");
        first.after(self.began.elapsed())
    }

    pub(super) async fn put_start(&self) -> Result<(), ArchiveError> {
        let name = self.name.start();
        self.bucket
            .put(&name, self.bucket.encode(&name, &self.start))
            .await
    }

    pub(super) async fn until_uploaded(&self, index: u64) {
        drop(
            self.chain
                .subscribe()
                .wait_for(|it| it.uploaded >= index)
                .await,
        );
    }
}

impl Drop for OpenRun<'_> {
    /// Nothing checks the chain any more, so it is no evidence.
    fn drop(&mut self) {
        self.chain.send_replace(RestoreChain::default());
    }
}
