//! Runs the target `STELE_FUZZ_TARGET` under libFuzzer, which provides `main` and the options.
//! If `STELE_FUZZ_CORPUS` names a directory, the seeds are first written there.

#![no_main]

mod targets;

use std::alloc::{GlobalAlloc, Layout, System};
use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs};

// The client of `tests/h2` imports `frames` and `service` from the crate's root.
use targets::{Target, frames, service};

/// An input has a few kilobytes, and no harness expands it to more than 32 MB.
const MAX_ALLOCATION_BYTES: usize = 128 << 20;

static TARGET: LazyLock<Target> = LazyLock::new(|| {
    Target::named(&env::var("STELE_FUZZ_TARGET").expect("STELE_FUZZ_TARGET is set"))
});

libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| {
    (TARGET.check)(input);
});

fn write_seeds() {
    if let Some(corpus) = env::var_os("STELE_FUZZ_CORPUS") {
        for (number, seed) in (TARGET.seeds)().iter().enumerate() {
            fs::write(Path::new(&corpus).join(format!("seed-{number}")), seed).unwrap();
        }
    }
}

/// Fails a huge allocation, which aborts the process. libFuzzer's own limit needs a sanitizer.
struct LimitedAllocator;

#[global_allocator]
static ALLOCATOR: LimitedAllocator = LimitedAllocator;

#[allow(unsafe_code, reason = "an allocator cannot be written without it")]
// SAFETY: Each call is forwarded to the system's allocator, or fails.
unsafe impl GlobalAlloc for LimitedAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() > MAX_ALLOCATION_BYTES {
            return std::ptr::null_mut();
        }
        // SAFETY: The caller has the same obligations.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: The pointer came from `System.alloc` with this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}
