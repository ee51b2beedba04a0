//! Keeps the allocator from holding much more memory than the member uses.

#![allow(unsafe_code, reason = "jemalloc's settings have only a C interface")]

use std::ffi::{CStr, c_char, c_int, c_ulong, c_void};
use std::{io, ptr};

use rustix::io::Errno;

unsafe extern "C" {
    /// RocksDB links jemalloc, so the library has this function even without `main.rs`.
    fn mallctl(
        name: *const c_char,
        old: *mut c_void,
        old_len: *mut usize,
        new: *mut c_void,
        new_len: usize,
    ) -> c_int;
}

/// With transparent huge pages, the first byte of each arena and of each stack can cost 2 MiB. An
/// operator who wants them asks jemalloc for them.
pub(super) fn avoid_huge_pages() -> io::Result<()> {
    if read_text(c"opt.thp")? == c"always" || read_text(c"opt.metadata_thp")? != c"disabled" {
        return Ok(());
    }

    let (disable, unused): (c_ulong, c_ulong) = (1, 0);
    // SAFETY: this operation takes four numbers, and touches no memory.
    match unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, disable, unused, unused, unused) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// `name` must be an option whose value is a string.
fn read_text(name: &CStr) -> rustix::io::Result<&'static CStr> {
    let text: *const c_char = read(name)?;
    // SAFETY: jemalloc returns one of its string constants.
    Ok(unsafe { CStr::from_ptr(text) })
}

/// `T` must be an integer or a pointer. jemalloc refuses one of the wrong size.
fn read<T: Default>(name: &CStr) -> rustix::io::Result<T> {
    let mut value = T::default();
    let mut len = size_of::<T>();
    let old = (&raw mut value).cast();
    // SAFETY: the name ends with a zero byte, and `old` has room for `len` bytes of any content.
    let status = unsafe { mallctl(name.as_ptr(), old, &raw mut len, ptr::null_mut(), 0) };
    check(status)?;
    Ok(value)
}

fn check(status: c_int) -> rustix::io::Result<()> {
    match status {
        0 => Ok(()),
        code => Err(Errno::from_raw_os_error(code)),
    }
}
