//! The data sizes of each benchmark mode. Scenario names include these sizes, so the result of a
//! small run cannot be mistaken for that of a large one.

use crate::options::Mode;

#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The number of keys in the scenarios that put or get single keys.
    pub points: usize,
    /// The number of keys for small lists. These lists run first with one version per key, and then
    /// with `versions` of them.
    pub small: usize,
    pub versions: usize,
    /// The length of a long history, in changes. Scenarios watch it, read it and compact it.
    pub history: usize,
    /// The number of keys in the scenarios with large lists.
    pub large: usize,
    pub watchers: &'static [usize],
    pub watched_keys: usize,
    pub leases: usize,
    /// The number of keys that are repeatedly put with large values.
    pub large_values: usize,
}

impl Sizes {
    pub fn of(mode: Mode) -> Sizes {
        match mode {
            Mode::Full => Sizes {
                points: 100_000,
                small: 10_000,
                versions: 300,
                history: 1_000_000,
                large: 1_000_000,
                watchers: &[1, 100, 1000],
                watched_keys: 10_000,
                leases: 100_000,
                large_values: 2_000,
            },
            Mode::Quick => Sizes {
                points: 10_000,
                small: 10_000,
                versions: 30,
                history: 100_000,
                large: 100_000,
                watchers: &[1, 100, 1000],
                watched_keys: 1_000,
                leases: 5_000,
                large_values: 500,
            },
            Mode::Scale => Sizes {
                large: 10_000_000,
                ..Sizes::of(Mode::Full)
            },
        }
    }
}
