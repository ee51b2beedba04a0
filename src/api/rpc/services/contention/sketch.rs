//! Finds the keys with the largest amounts in the last minute, in fixed memory.
//!
//! A key's hash selects one of [`BUCKETS`] buckets, each with its own lock and [`SLOTS`] slots.
//! A bucket follows the Space-Saving algorithm: a new key takes the lightest slot and inherits its
//! weight. Rare keys therefore replace each other, while a busy key soon outweighs them and stays.
//! The reported amount counts only since the key took its slot, so it is never too high.
//!
//! Adding never allocates. A sketch takes 200 kB.

use std::hash::BuildHasher as _;
use std::time::Duration;

use foldhash::quality::FixedState;
use parking_lot::Mutex;

/// Only this much of a key is kept. Longer keys are still counted apart, by their hashes.
pub(super) const KEPT_KEY_BYTES: usize = 256;

/// With 512 slots in all, a key stays if it has more than about 0.2 % of the total.
const BUCKETS: usize = 64;
const SLOTS: usize = 8;

/// Amounts expire one period at a time, so a sketch covers between 50 and 60 seconds.
const PERIODS: usize = 6;
const PERIOD_SECONDS: u64 = 10;

pub(super) struct Sketch {
    hasher: FixedState,
    buckets: Vec<Mutex<Bucket>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct CountedKey {
    pub(super) key: Vec<u8>,
    pub(super) is_truncated: bool,
    pub(super) amount: u64,
}

/// The hashes and weights are outside the slots, so that a search reads few cache lines.
struct Bucket {
    period: u64,
    hashes: [u64; SLOTS],
    /// The sum of each slot's `weights`.
    weights: [u64; SLOTS],
    slots: [Slot; SLOTS],
}

/// The arrays are indexed by the period, modulo [`PERIODS`].
#[derive(Clone, Copy)]
struct Slot {
    /// The amounts of all keys that have had this slot.
    weights: [u64; PERIODS],
    /// The amounts of the present key.
    amounts: [u64; PERIODS],
    /// The length of the whole key.
    key_bytes: usize,
    key: [u8; KEPT_KEY_BYTES],
}

impl Sketch {
    pub(super) fn new(seed: u64) -> Sketch {
        let slot = Slot {
            weights: [0; PERIODS],
            amounts: [0; PERIODS],
            key_bytes: 0,
            key: [0; KEPT_KEY_BYTES],
        };
        let bucket = |_| {
            Mutex::new(Bucket {
                period: 0,
                hashes: [0; SLOTS],
                weights: [0; SLOTS],
                slots: [slot; SLOTS],
            })
        };
        Sketch {
            hasher: FixedState::with_seed(seed),
            buckets: (0..BUCKETS).map(bucket).collect(),
        }
    }

    /// `now` is the time since any fixed moment.
    pub(super) fn add(&self, key: &[u8], amount: u64, now: Duration) {
        let hash = self.hasher.hash_one(key);
        let mut bucket = self.buckets[hash as usize % BUCKETS].lock();
        bucket.expire(now);
        let known = bucket.hashes.iter().position(|it| *it == hash);
        let index = known.unwrap_or_else(|| bucket.replace_lightest(key, hash));
        let period = bucket.period as usize % PERIODS;
        bucket.weights[index] += amount;
        bucket.slots[index].weights[period] += amount;
        bucket.slots[index].amounts[period] += amount;
    }

    /// All keys that have a slot, with the largest amount first.
    pub(super) fn ranking(&self, now: Duration) -> Vec<CountedKey> {
        let mut keys = Vec::with_capacity(BUCKETS * SLOTS);
        for bucket in &self.buckets {
            let mut bucket = bucket.lock();
            bucket.expire(now);
            keys.extend(bucket.slots.iter().filter_map(Slot::counted));
        }
        keys.sort_by(|a, b| b.amount.cmp(&a.amount).then_with(|| a.key.cmp(&b.key)));
        keys
    }
}

impl Bucket {
    /// Another thread may have passed a later time already. The bucket never goes back.
    fn expire(&mut self, now: Duration) {
        let period = now.as_secs() / PERIOD_SECONDS;
        if period <= self.period {
            return;
        }
        for reused in (self.period + 1..=period).take(PERIODS) {
            let reused = reused as usize % PERIODS;
            for (slot, weight) in self.slots.iter_mut().zip(&mut self.weights) {
                *weight -= std::mem::take(&mut slot.weights[reused]);
                slot.amounts[reused] = 0;
            }
        }
        self.period = period;
    }

    fn replace_lightest(&mut self, key: &[u8], hash: u64) -> usize {
        let lightest = (0..SLOTS).min_by_key(|index| self.weights[*index]);
        let index = lightest.expect("a bucket has slots");
        let (slot, kept) = (&mut self.slots[index], key.len().min(KEPT_KEY_BYTES));
        slot.amounts = [0; PERIODS];
        slot.key_bytes = key.len();
        slot.key[..kept].copy_from_slice(&key[..kept]);
        self.hashes[index] = hash;
        index
    }
}

impl Slot {
    fn counted(&self) -> Option<CountedKey> {
        let amount = self.amounts.iter().sum();
        (amount > 0).then(|| CountedKey {
            key: self.key[..self.key_bytes.min(KEPT_KEY_BYTES)].to_vec(),
            is_truncated: self.key_bytes > KEPT_KEY_BYTES,
            amount,
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    fn amounts(sketch: &Sketch, seconds: u64) -> Vec<u64> {
        let ranking = sketch.ranking(Duration::from_secs(seconds));
        ranking.iter().map(|it| it.amount).collect()
    }

    #[test]
    fn the_ten_hottest_of_a_million_keys_are_found() {
        const KEYS: usize = 1_000_000;
        const WRITES: u64 = 500_000;
        let mut total = 0.0;
        let add = |rank| {
            total += 1.0 / rank as f64;
            total
        };
        let zipf: Vec<f64> = (1..=KEYS).map(add).collect();
        for seed in 0..3 {
            let (sketch, mut random) = (Sketch::new(seed), StdRng::seed_from_u64(seed));
            let mut exact = vec![0; KEYS];
            for write in 0..WRITES {
                let drawn = random.random_range(0.0..total);
                let rank = zipf.partition_point(|sum| *sum < drawn);
                exact[rank] += 1;
                let now = Duration::from_secs(write * 60 / WRITES);
                sketch.add(format!("/key/{rank}").as_bytes(), 1, now);
            }
            let ranking = sketch.ranking(Duration::from_secs(59));
            for (rank, found) in ranking[..10].iter().enumerate() {
                assert_eq!(found.key, format!("/key/{rank}").as_bytes(), "seed {seed}");
                let close = exact[rank] * 99 / 100..=exact[rank];
                assert!(close.contains(&found.amount), "seed {seed}: {found:?}");
            }
        }
    }

    #[test]
    fn a_key_that_becomes_hot_enters_a_full_sketch() {
        let sketch = Sketch::new(1);
        for write in 0..200_000_u32 {
            sketch.add(&(write % 2000).to_be_bytes(), 1, Duration::ZERO);
            if write >= 100_000 && write % 50 == 0 {
                sketch.add(b"late", 1, Duration::ZERO);
            }
        }
        assert_eq!(sketch.ranking(Duration::ZERO)[0].key, b"late");
    }

    #[test]
    fn amounts_expire_after_a_minute() {
        let sketch = Sketch::new(1);
        sketch.add(b"a", 5, Duration::from_secs(0));
        sketch.add(b"a", 2, Duration::from_secs(30));
        assert_eq!(amounts(&sketch, 59), [7]);
        assert_eq!(amounts(&sketch, 60), [2]);
        assert_eq!(amounts(&sketch, 90), [0; 0]);
        sketch.add(b"a", 1, Duration::from_secs(95));
        sketch.add(b"a", 3, Duration::from_secs(100_000));
        assert_eq!(amounts(&sketch, 100_000), [3]);
    }

    #[test]
    fn long_keys_are_truncated_but_counted_apart() {
        let sketch = Sketch::new(1);
        for (key_bytes, amount) in [(100_000, 3), (KEPT_KEY_BYTES + 1, 2), (KEPT_KEY_BYTES, 1)] {
            sketch.add(&vec![b'k'; key_bytes], amount, Duration::ZERO);
        }
        let counted = |(is_truncated, amount)| CountedKey {
            key: vec![b'k'; KEPT_KEY_BYTES],
            is_truncated,
            amount,
        };
        let expected = [(true, 3), (true, 2), (false, 1)].map(counted);
        assert_eq!(sketch.ranking(Duration::ZERO), expected);
    }
}
