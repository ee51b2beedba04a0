//! Generates keys and values.
//!
//! Keys are numbered and equally long, so they sort by number. Each key is a slice of one shared
//! buffer. Values are slices of a pool of random bytes, so they are incompressible and cost nothing
//! to generate.

use std::sync::OnceLock;

use bytes::{BufMut as _, Bytes, BytesMut};
use rand::rngs::StdRng;
use rand::{Rng as _, RngCore as _, SeedableRng as _};

/// The prefix of all keys in the data set.
pub const PREFIX: &str = "/registry/pods/default/";

/// The size of the pool of random bytes. It exceeds every server's compression block and window.
const POOL_BYTES: usize = 16 << 20;

/// The digits of a key's number. With its prefix, a key has a few dozen bytes, as in Kubernetes.
const DIGITS: usize = 10;

#[derive(Clone, Debug)]
pub struct KeySpace {
    prefix: &'static str,
    all: Bytes,
    length: usize,
    count: usize,
}

impl KeySpace {
    /// Creates `count` keys under `prefix`.
    pub fn new(prefix: &'static str, count: usize) -> KeySpace {
        let length = prefix.len() + DIGITS;
        let mut all = BytesMut::with_capacity(length * count);
        for number in 0..count {
            all.put_slice(prefix.as_bytes());
            all.put_slice(format!("{number:0DIGITS$}").as_bytes());
        }
        KeySpace {
            prefix,
            all: all.freeze(),
            length,
            count,
        }
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn key(&self, number: usize) -> Bytes {
        let start = number * self.length;
        self.all.slice(start..start + self.length)
    }

    pub fn random_key(&self, random: &mut StdRng) -> Bytes {
        self.key(random.random_range(0..self.count))
    }

    pub fn prefix(&self) -> Bytes {
        Bytes::from_static(self.prefix.as_bytes())
    }

    /// The `range_end` that selects all keys with this space's prefix.
    pub fn end(&self) -> Bytes {
        let mut end = self.prefix.as_bytes().to_vec();
        let last = end.last_mut().expect("a prefix is not empty");
        // This cannot overflow, because every prefix ends with a slash.
        *last += 1;
        end.into()
    }
}

pub fn random_value(random: &mut StdRng, value_bytes: usize) -> Bytes {
    static POOL: OnceLock<Bytes> = OnceLock::new();
    let pool = POOL.get_or_init(|| {
        let mut pool = vec![0; POOL_BYTES];
        StdRng::seed_from_u64(0).fill_bytes(&mut pool);
        pool.into()
    });
    let start = random.random_range(0..=POOL_BYTES - value_bytes);
    pool.slice(start..start + value_bytes)
}

/// Formats a count as 500, 10k or 1M.
pub fn short(count: usize) -> String {
    match count {
        count if count >= 1_000_000 && count.is_multiple_of(1_000_000) => {
            format!("{}M", count / 1_000_000)
        }
        count if count >= 1_000 && count.is_multiple_of(1_000) => format!("{}k", count / 1_000),
        count => count.to_string(),
    }
}
