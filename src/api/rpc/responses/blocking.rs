//! Work that takes too long for the threads that serve calls.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tonic::{Result, Status};

use crate::api::rpc::status;
use crate::limits::{Overload, OverloadDetails, refuse_with, tasks, threads};
use crate::state::storage::workers;

/// A long task can need a few hundred megabytes, and the allocator holds on to each thread's freed
/// memory for a few seconds.
const BYTES_PER_TASK: usize = 1 << 30;

/// How many long tasks of one kind may run at once: [`max_readers`], but only one per GiB of the
/// member's memory limit. Every limit on work that needs much memory comes from here.
pub(crate) fn max_turns(memory_bytes: Option<usize>) -> usize {
    memory_bytes
        .map_or(usize::MAX, |bytes| bytes / BYTES_PER_TASK)
        .clamp(1, max_readers())
}

/// How many processors long tasks of one kind may use: half of them, but at least one.
pub(crate) fn max_readers() -> usize {
    (threads::cores() / 2).max(1)
}

/// Runs `work` in the serving runtime's pool for blocking work.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    spawn_on(&Handle::current(), work).await
}

/// Starts `work` at once, in the blocking pool of `runtime`.
pub(crate) fn spawn_on<T, F>(
    runtime: &Handle,
    work: F,
) -> impl Future<Output = Result<T>> + use<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T> + Send + 'static,
{
    let task = tasks::spawn_blocking_on(runtime, work);
    // Fails if the work panicked or the runtime is stopping.
    async { task.await.map_err(|_| status::STOPPED)? }
}

/// Runs `work` with a permit from the semaphore `permits`. The permit is held until the work ends,
/// even if the caller gives up.
pub(crate) async fn run_with_permit<T: Send + 'static>(
    permits: &Arc<Semaphore>,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let permit = permits.clone().acquire_owned().await;
    let permit = permit.map_err(|_| Status::from(status::STOPPED))?;
    run_blocking(move || {
        let _permit = permit;
        work()
    })
    .await
}

/// Starts `work` on a thread of its own, or refuses the call if the system has none left.
pub(crate) fn spawn_thread(name: &'static str, work: impl FnOnce() + Send + 'static) -> Result<()> {
    workers::spawn(name, work).map_err(|error| {
        let details = OverloadDetails {
            error: Some(error.to_string()),
            ..OverloadDetails::default()
        };
        refuse_with(Overload::Threads, details).into()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn abandoned_work_keeps_its_permit() {
        let permits = Arc::new(Semaphore::new(1));
        let (end, has_ended) = sync_channel::<()>(1);
        let long = run_with_permit(&permits, move || {
            // Blocks until the sender is dropped.
            let _ = has_ended.recv();
            Ok(())
        });
        // The caller gives up once the work has started.
        assert!(long.now_or_never().is_none());
        let mut next = Box::pin(run_with_permit(&permits, || Ok(7)));
        assert!(next.as_mut().now_or_never().is_none());
        assert_eq!(permits.available_permits(), 0);
        drop(end);
        assert_eq!(next.await.unwrap(), 7);
    }
}
