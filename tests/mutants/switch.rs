//! The switches of planted mutants. `planting.py` adds this file to its copy of the library.
//!
//! STELE_MUTANTS lists the numbers of the mutants that are on. If STELE_MUTANTS_REACHED names a
//! file, each process appends the numbers of the switches that it passes.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::sync::OnceLock;

/// `state` belongs to this switch alone. It keeps the answer, because a switch may be in a hot loop.
pub fn is_on(number: u32, state: &OnceLock<bool>) -> bool {
    *state.get_or_init(|| {
        record(number);
        let numbers = std::env::var("STELE_MUTANTS").unwrap_or_default();
        numbers.split(',').any(|each| each.parse() == Ok(number))
    })
}

fn record(number: u32) {
    let Some(path) = std::env::var_os("STELE_MUTANTS_REACHED") else {
        return;
    };
    let mut file = OpenOptions::new().append(true).open(path).unwrap();
    file.write_all(format!("{number}\n").as_bytes()).unwrap();
}
