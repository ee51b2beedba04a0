//! Finds the values that a write will need, so that other threads can read them from disk first.
//!
//! A write reads a key's old value only for a compare or for `ignore_value`. This is only an
//! optimisation: it ignores ranges of keys, and the branch that runs if a compare fails.

use bytes::Bytes;

use crate::proto::etcdserverpb::TxnRequest;
use crate::proto::etcdserverpb::compare::CompareTarget;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::state::mvcc::Store;
use crate::state::storage::if_cached;

/// The keys for which applying `write` now would wait for the disk.
pub(crate) fn uncached_keys(store: &Store, write: &TxnRequest) -> Vec<Bytes> {
    let mut keys = Vec::new();
    visit_needed(write, &mut |key| {
        if !key.is_empty() && if_cached(|| store.prefetch(key)).is_none() {
            keys.push(key.clone());
        }
    });
    keys
}

/// Reads the keys' values into the cache, on the caller's thread.
pub(crate) fn fetch<'a>(store: &Store, keys: impl IntoIterator<Item = &'a Bytes>) {
    for key in keys {
        // The machine repeats the read, and stops the member if the error is real.
        let _ = store.prefetch(key);
    }
}

/// Visits the keys whose values `write` reads.
fn visit_needed(write: &TxnRequest, visit: &mut dyn FnMut(&Bytes)) {
    for compare in &write.compare {
        if compare.target == CompareTarget::Value as i32 && compare.range_end.is_empty() {
            visit(&compare.key);
        }
    }
    for op in write.success.iter().filter_map(|op| op.request.as_ref()) {
        match op {
            Op::RequestPut(put) if put.ignore_value => visit(&put.key),
            Op::RequestTxn(nested) => visit_needed(nested, visit),
            _ => {}
        }
    }
}
