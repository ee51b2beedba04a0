//! Merges chosen tables, and no others.
//!
//! The `rocksdb` crate does not wrap `CompactFiles`, so we call the C API.

#![allow(unsafe_code)]

use std::ffi::{CStr, CString};
use std::ptr::{null, null_mut};

use librocksdb_sys as ffi;
use rocksdb::{AsColumnFamilyRef as _, AsRawPtr as _, LiveFile};

use super::Generation;
use crate::state::storage::{Column, StorageError};

/// The C API gives a status only as text. These mean that one of RocksDB's own merges has the files,
/// that it has moved or deleted them, or that the store is closing.
const OVERTAKEN: [&str; 3] = [
    "Operation aborted",
    "Invalid argument",
    "Shutdown in progress",
];

impl Generation {
    /// Replaces neighbours on one level by one table of that level, on the caller's thread. Returns
    /// false if RocksDB's own work has come first.
    pub(in crate::state::storage) fn join_tables(
        &self,
        column: Column,
        tables: &[LiveFile],
    ) -> Result<bool, StorageError> {
        let mut names = Vec::new();
        for table in tables {
            names.push(CString::new(&*table.name).expect("the name was a C string"));
        }
        let pointers = Vec::from_iter(names.iter().map(|name| name.as_ptr()));

        let mut error = null_mut();
        // SAFETY: the database, its column and the names outlive the call. The options and the three
        // outputs may be null.
        unsafe {
            ffi::rocksdb_compact_files_cf(
                self.db.as_raw_ptr(),
                self.handle(column).inner(),
                null(),
                pointers.as_ptr(),
                pointers.len(),
                tables[0].level,
                0,
                null_mut(),
                null_mut(),
                null_mut(),
                &raw mut error,
            );
        }
        if error.is_null() {
            return Ok(true);
        }

        // SAFETY: RocksDB has allocated this C string for the caller, and it is freed only here.
        let text = unsafe {
            let text = CStr::from_ptr(error).to_string_lossy().into_owned();
            ffi::rocksdb_free(error.cast());
            text
        };
        if OVERTAKEN.iter().any(|status| text.starts_with(status)) {
            return Ok(false);
        }
        Err(self.damage.note(StorageError::Engine(text)))
    }
}
