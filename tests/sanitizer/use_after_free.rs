//! Uses freed memory on purpose, in the language that its argument names. `run.sh` requires the
//! sanitizer to report both faults, so a build in which it is blind cannot pass.

#![allow(unsafe_code, reason = "the faults are the purpose")]

use std::hint::black_box;

use librocksdb_sys as ffi;

/// As in the server.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("rust") => read_a_freed_box(),
        Some("rocksdb") => read_destroyed_options(),
        _ => panic!("the argument must be rust or rocksdb"),
    }
}

fn read_a_freed_box() {
    let pointer = Box::into_raw(Box::new(1_u64));
    // SAFETY: none. The sanitizer stops the process at the read.
    unsafe {
        drop(Box::from_raw(black_box(pointer)));
        black_box(*pointer);
    }
}

fn read_destroyed_options() {
    // SAFETY: none. The sanitizer stops the process at RocksDB's read.
    unsafe {
        let options = ffi::rocksdb_options_create();
        ffi::rocksdb_options_destroy(options);
        black_box(ffi::rocksdb_options_get_max_open_files(options));
    }
}
