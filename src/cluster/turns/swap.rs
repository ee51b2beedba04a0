//! Recognises a swap: a transaction that requires a key's `mod_revision` to equal a revision that
//! the client has read, and then puts or deletes that key.
//!
//! A creation compares with 0, and a lock compares `create_revision`, so neither is a swap. Ranges
//! and nested transactions do not count.

use std::collections::BTreeSet;

use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{Compare, TxnRequest};

/// The first key with one of the prefixes that `txn` swaps. A swap waits for one key only, so two
/// swaps never wait for each other.
pub(super) fn swapped_key<'a>(txn: &'a TxnRequest, prefixes: &[String]) -> Option<&'a [u8]> {
    let mut written = BTreeSet::new();
    for op in &txn.success {
        let key = match &op.request {
            Some(Op::RequestPut(put)) => &put.key,
            Some(Op::RequestDeleteRange(delete)) if delete.range_end.is_empty() => &delete.key,
            _ => continue,
        };
        if prefixes
            .iter()
            .any(|prefix| key.starts_with(prefix.as_bytes()))
        {
            written.insert(key);
        }
    }

    for compare in &txn.compare {
        if expects_revision(compare) && written.contains(&compare.key) {
            return Some(&compare.key);
        }
    }
    None
}

fn expects_revision(compare: &Compare) -> bool {
    compare.target == CompareTarget::Mod as i32
        && compare.result == CompareResult::Equal as i32
        && compare.range_end.is_empty()
        && matches!(compare.target_union, Some(TargetUnion::ModRevision(1..)))
}
