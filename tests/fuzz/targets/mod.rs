//! The fuzz targets, which `make test` and `make fuzz` share.
//!
//! `make fuzz` runs libFuzzer, with stable Rust, on the parsers that we wrote for untrusted bytes.
//! `scripts/fuzz.sh` lists its settings. `make test OPTIONS='--test fuzz'` runs the seeds, past
//! findings and blind mutations, in seconds.
//!
//! Each harness describes its input and its checks, generates valid seeds, and computes the
//! checksums. A panic, an overflow, an allocation over 128 MiB, 2 GiB of memory in all, and an input
//! that takes two minutes are findings too.
//!
//! After a finding:
//!
//! 1. Replay it with the command that the run has printed.
//! 2. Copy the file to the target's folder in `tests/fuzz/findings`, and name it after the problem.
//!    `make test` now runs it, but without the limits on memory and time.
//! 3. Repair the parser.
//!
//! The limits:
//!
//! - Only stele's code is instrumented, and there is no sanitizer.
//! - An input has at most 8 KiB. `tests/h2` and `make scale` test the size limits.
//! - `h2` uses a test service without a request budget, and no sockets.
//! - `bolt` and `wal` do not decode the content of rows and entries. The old raft-engine format is
//!   not fuzzed.

mod bolt;
#[path = "../../h2/client.rs"]
#[allow(dead_code, reason = "tests/h2 shares the file")]
mod client;
#[path = "../../support/frames.rs"]
#[allow(dead_code, reason = "tests/h2 shares the file")]
pub(crate) mod frames;
mod h2;
mod json;
pub(crate) mod service;
mod wal;

pub(crate) struct Target {
    /// Generates valid inputs.
    pub(crate) seeds: fn() -> Vec<Vec<u8>>,
    /// Returns whether the parser accepted the input. Panics on a finding.
    pub(crate) check: fn(&[u8]) -> bool,
}

impl Target {
    pub(crate) fn named(name: &str) -> Target {
        match name {
            "bolt" => bolt::TARGET,
            "h2" => h2::TARGET,
            "json" => json::TARGET,
            "wal" => wal::TARGET,
            _ => panic!("there is no fuzz target {name:?}"),
        }
    }
}

/// Separates the parts of an input. Unlike a length prefix, it stays valid if a part grows.
const SEPARATOR: &[u8] = b"~|";

fn parts(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    let ends = memchr::memmem::find_iter(input, SEPARATOR).chain([input.len()]);
    ends.map(move |end| {
        let part = &input[start..end];
        start = end + SEPARATOR.len();
        part
    })
}

/// A part whose first byte says what the others mean.
fn part(kind: u8, content: &[u8]) -> Vec<u8> {
    [&[kind], content].concat()
}
