//! The fuzz targets, which `make test` and `make fuzz` share. `docs/internals/fuzzing.md` is the guide.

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
