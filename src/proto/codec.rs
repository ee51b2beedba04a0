//! Decodes protobuf messages, skipping fields with the wrong wire type as Go does. This file also
//! has tonic's codec for the calls between members, which `build.rs` passes to the code generator.
//!
//! tonic's own codec starts each call with 8 KiB per direction and grows by doubling.
//! That wastes memory on small messages and copies large ones twice.

use std::marker::PhantomData;

use bytes::{Buf as _, Bytes};
use prost::{DecodeError, Message, Name};
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, EncodeBuf};

use super::wire_types;

/// The initial size of a call's buffers.
const BUFFER_BYTES: usize = 1 << 10;

/// The largest message that gRPC libraries accept and etcd sends (LIM-4).
pub(crate) const MAX_MESSAGE_BYTES: usize = i32::MAX as usize;

/// The start of the error text for an oversized message. The size and the limit are appended.
pub(crate) const TOO_LARGE: &str = "trying to send message larger than max";

/// Messages that are ready together are sent in frames of about this size (tonic's default).
const FRAME_BYTES: usize = 32 << 10;

/// A stateless codec for tonic. The same type is also the encoder and the decoder.
#[derive(Default)]
pub(crate) struct Codec<Encode, Decode>(PhantomData<(Encode, Decode)>);

impl<Encode, Decode> tonic::codec::Codec for Codec<Encode, Decode>
where
    Encode: Message + Send + 'static,
    Decode: Message + Name + Default + Send + 'static,
{
    type Encode = Encode;
    type Decode = Decode;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Codec(PhantomData)
    }

    fn decoder(&mut self) -> Self {
        Codec(PhantomData)
    }
}

impl<Encode: Message, Decode> tonic::codec::Encoder for Codec<Encode, Decode> {
    type Item = Encode;
    type Error = Status;

    fn encode(&mut self, message: Encode, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let encoded_bytes = message.encoded_len();
        if encoded_bytes > MAX_MESSAGE_BYTES {
            return Err(too_large(encoded_bytes));
        }
        buffer.reserve(encoded_bytes);
        message
            .encode(buffer)
            .map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, FRAME_BYTES)
    }
}

impl<Encode, Decode: Message + Name + Default> tonic::codec::Decoder for Codec<Encode, Decode> {
    type Item = Decode;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Decode>, Status> {
        // This does not copy: the decoded keys and values point into the receive buffer.
        let encoded = buffer.copy_to_bytes(buffer.remaining());
        decode(encoded)
            .map(Some)
            .map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, FRAME_BYTES)
    }
}

/// The decoding errors that clients can tell apart.
pub(crate) enum DecodeFailure {
    TooDeep,
    NotUtf8,
    Malformed,
}

impl From<DecodeError> for DecodeFailure {
    /// Classifies the error by its text, because prost exposes no error kind. Tests in `rpc` fail
    /// if prost changes the text.
    fn from(error: DecodeError) -> DecodeFailure {
        match error.to_string() {
            text if text.contains("recursion limit") => DecodeFailure::TooDeep,
            text if text.contains("not UTF-8") => DecodeFailure::NotUtf8,
            _ => DecodeFailure::Malformed,
        }
    }
}

/// Decodes a message. On failure, drops the fields with a wrong wire type and tries again. Every
/// failure is retried, because prost does not expose the kind of an error.
pub(crate) fn decode<M: Message + Name + Default>(encoded: Bytes) -> Result<M, DecodeError> {
    M::decode(encoded.clone()).or_else(|error| {
        let repaired = wire_types::repair(&M::full_name(), &encoded).map(Bytes::from);
        repaired
            .and_then(|bytes| M::decode(bytes).ok())
            .ok_or(error)
    })
}

pub(crate) fn too_large(encoded_bytes: usize) -> Status {
    let text = format!("{TOO_LARGE} ({encoded_bytes} vs. {MAX_MESSAGE_BYTES})");
    Status::resource_exhausted(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::PutRequest;

    #[test]
    fn a_field_of_a_wrong_wire_type_is_skipped() {
        let put: PutRequest = decode(Bytes::from_static(&[0x08, 5, 0x12, 1, b'v'])).unwrap();
        assert_eq!((&put.key[..], &put.value[..]), (&b""[..], &b"v"[..]));
        for nonsense in [&[0x08, 5, 0x0a, 9][..], &[0x0a, 9], &[0x0e, 1]] {
            let nonsense = Bytes::copy_from_slice(nonsense);
            assert!(decode::<PutRequest>(nonsense).is_err());
        }
    }

    #[test]
    fn the_error_for_a_large_message_names_both_sizes() {
        let refusal = too_large(MAX_MESSAGE_BYTES + 1);
        assert_eq!(
            refusal.message(),
            "trying to send message larger than max (2147483648 vs. 2147483647)"
        );
    }
}
