//! Separate runtimes for work that must not share threads with client calls.

use std::io;

use rustix::process::nice;
use tokio::runtime::{Builder, Handle, Runtime};
use tracing::warn;

use crate::rpc::max_readers;

/// At this niceness, a long read still gets a quarter of a contended CPU, so it cannot starve.
const LONG_READS_NICENESS: i32 = 5;

/// A runtime that shuts down without waiting when it is dropped, so async code may drop it.
pub(super) struct SideRuntime(Option<Runtime>);

impl SideRuntime {
    /// The runtime for connections between members.
    ///
    /// Client reads can block their threads on the disk. If heartbeats waited behind them,
    /// followers would start an election. Nothing on this runtime may wait for the disk.
    pub(super) fn for_peers() -> io::Result<SideRuntime> {
        let runtime = Builder::new_multi_thread()
            // One thread is enough, because it only forwards messages.
            .worker_threads(1)
            .thread_name("stele-peers")
            .enable_all()
            .build()?;
        Ok(SideRuntime(Some(runtime)))
    }

    /// A pool for long reads. It uses at most half of the processors, at a lower priority than
    /// short requests. It runs blocking tasks only.
    pub(super) fn for_long_reads(memory_bytes: Option<usize>) -> io::Result<SideRuntime> {
        // Allow one thread per GiB of memory, because the allocator holds on to each thread's freed
        // memory for a few seconds.
        let threads = (memory_bytes.unwrap_or(usize::MAX) >> 30).clamp(1, max_readers());
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(threads)
            .thread_name("stele-lists")
            .on_thread_start(|| {
                // On Linux this affects only the calling thread.
                if let Err(error) = nice(LONG_READS_NICENESS) {
                    warn!(%error, "long lists are read with the priority of short requests");
                }
            })
            .build()?;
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
        let niceness = || nice(0).unwrap();
        let usual = tokio::task::spawn_blocking(niceness).await.unwrap();
        let runtime = SideRuntime::for_long_reads(None).unwrap();
        let theirs = runtime.handle().spawn_blocking(niceness).await.unwrap();
        assert_eq!(theirs, (usual + LONG_READS_NICENESS).min(19));
        assert_eq!(niceness(), usual);
    }
}
