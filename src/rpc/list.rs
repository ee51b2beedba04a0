//! Responses that may be long, because they contain a list.
//!
//! A short response is encoded at once. A long one is split into leading fields, a list of already
//! encoded records, and trailing fields. The records are copied as the client reads, so the
//! response is never in memory twice. Large values can stay in the store until they are sent,
//! because the message's length can be computed without reading them. While such values are unread,
//! the response holds a *view* of the store: a RocksDB snapshot.

use std::any::Any;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tonic::Result;

use super::blocking::{run_blocking, spawn_on};
use super::grpc::{self, CallReply, IntoReply, Pipe, Streaming};
use super::reservation::{LARGE_BYTES, Reservation};
use crate::mvcc::Unread;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::proto::etcdserverpb::{
    DeleteRangeResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, PutResponse, RangeResponse,
    RangeStreamResponse, TxnResponse, WatchResponse,
};

/// Records are copied into slices of this size, to avoid small frames. If a large record overflows
/// its slice, the remainder is sent without copying.
const SLICE_BYTES: usize = 64 << 10;

/// Large values are read in blocks of this size, which take a few milliseconds each.
const BLOCK_BYTES: usize = 1 << 20;

/// The serving thread itself computes the encoded size of up to this many records. That takes far
/// less than a millisecond.
const QUICK_RECORDS: usize = 32_000;

/// An open view keeps the store from removing old data. The view is therefore released if the
/// client takes longer than this to read one block or chunk.
pub(super) const MAX_VIEW_WAIT: Duration =
    Duration::from_millis(if cfg!(test) { 10 } else { 5000 });

pub(super) struct ListResponse<M> {
    pub(super) message: M,
    /// The encoded size, including the deferred records.
    pub(super) bytes: usize,
    pub(super) memory: Reservation,
    deferred: Option<Box<Deferred>>,
}

/// Records that stay in the store until they are sent. They must be the message's only list.
struct Deferred {
    /// False if the records are too large to be in memory all at once.
    may_read_all: bool,
    unread: Unread,
    long_reads: Handle,
}

impl<M: Message> ListResponse<M> {
    pub(super) fn new(message: M) -> ListResponse<M> {
        ListResponse {
            bytes: message.encoded_len(),
            message,
            memory: Reservation::default(),
            deferred: None,
        }
    }

    /// Builds a response whose list is filled from `unread`. Blocks while it sums the record sizes.
    pub(super) fn with_unread(
        mut message: M,
        list: fn(&mut M) -> &mut Vec<Bytes>,
        unread: Unread,
        long_reads: Handle,
    ) -> Result<ListResponse<M>> {
        let list_bytes: usize = unread.lens().map(field_bytes).sum();
        if list_bytes < LARGE_BYTES || !unread.has_large() {
            *list(&mut message) = unread.read_all()?;
            return Ok(ListResponse::new(message));
        }
        let mut response = ListResponse::new(message);
        response.bytes += list_bytes;
        response.deferred = Some(Box::new(Deferred {
            may_read_all: true,
            unread,
            long_reads,
        }));
        Ok(response)
    }
}

impl ListResponse<RangeResponse> {
    /// Limits buffering. For a slow client, the remaining records are normally read into memory to
    /// release the view. A response larger than `max_bytes` keeps its view open instead.
    pub(super) fn holding_at_most(mut self, max_bytes: usize) -> Self {
        if let Some(deferred) = &mut self.deferred {
            deferred.may_read_all = self.bytes <= max_bytes;
        }
        self
    }

    /// Reads the deferred records into the message.
    pub(super) async fn whole(mut self) -> Result<Self> {
        if let Some(deferred) = self.deferred.take() {
            let Deferred {
                unread, long_reads, ..
            } = *deferred;
            self.message.kvs = spawn_on(&long_reads, || Ok(unread.read_all()?)).await?;
        }
        Ok(self)
    }
}

impl<M: Split> ListResponse<M> {
    /// Like [`ListResponse::new`], but runs in the blocking pool if there are many records.
    pub(super) fn measure(message: M) -> impl Future<Output = Result<Self>> {
        visit_records(message.records(), || ListResponse::new(message))
    }

    /// Sends the message, and keeps its memory reserved until the connection has accepted all
    /// bytes.
    pub(super) async fn send(self, pipe: &Pipe) -> Result<()> {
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
        let memory = take(&mut self.memory);
        let streaming = Streaming::new(|pipe| async move { self.send(&pipe).await });
        streaming.holding(memory).into_reply()
    }

    fn message(&self) -> &dyn Any {
        &self.message
    }
}

/// Runs `work` inline, or in the blocking pool if it has many records to visit.
pub(super) async fn visit_records<T: Send + 'static>(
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
        let lists = Vec::new();
        let mut parts = Parts { lists, fields };
        message.split(&mut parts);
        parts
    };
    let parts = visit_records(records, split).await?;
    parts.send(deferred, pipe).await
}

/// An encoded message in pieces: each list with the fields that precede it, then the last fields.
pub(super) struct Parts {
    lists: Vec<List>,
    fields: Vec<u8>,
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
        put_field_head(&mut self.fields, field, message.encoded_len());
        message.split(self);
    }

    async fn send(self, mut deferred: Option<Box<Deferred>>, pipe: &Pipe) -> Result<()> {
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
            if let Some(deferred) = deferred.take() {
                pipe.write(take(&mut slice).into());
                deferred.send(list.field, pipe).await?;
            }
        }
        slice.extend(self.fields);
        pipe.write(slice.into());
        Ok(())
    }
}

impl Deferred {
    /// Sends the records, reading one block ahead. If the client is slow, reads all remaining
    /// blocks so that the view can be released. Memory for those blocks is already reserved.
    async fn send(self, field: u32, pipe: &Pipe) -> Result<()> {
        let read = |unread| spawn_on(&self.long_reads, move || read_block(unread, field));
        let mut next = Some(read(self.unread));
        let mut is_slow = false;
        while let Some(reading) = next {
            let (block, rest) = reading.await?;
            next = (!rest.is_empty()).then(|| read(rest));
            if self.may_read_all {
                is_slow = is_slow || timeout(MAX_VIEW_WAIT, pipe.writable()).await.is_err();
            } else {
                pipe.writable().await;
            }
            pipe.write(block);
        }
        Ok(())
    }
}

fn read_block(mut unread: Unread, field: u32) -> Result<(Bytes, Unread)> {
    let (mut count, mut bytes) = (0, 0);
    for len in unread.lens() {
        (count, bytes) = (count + 1, bytes + field_bytes(len));
        if bytes >= BLOCK_BYTES {
            break;
        }
    }
    let mut block = Vec::with_capacity(bytes);
    unread.visit(count, &mut |record| {
        put_field_head(&mut block, field, record.len());
        block.extend_from_slice(record);
    })?;
    Ok((block.into(), unread))
}

/// The size of a record in a list. The tag takes one byte, since field numbers are below 16.
pub(super) fn field_bytes(len: usize) -> usize {
    1 + prost::length_delimiter_len(len) + len
}

fn put_field_head(buffer: &mut Vec<u8>, field: u32, len: usize) {
    encode_key(field, WireType::LengthDelimited, buffer);
    encode_varint(len as u64, buffer);
}

/// A message that consists mostly of lists.
pub(super) trait Split: Message + 'static {
    /// Appends the message's fields to `parts`, in field number order.
    fn split(self, parts: &mut Parts);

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
            put_field_head(&mut parts.fields, 3, op.encoded_len());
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
    use super::*;
    use crate::proto::etcdserverpb::{LeaseStatus, ResponseHeader, ResponseOp};
    use crate::rpc::metered::stop_if;
    use crate::rpc::tests::{filled_range, filled_store};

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
            let (range, runtime) = (respond(Vec::new(), 7), Handle::current());
            ListResponse::with_unread(range, |range| &mut range.kvs, unread, runtime).unwrap()
        };
        let whole = respond(store.range(&request).unwrap().kvs, 7);
        assert_sends(read(), &whole).await;
        assert!(read().whole().await.unwrap().message == whole);
        let deferred = read().deferred.unwrap();
        let list = respond(whole.kvs, 0).encode_to_vec();
        let sent = grpc::capture(false, async |pipe| {
            pipe.begin_long_message(list.len())?;
            deferred.send(2, pipe).await
        });
        assert!(sent.await == list);
    }
}
