//! Work that takes too long for the threads that serve calls.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tonic::Status;

use super::status;

/// Runs a long read off the runtime's own threads.
pub(super) async fn run_blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    run_blocking_on(&Handle::current(), read).await
}

pub(super) async fn run_blocking_on<T: Send + 'static>(
    runtime: &Handle,
    read: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    match runtime.spawn_blocking(read).await {
        Ok(result) => result,
        // It panicked, or the runtime is going away.
        Err(_) => Err(status::STOPPED.into()),
    }
}

/// Waits for a turn and keeps it until the work ends, even if the caller gives up.
pub(super) async fn in_turn<T: Send + 'static>(
    turn: &Arc<Semaphore>,
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let turn = turn.clone().acquire_owned().await;
    let turn = turn.map_err(|_| Status::from(status::STOPPED))?;
    run_blocking(move || {
        let _turn = turn;
        work()
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;

    #[tokio::test]
    async fn who_asks_waits_for_the_work_of_those_who_are_gone() {
        let turn = Arc::new(Semaphore::new(1));
        let (end, has_ended) = sync_channel::<()>(1);
        let long = in_turn(&turn, move || {
            // Until the other side is dropped.
            let _ = has_ended.recv();
            Ok(())
        });
        // Its caller waits no longer than for the beginning.
        assert!(poll_once(long).await.is_none());
        let mut next = Box::pin(in_turn(&turn, || Ok(7)));
        assert!(poll_once(&mut next).await.is_none());
        assert_eq!(turn.available_permits(), 0);
        drop(end);
        assert_eq!(next.await.unwrap(), 7);
    }

    async fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            output = future => Some(output),
            () = std::future::ready(()) => None,
        }
    }
}
