//! Removes fields with the wrong wire type from an encoded message.
//!
//! Go's protobuf library skips such a field as unknown, but prost rejects the whole message. So
//! when prost fails, we use the descriptors to drop those fields and decode again. Valid messages
//! never get here.

use prost::encoding::{self, DecodeContext, WireType};
use prost_reflect::{Kind, MessageDescriptor};

use super::POOL;

/// prost's limit on the nesting of messages.
const MAX_DEPTH: u32 = 100;

/// Copies a message without the fields that have the wrong wire type. Returns `None` if `name` is
/// unknown or the encoding is malformed.
pub(super) fn repair(name: &str, encoded: &[u8]) -> Option<Vec<u8>> {
    copy(&POOL.get_message_by_name(name)?, encoded, MAX_DEPTH)
}

fn copy(message: &MessageDescriptor, mut rest: &[u8], depth: u32) -> Option<Vec<u8>> {
    let depth = depth.checked_sub(1)?;
    let mut kept = Vec::with_capacity(rest.len());
    while !rest.is_empty() {
        let whole = rest;
        let (number, wire_type) = encoding::decode_key(&mut rest).ok()?;
        let mut content = rest;
        encoding::skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
        let field = message.get_field(number);
        let is_delimited = wire_type == WireType::LengthDelimited;
        match field.map(|field| (field.kind(), field.is_list())) {
            // Repeated numbers may be packed.
            Some((kind, is_list))
                if kind.wire_type() != wire_type && !(is_list && is_delimited) => {}
            Some((Kind::Message(inner), _)) => {
                let len = prost::decode_length_delimiter(&mut content).ok()?;
                encoding::bytes::encode(number, &copy(&inner, &content[..len], depth)?, &mut kept);
            }
            _ => kept.extend_from_slice(&whole[..whole.len() - rest.len()]),
        }
    }
    Some(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Joins the pieces into a message and asserts that only those marked `true` are kept.
    fn check(name: &str, pieces: &[(&[u8], bool)]) {
        let encoded: Vec<u8> = pieces.iter().flat_map(|piece| piece.0).copied().collect();
        let staying = pieces.iter().filter(|piece| piece.1);
        let staying: Vec<u8> = staying.flat_map(|piece| piece.0).copied().collect();
        assert_eq!(repair(name, &encoded), Some(staying), "{encoded:?}");
    }

    #[test]
    fn fields_of_a_wrong_wire_type_are_removed() {
        let put = "etcdserverpb.PutRequest";
        let key: (&[u8], bool) = (&[0x0a, 1, b'k'], true);
        check(put, &[(&[0x08, 5], false), key]);
        check(put, &[(&[0x0d, 1, 2, 3, 4], false), key]);
        check(put, &[key, (&[0x1a, 1, b'x'], false)]);
        check(put, &[key, (&[0x19, 1, 2, 3, 4, 5, 6, 7, 8], false)]);
        check(put, &[(&[0x0b, 0x08, 1, 0x0c], false), key]);
        // Unknown fields are kept.
        check(put, &[key, (&[0xa2, 6, 1, b'x'], true)]);
        check(put, &[key, (&[0xa3, 6, 0x08, 1, 0xa4, 6], true)]);
        // Repeated numbers may be packed or not.
        let create = "etcdserverpb.WatchCreateRequest";
        check(create, &[(&[0x28, 1], true), (&[0x2a, 2, 0, 1], true)]);
        check(create, &[(&[0x2d, 0, 0, 0, 0], false)]);
    }

    #[test]
    fn nested_messages_are_repaired_too() {
        let txn = "etcdserverpb.TxnRequest";
        let encoded = [0x12, 7, 0x12, 5, 0x08, 5, 0x0a, 1, b'w'];
        let fitting = [0x12, 5, 0x12, 3, 0x0a, 1, b'w'];
        assert_eq!(repair(txn, &encoded), Some(fitting.to_vec()));
    }

    #[test]
    fn malformed_messages_are_not_repaired() {
        let put = "etcdserverpb.PutRequest";
        for encoded in [&[0x0a, 9][..], &[0x0e, 1], &[0xa4, 6], &[0x0a]] {
            assert_eq!(repair(put, encoded), None, "{encoded:?}");
        }
        assert_eq!(repair("etcdserverpb.Nothing", &[]), None);
        let mut deep = Vec::new();
        for field in [4, 2].repeat(200) {
            encoding::bytes::encode(field, &std::mem::take(&mut deep), &mut deep);
        }
        assert_eq!(repair("etcdserverpb.TxnRequest", &deep), None);
    }
}
