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
const PREFIX: &str = "/registry/pods/default/";

/// The size of the pool of random bytes. It exceeds every server's compression block and window.
const POOL_BYTES: usize = 16 << 20;

/// The digits of a key's number. With its prefix, a key has a few dozen bytes, as in Kubernetes.
const DIGITS: usize = 10;

#[derive(Clone, Debug)]
pub struct KeySpace {
    all: Bytes,
    length: usize,
    count: usize,
}

impl KeySpace {
    pub fn new(count: usize) -> KeySpace {
        let length = PREFIX.len() + DIGITS;
        let mut all = BytesMut::with_capacity(length * count);
        for number in 0..count {
            all.put_slice(PREFIX.as_bytes());
            all.put_slice(format!("{number:0DIGITS$}").as_bytes());
        }
        KeySpace {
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
