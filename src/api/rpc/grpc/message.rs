//! Messages on the wire: a compression flag, a length of four bytes, and protobuf.
//!
//! Status codes match grpc-go's. Error texts match too, if a client library can cause the error.
//! Requests that are slow to decompress or decode, or that grow much, are handled in the blocking
//! pool, within the budget of [`super::decoding`].

use std::any::Any;
use std::io::Read as _;
use std::task::{Poll, ready};

use bytes::{Buf as _, Bytes};
use flate2::Compression;
use flate2::bufread::{GzDecoder, GzEncoder};
use futures_util::FutureExt as _;
use prost::{Message, Name};
use tonic::{Result, Status};

use super::decoding::{Decoded, DecodingBudget};
use super::io::CallIo;
use super::record::Tally;
use super::{Cardinality, Method};
use crate::api::rpc::responses::run_blocking;
use crate::api::rpc::status;
use crate::limits::warn_of_large_request;
use crate::proto::codec::{self, DecodeFailure, MAX_MESSAGE_BYTES};
use crate::proto::cost::is_quick_to_decode;
use crate::proto::decoded_bytes;
use crate::proto::prefix::{self, PREFIX_BYTES};

/// gzip handles this much in less than a millisecond. Larger responses are sent
/// uncompressed, which gRPC allows for each message.
const QUICK_GZIP_BYTES: usize = 64 << 10;

/// A request may take this many times the size limit of a message in memory, 64 MiB by default.
/// That fits the largest write, even if it has only operations with the shortest keys.
const MAX_GROWTH: usize = 32;

/// Splits a call's request body into messages.
#[derive(Clone, Copy)]
pub(super) struct MessageReader {
    pub(super) method: &'static Method,
    /// The size limit of one message (LIM-2).
    pub(super) max_bytes: usize,
    pub(super) is_gzip: bool,
    pub(super) decoding: &'static DecodingBudget,
}

impl MessageReader {
    /// Reads the request of a method that takes exactly one message.
    pub(super) fn only(
        self,
        transport: &mut impl CallIo,
        tally: &mut Tally,
    ) -> Poll<Result<RawMessage>> {
        let message = ready!(self.next(transport, tally))?;
        Poll::Ready(message.ok_or_else(|| self.ended_early("EOF")))
    }

    /// The next message, or `None` after the last one. A message counts as the connection's memory
    /// until the call asks for another one or responds.
    pub(super) fn next(
        self,
        transport: &mut impl CallIo,
        tally: &mut Tally,
    ) -> Poll<Result<Option<RawMessage>>> {
        transport.keep(0);
        let (received, is_complete) = (transport.received().len(), transport.is_request_complete());
        let Some((flag, length)) = prefix::decode(transport.received()) else {
            if is_complete {
                return Poll::Ready(Ok(None));
            }
            if received > 0 {
                transport.want(PREFIX_BYTES);
            }
            return Poll::Pending;
        };
        let limit = self.max_bytes;
        if length > limit {
            warn_of_large_request(length, limit);
            let text = format!("grpc: received message larger than max ({length} vs. {limit})");
            return Poll::Ready(Err(Status::resource_exhausted(text)));
        }
        let end = PREFIX_BYTES + length;
        // A server-streaming call must refuse a second request message. So it also waits for the
        // next message's prefix, or for the end of the request.
        let is_server_stream = self.method.cardinality == Cardinality::ServerStream;
        let wanted = end + if is_server_stream { PREFIX_BYTES } else { 0 };
        if received < wanted && !is_complete {
            transport.want(wanted);
            return Poll::Pending;
        }
        Poll::Ready(if received < end {
            Err(self.ended_early("unexpected EOF"))
        } else if flag > u8::from(self.is_gzip) {
            Err(Status::internal(format!(
                "grpc: the compression flag {flag} does not match grpc-encoding"
            )))
        } else if is_server_stream && received >= wanted {
            Err(Status::internal("grpc: this method takes only one message"))
        } else {
            tally.received(self.method, end);
            let mut bytes = transport.take_received(end);
            bytes.advance(PREFIX_BYTES);
            if !self.method.waits_for_other_calls {
                transport.keep(end);
            }
            Ok(Some(RawMessage {
                bytes,
                is_compressed: flag == 1,
                reader: self,
            }))
        })
    }

    fn refuse_undecodable(self, failure: DecodeFailure) -> Status {
        let reason = match failure {
            // Transactions are the only requests that nest, so report "too many operations".
            DecodeFailure::TooDeep => return status::TOO_MANY_OPS.into(),
            DecodeFailure::NotUtf8 => "string field contains invalid UTF-8",
            DecodeFailure::Malformed => "proto: cannot parse invalid wire-format data",
        };
        Status::internal(match self.method.is_unary() {
            true => format!("grpc: error unmarshalling request: {reason}"),
            false => format!("grpc: failed to unmarshal the received message: {reason}"),
        })
    }

    fn ended_early(self, text: &str) -> Status {
        match self.method.is_unary() {
            true => Status::unknown(text),
            false => Status::internal(text),
        }
    }
}

type AnyMessage = Box<dyn Any + Send>;

pub(in crate::api::rpc) struct RawMessage {
    pub(super) bytes: Bytes,
    is_compressed: bool,
    reader: MessageReader,
}

impl RawMessage {
    pub(super) fn empty(reader: MessageReader) -> RawMessage {
        RawMessage {
            bytes: Bytes::new(),
            is_compressed: false,
            reader,
        }
    }

    pub(in crate::api::rpc) fn method(&self) -> &'static Method {
        self.reader.method
    }

    pub(in crate::api::rpc) async fn decode<M: Message + Name + Default + 'static>(
        mut self,
    ) -> Result<Decoded<M>> {
        if self.is_compressed && self.bytes.len() <= QUICK_GZIP_BYTES {
            self.decompress(QUICK_GZIP_BYTES)?;
        }
        if !self.is_compressed
            && is_quick_to_decode::<M>(&self.bytes)
            && DecodingBudget::is_free(self.measure::<M>()?)
        {
            return Ok(Decoded {
                message: self.decode_here()?,
                memory: None,
            });
        }

        // Boxed, to keep the futures of ordinary calls small.
        let decoding = self.decode_in_pool(Self::measure::<M>, Self::decode_boxed::<M>);
        let Decoded { message, memory } = decoding.boxed().await?;
        let message = *message
            .downcast()
            .expect("`decode_boxed` returns this type");
        Ok(Decoded { message, memory })
    }

    pub(in crate::api::rpc) fn into_plain(mut self) -> Result<Bytes> {
        self.decompress_all()?;
        Ok(self.bytes)
    }

    /// While a request waits for memory, it holds neither a permit nor its decompressed bytes. The
    /// reservations move into the pool, whose work continues if the caller gives up.
    ///
    /// The message's type is erased, so that this function is compiled only once.
    async fn decode_in_pool(
        mut self,
        measure: fn(&RawMessage) -> Result<usize>,
        decode: fn(RawMessage) -> Result<AnyMessage>,
    ) -> Result<Decoded<AnyMessage>> {
        let reader = self.reader;
        let mut copy = RawMessage {
            bytes: self.bytes.clone(),
            ..self
        };
        let permit = reader.decoding.permit().await;
        let added_bytes = move || {
            let _permit = permit;
            let wire_bytes = copy.bytes.len();
            copy.decompress_all()?;
            Ok(copy.bytes.len().saturating_sub(wire_bytes) + measure(&copy)?)
        };
        let added_bytes = run_blocking(added_bytes).await?;
        let mut memory = reader.decoding.reserve(added_bytes).await;
        if reader.method.waits_for_other_calls {
            // The call that it waits for may need this memory.
            memory = None;
        }
        let permit = reader.decoding.permit().await;
        run_blocking(move || {
            let _permit = permit;
            self.decompress_all()?;
            let message = decode(self)?;
            Ok(Decoded { message, memory })
        })
        .await
    }

    /// The memory that decoding will allocate. The message must not be compressed.
    fn measure<M: Name>(&self) -> Result<usize> {
        let measured = decoded_bytes::<M>(&self.bytes);
        let bytes = measured.map_err(|failure| self.reader.refuse_undecodable(failure))?;
        // Only a transaction can grow that much.
        let max_bytes = self.reader.max_bytes.saturating_mul(MAX_GROWTH);
        status::refuse_if(bytes > max_bytes, status::TOO_MANY_OPS)?;
        Ok(bytes)
    }

    fn decode_here<M: Message + Name + Default>(self) -> Result<M> {
        codec::decode(self.bytes).map_err(|error| self.reader.refuse_undecodable(error.into()))
    }

    fn decode_boxed<M: Message + Name + Default + 'static>(self) -> Result<AnyMessage> {
        Ok(Box::new(self.decode_here::<M>()?))
    }

    fn decompress_all(&mut self) -> Result<()> {
        let limit = self.reader.max_bytes;
        if self.is_compressed && !self.decompress(limit)? {
            // Decompression has stopped one byte after the limit.
            warn_of_large_request(limit + 1, limit);
            let text =
                format!("grpc: received message after decompression larger than max {limit}");
            return Err(Status::resource_exhausted(text));
        }
        Ok(())
    }

    /// Decompresses in place. Returns false and changes nothing if the result exceeds `max_bytes`.
    fn decompress(&mut self, max_bytes: usize) -> Result<bool> {
        let mut plain = Vec::new();
        let mut decoder = GzDecoder::new(&*self.bytes).take((max_bytes as u64).saturating_add(1));
        let failed =
            |error| Status::internal(format!("grpc: failed to decompress the message: {error}"));
        if decoder.read_to_end(&mut plain).map_err(failed)? <= max_bytes {
            (self.bytes, self.is_compressed) = (plain.into(), false);
        }
        Ok(!self.is_compressed)
    }
}

/// Appends a message with its prefix. `len` must be its encoded length.
pub(in crate::api::rpc) fn encode(
    message: &impl Message,
    len: usize,
    buffer: &mut Vec<u8>,
) -> Result<()> {
    debug_assert_eq!(len, message.encoded_len());
    let prefix = prefix(len)?;
    buffer.reserve(PREFIX_BYTES + len);
    buffer.extend_from_slice(&prefix);
    message.encode_raw(buffer);
    Ok(())
}

/// Builds the gRPC prefix of an uncompressed message. Fails if `len` exceeds the limit (LIM-4).
pub(in crate::api::rpc) fn prefix(len: usize) -> Result<[u8; PREFIX_BYTES]> {
    if len > MAX_MESSAGE_BYTES {
        return Err(status::too_large(len));
    }
    Ok(prefix::encode(false, len))
}

/// Compresses a message unless it is large. Both input and output include gRPC's prefix.
pub(super) fn compress_if_small(encoded: Vec<u8>) -> Vec<u8> {
    let plain = &encoded[PREFIX_BYTES..];
    if plain.len() > QUICK_GZIP_BYTES {
        return encoded;
    }
    let mut compressed = vec![0; PREFIX_BYTES];
    let len = GzEncoder::new(plain, Compression::fast()).read_to_end(&mut compressed);
    let len = len.expect("a slice can be read");
    compressed[..PREFIX_BYTES].copy_from_slice(&prefix::encode(true, len));
    compressed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::{Compare, TxnRequest};

    #[tokio::test]
    async fn a_request_that_grows_keeps_its_share_of_the_budget_until_it_is_dropped() {
        const BUDGET_BYTES: usize = 1 << 20;
        let method = Method::new("/etcdserverpb.KV/Txn", Cardinality::Unary);
        let reader = MessageReader {
            method: Box::leak(Box::new(method)),
            max_bytes: 1 << 20,
            is_gzip: false,
            decoding: Box::leak(Box::new(DecodingBudget::new(1, BUDGET_BYTES))),
        };
        // An empty compare takes two bytes on the wire.
        let request = TxnRequest {
            compare: vec![Compare::default(); 2000],
            ..TxnRequest::default()
        };
        let raw = RawMessage {
            bytes: request.encode_to_vec().into(),
            ..RawMessage::empty(reader)
        };

        let decoded = raw.decode::<TxnRequest>().await.unwrap();
        let whole_budget = || reader.decoding.reserve(BUDGET_BYTES).now_or_never();
        assert!(whole_budget().is_none());

        drop(decoded);
        assert!(whole_budget().is_some());
    }
}
