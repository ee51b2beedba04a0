//! Pins servers and clients to separate CPUs.
//!
//! By default, servers and clients share all CPUs, so the clients take CPU time from the server. A
//! faster server keeps the clients busier, so its results suffer more.

use std::io;
use std::sync::LazyLock;
use std::thread::available_parallelism;

use rustix::thread::{CpuSet, sched_setaffinity};

/// The number of CPUs before this process was pinned.
static ALL: LazyLock<usize> = LazyLock::new(|| available_parallelism().map_or(1, usize::from));

/// The first half of the CPUs, in the syntax of `taskset`.
pub fn for_servers() -> String {
    format!("0-{}", *ALL / 2 - 1)
}

/// Pins this thread, and the threads that it starts later, to the second half of the CPUs.
///
/// # Errors
/// Fails if there is only one CPU.
pub fn stay_with_clients() -> io::Result<()> {
    if *ALL < 2 {
        return Err(io::Error::other("there is one processor only"));
    }
    let mut theirs = CpuSet::new();
    (*ALL / 2..*ALL).for_each(|processor| theirs.set(processor));
    Ok(sched_setaffinity(None, &theirs)?)
}
