//! Fails a member's reads or writes, through the preload library `io_errors.c`.
//!
//! The errors are above the page cache, so the member sees each one. They do not reach calls that
//! libc makes internally, such as the `fread` of RocksDB's manifest.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::LazyLock;

use tempfile::NamedTempFile;

use super::case::Part;
use crate::compiler::compile;
use crate::support::process::Server;

static LIBRARY: LazyLock<PathBuf> =
    LazyLock::new(|| compile("repair/transient/io_errors.c", &["-shared", "-fPIC"]));

/// The offsets in the library's `struct rule`, and its size.
const TO_SPARE: u64 = 0;
const TO_FAIL: u64 = 8;
const FAILED: u64 = 16;
const ERROR: u64 = 24;
const RULE_BYTES: u64 = 32;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Calls {
    Reads,
    /// Includes syncs.
    Writes,
}

pub struct IoErrors {
    rules: NamedTempFile,
}

impl IoErrors {
    /// Takes effect at the member's next start. No call fails yet.
    pub fn install(server: &mut Server) -> IoErrors {
        let rules = NamedTempFile::new().unwrap();
        rules.as_file().set_len(4 * RULE_BYTES).unwrap();
        let environment = &mut server.settings_mut().environment;
        environment.push(("LD_PRELOAD".into(), LIBRARY.display().to_string()));
        let path = rules.path().display().to_string();
        environment.push(("STELE_TEST_IO_ERRORS".into(), path));
        IoErrors { rules }
    }

    /// Lets `spared` calls succeed, and fails the next `count` with `errno`.
    pub fn fail(&self, calls: Calls, part: Part, spared: i64, count: i64, errno: i32) {
        self.write(rule_offset(calls, part) + ERROR, errno.into());
        self.write(rule_offset(calls, part) + TO_SPARE, spared);
        self.write(rule_offset(calls, part) + TO_FAIL, count);
    }

    pub fn clear(&self, calls: Calls, part: Part) {
        self.write(rule_offset(calls, part) + TO_FAIL, 0);
    }

    pub fn has_failed(&self, calls: Calls, part: Part) -> bool {
        let mut count = [0; 8];
        let offset = rule_offset(calls, part) + FAILED;
        let file = self.rules.as_file();
        file.read_exact_at(&mut count, offset).unwrap();
        i64::from_ne_bytes(count) > 0
    }

    fn write(&self, offset: u64, number: i64) {
        let file = self.rules.as_file();
        file.write_all_at(&number.to_ne_bytes(), offset).unwrap();
    }
}

fn rule_offset(calls: Calls, part: Part) -> u64 {
    (2 * calls as u64 + part as u64) * RULE_BYTES
}
