//! Encodes protobuf fields by hand, for lists whose records are already encoded.

use prost::encoding::{WireType, encode_key, encode_varint};

/// The size of a record in a list. The tag takes one byte, since field numbers are below 16.
pub(crate) fn field_bytes(len: usize) -> usize {
    1 + prost::length_delimiter_len(len) + len
}

/// Appends the tag and the length that precede a record.
pub(crate) fn put_field_head(buffer: &mut Vec<u8>, field: u32, len: usize) {
    encode_key(field, WireType::LengthDelimited, buffer);
    encode_varint(len as u64, buffer);
}
