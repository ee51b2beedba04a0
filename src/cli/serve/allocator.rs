//! Keeps the allocator from holding much more memory than the member uses.

#![allow(unsafe_code, reason = "prctl has only a C interface")]

use std::ffi::c_ulong;
use std::{env, io};

/// The entries of `MALLOC_CONF` that make jemalloc use transparent huge pages.
const HUGE_PAGES: [&str; 3] = ["thp:always", "metadata_thp:auto", "metadata_thp:always"];

/// With transparent huge pages, the first byte of each arena and of each stack can cost 2 MiB. An
/// operator who wants them asks jemalloc for them.
pub(super) fn avoid_huge_pages() -> io::Result<()> {
    let options = env::var("MALLOC_CONF").unwrap_or_default();
    if options.split(',').any(|entry| HUGE_PAGES.contains(&entry)) {
        return Ok(());
    }

    let (disable, unused): (c_ulong, c_ulong) = (1, 0);
    // SAFETY: this operation takes four numbers, and touches no memory.
    match unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, disable, unused, unused, unused) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
