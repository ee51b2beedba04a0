//! The records of recently used live keys, shared by the writer and all readers.
//!
//! Every get and every put needs the latest record of its key, and a look-up in RocksDB
//! costs more than the rest of the operation.
//!
//! The cache is never older than RocksDB, because a commit updates the cache *before* it writes to
//! RocksDB. Otherwise a get could return an old value after a list had shown the new one. The cache
//! can therefore hold uncommitted puts, and a reader ignores entries that are newer than the
//! reader's revision. Deletions are not cached, because a compaction removes their rows without
//! updating the cache.

use std::hash::BuildHasher as _;

use bytes::Bytes;
use hashbrown::HashTable;
use parking_lot::{Mutex, MutexGuard};

use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::record;

/// With this many shards, threads rarely contend for a lock, and resizing one table is quick.
const SHARDS: usize = if cfg!(test) { 2 } else { 64 };

/// Memory per entry besides its record: its table slot, spare slots, and allocator rounding.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Eviction moves through the table in steps of this many slots. The number is odd so that every
/// slot is visited, and large so that the table stays evenly filled.
const EVICTION_STRIDE: usize = 0x9e37_79b1;

pub(crate) struct KeyCache {
    shards: [Mutex<Shard>; SHARDS],
    max_shard_bytes: usize,
}

#[derive(Default)]
struct Shard {
    entries: HashTable<Entry>,
    bytes: usize,
    /// The slot that was last considered for eviction.
    hand: usize,
    /// The revision of the last commit that changed a key of this shard.
    changed_revision: i64,
    /// Entries from earlier epochs are ignored. They stay until normal eviction removes them.
    epoch: u64,
}

/// A cached put. It has no field for the key, because `stored` contains the key.
struct Entry {
    hash: u64,
    at: Revision,
    stored: Box<[u8]>,
    epoch: u64,
}

impl KeyCache {
    pub(crate) fn new(max_bytes: usize) -> KeyCache {
        KeyCache {
            shards: std::array::from_fn(|_| Mutex::default()),
            max_shard_bytes: max_bytes / SHARDS,
        }
    }

    /// Returns the revision and the record or stub of the key's last put, as seen by a reader at
    /// `revision`. That revision must be committed.
    pub(crate) fn get(&self, key: &[u8], revision: i64) -> Option<(Revision, Bytes)> {
        let (shard, hash) = self.shard(key);
        let entry = shard.entries.find(hash, |entry| entry.has_key(hash, key))?;
        let is_valid = entry.epoch == shard.epoch && entry.at.main <= revision;
        is_valid.then(|| (entry.at, Bytes::copy_from_slice(&entry.stored)))
    }

    /// Caches a put that a reader at `revision` found in RocksDB, unless a later commit may have
    /// replaced it.
    pub(crate) fn offer(&self, key: &[u8], revision: i64, at: Revision, stored: &[u8]) {
        let (mut shard, hash) = self.shard(key);
        if shard.changed_revision <= revision {
            shard.set(hash, key, Some((at, stored)), self.max_shard_bytes);
        }
    }

    /// Records that the commit of `revision` will overwrite `key`.
    pub(crate) fn update(&self, key: &[u8], revision: i64, put: (Revision, &[u8])) {
        let (mut shard, hash) = self.shard(key);
        shard.changed_revision = revision;
        shard.set(hash, key, Some(put), self.max_shard_bytes);
    }

    /// Records that the commit of `revision` will delete `key`. This evicts all entries with the key's
    /// hash, because comparing their keys would read memory that is rarely in the processor's cache.
    pub(crate) fn delete(&self, key: &[u8], revision: i64) {
        let (mut shard, hash) = self.shard(key);
        shard.changed_revision = revision;
        while let Ok(slot) = shard.entries.find_entry(hash, |entry| entry.hash == hash) {
            let (entry, _) = slot.remove();
            shard.bytes -= entry_bytes(&entry.stored);
        }
    }

    /// Records that the commit of `revision` will create `key`. The key is cached only if there is
    /// free room, so that a bulk load does not evict keys that are in use.
    pub(crate) fn create(&self, key: &[u8], revision: i64, put: (Revision, &[u8])) {
        let (mut shard, hash) = self.shard(key);
        shard.changed_revision = revision;
        let has_room = shard.bytes + entry_bytes(put.1) <= self.max_shard_bytes;
        shard.set(hash, key, has_room.then_some(put), self.max_shard_bytes);
    }

    /// Records that the commit of `revision` may change any key. This only starts a new epoch,
    /// because freeing all entries would take tens of milliseconds.
    pub(crate) fn invalidate(&self, revision: i64) {
        for mut shard in self.shards.iter().map(Mutex::lock) {
            shard.changed_revision = revision;
            shard.epoch += 1;
        }
    }

    /// Frees all entries. Later calls to `offer` have no effect.
    pub(crate) fn close(&self) {
        for shard in &self.shards {
            let empty = Shard {
                changed_revision: i64::MAX,
                ..Shard::default()
            };
            // The binding delays freeing the old entries until the lock is released.
            let _old = std::mem::replace(&mut *shard.lock(), empty);
        }
    }

    /// Locks the key's shard, and returns it with the key's hash.
    fn shard(&self, key: &[u8]) -> (MutexGuard<'_, Shard>, u64) {
        // A fixed seed keeps simulations repeatable. A client could craft colliding keys, but a
        // look-up would then scan at most one shard: a few thousand entries by default.
        let hash = foldhash::quality::FixedState::default().hash_one(key);
        // The middle bits select the shard, because `HashTable` uses the lowest and highest bits.
        (self.shards[(hash >> 32) as usize % SHARDS].lock(), hash)
    }
}

impl Shard {
    fn set(&mut self, hash: u64, key: &[u8], put: Option<(Revision, &[u8])>, max_bytes: usize) {
        let epoch = self.epoch;
        if let Ok(mut slot) = self
            .entries
            .find_entry(hash, |entry| entry.has_key(hash, key))
        {
            let entry = slot.get_mut();
            if let Some((at, stored)) = put
                && stored.len() == entry.stored.len()
            {
                entry.stored.copy_from_slice(stored);
                (entry.at, entry.epoch) = (at, epoch);
                return;
            }
            self.bytes -= entry_bytes(&slot.remove().0.stored);
        }
        if let Some((at, stored)) = put
            && entry_bytes(stored) <= max_bytes
        {
            self.evict_until(max_bytes - entry_bytes(stored));
            self.bytes += entry_bytes(stored);
            let entry = Entry {
                hash,
                at,
                stored: stored.into(),
                epoch,
            };
            self.entries.insert_unique(hash, entry, |entry| entry.hash);
        }
    }

    fn evict_until(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes {
            self.hand = (self.hand + EVICTION_STRIDE) % self.entries.num_buckets();
            if let Ok(slot) = self.entries.get_bucket_entry(self.hand) {
                self.bytes -= entry_bytes(&slot.remove().0.stored);
            }
        }
    }
}

fn entry_bytes(stored: &[u8]) -> usize {
    ENTRY_OVERHEAD_BYTES + stored.len()
}

impl Entry {
    fn has_key(&self, hash: u64, key: &[u8]) -> bool {
        self.hash == hash && record::key_of(&self.stored) == Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: Revision = Revision { main: 2, sub: 0 };

    /// Builds a fake record in which only the key is valid. The cache reads no other field.
    fn record(key: u8, len: usize) -> Vec<u8> {
        let mut record = vec![record::KEY_FIELD, 1, key];
        record.resize(len, 0);
        record
    }

    #[test]
    fn a_shard_stays_within_its_memory() {
        let mut shard = Shard::default();
        let mut set = |key: u8, len: Option<usize>| {
            let record = len.map(|len| record(key, len));
            let put = record.as_deref().map(|record| (AT, record));
            shard.set(
                u64::from(key - b'a'),
                &[key],
                put,
                2 * (ENTRY_OVERHEAD_BYTES + 20),
            );
            let stored = || shard.entries.iter().map(|entry| &entry.stored[..]);
            assert_eq!(shard.bytes, stored().map(entry_bytes).sum::<usize>());
            stored().map(<[u8]>::len).collect::<Vec<_>>()
        };
        assert_eq!(set(b'a', Some(11)), [11]);
        assert_eq!(set(b'b', Some(12)), [11, 12]);
        assert_eq!(set(b'a', Some(13)), [13, 12]);
        assert_eq!(set(b'c', Some(14)), [13, 14]);
        assert_eq!(set(b'd', Some(1000)), [13, 14]);
        assert_eq!(set(b'a', None), [14]);
        assert!(set(b'c', Some(1000)).is_empty());
    }

    #[test]
    fn new_keys_fill_free_room_and_evict_nothing() {
        let cache = KeyCache::new(SHARDS * 2 * entry_bytes(&record(0, 9)));
        let cached = || -> Vec<u8> {
            let is_cached = |key: &u8| cache.get(&[*key], AT.main).is_some();
            (0..100).filter(is_cached).collect()
        };
        let create = |key: u8| cache.create(&[key], AT.main, (AT, &record(key, 9)));
        (0..50).for_each(create);
        let first = cached();
        assert_eq!(first.len(), SHARDS * 2);
        (50..100).for_each(create);
        assert_eq!(cached(), first);
    }

    #[test]
    fn a_reader_sees_no_later_put_and_cannot_bring_back_an_old_one() {
        let commits: [fn(&KeyCache); 4] = [
            |cache| cache.create(b"a", 3, (Revision::new(3, 0), &record(b'a', 9))),
            |cache| cache.update(b"a", 3, (Revision::new(3, 0), &record(b'a', 9))),
            |cache| cache.delete(b"a", 3),
            |cache| cache.invalidate(3),
        ];
        for commit in commits {
            let (cache, old) = (KeyCache::new(1 << 20), record(b'a', 5));
            cache.offer(b"a", 2, AT, &old);
            assert_eq!(cache.get(b"a", 2), Some((AT, old.clone().into())));
            commit(&cache);
            cache.offer(b"a", 2, AT, &old);
            assert_eq!(cache.get(b"a", 2), None);
        }
    }
}
