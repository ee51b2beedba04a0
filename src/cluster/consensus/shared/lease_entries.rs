//! The entries of the log that grant or revoke a lease, and are not applied yet.
//!
//! A client may already know the outcome of such an entry, from a member that applies faster, or
//! from a read of the lease's keys. The lessor alone may then give a wrong answer for that lease,
//! but not for any other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use parking_lot::Mutex;
use raft::eraftpb::Entry;
use tokio::sync::Notify;

use crate::formats::entries::{LeaseEntry, lease_entry};

#[derive(Default)]
pub(in crate::cluster::consensus) struct LeaseEntries {
    unapplied: Mutex<Unapplied>,
    /// Notified when an entry is applied.
    removed: Notify,
}

/// Invariant: both collections contain the same entries.
#[derive(Default)]
struct Unapplied {
    /// Pairs of index and lease id, in the order of the log.
    in_order: VecDeque<(u64, i64)>,
    /// The entries by lease id and index.
    by_lease: BTreeMap<(i64, u64), LeaseEntry>,
}

impl LeaseEntries {
    /// Notes new entries of the log. They replace any entries with the same or a higher index.
    pub(in crate::cluster::consensus) fn appended(&self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let unapplied = &mut *self.unapplied.lock();
        while let Some(&(index, id)) = unapplied.in_order.back()
            && index >= first.index
        {
            unapplied.in_order.pop_back();
            unapplied.by_lease.remove(&(id, index));
        }
        for entry in entries {
            if let Some(lease) = lease_entry(entry) {
                unapplied.in_order.push_back((entry.index, lease.id));
                unapplied.by_lease.insert((lease.id, entry.index), lease);
            }
        }
    }

    /// Call this once the lessor knows the effects of all entries up to `applied_index`.
    pub(in crate::cluster::consensus) fn applied(&self, applied_index: u64) {
        let mut unapplied = self.unapplied.lock();
        let mut has_removed = false;
        while let Some(&(index, id)) = unapplied.in_order.front()
            && index <= applied_index
        {
            unapplied.in_order.pop_front();
            unapplied.by_lease.remove(&(id, index));
            has_removed = true;
        }
        drop(unapplied);
        if has_removed {
            self.removed.notify_waiters();
        }
    }

    /// The lease's last entry up to `committed_index`.
    pub(in crate::cluster::consensus) fn last(
        &self,
        id: i64,
        committed_index: u64,
    ) -> Option<LeaseEntry> {
        let unapplied = self.unapplied.lock();
        let mut entries = unapplied.by_lease.range((id, 0)..=(id, committed_index));
        entries.next_back().map(|(_, entry)| *entry)
    }

    /// Waits until the lease's entries up to `committed_index` are applied.
    pub(in crate::cluster::consensus) async fn wait(&self, id: i64, committed_index: u64) {
        let is_pending = || self.last(id, committed_index).is_some();
        while is_pending() {
            // Check again after subscribing, so that no notification is missed.
            let removed = self.removed.notified();
            if is_pending() {
                removed.await;
            }
        }
    }

    /// The leases that have an entry here.
    pub(in crate::cluster::consensus) fn leases(&self) -> BTreeSet<i64> {
        let unapplied = self.unapplied.lock();
        unapplied.by_lease.keys().map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::formats::entries::encode;
    use crate::proto::etcdserverpb::LeaseRevokeRequest;
    use crate::state::machine::command::Header;

    fn revocation(index: u64, id: i64) -> Entry {
        let entry = encode(Header::default(), LeaseRevokeRequest { id }.into(), || None);
        Entry { index, ..entry }
    }

    fn must_wait(entries: &LeaseEntries, id: i64, committed_index: u64) -> bool {
        entries.wait(id, committed_index).now_or_never().is_none()
    }

    #[test]
    fn a_lease_waits_only_for_its_own_committed_entries() {
        let entries = LeaseEntries::default();
        entries.appended(&[revocation(5, 1), revocation(6, 2)]);
        assert!(!must_wait(&entries, 3, 6));
        assert!(!must_wait(&entries, 2, 5));
        let mut waiting = pin!(entries.wait(2, 6));
        assert!(waiting.as_mut().now_or_never().is_none());
        entries.applied(5);
        assert!(waiting.as_mut().now_or_never().is_none());
        assert_eq!(entries.leases(), [2].into());
        entries.applied(6);
        assert!(waiting.now_or_never().is_some());
    }

    #[test]
    fn replaced_entries_are_forgotten() {
        let entries = LeaseEntries::default();
        entries.appended(&[revocation(5, 1), revocation(6, 2), revocation(7, 3)]);
        entries.appended(&[revocation(6, 4)]);
        assert_eq!(entries.leases(), [1, 4].into());
    }
}
