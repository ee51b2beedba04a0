//! Separate runtimes for work that must not share threads with client calls.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};
use tracing::{info, warn};

use super::priority;
use crate::api::rpc::max_turns;
use crate::state::storage::workers;

const USUAL_PRIORITY: &str = "cannot lower the thread priority of long range requests";

/// A runtime that shuts down without waiting when it is dropped, so async code may drop it.
pub(super) struct SideRuntime(Option<Runtime>);

impl SideRuntime {
    /// For requests to the peers before consensus starts.
    pub(super) fn for_peers() -> io::Result<SideRuntime> {
        SideRuntime::of_one_thread("stele-peers")
    }

    pub(super) fn for_archive() -> io::Result<SideRuntime> {
        SideRuntime::of_one_thread("stele-archive")
    }

    fn of_one_thread(name: &str) -> io::Result<SideRuntime> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).thread_name(name).enable_all();
        builder.on_thread_start(workers::track_this_thread);
        Ok(SideRuntime(Some(builder.build()?)))
    }

    /// A pool for long reads. It uses at most half of the processors, at a lower priority than
    /// short requests. It runs blocking tasks only.
    pub(super) fn for_long_reads(memory_bytes: Option<usize>) -> io::Result<SideRuntime> {
        let mut builder = Builder::new_current_thread();
        builder
            .max_blocking_threads(max_turns(memory_bytes))
            .thread_name("stele-lists");
        let may_lower = priority::may_lower();
        builder.on_thread_start(move || {
            workers::track_this_thread();
            if may_lower && let Err(error) = priority::lower() {
                warn!(%error, "{USUAL_PRIORITY}");
            }
        });
        if !may_lower {
            info!("{USUAL_PRIORITY}, because a system call filter may forbid setpriority");
        }
        let runtime = builder.build()?;
        Ok(SideRuntime(Some(runtime)))
    }

    pub(super) fn handle(&self) -> &Handle {
        self.0.as_ref().expect("only `drop` takes it").handle()
    }
}

impl Drop for SideRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn long_reads_have_a_lower_priority() {
        let niceness = || rustix::process::nice(0).unwrap();
        let usual = tokio::task::spawn_blocking(niceness).await.unwrap();
        let runtime = SideRuntime::for_long_reads(None).unwrap();
        let theirs = runtime.handle().spawn_blocking(niceness).await.unwrap();
        let step = i32::from(priority::may_lower()) * priority::LOW_NICENESS;
        assert_eq!(theirs, (usual + step).min(19));
        assert_eq!(niceness(), usual);
    }
}
