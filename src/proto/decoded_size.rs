//! Estimates the memory that a request will take once it is decoded, without decoding it.
//!
//! Keys and values are not copied, so only the elements of repeated fields count. An empty
//! operation of a transaction has two bytes on the wire, and over a hundred in memory.

use prost::Name;

use super::codec::DecodeFailure;
use super::etcdserverpb::{Compare, RequestOp};
use super::fields;

/// Bounds the recursion. The decoder gives up earlier.
const MAX_DEPTH: usize = 64;

/// A `Vec` allocates at least this many elements, and then doubles.
const MIN_CAPACITY: usize = 4;

/// The field of `RequestOp` that holds a nested transaction.
const NESTED_TXN: u32 = 4;

/// The memory that the lists of `encoded` take as an `M`.
///
/// # Errors
/// If the message cannot be decoded. The decoder may allocate much before it notices that.
pub(crate) fn decoded_bytes<M: Name>(encoded: &[u8]) -> Result<usize, DecodeFailure> {
    match M::NAME {
        "TxnRequest" => txn_bytes(encoded, 1),
        // An empty URL has two bytes.
        "MemberAddRequest" | "MemberUpdateRequest" => Ok(encoded.len() / 2 * size_of::<String>()),
        // A packed filter has one byte.
        "WatchRequest" => Ok(encoded.len() * size_of::<i32>()),
        _ => Ok(0),
    }
}

fn txn_bytes(encoded: &[u8], depth: usize) -> Result<usize, DecodeFailure> {
    if depth > MAX_DEPTH {
        return Err(DecodeFailure::TooDeep);
    }
    let mut compares = 0;
    let mut branches = [0; 2];
    let mut bytes = 0;
    for found in fields::delimited(encoded) {
        let (field, content) = found?;
        match field {
            1 => compares += 1,
            2 | 3 => {
                branches[field as usize - 2] += 1;
                bytes += op_bytes(content, depth)?;
            }
            _ => {}
        }
    }
    bytes += list_bytes::<Compare>(compares);
    for ops in branches {
        bytes += list_bytes::<RequestOp>(ops);
    }
    Ok(bytes)
}

fn op_bytes(encoded: &[u8], depth: usize) -> Result<usize, DecodeFailure> {
    let mut bytes = 0;
    // The decoder merges all occurrences of the field.
    for found in fields::delimited(encoded) {
        let (field, content) = found?;
        if field == NESTED_TXN {
            bytes += txn_bytes(content, depth + 1)?;
        }
    }
    Ok(bytes)
}

fn list_bytes<T>(len: usize) -> usize {
    match len {
        0 => 0,
        _ => len.max(MIN_CAPACITY).next_power_of_two() * size_of::<T>(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;
    use prost_reflect::Kind;

    use super::*;
    use crate::proto::POOL;
    use crate::proto::etcdserverpb::TxnRequest;
    use crate::proto::etcdserverpb::request_op::Request as Op;

    fn allocated_bytes(txn: &TxnRequest) -> usize {
        let mut bytes = txn.compare.capacity() * size_of::<Compare>();
        for branch in [&txn.success, &txn.failure] {
            bytes += branch.capacity() * size_of::<RequestOp>();
            for op in branch {
                if let Some(Op::RequestTxn(nested)) = &op.request {
                    bytes += allocated_bytes(nested);
                }
            }
        }
        bytes
    }

    #[test]
    fn the_estimate_for_a_transaction_is_what_the_decoder_allocates() {
        let mut txn = TxnRequest::default();
        for (compares, ops) in [(0, 1), (1, 5), (33, 2)] {
            let request = Some(Op::RequestTxn(txn));
            txn = TxnRequest {
                compare: vec![Compare::default(); compares],
                success: vec![RequestOp { request }; ops],
                failure: vec![RequestOp::default(); compares],
            };
            let encoded = txn.encode_to_vec();
            let decoded = TxnRequest::decode(&*encoded).unwrap();
            let estimate = decoded_bytes::<TxnRequest>(&encoded).ok();
            assert_eq!(estimate, Some(allocated_bytes(&decoded)));
        }
    }

    /// The decoder would read the whole nested transaction first.
    #[test]
    fn a_transaction_that_is_longer_than_its_operation_is_malformed() {
        let encoded = [0x12, 2, 0x22, 4, 0x12, 0, 0x12, 0];
        let outcome = decoded_bytes::<TxnRequest>(&encoded);
        assert!(matches!(outcome, Err(DecodeFailure::Malformed)));
    }

    #[test]
    fn every_repeated_field_of_a_request_is_counted() {
        let mut unvisited = Vec::new();
        for service in POOL.services() {
            unvisited.extend(service.methods().map(|method| method.input()));
        }
        let mut visited = BTreeSet::new();
        let mut lists = BTreeSet::new();
        while let Some(message) = unvisited.pop() {
            if !visited.insert(message.full_name().to_owned()) {
                continue;
            }
            for field in message.fields() {
                if field.is_list() || field.is_map() {
                    lists.insert(format!("{}.{}", message.name(), field.name()));
                }
                if let Kind::Message(inner) = field.kind() {
                    unvisited.push(inner);
                }
            }
        }
        let counted = [
            "MemberAddRequest.peerURLs",
            "MemberUpdateRequest.peerURLs",
            "TxnRequest.compare",
            "TxnRequest.failure",
            "TxnRequest.success",
            "WatchCreateRequest.filters",
        ];
        assert_eq!(Vec::from_iter(lists), counted);
    }
}
