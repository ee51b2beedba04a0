//! Repeats a failed step of the writer, and reports the failure without flooding the log.

use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use crate::archive::ArchiveError;
use crate::limits::LogLimit;
use crate::metrics;

/// Repeats `attempt` after each `pause` until it succeeds.
pub(super) async fn retry_forever<T, F>(pause: Duration, mut attempt: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, ArchiveError>>,
{
    let warning = LogLimit::<60>::new();
    let mut failing = None;
    loop {
        let error = match attempt().await {
            Ok(value) => {
                if failing.is_some() {
                    info!("the archive works again");
                }
                return value;
            }
            Err(error) => error,
        };

        metrics::STELE_ARCHIVE_FAILURES_TOTAL.inc();
        failing.get_or_insert_with(FailingTask::register);
        if warning.is_due() {
            warn!(%error, "failed to write the archive, will retry");
        }
        sleep(pause).await;
    }
}

/// Counts in `stele_archive_failing_tasks` until the task succeeds or is dropped.
struct FailingTask;

impl FailingTask {
    fn register() -> FailingTask {
        metrics::STELE_ARCHIVE_FAILING_TASKS.inc();
        FailingTask
    }
}

impl Drop for FailingTask {
    fn drop(&mut self) {
        metrics::STELE_ARCHIVE_FAILING_TASKS.dec();
    }
}
