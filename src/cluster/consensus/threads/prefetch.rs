//! Reads the old values that a backlog of entries will need, many at a time.
//!
//! The member that serves a write has read them before it proposed the write. Other members would
//! read them one by one while they apply, and would fall behind on a disk with a high latency.

use bytes::Bytes;

use crate::cluster::consensus::replica::ApplyWork;
use crate::formats::entries::EntryDecoder;
use crate::state::machine::{Machine, prefetch, txn};
use crate::state::storage::read_on_threads;

/// Starting a thread costs about as much as this many reads from the page cache.
const READS_PER_THREAD: usize = 4;

/// With this many reads in flight, a disk that takes 2 ms for each serves 8,000 writes a second.
const MAX_THREADS: usize = 16;

/// Returns when the values are in the cache.
pub(super) fn prefetch<W, R>(
    machine: &Machine,
    decoder: &EntryDecoder,
    batches: &[ApplyWork<W, R>],
) {
    let keys = uncached_keys(machine, decoder, batches);
    if keys.len() > READS_PER_THREAD {
        let store = machine.store();
        read_on_threads(&keys, MAX_THREADS, |keys| prefetch::fetch(store, keys));
    }
}

fn uncached_keys<W, R>(
    machine: &Machine,
    decoder: &EntryDecoder,
    batches: &[ApplyWork<W, R>],
) -> Vec<Bytes> {
    let entries = batches.iter().flat_map(|batch| &batch.entries);
    let of_others = entries.filter(|(_, waiter)| waiter.is_none());
    // Without watchers few entries need a value, so decoding all of them twice would not pay.
    if !machine.store().is_previous_wanted() || of_others.clone().count() <= READS_PER_THREAD {
        return Vec::new();
    }
    // An entry that cannot be decoded is reported when it is applied.
    let bodies = of_others.filter_map(|(entry, _)| decoder.command(entry).ok()??.body);
    let keys = bodies.flat_map(|body| prefetch::uncached_keys(machine.store(), &txn::of(body)));
    keys.collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;
    use crate::cluster::consensus::tests::fixture::open_engine;
    use crate::formats::entries::in_first_format;
    use crate::proto::etcdserverpb::PutRequest;
    use crate::state::machine::Body;
    use crate::state::machine::command::Origin;

    #[test]
    fn the_values_that_other_members_replace_are_read_for_watchers() {
        let (dir, decoder) = (tempfile::tempdir().unwrap(), EntryDecoder::default());
        let engine = open_engine(dir.path());
        let (mut machine, store) = Machine::open(engine.clone()).unwrap();
        let put = |key: u8| {
            let put = PutRequest {
                key: vec![key].into(),
                value: vec![key; 2000].into(),
                ..PutRequest::default()
            };
            // The first ten come from this member.
            let entry = in_first_format(Origin::Member.header(0), Body::Put(put));
            (entry, (key < 10).then_some(()))
        };
        let batches = [ApplyWork::<(), ()> {
            snapshot: None,
            entries: (0..100).map(put).collect(),
            reads: Vec::new(),
        }];
        for (index, (entry, _)) in (1..).zip(&batches[0].entries) {
            let command = decoder.command(entry).unwrap().unwrap();
            machine.apply(index, 1, &command).unwrap().unwrap();
        }
        machine.commit().unwrap();
        engine.flush().unwrap();
        let uncached = || uncached_keys(&machine, &decoder, &batches).len();
        assert_eq!(uncached(), 0);
        store.previous_wanted().fetch_add(1, Relaxed);
        assert_eq!(uncached(), 90);
        prefetch(&machine, &decoder, &batches);
        assert_eq!(uncached(), 0);
    }
}
