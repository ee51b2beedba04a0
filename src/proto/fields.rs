//! Walks the fields of an encoded message without decoding them.

use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};

/// The number and content of each length-delimited field. Fields of other wire types are skipped,
/// just as Go's decoder skips a field with an unexpected wire type.
pub(crate) fn delimited(
    mut rest: &[u8],
) -> impl Iterator<Item = Result<(u32, &[u8]), DecodeError>> {
    std::iter::from_fn(move || next(&mut rest).inspect_err(|_| rest = &[]).transpose())
}

fn next<'a>(rest: &mut &'a [u8]) -> Result<Option<(u32, &'a [u8])>, DecodeError> {
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(rest)?;
        let mut content = *rest;
        skip_field(wire_type, number, rest, DecodeContext::default())?;
        if wire_type == WireType::LengthDelimited {
            let len = prost::decode_length_delimiter(&mut content)?;
            return Ok(Some((number, &content[..len])));
        }
    }
    Ok(None)
}
