//! The runtime of the drive thread, which raft shares with the connections between members.
//!
//! The thread that reads a peer's message also gives it to raft and writes the response, so a
//! message wakes only one thread. Clients' calls run elsewhere, because they may wait for the disk,
//! and heartbeats must not wait behind them. For the same reason, no other task of this runtime may
//! block.

use std::io;
use std::panic::resume_unwind;

use tokio::runtime::{Builder, Handle, Runtime};

use crate::state::storage::workers;

/// Its tasks run from the start of consensus until the drive loop ends. Async code may drop it.
pub(crate) struct DriveRuntime(Option<Runtime>);

impl DriveRuntime {
    pub(crate) fn new() -> io::Result<DriveRuntime> {
        let mut builder = Builder::new_current_thread();
        // Only the threads for blocking work get this name.
        builder.thread_name("stele-peers").enable_all();
        builder.on_thread_start(workers::track_this_thread);
        Ok(DriveRuntime(Some(builder.build()?)))
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.runtime().handle()
    }

    /// Runs all tasks on this thread until `drive` ends or panics, and then drops them.
    pub(super) fn run(self, drive: impl Future<Output = ()> + Send + 'static) {
        // Unlike the future of `block_on`, a task is woken without a system call.
        if let Err(error) = self.runtime().block_on(self.runtime().spawn(drive)) {
            resume_unwind(error.into_panic());
        }
    }

    fn runtime(&self) -> &Runtime {
        self.0.as_ref().expect("only `drop` takes it")
    }
}

impl Drop for DriveRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
