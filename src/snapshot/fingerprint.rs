//! Fixed-size fingerprints of keys, so that a table of all keys does not grow with their length.

use super::file::is_raised_revision;
use crate::mvcc::FoundChange;
use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};

/// Two independent hashes of a key. A collision of both is practically impossible.
pub(super) type Fingerprint = (u64, u64);

/// Hashes with random seeds, so that a crafted file cannot cause collisions.
#[derive(Default)]
pub(super) struct Fingerprints(RandomState, RandomState);

impl Fingerprints {
    /// The fingerprint of the user key in an entry of etcd's `key` bucket.
    pub(super) fn of_change(&self, key: &[u8], record: &[u8]) -> Result<Fingerprint, &'static str> {
        let user_key = if is_raised_revision(record) {
            b""
        } else {
            FoundChange::parse(key, record)?.user_key
        };
        Ok((self.0.hash_one(user_key), self.1.hash_one(user_key)))
    }
}

/// A map whose keys are already hashes.
pub(super) type ByHash<K, V> = HashMap<K, V, BuildHasherDefault<Hashed>>;

/// A hasher that passes hashes through.
#[derive(Default)]
pub(super) struct Hashed(u64);

impl Hasher for Hashed {
    fn write(&mut self, _: &[u8]) {
        unreachable!("only hashes are hashed");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 ^= hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
