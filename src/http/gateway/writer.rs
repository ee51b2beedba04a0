//! Writes JSON directly from protobuf's encoding. A list of a million keys is never built as a
//! tree.
//!
//! The mapping is protobuf's, with etcd's options: fields have their `.proto` names, 64-bit
//! integers are strings, bytes are base64, and enums are names. The writer relies on two
//! properties of our encoder: it omits default values, and it writes the elements of a repeated
//! field consecutively. A test compares the output with prost-reflect.

use std::fmt;
use std::io::Write as _;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Buf as _;
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use thiserror::Error;

/// Appends a message to `text`.
///
/// # Errors
/// If `message` is not a valid encoding of its type.
pub(super) fn write(
    descriptor: &MessageDescriptor,
    mut message: &[u8],
    text: &mut Vec<u8>,
) -> Result<(), WriteError> {
    text.push(b'{');
    let mut is_first = true;
    // The repeated field whose list is open.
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
            if !is_first {
                text.push(b',');
            }
            is_first = false;
            // Field names need no escaping.
            text.push(b'"');
            text.extend_from_slice(field.name().as_bytes());
            text.extend_from_slice(b"\":");
            if field.is_list() {
                text.push(b'[');
                list = Some(number);
            }
        }
        write_value(&field, wire_type, &mut message, text)?;
    }
    if list.is_some() {
        text.push(b']');
    }
    text.push(b'}');
    Ok(())
}

/// Appends the next value of `message`.
fn write_value(
    field: &FieldDescriptor,
    wire_type: WireType,
    message: &mut &[u8],
    text: &mut Vec<u8>,
) -> Result<(), WriteError> {
    // The varint is either the value or its length.
    let number = decode_varint(message)?;
    let kind = field.kind();
    match wire_type {
        WireType::Varint => match kind {
            Kind::Int64 => append(text, format_args!("\"{}\"", number.cast_signed())),
            Kind::Uint64 => append(text, format_args!("\"{number}\"")),
            // Truncated to 32 bits, as in every decoder.
            Kind::Int32 => append(text, format_args!("{}", number as i32)),
            Kind::Uint32 => append(text, format_args!("{}", number as u32)),
            Kind::Bool => append(text, format_args!("{}", number != 0)),
            Kind::Enum(names) => match names.get_value(number as i32) {
                Some(value) => append(text, format_args!("\"{}\"", value.name())),
                None => append(text, format_args!("{}", number as i32)),
            },
            _ => return Err(WriteError::of(field)),
        },
        WireType::LengthDelimited => {
            let len = usize::try_from(number).unwrap_or(usize::MAX);
            let (value, rest) = message
                .split_at_checked(len)
                .ok_or_else(|| WriteError::of(field))?;
            *message = rest;
            match kind {
                Kind::Message(descriptor) => write(&descriptor, value, text)?,
                Kind::Bytes => append_base64(text, value),
                Kind::String => {
                    let value = String::from_utf8_lossy(value);
                    serde_json::to_writer(text, &value).expect("writing to a Vec cannot fail");
                }
                _ => return Err(WriteError::of(field)),
            }
        }
        _ => return Err(WriteError::of(field)),
    }
    Ok(())
}

fn append(text: &mut Vec<u8>, value: fmt::Arguments<'_>) {
    text.write_fmt(value).expect("writing to a Vec cannot fail");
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

/// The message does not match its descriptor.
#[derive(Debug, Error)]
pub(super) enum WriteError {
    #[error(transparent)]
    Encoding(#[from] DecodeError),
    #[error("the value of {0} is invalid")]
    Value(String),
}

impl WriteError {
    fn of(field: &FieldDescriptor) -> WriteError {
        WriteError::Value(field.full_name().to_owned())
    }
}

#[cfg(test)]
mod tests {

    use proptest::prelude::*;
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, SerializeOptions, Value};

    use super::super::methods;
    use super::*;

    /// For example, the writer does not support packed repeated numbers.
    #[test]
    fn every_field_of_a_response_can_be_written() {
        for field in methods::fields(|method| &method.output) {
            let is_written = match field.kind() {
                Kind::Bytes | Kind::String => true,
                Kind::Int64 | Kind::Uint64 | Kind::Int32 | Kind::Uint32 => !field.is_list(),
                Kind::Bool | Kind::Enum(_) => !field.is_list(),
                _ => false,
            };
            assert!(is_written, "{}", field.full_name());
        }
    }

    /// Builds a field's value from random numbers.
    fn value(kind: &Kind, numbers: &mut impl Iterator<Item = u64>, depth: usize) -> Value {
        let number = numbers.next().unwrap_or(0);
        match kind {
            Kind::Int64 => Value::I64(number.cast_signed()),
            Kind::Uint64 => Value::U64(number),
            Kind::Int32 => Value::I32(number as i32),
            Kind::Uint32 => Value::U32(number as u32),
            Kind::Bool => Value::Bool(number % 2 == 1),
            Kind::Enum(_) => Value::EnumNumber((number % 5) as i32),
            Kind::Bytes => Value::Bytes(
                number.to_le_bytes()[..(number % 9) as usize]
                    .to_vec()
                    .into(),
            ),
            Kind::String => Value::String(format!("{number}\"\\\n\u{1}é")),
            Kind::Message(inner) => Value::Message(message(inner, numbers, depth + 1)),
            other => panic!("no answer has {other:?}"),
        }
    }

    fn message(
        descriptor: &MessageDescriptor,
        numbers: &mut impl Iterator<Item = u64>,
        depth: usize,
    ) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for field in descriptor.fields() {
            let number = numbers.next().unwrap_or(0);
            if number.is_multiple_of(3) || depth > 4 {
                continue;
            }
            let kind = field.kind();
            let set = if field.is_list() {
                let values = (0..number % 4).map(|_| value(&kind, numbers, depth));
                Value::List(values.collect())
            } else {
                value(&kind, numbers, depth)
            };
            message.set_field(&field, set);
        }
        message
    }

    proptest! {
        #[test]
        fn the_output_matches_prost_reflect(
            numbers in proptest::collection::vec(any::<u64>(), 1..300),
            method in 0_usize..1000,
        ) {
            let methods: Vec<_> = methods::all().collect();
            let descriptor = &methods[method % methods.len()].output;
            let message = message(descriptor, &mut numbers.into_iter(), 0);
            let options = SerializeOptions::new().use_proto_field_name(true);
            let expected = message
                .serialize_with_options(serde_json::value::Serializer, &options)
                .unwrap();
            let mut text = Vec::new();
            write(descriptor, &message.encode_to_vec(), &mut text).unwrap();
            let written: serde_json::Value = serde_json::from_slice(&text).unwrap();
            prop_assert_eq!(written, expected);
        }
    }

    #[test]
    fn invalid_encodings_are_errors() {
        let descriptor = &methods::find("kv/range").unwrap().output;
        for bytes in [
            &[0x0a][..],
            &[0x0a, 5, 1],
            &[0x08, 1],
            &[0x12, 1],
            &[0x1a, 0],
            &[0x07],
        ] {
            assert!(
                write(descriptor, bytes, &mut Vec::new()).is_err(),
                "{bytes:?}"
            );
        }
        let mut text = Vec::new();
        // An unknown field.
        write(descriptor, &[0xa8, 0x06, 1], &mut text).unwrap();
        assert_eq!(text, b"{}");
    }
}
