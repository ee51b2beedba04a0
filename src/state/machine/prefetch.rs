//! Finds the values that a write will need, so that other threads can read them from disk first.
//!
//! A write reads a key's old value only for a watcher, for its response or for a compare. This is
//! only an optimisation: it ignores ranges of keys, and the branch that runs if a compare fails.

use bytes::Bytes;

use super::Body;
use crate::proto::etcdserverpb::compare::CompareTarget;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use crate::state::mvcc::Store;
use crate::state::storage::if_cached;

/// A request that may replace values.
pub(crate) trait Write {
    /// Visits the keys whose values it reads. `is_watched` is true if a watcher wants old values.
    fn visit_needed(&self, is_watched: bool, visit: &mut dyn FnMut(&Bytes));
}

/// The keys for which applying `write` now would wait for the disk.
pub(crate) fn uncached_keys(store: &Store, write: &impl Write) -> Vec<Bytes> {
    let mut keys = Vec::new();
    write.visit_needed(store.is_previous_wanted(), &mut |key| {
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

impl Write for PutRequest {
    fn visit_needed(&self, is_watched: bool, visit: &mut dyn FnMut(&Bytes)) {
        if is_watched || self.prev_kv || self.ignore_value {
            visit(&self.key);
        }
    }
}

impl Write for DeleteRangeRequest {
    fn visit_needed(&self, is_watched: bool, visit: &mut dyn FnMut(&Bytes)) {
        if (is_watched || self.prev_kv) && self.range_end.is_empty() {
            visit(&self.key);
        }
    }
}

impl Write for TxnRequest {
    fn visit_needed(&self, is_watched: bool, visit: &mut dyn FnMut(&Bytes)) {
        for compare in &self.compare {
            if compare.target == CompareTarget::Value as i32 && compare.range_end.is_empty() {
                visit(&compare.key);
            }
        }
        for op in &self.success {
            match &op.request {
                Some(Op::RequestPut(put)) => put.visit_needed(is_watched, visit),
                Some(Op::RequestDeleteRange(delete)) => delete.visit_needed(is_watched, visit),
                Some(Op::RequestTxn(txn)) => txn.visit_needed(is_watched, visit),
                Some(Op::RequestRange(range)) if range.keys_only || range.count_only => {}
                Some(Op::RequestRange(range)) if range.range_end.is_empty() => visit(&range.key),
                Some(Op::RequestRange(_)) | None => {}
            }
        }
    }
}

impl Write for Body {
    fn visit_needed(&self, is_watched: bool, visit: &mut dyn FnMut(&Bytes)) {
        match self {
            Body::Put(put) => put.visit_needed(is_watched, visit),
            Body::DeleteRange(delete) => delete.visit_needed(is_watched, visit),
            Body::Txn(txn) => txn.visit_needed(is_watched, visit),
            _ => {}
        }
    }
}
