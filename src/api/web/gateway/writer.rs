//! Converts encoded protobuf directly to JSON, without building a tree of a large response.
//!
//! Fields have their `.proto` names, and bytes are base64. The rest depends on the [`Style`]. The
//! writer relies on two properties of our encoder: it omits default values, and it writes the
//! elements of a repeated field consecutively. A test compares the output with prost-reflect.

use std::io::Write as _;

use axum::BoxError;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Buf as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::Serialize;

use crate::logging::escape_controls;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// Protobuf's own mapping: 64-bit integers are strings, and enums are names.
    Gateway,
    /// That of `etcdctl -w json`, which prints Go's structs: both are numbers. Strings are safe to
    /// show on a terminal.
    Etcdctl,
}

/// Appends a message to `text`.
///
/// # Errors
/// If `message` is not a valid encoding of its type.
pub(crate) fn write(
    descriptor: &MessageDescriptor,
    mut message: &[u8],
    style: Style,
    text: &mut Vec<u8>,
) -> Result<(), BoxError> {
    // Go has a field for the `oneof` itself.
    let is_wrapped = style == Style::Etcdctl && descriptor.name() == "ResponseOp";
    if is_wrapped {
        text.extend_from_slice(b"{\"Response\":");
    }
    text.push(b'{');
    // The repeated field whose JSON array has not been closed yet.
    let mut list = None;
    while message.has_remaining() {
        let (number, wire_type) = decode_key(&mut message)?;
        let Some(field) = descriptor.get_field(number) else {
            skip_field(wire_type, number, &mut message, DecodeContext::default())?;
            continue;
        };
        if list == Some(number) {
            text.push(b',');
        } else {
            if list.take().is_some() {
                text.push(b']');
            }
            if !text.ends_with(b"{") {
                text.push(b',');
            }
            // Field names need no escaping.
            text.push(b'"');
            text.extend_from_slice(field.name().as_bytes());
            text.extend_from_slice(b"\":");
            if field.is_list() {
                text.push(b'[');
                list = Some(number);
            }
        }
        write_value(&field, wire_type, &mut message, style, text)?;
    }
    if list.is_some() {
        text.push(b']');
    }
    text.push(b'}');
    if is_wrapped {
        text.push(b'}');
    }
    Ok(())
}

fn write_value(
    field: &FieldDescriptor,
    wire_type: WireType,
    message: &mut &[u8],
    style: Style,
    text: &mut Vec<u8>,
) -> Result<(), BoxError> {
    // Depending on the field's type, the varint is the value itself or the value's length.
    let number = decode_varint(message)?;
    let invalid = || BoxError::from(format!("the value of {} is invalid", field.full_name()));
    let mut content = || message.split_off(..number as usize).ok_or_else(invalid);
    let is_gateway = style == Style::Gateway;
    match field.kind() {
        kind if kind.wire_type() != wire_type => return Err(invalid()),
        Kind::Int64 => append_long(text, number.cast_signed(), style)?,
        Kind::Uint64 => append_long(text, number, style)?,
        // Truncated to 32 bits, as in every decoder.
        Kind::Int32 => write!(text, "{}", number as i32)?,
        Kind::Uint32 => write!(text, "{}", number as u32)?,
        Kind::Bool => write!(text, "{}", number != 0)?,
        Kind::Enum(names) => match names.get_value(number as i32) {
            Some(value) if is_gateway => write!(text, "\"{}\"", value.name())?,
            _ => write!(text, "{}", number as i32)?,
        },
        Kind::Message(descriptor) => write(&descriptor, content()?, style, text)?,
        Kind::Bytes => append_base64(text, content()?),
        Kind::String if is_gateway => {
            serde_json::to_writer(text, &String::from_utf8_lossy(content()?))?;
        }
        Kind::String => {
            let string = serde_json::to_string(&String::from_utf8_lossy(content()?))?;
            text.extend_from_slice(escape_controls(&string).as_bytes());
        }
        _ => return Err(invalid()),
    }
    Ok(())
}

/// Appends a number of 64 bits, without the formatting machinery of `write!`.
fn append_long(text: &mut Vec<u8>, number: impl Serialize, style: Style) -> serde_json::Result<()> {
    if style == Style::Etcdctl {
        return serde_json::to_writer(text, &number);
    }
    text.push(b'"');
    serde_json::to_writer(&mut *text, &number)?;
    text.push(b'"');
    Ok(())
}

fn append_base64(text: &mut Vec<u8>, value: &[u8]) {
    text.push(b'"');
    let start = text.len();
    let len = base64::encoded_len(value.len(), true).expect("the length fits usize");
    text.resize(start + len, 0);
    let encoded = BASE64_STANDARD.encode_slice(value, &mut text[start..]);
    encoded.expect("the buffer has the encoded length");
    text.push(b'"');
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, SerializeOptions, Value};
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::super::{json, methods};
    use super::*;

    fn random_value(kind: Kind, rng: &mut StdRng, depth: usize) -> Value {
        match kind {
            Kind::Int64 => Value::I64(rng.random()),
            Kind::Uint64 => Value::U64(rng.random()),
            Kind::Int32 => Value::I32(rng.random()),
            Kind::Uint32 => Value::U32(rng.random()),
            Kind::Bool => Value::Bool(rng.random()),
            Kind::Enum(_) => Value::EnumNumber(rng.random_range(0..5)),
            Kind::Bytes => Value::Bytes(vec![rng.random(); rng.random_range(0..9)].into()),
            Kind::String => Value::String("a\"\\\n\u{1}é".into()),
            Kind::Message(inner) => Value::Message(random_message(&inner, rng, depth + 1)),
            other => panic!("the gateway does not support {other:?}"),
        }
    }

    fn random_message(of: &MessageDescriptor, rng: &mut StdRng, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(of.clone());
        for field in of.fields().filter(|_| depth < 5) {
            let count = rng.random_range(0..3);
            let mut values = (0..count).map(|_| random_value(field.kind(), rng, depth));
            if field.is_list() {
                message.set_field(&field, Value::List(values.collect()));
            } else if let Some(value) = values.next() {
                message.set_field(&field, value);
            }
        }
        message
    }

    /// This test also fails if a field of an unsupported kind, such as a map, is added to the API.
    #[test]
    fn all_requests_and_responses_are_converted_as_by_prost_reflect() {
        let rng = &mut StdRng::seed_from_u64(0);
        let options = SerializeOptions::new().use_proto_field_name(true);
        for (path, _) in methods::PATHS.repeat(100) {
            let methods::GatewayMethod { input, output, .. } = methods::find(path).unwrap();
            let (request, mut encoded) = (random_message(input, rng, 0), Vec::new());
            json::read(input, &serde_json::to_vec(&request).unwrap(), &mut encoded).unwrap();
            let read = DynamicMessage::decode(input.clone(), &*encoded).unwrap();
            assert_eq!(read.encode_to_vec(), request.encode_to_vec(), "{path}");

            let (response, mut text) = (random_message(output, rng, 0), Vec::new());
            write(output, &response.encode_to_vec(), Style::Gateway, &mut text).unwrap();
            let written: serde_json::Value = serde_json::from_slice(&text).unwrap();
            let expected = response.serialize_with_options(serde_json::value::Serializer, &options);
            assert_eq!(written, expected.unwrap(), "{path}");
        }
    }

    #[test]
    fn invalid_encodings_are_errors() {
        let descriptor = &methods::find("kv/range").unwrap().output;
        let truncated: [&[u8]; 3] = [&[0x0a], &[0x0a, 5, 1], &[0x12, 1]];
        let wrong_wire_type: [&[u8]; 3] = [&[0x08, 1], &[0x1a, 0], &[0x07]];
        for bytes in [truncated, wrong_wire_type].concat() {
            let outcome = write(descriptor, bytes, Style::Gateway, &mut Vec::new());
            assert!(outcome.is_err(), "{bytes:?}");
        }
        let mut text = Vec::new();
        // An unknown field.
        write(descriptor, &[0xa8, 0x06, 1], Style::Gateway, &mut text).unwrap();
        assert_eq!(text, b"{}");
    }
}
