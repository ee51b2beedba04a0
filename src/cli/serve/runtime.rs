//! The runtime that serves calls. It has a worker for each core that the member's limits allow.

use std::{env, io};

use tokio::runtime::{Builder, Runtime};

use crate::limits::threads;
use crate::state::storage::workers;

/// A busy worker keeps memory in its stack and in the allocator's cache, which no budget counts.
const MEMORY_PER_WORKER_BYTES: usize = 16 << 20;

pub(super) fn start(memory_bytes: Option<usize>) -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    // tokio reads this variable only if it is given no number.
    if env::var_os("TOKIO_WORKER_THREADS").is_none() {
        let affordable = memory_bytes.map_or(usize::MAX, |bytes| bytes / MEMORY_PER_WORKER_BYTES);
        builder.worker_threads(affordable.clamp(1, threads::cores()));
    }

    builder
        .max_blocking_threads(threads::blocking())
        .thread_name("stele-rpc")
        .on_thread_start(workers::track_this_thread)
        .enable_all()
        .build()
}
