//! The entry point. Checks the CPU, sets up the allocator and the failpoints, then calls
//! the command line.

use std::process::ExitCode;

/// Rust and RocksDB share one allocator. RocksDB allocates most of the process's memory, and two
/// allocators could not reuse each other's freed memory.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's defaults, which `MALLOC_CONF` overrides. It would make four arenas for each core of the
/// host, and each keeps freed memory of its own. Threads allocate from their own caches most of the time.
///
/// It would also keep freed pages for ten seconds, which can double the memory of a small member. Under
/// load, the pages of memtables and batches are needed again within a second.
///
/// A thread would empty part of its cache after every 64 KiB that it allocates, and then fill it again.
/// Under callgrind, that is a twentieth of the instructions of an unbatched write.
#[allow(unsafe_code, reason = "jemalloc looks for this symbol")]
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8; 59] =
    b"narenas:8,dirty_decay_ms:1000,tcache_gc_incr_bytes:1048576\0";

/// Explains an old CPU before an illegal instruction kills the process. The loader calls this
/// before RocksDB's constructors, which run before `main`.
#[cfg(all(target_arch = "x86_64", target_feature = "sse4.2"))]
#[allow(unsafe_code, reason = "the standard library is not set up yet")]
#[unsafe(link_section = ".preinit_array")]
#[used]
static CHECK_CPU: extern "C" fn() = {
    extern "C" fn check() {
        /// SSE3, SSSE3, CMPXCHG16B, SSE4.1, SSE4.2 and POPCNT, as CPUID reports them.
        const NEEDED: u32 = 1 | (1 << 9) | (1 << 13) | (1 << 19) | (1 << 20) | (1 << 23);
        const TEXT: &str = "stele needs an x86-64-v2 CPU (SSE4.2, POPCNT), and this one is older; \
            in a virtual machine, choose the CPU model host instead of qemu64 or kvm64\n";
        // SAFETY: every x86-64 CPU has CPUID, and `write` reads only the bytes of `TEXT`.
        unsafe {
            if std::arch::x86_64::__cpuid(1).ecx & NEEDED != NEEDED {
                libc::write(libc::STDERR_FILENO, TEXT.as_ptr().cast(), TEXT.len());
                libc::_exit(1);
            }
        }
    }
    check
};

fn main() -> ExitCode {
    // Reads FAILPOINTS, for the tests that stop a process at a named point. Dropping the guard
    // disables the failpoints, so keep it until the process exits.
    #[cfg(feature = "failpoints")]
    let _failpoints = fail::FailScenario::setup();

    stele::internals::cli::run()
}
