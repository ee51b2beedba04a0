//! The entries of the log that grant or revoke a lease, and are not applied yet.
//!
//! A client may already know the outcome of such an entry, from a member that applies faster, or
//! from a read of the lease's keys. A call for that lease must then wait for the entry. Calls for
//! all other leases need not wait for the apply thread.

use std::collections::{BTreeSet, VecDeque};

use parking_lot::Mutex;
use raft::eraftpb::Entry;
use tokio::sync::Notify;

use crate::entries::lease_id;

pub(in crate::consensus) struct LeaseEntries {
    unapplied: Mutex<Unapplied>,
    /// Notified when an entry is removed.
    removed: Notify,
}

/// Invariant: both collections contain the same entries.
#[derive(Default)]
struct Unapplied {
    /// Pairs of index and lease id, in the order of the log.
    in_order: VecDeque<(u64, i64)>,
    /// Pairs of lease id and index.
    by_lease: BTreeSet<(i64, u64)>,
    /// The last of the entries that were in the log at startup, until it is applied. These entries
    /// were not inspected, so they count for every lease.
    recovered_index: Option<u64>,
}

impl LeaseEntries {
    pub(super) fn new(applied_index: u64, last_index: u64) -> LeaseEntries {
        let unapplied = Unapplied {
            recovered_index: (last_index > applied_index).then_some(last_index),
            ..Unapplied::default()
        };
        LeaseEntries {
            unapplied: Mutex::new(unapplied),
            removed: Notify::new(),
        }
    }

    /// Notes new entries of the log. They replace any entries with the same or a higher index.
    pub(in crate::consensus) fn appended(&self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let unapplied = &mut *self.unapplied.lock();
        while let Some(&(index, id)) = unapplied.in_order.back()
            && index >= first.index
        {
            unapplied.in_order.pop_back();
            unapplied.by_lease.remove(&(id, index));
        }
        if let Some(index) = &mut unapplied.recovered_index {
            *index = first.index.min(*index);
        }
        for entry in entries {
            if let Some(id) = lease_id(entry) {
                unapplied.in_order.push_back((entry.index, id));
                unapplied.by_lease.insert((id, entry.index));
            }
        }
    }

    /// Call this once the lessor knows the effects of all entries up to `applied_index`.
    pub(in crate::consensus) fn applied(&self, applied_index: u64) {
        let mut unapplied = self.unapplied.lock();
        let recovered = &mut unapplied.recovered_index;
        let mut has_removed = recovered.take_if(|index| *index <= applied_index).is_some();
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

    /// Waits until the lease's entries up to `committed_index` are applied.
    pub(in crate::consensus) async fn wait(&self, id: i64, committed_index: u64) {
        let is_pending = || {
            let unapplied = self.unapplied.lock();
            let mut entries = unapplied.by_lease.range((id, 0)..=(id, committed_index));
            unapplied.recovered_index.is_some() || entries.next().is_some()
        };
        while is_pending() {
            // Check again after subscribing, so that no notification is missed.
            let removed = self.removed.notified();
            if is_pending() {
                removed.await;
            }
        }
    }

    /// The leases that have an entry here.
    pub(in crate::consensus) fn leases(&self) -> BTreeSet<i64> {
        let unapplied = self.unapplied.lock();
        unapplied.by_lease.iter().map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::entries::encode;
    use crate::machine::command::Header;
    use crate::proto::etcdserverpb::LeaseRevokeRequest;

    fn revocation(index: u64, id: i64) -> Entry {
        let entry = encode(Header::default(), LeaseRevokeRequest { id }.into(), || None);
        Entry { index, ..entry }
    }

    fn must_wait(entries: &LeaseEntries, id: i64, committed_index: u64) -> bool {
        entries.wait(id, committed_index).now_or_never().is_none()
    }

    #[test]
    fn a_lease_waits_only_for_its_own_committed_entries() {
        let entries = LeaseEntries::new(4, 4);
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
        let entries = LeaseEntries::new(4, 4);
        entries.appended(&[revocation(5, 1), revocation(6, 2), revocation(7, 3)]);
        entries.appended(&[revocation(6, 4)]);
        assert_eq!(entries.leases(), [1, 4].into());
    }

    #[test]
    fn entries_from_before_a_restart_count_for_every_lease() {
        let entries = LeaseEntries::new(4, 9);
        assert!(must_wait(&entries, 1, 9));
        // A new leader replaces the end of the log.
        entries.appended(&[revocation(7, 2)]);
        entries.applied(6);
        assert!(must_wait(&entries, 1, 7));
        entries.applied(7);
        assert!(!must_wait(&entries, 1, 7));
    }
}
