//! The data sizes of each benchmark mode. Scenario names include these sizes, so the result of a
//! small run cannot be mistaken for that of a large one.

use crate::options::Mode;

#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The number of keys in the scenarios that put or get single keys.
    pub points: usize,
    /// The number of keys for small lists. These lists run first with one version per key, and then
    /// with each version count in `versions`.
    pub small: usize,
    pub versions: &'static [usize],
    /// The length of a long history, in changes. Scenarios watch it, read it and compact it.
    pub history: usize,
    /// The number of keys in the scenarios with large lists.
    pub large: usize,
    pub watchers: &'static [usize],
    pub watched_keys: usize,
    pub leases: usize,
    /// The number of leases in the expiry scenario.
    pub expiring: usize,
    /// The number of keys that are repeatedly put with large values.
    pub large_values: usize,
    /// The number of keys that one request deletes.
    pub deleted: usize,
    /// The number of items that pass through the larger of two queues.
    pub queue: usize,
    /// The number of clients in the overload scenario. Each of them lists the whole data set, which
    /// has `crowded_keys` keys.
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
                queue: 200_000,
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
                queue: 20_000,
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
