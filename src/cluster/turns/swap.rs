//! Recognises a swap: a transaction that requires a key's `mod_revision` or `version` to equal the
//! one that the client has read, and then puts or deletes that key.
//!
//! A creation compares with 0, and a lock compares `create_revision`, so neither is a swap. Ranges
//! and nested transactions do not count.

use std::collections::BTreeSet;

use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{Compare, TxnRequest};

/// The smallest key with one of the prefixes that `txn` swaps. A retry may have its compares in
/// another order, as in the STM of etcd's Go client, and must still use the turn of its loss.
///
/// Two clients that each have a turn on one key, and go on to the other's key, wait until a turn expires.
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

    txn.compare
        .iter()
        .filter(|compare| expects_unchanged(compare) && written.contains(&compare.key))
        .map(|compare| &*compare.key)
        .min()
}

fn expects_unchanged(compare: &Compare) -> bool {
    let target = match compare.target_union {
        Some(TargetUnion::ModRevision(1..)) => CompareTarget::Mod,
        Some(TargetUnion::Version(1..)) => CompareTarget::Version,
        _ => return false,
    };
    compare.target == target as i32
        && compare.result == CompareResult::Equal as i32
        && compare.range_end.is_empty()
}
