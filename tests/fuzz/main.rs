//! Runs each fuzz target on its seeds, on past findings, and on blind mutations that follow from
//! `STELE_SEED`. This keeps the harnesses working between runs of `make fuzz`.

mod targets;

use std::fs;
use std::panic::catch_unwind;
use std::path::Path;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

// The client of `tests/h2` imports `frames` and `service` from the crate's root.
use targets::{Target, frames, service};

/// Less than a second for each target, without optimisation.
const MUTATIONS: usize = 2000;

#[test]
fn bolt() {
    run("bolt");
}

#[test]
fn h2() {
    run("h2");
}

#[test]
fn json() {
    run("json");
}

#[test]
fn wal() {
    run("wal");
}

fn run(name: &str) {
    let Target { seeds, check } = Target::named(name);
    let inputs = seeds();
    for input in &inputs {
        assert!(check(input), "a seed was refused: {}", input.escape_ascii());
    }

    let findings = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fuzz/findings")
        .join(name);
    if findings.exists() {
        for file in fs::read_dir(findings).unwrap() {
            let path = file.unwrap().path();
            let input = fs::read(&path).unwrap();
            assert!(catch_unwind(|| check(&input)).is_ok(), "{}", path.display());
        }
    }

    let seed =
        std::env::var("STELE_SEED").map_or(0, |text| text.parse().expect("STELE_SEED is a number"));
    let mut random = StdRng::seed_from_u64(seed);
    for _ in 0..MUTATIONS {
        let input = mutation(&inputs, &mut random);
        let outcome = catch_unwind(|| check(&input));
        assert!(
            outcome.is_ok(),
            "STELE_SEED={seed}: {}",
            input.escape_ascii()
        );
    }
}

/// Changes an input in a few places, by flipping a bit or by splicing in bytes of another input.
fn mutation(inputs: &[Vec<u8>], random: &mut StdRng) -> Vec<u8> {
    let mut input = inputs.choose(random).unwrap().clone();
    for _ in 0..random.random_range(1..4) {
        let at = random.random_range(0..input.len());
        if random.random() {
            input[at] ^= 1 << random.random_range(0..8);
        } else {
            let other = inputs.choose(random).unwrap();
            let piece = &other[random.random_range(0..other.len())..];
            let end = input.len().min(at + random.random_range(0..20));
            input.splice(
                at..end,
                piece.iter().copied().take(random.random_range(1..20)),
            );
        }
    }
    input
}
