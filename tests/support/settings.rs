//! Test settings from environment variables, and seeded random numbers.

use std::fmt::Display;
use std::str::FromStr;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// The environment variable `name`, or `default` if it is unset. Panics on an invalid value, so
/// that a typo does not silently select the default.
pub fn setting<T: FromStr + Display>(name: &str, default: T) -> T {
    let Ok(text) = std::env::var(name) else {
        return default;
    };
    text.replace('_', "")
        .parse()
        .unwrap_or_else(|_| panic!("{name}={text} does not parse"))
}

/// Whether the environment variable `name` is set to a non-empty value other than 0.
pub fn is_set(name: &str) -> bool {
    std::env::var(name).is_ok_and(|text| !text.is_empty() && text != "0")
}

/// The part of a test's usual number of seeds, rounds or random cases that is to be run, rounded up.
pub fn share_of(usual: u32) -> u32 {
    (usual * cases_percent()).div_ceil(100)
}

/// The step with which a test goes through a long list of similar cases. It is usually 1, and
/// always odd, so that a walk over bits reaches each position in a byte.
pub fn stride() -> usize {
    100_usize.div_ceil(cases_percent() as usize) | 1
}

/// A plain `make test` lowers this.
fn cases_percent() -> u32 {
    let percent = setting("STELE_CASES_PERCENT", 100);
    assert!(percent > 0, "STELE_CASES_PERCENT=0 would test nothing");
    percent
}

/// The seed in the suite's own variable `name`, or else in `STELE_SEED`, or else `default`.
pub fn seed_or(name: &str, default: u64) -> u64 {
    setting(name, setting("STELE_SEED", default))
}

/// Like [`seed_or`], with a default from the clock.
pub fn seed(name: &str) -> u64 {
    let nanoseconds = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| since.as_nanos());
    // A six-digit seed gives enough variety and is easy to type.
    let fresh = u64::try_from(nanoseconds / 1000 % 1_000_000).expect("below a million");
    seed_or(name, fresh)
}

pub fn random(seed: u64) -> StdRng {
    StdRng::seed_from_u64(seed)
}

pub fn pick<T: Clone>(random: &mut StdRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())].clone()
}
