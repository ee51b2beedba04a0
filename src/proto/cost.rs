//! Estimates whether a request decodes quickly enough not to delay other calls on the same thread.
//!
//! Keys and values are not copied, so the time depends on the number of fields and not on
//! the size. A put of 1 MB is quick; a transaction of a million empty operations is not.

use prost::Name;
use prost::encoding::{WireType, decode_key, decode_varint};

/// Decoding this many fields takes less than a millisecond.
const QUICK_FIELDS: usize = 8 << 10;

/// The kind of message being scanned, which determines the fields that hold nested messages.
#[derive(Clone, Copy)]
enum Shape {
    Flat,
    Txn,
    Op,
}

/// Whether decoding `encoded` as an `M` takes less than a millisecond.
pub(crate) fn is_quick_to_decode<M: Name>(encoded: &[u8]) -> bool {
    let mut fields_left = QUICK_FIELDS;
    match M::NAME {
        // A field takes at least two bytes, so this message has at most `QUICK_FIELDS` fields.
        _ if encoded.len() <= 2 * QUICK_FIELDS => true,
        "PutRequest" => count(encoded, Shape::Flat, &mut fields_left).is_some(),
        "TxnRequest" => count(encoded, Shape::Txn, &mut fields_left).is_some(),
        _ => false,
    }
}

/// Subtracts the message's field count from `fields_left`. Returns `None` if there are too many
/// fields, a nested transaction, or an unusual encoding.
fn count(mut encoded: &[u8], shape: Shape, fields_left: &mut usize) -> Option<()> {
    while !encoded.is_empty() {
        *fields_left = fields_left.checked_sub(1)?;
        let (field, wire_type) = decode_key(&mut encoded).ok()?;
        let number = decode_varint(&mut encoded).ok()?;
        let content = match wire_type {
            WireType::Varint => continue,
            WireType::LengthDelimited => encoded.split_off(..usize::try_from(number).ok()?)?,
            _ => return None,
        };
        match (shape, field) {
            (Shape::Flat, _) => {}
            (Shape::Txn, 2 | 3) => count(content, Shape::Op, fields_left)?,
            (Shape::Op, 4) => return None,
            (Shape::Txn | Shape::Op, _) => count(content, Shape::Flat, fields_left)?,
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::proto::etcdserverpb::request_op::Request as Op;
    use crate::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

    #[test]
    fn large_values_are_quick_and_many_fields_are_not() {
        let put = PutRequest {
            value: vec![b'x'; 100_000].into(),
            lease: 7,
            ..PutRequest::default()
        };
        assert!(is_quick_to_decode::<PutRequest>(&put.encode_to_vec()));
        assert!(!is_quick_to_decode::<PutRequest>(&put.value));
        let txn = |request, times| TxnRequest {
            failure: vec![RequestOp { request }; times],
            ..TxnRequest::default()
        };
        let is_quick = |txn: TxnRequest| is_quick_to_decode::<TxnRequest>(&txn.encode_to_vec());
        assert!(is_quick(txn(Some(Op::RequestPut(put)), 10)));
        assert!(!is_quick(txn(None, 10_000)));
        assert!(!is_quick(txn(Some(Op::RequestTxn(txn(None, 10_000))), 1)));
    }
}
