//! Divides the threads that the host allows among the pools.
//!
//! A container often sees all cores of its host, but may start only a few threads. **Each pool that grows
//! with the cores or the clients gets a fixed share of that limit.** Together they leave room for the
//! twenty threads that every member has, if the limit is at least 64.

use std::sync::LazyLock;
use std::thread::available_parallelism;

use rustix::process::{Resource, getrlimit};

use super::cgroup;

static MAX_THREADS: LazyLock<usize> = LazyLock::new(|| {
    let of_user = getrlimit(Resource::Nproc).current;
    let of_user = of_user.and_then(|limit| limit.try_into().ok());
    let limits = [of_user, cgroup::limit(cgroup::THREADS)];
    limits.into_iter().flatten().min().unwrap_or(usize::MAX)
});

/// The number of cores to work on. It also respects the CPU affinity and a cgroup's CPU quota.
pub(crate) fn cores() -> usize {
    share(8, available_parallelism().map_or(1, usize::from))
}

/// The size of the pool in which calls wait for the disk. The upper bound is tokio's default.
pub(crate) fn blocking() -> usize {
    share(4, 512)
}

/// How many of `wanted` threads may be started only to make some work faster.
pub(crate) fn optional(wanted: usize) -> usize {
    share(16, wanted)
}

fn share(divisor: usize, wanted: usize) -> usize {
    (*MAX_THREADS / divisor).clamp(1, wanted)
}
