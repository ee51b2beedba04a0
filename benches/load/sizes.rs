//! The data sizes of each benchmark mode. Scenario names include these sizes, so the result of a
//! small run cannot be mistaken for that of a large one.

use crate::options::Mode;

#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Keys for single puts and gets.
    pub points: usize,
    /// The number of keys for small lists. These lists run first with one version per key, and then
    /// with each version count in `versions`.
    pub small: usize,
    pub versions: &'static [usize],
    /// Events to catch up on, and versions to compact.
    pub history: usize,
    /// Keys of large lists.
    pub large: usize,
    pub watchers: &'static [usize],
    pub watched_keys: usize,
    pub leases: usize,
    /// Leases that expire at once.
    pub expiring: usize,
    /// Keys that are put with large values, over and over.
    pub large_values: usize,
    /// Keys that one request deletes.
    pub deleted: usize,
    /// Clients in the overload scenario. Each lists all `crowded_keys`.
    pub crowd: usize,
    pub crowded_keys: usize,
    /// How many times the leader of a cluster is killed.
    pub kills: usize,
}

impl Sizes {
    pub fn of(mode: Mode) -> Sizes {
        match mode {
            Mode::Full => Sizes {
                points: 100_000,
                small: 10_000,
                versions: &[30, 300],
                history: 1_000_000,
                large: 1_000_000,
                watchers: &[1, 100, 1000],
                watched_keys: 10_000,
                leases: 100_000,
                expiring: 50_000,
                large_values: 2_000,
                deleted: 200_000,
                crowd: 2_000,
                crowded_keys: 250_000,
                kills: 15,
            },
            Mode::Quick => Sizes {
                points: 10_000,
                small: 10_000,
                versions: &[30],
                history: 100_000,
                large: 100_000,
                watchers: &[1, 100, 1000],
                watched_keys: 1_000,
                leases: 5_000,
                expiring: 2_000,
                large_values: 500,
                deleted: 20_000,
                crowd: 200,
                crowded_keys: 25_000,
                kills: 5,
            },
            Mode::Scale => Sizes {
                large: 10_000_000,
                ..Sizes::of(Mode::Full)
            },
        }
    }
}
