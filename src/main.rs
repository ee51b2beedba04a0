//! The entry point. Sets up the allocator and the failpoints, then calls [`stele::cli`].

use std::process::ExitCode;

/// Rust and RocksDB share one allocator. RocksDB allocates most of the process's memory, and two
/// allocators could not reuse each other's freed memory.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    // Reads FAILPOINTS, for the tests that stop a process at a named point. Dropping the guard
    // disables the failpoints, so keep it until the process exits.
    #[cfg(feature = "failpoints")]
    let _failpoints = fail::FailScenario::setup();

    stele::cli::run()
}
