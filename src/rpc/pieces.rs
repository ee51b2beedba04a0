//! Large answers, encoded while they are sent.
//!
//! gRPC's library encodes a message whole before its first byte leaves, so a list would
//! be in memory twice: as it was read and as it is sent. But its records are encoded
//! already. So a large answer is taken apart into [`Pieces`]: what stands around the
//! records is encoded at once, and they follow as the connection asks for more, each
//! given up when it has left. They travel beside the message, as an extension of the
//! response, and [`send`] puts them where the library has put what was left of it.
//!
//! Pieces are never compressed; gRPC leaves that to the sender of each message.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::vec;

use bytes::{Buf as _, BufMut, Bytes, BytesMut};
use http::{Extensions, Response};
use http_body::{Body as HttpBody, Frame};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;

use crate::proto::etcdserverpb::response_op::Response as Answered;
use crate::proto::etcdserverpb::{
    DeleteRangeResponse, LeaseTimeToLiveResponse, RangeResponse, TxnResponse,
};

/// What leaves at a time: a few frames of HTTP/2.
const SLICE_BYTES: usize = 64 << 10;

/// What stands before a record at most: its field's key and its length.
const HEAD_BYTES: usize = 10;

/// A message that lists encoded messages, and has little besides.
pub(super) trait Listing: Message {
    /// Moves its lists to the end of `pieces`, with all that stands around them, in the
    /// order of the fields. The header stays here as well.
    fn take_apart(&mut self, pieces: &mut Pieces);
}

/// A message with one list of records.
pub(super) trait OneList: Listing {
    /// The number of its field.
    const FIELD: u32;

    fn list(&mut self) -> &mut Vec<Bytes>;
}

impl OneList for RangeResponse {
    const FIELD: u32 = 2;

    fn list(&mut self) -> &mut Vec<Bytes> {
        &mut self.kvs
    }
}

impl OneList for DeleteRangeResponse {
    const FIELD: u32 = 3;

    fn list(&mut self) -> &mut Vec<Bytes> {
        &mut self.prev_kvs
    }
}

impl Listing for RangeResponse {
    fn take_apart(&mut self, pieces: &mut Pieces) {
        let records = std::mem::take(&mut self.kvs);
        let behind = RangeResponse {
            more: std::mem::take(&mut self.more),
            count: std::mem::take(&mut self.count),
            ..RangeResponse::default()
        };
        pieces.push(self);
        pieces.push_records(RangeResponse::FIELD, records);
        pieces.push(&behind);
    }
}

impl Listing for DeleteRangeResponse {
    fn take_apart(&mut self, pieces: &mut Pieces) {
        let records = std::mem::take(&mut self.prev_kvs);
        pieces.push(self);
        pieces.push_records(DeleteRangeResponse::FIELD, records);
    }
}

impl Listing for LeaseTimeToLiveResponse {
    fn take_apart(&mut self, pieces: &mut Pieces) {
        let keys = std::mem::take(&mut self.keys);
        pieces.push(self);
        pieces.push_records(5, keys);
    }
}

impl Listing for TxnResponse {
    fn take_apart(&mut self, pieces: &mut Pieces) {
        let responses = std::mem::take(&mut self.responses);
        pieces.push(self);
        for mut response in responses {
            pieces.push_head(3, response.encoded_len());
            match &mut response.response {
                Some(Answered::ResponseRange(range)) => pieces.push_listing(1, range),
                Some(Answered::ResponseDeleteRange(deletion)) => pieces.push_listing(3, deletion),
                Some(Answered::ResponseTxn(txn)) => pieces.push_listing(4, txn),
                Some(Answered::ResponsePut(_)) | None => pieces.push(&response),
            }
        }
    }
}

/// Encoded elements of a list that come while those before them are sent.
pub(super) type Parts = mpsc::Receiver<Result<Bytes, Status>>;

/// An encoded message that is not in one place.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    pieces: VecDeque<Piece>,
    /// What is left of the record, or of what stands between lists, that is leaving.
    begun: Bytes,
}

/// Some encoded fields, then a list.
#[derive(Debug, Default)]
struct Piece {
    fields: Vec<u8>,
    /// The number of the list's field.
    list: u32,
    records: vec::IntoIter<Bytes>,
    /// What follows them.
    parts: Option<Parts>,
}

impl Pieces {
    /// Of a message, with gRPC's prefix. Its header stays in it.
    pub(super) fn of(message: &mut impl Listing) -> Pieces {
        Pieces::with(message, 0)
    }

    /// The same of a message whose list is still to come, and will take so many `bytes`.
    pub(super) fn with_parts(message: &mut impl OneList, bytes: usize, parts: Parts) -> Pieces {
        let mut pieces = Pieces::with(message, bytes);
        let list = pieces.pieces.iter_mut().find(|piece| piece.list != 0);
        list.expect("there is one list").parts = Some(parts);
        pieces
    }

    fn with(message: &mut impl Listing, more_bytes: usize) -> Pieces {
        let mut pieces = Pieces::default();
        let length = message.encoded_len() + more_bytes;
        let fields = pieces.fields();
        fields.put_u8(0);
        fields.put_u32(u32::try_from(length).expect("no message is larger"));
        message.take_apart(&mut pieces);
        pieces
    }

    /// To be found by [`send`].
    pub(super) fn attach(self, extensions: &mut Extensions) {
        extensions.insert(Arc::new(self));
    }

    /// Where the next fields go.
    fn fields(&mut self) -> &mut Vec<u8> {
        if self.pieces.back().is_none_or(|last| last.list != 0) {
            self.pieces.push_back(Piece::default());
        }
        let last = self.pieces.back_mut();
        &mut last.expect("there is one now").fields
    }

    fn push(&mut self, message: &impl Message) {
        let encoded = message.encode(self.fields());
        encoded.expect("a vector grows as needed");
    }

    fn push_head(&mut self, field: u32, length: usize) {
        put_head(self.fields(), field, length);
    }

    fn push_listing(&mut self, field: u32, listing: &mut impl Listing) {
        self.push_head(field, listing.encoded_len());
        listing.take_apart(self);
    }

    fn push_records(&mut self, field: u32, records: Vec<Bytes>) {
        self.fields();
        if let Some(last) = self.pieces.back_mut() {
            last.list = field;
            last.records = records.into_iter();
        }
    }

    /// The next bytes, at most [`SLICE_BYTES`]; none at the end.
    fn poll_slice(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        if self.begun.len() >= SLICE_BYTES {
            return Poll::Ready(Some(Ok(self.begun.split_to(SLICE_BYTES))));
        }
        let mut slice = BytesMut::with_capacity(SLICE_BYTES);
        loop {
            let taken = self.begun.len().min(SLICE_BYTES - slice.len());
            slice.extend_from_slice(&self.begun[..taken]);
            self.begun.advance(taken);
            if SLICE_BYTES - slice.len() < HEAD_BYTES {
                break;
            }
            let Some(piece) = self.pieces.front_mut() else {
                break;
            };
            if !piece.fields.is_empty() {
                self.begun = std::mem::take(&mut piece.fields).into();
            } else if let Some(record) = piece.records.next() {
                put_head(&mut slice, piece.list, record.len());
                self.begun = record;
            } else if let Some(parts) = &mut piece.parts {
                match parts.poll_recv(cx) {
                    Poll::Ready(Some(part)) => self.begun = part?,
                    Poll::Ready(None) => piece.parts = None,
                    Poll::Pending if slice.is_empty() => return Poll::Pending,
                    Poll::Pending => break,
                }
            } else {
                self.pieces.pop_front();
            }
        }
        Poll::Ready((!slice.is_empty()).then(|| Ok(slice.freeze())))
    }
}

/// What stands before an element of a list.
pub(super) fn put_head(buffer: &mut impl BufMut, field: u32, length: usize) {
    encode_key(field, WireType::LengthDelimited, buffer);
    encode_varint(length as u64, buffer);
}

/// Has the pieces that come with a response sent in place of its message.
pub(super) fn send(mut response: Response<Body>) -> Response<Body> {
    let attached = response.extensions_mut().remove::<Arc<Pieces>>();
    match attached.map(Arc::into_inner) {
        Some(pieces) => {
            let pieces = pieces.expect("nobody copies a response");
            response.map(|rest| Body::new(InPieces { pieces, rest }))
        }
        None => response,
    }
}

struct InPieces {
    pieces: Pieces,
    /// Has a message that is not sent, and the trailers.
    rest: Body,
}

impl HttpBody for InPieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(data) = ready!(self.pieces.poll_slice(cx)?) {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        loop {
            match ready!(Pin::new(&mut self.rest).poll_frame(cx)) {
                Some(Ok(frame)) if frame.is_data() => {}
                other => return Poll::Ready(other),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use http_body_util::{BodyExt as _, Full};

    use super::*;
    use crate::proto::etcdserverpb::{PutResponse, ResponseHeader, ResponseOp};

    fn header() -> Option<ResponseHeader> {
        Some(ResponseHeader {
            revision: 7,
            ..ResponseHeader::default()
        })
    }

    /// Records of these sizes.
    fn records(sizes: &[usize]) -> Vec<Bytes> {
        let record = |(n, &size): (usize, &usize)| Bytes::from(vec![n as u8; size]);
        sizes.iter().enumerate().map(record).collect()
    }

    fn range(sizes: &[usize]) -> RangeResponse {
        RangeResponse {
            header: header(),
            kvs: records(sizes),
            more: true,
            count: 1 << 40,
        }
    }

    fn deletion(sizes: &[usize]) -> DeleteRangeResponse {
        DeleteRangeResponse {
            header: header(),
            deleted: sizes.len() as i64,
            prev_kvs: records(sizes),
        }
    }

    fn txn(responses: Vec<Answered>) -> TxnResponse {
        let op = |response| ResponseOp {
            response: Some(response),
        };
        let mut responses: Vec<ResponseOp> = responses.into_iter().map(op).collect();
        responses.push(ResponseOp::default());
        TxnResponse {
            header: header(),
            succeeded: true,
            responses,
        }
    }

    /// In pieces a message has the bytes that it has in one.
    #[track_caller]
    fn check(mut message: impl Listing) {
        let encoded = message.encode_to_vec();
        let mut expected = vec![0];
        expected.extend((encoded.len() as u32).to_be_bytes());
        expected.extend(encoded);
        let mut pieces = Pieces::of(&mut message);
        let mut sent = Vec::new();
        let mut cx = Context::from_waker(Waker::noop());
        while let Poll::Ready(Some(frame)) = pieces.poll_slice(&mut cx) {
            let frame = frame.unwrap();
            assert!((1..=SLICE_BYTES).contains(&frame.len()));
            sent.extend_from_slice(&frame);
        }
        assert!(sent == expected);
        assert!(message.encoded_len() < 30, "the header is left");
    }

    #[test]
    fn messages_stay_the_same() {
        let sizes: Vec<usize> = (0..3000).collect();
        let edges = [SLICE_BYTES - 20, SLICE_BYTES, 1, 3 * SLICE_BYTES + 1, 0];
        for sizes in [&[][..], &[0], &[5, 0, 7], &edges, &sizes] {
            check(range(sizes));
            check(deletion(sizes));
            check(LeaseTimeToLiveResponse {
                header: header(),
                id: 1,
                ttl: 2,
                granted_ttl: 3,
                keys: records(sizes),
            });
            let put = PutResponse {
                header: header(),
                prev_kv: Bytes::from_static(b"abc"),
            };
            let inner = txn(vec![
                Answered::ResponseRange(range(sizes)),
                Answered::ResponseDeleteRange(deletion(&[9])),
            ]);
            check(txn(vec![
                Answered::ResponseDeleteRange(deletion(sizes)),
                Answered::ResponsePut(put),
                Answered::ResponseTxn(inner),
                Answered::ResponseRange(range(&[])),
            ]));
        }
    }

    #[tokio::test]
    async fn what_comes_with_a_response_replaces_its_message() {
        let trailers = http::HeaderMap::from_iter([(
            http::HeaderName::from_static("grpc-status"),
            http::HeaderValue::from_static("0"),
        )]);
        let respond = || {
            let with = trailers.clone();
            let placeholder = Full::new(Bytes::from_static(b"placeholder"));
            Response::new(Body::new(
                placeholder.with_trailers(async move { Some(Ok(with)) }),
            ))
        };
        let mut response = respond();
        let pieces = Pieces::of(&mut range(&[100_000]));
        pieces.attach(response.extensions_mut());
        let sent = send(response).into_body().collect().await.unwrap();
        assert_eq!(sent.trailers(), Some(&trailers));
        let sent = sent.to_bytes();
        assert_eq!(sent[5..], range(&[100_000]).encode_to_vec());

        let sent = send(respond()).into_body().collect().await.unwrap();
        assert_eq!(sent.to_bytes(), "placeholder");
    }
}
