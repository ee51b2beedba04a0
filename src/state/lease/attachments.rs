//! The keys of each lease, in memory. The apply thread changes them, and any thread may read them.
//!
//! Other threads must see only committed changes. So they get no keys of a lease that has staged
//! changes, and read its rows instead. That is slower, because RocksDB steps over a tombstone for
//! each key that the lease has lost.
//!
//! The apply thread holds the write lock for one key at a time, and a list holds the read lock for
//! one chunk. So a renewal waits neither for a command nor for a long list.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};

/// A list copies this much at a time, which usually takes some microseconds.
const CHUNK_BYTES: usize = if cfg!(test) { 2 } else { 16 << 10 };

#[derive(Debug, Default)]
pub(crate) struct Attachments(RwLock<KeySets>);

#[derive(Debug, Default)]
pub(crate) struct KeySets {
    /// Has every lease, even one without keys. A hash table would hold the lock while it grows.
    by_lease: BTreeMap<i64, KeySet>,
    /// The number of commits so far. It is atomic so that a commit waits for no reader.
    commits: AtomicU64,
}

#[derive(Debug)]
struct KeySet {
    keys: BTreeSet<Bytes>,
    /// The number of the commit that has the last change, or will have it.
    commit: u64,
}

impl Attachments {
    /// The sets with their staged changes. Only the apply thread may hold this for long.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, KeySets> {
        self.0.read()
    }

    /// A lease's committed keys, sorted. `None` if the lease is unknown, has staged changes, or
    /// changes during the call.
    pub(super) fn list(&self, id: i64) -> Option<Vec<Bytes>> {
        let commits = self.read().commits();
        let mut listed: Vec<Bytes> = Vec::new();
        loop {
            let sets = self.read();
            let keys = sets.unchanged_since(commits, id)?;
            let start = listed.last().map_or(Unbounded, Excluded);

            // Copy the keys. Cloning one would add a reference count to it for the rest of its life.
            let mut chunk = Vec::new();
            let mut places = Vec::new();
            for key in keys.range::<Bytes, _>((start, Unbounded)) {
                places.push(chunk.len()..chunk.len() + key.len());
                chunk.extend_from_slice(key);
                if chunk.len() >= CHUNK_BYTES {
                    break;
                }
            }
            drop(sets);

            let is_last = chunk.len() < CHUNK_BYTES;
            let chunk = Bytes::from(chunk);
            listed.extend(places.into_iter().map(|place| chunk.slice(place)));
            if is_last {
                return Some(listed);
            }
        }
    }

    pub(super) fn add_lease(&self, id: i64) {
        let mut sets = self.0.write();
        let set = KeySet {
            keys: BTreeSet::new(),
            commit: sets.commits() + 1,
        };
        sets.by_lease.insert(id, set);
    }

    /// Returns the lease's keys.
    pub(super) fn remove_lease(&self, id: i64) -> Option<BTreeSet<Bytes>> {
        self.0.write().by_lease.remove(&id).map(|set| set.keys)
    }

    /// Runs `change` on a lease's keys. Returns `None` if the lease does not exist.
    pub(super) fn change<T>(
        &self,
        id: i64,
        change: impl FnOnce(&mut BTreeSet<Bytes>) -> T,
    ) -> Option<T> {
        let mut sets = self.0.write();
        let next_commit = sets.commits() + 1;
        let set = sets.by_lease.get_mut(&id)?;
        set.commit = next_commit;
        Some(change(&mut set.keys))
    }

    /// Must be called only when RocksDB has the rows of all changes so far.
    pub(crate) fn mark_committed(&self) {
        self.read().commits.fetch_add(1, Ordering::Release);
    }
}

impl KeySets {
    /// A lease's keys, including staged changes. `None` if it does not exist.
    pub(crate) fn keys(&self, id: i64) -> Option<&BTreeSet<Bytes>> {
        self.by_lease.get(&id).map(|set| &set.keys)
    }

    /// A lease's committed keys. `None` if the lease is unknown or has staged changes.
    pub(super) fn committed(&self, id: i64) -> Option<&BTreeSet<Bytes>> {
        self.unchanged_since(self.commits(), id)
    }

    fn commits(&self) -> u64 {
        self.commits.load(Ordering::Acquire)
    }

    fn unchanged_since(&self, commit: u64, id: i64) -> Option<&BTreeSet<Bytes>> {
        let set = self.by_lease.get(&id)?;
        (set.commit <= commit).then_some(&set.keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A list of several chunks must not mix two commits.
    #[test]
    fn a_lease_that_has_changed_since_a_list_began_is_withheld() {
        let attach = |attachments: &Attachments| {
            attachments.change(7, |keys| keys.insert("a".into()));
        };
        let grant_again = |attachments: &Attachments| {
            attachments.remove_lease(7);
            attachments.add_lease(7);
        };
        for change in [attach, grant_again] {
            let attachments = Attachments::default();
            attachments.add_lease(7);
            attachments.mark_committed();
            let began = attachments.read().commits();
            assert!(attachments.read().unchanged_since(began, 7).is_some());

            change(&attachments);
            attachments.mark_committed();
            assert!(attachments.read().unchanged_since(began, 7).is_none());
            assert!(attachments.read().committed(7).is_some());
        }
    }
}
