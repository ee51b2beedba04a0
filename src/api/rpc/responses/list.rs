//! Responses that may be long, because they contain a list.
//!
//! A short response is encoded at once. A long one is split into leading fields, a list of already
//! encoded records, and trailing fields. The records are copied as the client reads, so the
//! response is never in memory twice. Large values can stay in the store until they are sent
//! ([`Deferred`]).

use std::any::Any;
use std::mem::take;

use bytes::Bytes;
use prost::Message;
use tonic::Result;

use super::blocking::run_blocking;
use super::deferred::Deferred;
use super::fields::{field_bytes, put_field_head};
use super::reservation::{LARGE_BYTES, Reservation};
use crate::api::rpc::grpc::{self, CallReply, IntoReply, Pipe, Streaming};
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::proto::etcdserverpb::{
    DeleteRangeResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, PutResponse, RangeResponse,
    RangeStreamResponse, ResponseOp, TxnResponse, WatchResponse,
};
use crate::state::machine::reply::HasLists;
use crate::state::mvcc::ReadError;

/// Records are copied into slices of this size, to avoid small frames. If a large record overflows
/// its slice, the remainder is sent without copying.
const SLICE_BYTES: usize = 64 << 10;

/// The serving thread itself computes the encoded size of up to this many records. That takes far
/// less than a millisecond.
const QUICK_RECORDS: usize = 32_000;

pub(crate) struct ListResponse<M> {
    pub(crate) message: M,
    /// The encoded size, including the deferred records.
    pub(crate) bytes: usize,
    pub(crate) memory: Reservation,
    deferred: Option<Box<Deferred>>,
}

impl<M: Message> ListResponse<M> {
    pub(crate) fn new(message: M) -> ListResponse<M> {
        ListResponse {
            bytes: message.encoded_len(),
            message,
            memory: Reservation::default(),
            deferred: None,
        }
    }
}

impl<M: Split + HasLists> ListResponse<M> {
    /// Builds a response whose lists are empty in `message`, and have their records in `lists`. They
    /// are read at once if they total less than `min_deferred_bytes`. Blocks meanwhile.
    pub(super) fn with_lists(
        mut message: M,
        mut lists: Deferred,
        min_deferred_bytes: usize,
    ) -> Result<Self, ReadError> {
        if !lists.is_large(min_deferred_bytes.max(LARGE_BYTES)) {
            for mut list in message.lists() {
                list.set(lists.read_next()?);
            }
            return Ok(ListResponse::new(message));
        }
        let bytes = message.len_with(&mut lists.sizes_from(0));
        Ok(ListResponse {
            message,
            bytes,
            memory: Reservation::default(),
            deferred: Some(Box::new(lists)),
        })
    }

    /// Limits buffering. For a slow client, the remaining records are normally read into memory to
    /// release the view. A response larger than `max_bytes` keeps its view open instead.
    pub(super) fn holding_at_most(mut self, max_bytes: usize) -> Self {
        if let Some(deferred) = &mut self.deferred {
            deferred.may_read_all = self.bytes <= max_bytes;
        }
        self
    }

    /// Reads the deferred records into the message.
    pub(crate) async fn whole(mut self) -> Result<Self> {
        if let Some(mut deferred) = self.deferred.take() {
            for mut list in self.message.lists() {
                list.set(deferred.read_next_in_pool().await?);
            }
        }
        Ok(self)
    }
}

impl<M: Split> ListResponse<M> {
    /// Like [`ListResponse::new`], but runs in the blocking pool if there are many records.
    pub(crate) fn measure(message: M) -> impl Future<Output = Result<Self>> {
        visit_records(message.records(), || ListResponse::new(message))
    }

    /// Sends the message, and keeps its memory reserved until the connection has accepted all
    /// bytes.
    pub(crate) async fn send(self, pipe: &Pipe) -> Result<()> {
        if self.bytes < LARGE_BYTES {
            pipe.write_message(|buffer| grpc::encode(&self.message, self.bytes, buffer))?;
        } else {
            // Boxed, to keep idle watch streams small.
            Box::pin(send_long(self.message, self.bytes, self.deferred, pipe)).await?;
        }
        pipe.writable().await;
        Ok(())
    }
}

impl<M: Split> IntoReply for ListResponse<M> {
    fn into_reply(mut self) -> Result<CallReply> {
        if self.bytes < LARGE_BYTES {
            let mut encoded = Vec::new();
            grpc::encode(&self.message, self.bytes, &mut encoded)?;
            return Ok(CallReply::Encoded(encoded));
        }
        let mut memory = take(&mut self.memory);
        let keeps_view = |deferred: &Deferred| !deferred.may_read_all;
        memory.is_unbounded |= self.deferred.as_deref().is_some_and(keeps_view);
        let streaming = Streaming::new(|pipe| async move { self.send(&pipe).await });
        streaming.holding(memory).into_reply()
    }

    fn message(&self) -> &dyn Any {
        &self.message
    }
}

/// Runs `work` inline, or in the blocking pool if it has many records to visit.
pub(crate) async fn visit_records<T: Send + 'static>(
    records: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    match records {
        ..=QUICK_RECORDS => Ok(work()),
        _ => Box::pin(run_blocking(|| Ok(work()))).await,
    }
}

async fn send_long(
    message: impl Split,
    bytes: usize,
    deferred: Option<Box<Deferred>>,
    pipe: &Pipe,
) -> Result<()> {
    let (records, fields) = (message.records(), pipe.begin_long_message(bytes)?);
    // Splitting can be slow, because it computes the size of every nested message.
    let split = || {
        let mut parts = Parts {
            lists: Vec::new(),
            fields,
            deferred,
        };
        message.split(&mut parts);
        parts
    };
    visit_records(records, split).await?.send(pipe).await
}

/// An encoded message in pieces: each list with the fields that precede it, then the last fields.
pub(crate) struct Parts {
    lists: Vec<List>,
    fields: Vec<u8>,
    deferred: Option<Box<Deferred>>,
}

struct List {
    fields_before: Vec<u8>,
    field: u32,
    records: Box<dyn Iterator<Item = Bytes> + Send>,
}

impl Parts {
    /// Encodes the message `before`, then appends `records` as a repeated field numbered `field`.
    fn list(
        &mut self,
        field: u32,
        records: impl IntoIterator<Item = Bytes, IntoIter: Send + 'static>,
        before: &impl Message,
    ) {
        before.encode_raw(&mut self.fields);
        self.lists.push(List {
            fields_before: take(&mut self.fields),
            field,
            records: Box::new(records.into_iter()),
        });
    }

    fn nested(&mut self, field: u32, message: impl Split) {
        let bytes = message.len_with(&mut self.deferred_sizes());
        put_field_head(&mut self.fields, field, bytes);
        message.split(self);
    }

    /// The encoded size of the deferred records of each list that is not appended yet.
    fn deferred_sizes(&self) -> impl Iterator<Item = usize> {
        let deferred = self.deferred.iter();
        deferred.flat_map(|deferred| deferred.sizes_from(self.lists.len()))
    }

    async fn send(mut self, pipe: &Pipe) -> Result<()> {
        let mut slice = Vec::new();
        for list in self.lists {
            slice.extend(list.fields_before);
            for record in list.records {
                // The 8 extra bytes leave room for the last record's tag and length.
                slice.reserve_exact((SLICE_BYTES + 8).saturating_sub(slice.len()));
                put_field_head(&mut slice, list.field, record.len());
                let fits = record.len().min(SLICE_BYTES.saturating_sub(slice.len()));
                slice.extend_from_slice(&record[..fits]);
                if slice.len() >= SLICE_BYTES {
                    pipe.write(take(&mut slice).into());
                    match record.len() - fits {
                        SLICE_BYTES.. => pipe.write(record.slice(fits..)),
                        _ => slice.extend_from_slice(&record[fits..]),
                    }
                    pipe.writable().await;
                }
            }
            if let Some(deferred) = &mut self.deferred {
                pipe.write(take(&mut slice).into());
                deferred.send_next(list.field, pipe).await?;
            }
        }
        slice.extend(self.fields);
        pipe.write(slice.into());
        Ok(())
    }
}

/// Like [`Split::len_with`], for a transaction's operation.
fn op_bytes(op: &ResponseOp, list_sizes: &mut dyn Iterator<Item = usize>) -> usize {
    match &op.response {
        Some(OpResponse::ResponseRange(range)) => field_bytes(range.len_with(list_sizes)),
        Some(OpResponse::ResponsePut(put)) => field_bytes(put.len_with(list_sizes)),
        Some(OpResponse::ResponseDeleteRange(deletion)) => {
            field_bytes(deletion.len_with(list_sizes))
        }
        Some(OpResponse::ResponseTxn(txn)) => field_bytes(txn.len_with(list_sizes)),
        None => 0,
    }
}

/// A message that consists mostly of lists.
pub(crate) trait Split: Message + 'static {
    /// Appends the message's fields to `parts`, in field number order.
    fn split(self, parts: &mut Parts);

    /// The encoded size, once each of the message's lists has grown by the next of `list_sizes`.
    fn len_with(&self, list_sizes: &mut dyn Iterator<Item = usize>) -> usize {
        self.encoded_len() + list_sizes.next().unwrap_or(0)
    }

    /// The number of records. If there are many, the message's size is computed in the blocking
    /// pool. Returns 0 for message types whose size is computed while reading from the store.
    fn records(&self) -> usize {
        0
    }
}

/// Implements `Split` for messages whose last field is the list.
macro_rules! split_last_field {
    ($($message:ident.$list:ident = $field:literal;)*) => {$(
        impl Split for $message {
            fn split(mut self, parts: &mut Parts) {
                parts.list($field, take(&mut self.$list), &self);
            }

            fn records(&self) -> usize {
                self.$list.len()
            }
        }
    )*};
}

split_last_field! {
    DeleteRangeResponse.prev_kvs = 3;
    LeaseTimeToLiveResponse.keys = 5;
    WatchResponse.events = 11;
}

impl Split for RangeResponse {
    fn split(mut self, parts: &mut Parts) {
        let before = RangeResponse {
            header: self.header.take(),
            ..RangeResponse::default()
        };
        parts.list(2, take(&mut self.kvs), &before);
        self.encode_raw(&mut parts.fields);
    }
}

impl Split for RangeStreamResponse {
    fn split(self, parts: &mut Parts) {
        if let Some(chunk) = self.range_response {
            parts.nested(1, chunk);
        }
    }
}

impl Split for PutResponse {
    fn split(mut self, parts: &mut Parts) {
        let previous = Some(take(&mut self.prev_kv)).filter(|record| !record.is_empty());
        parts.list(2, previous, &self);
    }
}

impl Split for LeaseLeasesResponse {
    fn split(mut self, parts: &mut Parts) {
        let leases = take(&mut self.leases).into_iter();
        parts.list(2, leases.map(|lease| lease.encode_to_vec().into()), &self);
    }
}

impl Split for TxnResponse {
    fn len_with(&self, list_sizes: &mut dyn Iterator<Item = usize>) -> usize {
        let without_ops = TxnResponse {
            header: self.header,
            succeeded: self.succeeded,
            responses: Vec::new(),
        };
        let ops = self.responses.iter();
        let ops_bytes: usize = ops.map(|op| field_bytes(op_bytes(op, list_sizes))).sum();
        without_ops.encoded_len() + ops_bytes
    }

    fn records(&self) -> usize {
        let counts = self.responses.iter().map(|op| match &op.response {
            Some(OpResponse::ResponseRange(range)) => range.kvs.len(),
            Some(OpResponse::ResponseDeleteRange(deletion)) => deletion.records(),
            Some(OpResponse::ResponseTxn(txn)) => txn.records(),
            Some(OpResponse::ResponsePut(_)) | None => 1,
        });
        counts.sum()
    }

    fn split(mut self, parts: &mut Parts) {
        let ops = take(&mut self.responses);
        self.encode_raw(&mut parts.fields);
        for op in ops {
            let bytes = op_bytes(&op, &mut parts.deferred_sizes());
            put_field_head(&mut parts.fields, 3, bytes);
            match op.response {
                Some(OpResponse::ResponseRange(range)) => parts.nested(1, range),
                Some(OpResponse::ResponsePut(put)) => parts.nested(2, put),
                Some(OpResponse::ResponseDeleteRange(deletion)) => parts.nested(3, deletion),
                Some(OpResponse::ResponseTxn(txn)) => parts.nested(4, txn),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Handle;

    use super::*;
    use crate::api::rpc::responses::metered::{read_txn, stop_if};
    use crate::api::rpc::tests::{filled_range, filled_store};
    use crate::proto::etcdserverpb::request_op::Request;
    use crate::proto::etcdserverpb::{
        LeaseStatus, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
    };
    use crate::state::machine::txn;

    async fn assert_sends<M: Split>(response: ListResponse<M>, expected: &M) {
        let sent = grpc::capture(true, async |pipe| response.send(pipe).await).await;
        assert_eq!(sent[..5], grpc::prefix(sent.len() - 5).unwrap());
        assert!(sent[5..] == expected.encode_to_vec());
    }

    async fn check(message: impl Split + Clone) {
        assert_sends(ListResponse::new(message.clone()), &message).await;
    }

    #[tokio::test]
    async fn a_message_in_parts_has_the_same_bytes() {
        let header = Some(ResponseHeader::default());
        let sizes = (0..1000).chain([SLICE_BYTES - 20, SLICE_BYTES, 1, 3 * SLICE_BYTES, 0]);
        let records: Vec<Bytes> = sizes.map(|size| vec![size as u8; size].into()).collect();
        let range = RangeResponse {
            header,
            kvs: records.clone(),
            more: true,
            count: 1 << 40,
        };
        let deletion = DeleteRangeResponse {
            header,
            deleted: 7,
            prev_kvs: records.clone(),
        };
        let put = |prev_kv| OpResponse::ResponsePut(PutResponse { header, prev_kv });
        let txn = |ops: [OpResponse; 3]| {
            let ops = ops.into_iter().map(Some).chain([None]);
            TxnResponse {
                header,
                succeeded: true,
                responses: ops.map(|response| ResponseOp { response }).collect(),
            }
        };
        let ranges = [range.clone(), RangeResponse::default()];
        let [long, empty] = ranges.map(OpResponse::ResponseRange);
        let inner = OpResponse::ResponseTxn(txn([long, put("abc".into()), empty]));
        let deletion = OpResponse::ResponseDeleteRange(deletion);
        check(txn([deletion, inner, put(Bytes::new())])).await;
        let range_response = Some(range);
        check(RangeStreamResponse { range_response }).await;
        let leases = (0..20_000).map(|id| LeaseStatus { id }).collect();
        check(LeaseLeasesResponse { header, leases }).await;
        check(LeaseTimeToLiveResponse {
            granted_ttl: 3,
            keys: records.clone(),
            ..Default::default()
        })
        .await;
        check(WatchResponse {
            fragment: true,
            events: records,
            ..Default::default()
        })
        .await;
    }

    #[tokio::test]
    async fn large_values_are_read_while_sending_or_at_once_for_a_slow_client() {
        let (_dir, store) = filled_store(2000, 2000);
        let request = filled_range(0);
        let respond = |kvs, count| RangeResponse {
            kvs,
            count,
            ..RangeResponse::default()
        };
        let read = || {
            let (view, go_on) = (store.view().unwrap(), &mut |_| stop_if(false));
            let (_, unread) = view.range_unread(&request, go_on).unwrap();
            let lists = Deferred::new([unread], Handle::current());
            ListResponse::with_lists(respond(Vec::new(), 7), lists, 0).unwrap()
        };
        let whole = respond(store.range(&request).unwrap().kvs, 7);
        assert_sends(read(), &whole).await;
        assert!(read().whole().await.unwrap().message == whole);
        let mut deferred = read().deferred.unwrap();
        let list = respond(whole.kvs, 0).encode_to_vec();
        let sent = grpc::capture(false, async |pipe| {
            pipe.begin_long_message(list.len())?;
            deferred.send_next(2, pipe).await
        });
        assert!(sent.await == list);
    }

    #[tokio::test]
    async fn a_long_transaction_reads_its_large_values_while_sending() {
        let (_dir, store) = filled_store(2000, 2000);
        let with = |change: fn(&mut RangeRequest)| {
            let mut range = filled_range(0);
            change(&mut range);
            let request = Some(Request::RequestRange(range));
            RequestOp { request }
        };
        let request = TxnRequest {
            success: vec![
                with(|range| range.limit = 1),
                with(|range| range.count_only = true),
                with(|_| {}),
                with(|range| range.keys_only = true),
                RequestOp {
                    request: Some(Request::RequestTxn(TxnRequest {
                        success: vec![
                            with(|range| range.limit = 600),
                            with(|range| range.limit = 100),
                        ],
                        ..TxnRequest::default()
                    })),
                },
                with(|range| range.revision = 1),
            ],
            ..TxnRequest::default()
        };
        let read = |min_deferred_bytes| {
            let (reply, lists) = read_txn(&store, &request, |_| false).unwrap().unwrap();
            let lists = Deferred::new(lists, Handle::current());
            ListResponse::with_lists(reply, lists, min_deferred_bytes).unwrap()
        };
        let whole = txn::read_only(&store.view().unwrap(), &request).unwrap();
        assert!(read(6 << 20).message == whole);
        assert_eq!(read(4 << 20).message.records(), 0);
        assert_sends(read(4 << 20), &whole).await;

        // For a stalled client, all lists are read without waiting.
        let stalled = read(4 << 20);
        let sent = grpc::capture(false, async |pipe| {
            send_long(stalled.message, stalled.bytes, stalled.deferred, pipe).await
        });
        assert!(sent.await[5..] == whole.encode_to_vec());
    }
}
