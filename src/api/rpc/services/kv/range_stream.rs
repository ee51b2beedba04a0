//! RangeStream: a range at one revision, sent in chunks.
//!
//! Each chunk is read in a blocking pool while the previous one is sent, and has its own memory
//! reservation. If the client pauses, the stream releases its view and keeps only one chunk. It is
//! ended only if another read needs that chunk's memory. Reading stops when the client disconnects
//! (RNG-27).

use std::pin::pin;
use std::sync::Arc;

use prost::Message as _;
use tonic::Result;

use crate::api::rpc::access::Principal;
use crate::api::rpc::grpc::{Pipe, Streaming};
use crate::api::rpc::responses::{
    HoldError, KvReader, ListResponse, MAX_VIEW_WAIT, Reservation, SharedReservation, run_blocking,
    spawn_on, stop_if,
};
use crate::api::rpc::status::{self, log_storage_error};
use crate::proto::etcdserverpb::range_request::SortTarget;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::{RangeProgress, RangeResult, ReadError, Reads as _, View};

/// The number of keys in the first chunk, as in etcd (RST-5).
const FIRST_CHUNK_KEYS: i64 = 10;

/// Only the last chunk has a header.
type Chunk = ListResponse<RangeStreamResponse>;

/// Reads the first chunk and starts the stream. Later chunks aim for a size of `target_bytes`.
pub(crate) async fn start(
    reader: KvReader,
    request: RangeRequest,
    principal: Principal,
    target_bytes: usize,
) -> Result<Streaming> {
    if request.sort_target() != SortTarget::Key {
        let response = reader.range(request).await?;
        if response.bytes > reader.max_response_bytes {
            return Err(status::exceeds_memory(reader.max_response_bytes));
        }
        let whole = response.whole().await?;
        let send = |pipe| send_sorted(whole.message, principal, target_bytes, pipe);
        return Ok(Streaming::new(send).holding(whole.memory));
    }
    let view = reader.short_read(&(), |reader, ()| Ok(reader.store.view()?));
    let view = view.await?;
    let cursor = RangeCursor {
        reader,
        store_revision: view.revision(),
        view: Some(Arc::new(view)),
        rest: RangeRequest {
            sort_order: 0,
            ..request
        },
        sent_keys: 0,
        chunk_keys: FIRST_CHUNK_KEYS,
        target_bytes,
    };
    let first = cursor.wait_and_read().await?;
    let memory = Arc::<SharedReservation>::default();
    let send = |pipe| cursor.send_all(first, principal, Arc::clone(&memory), pipe);
    Ok(Streaming::new(send).sharing(memory))
}

/// A position in a range, in ascending key order.
#[derive(Clone)]
struct RangeCursor {
    reader: KvReader,
    /// Released after a long wait for the client or for memory. Later chunks are then read from the
    /// history, which is slower.
    view: Option<Arc<View>>,
    /// The store's revision when the stream began, for the header (GEN-7).
    store_revision: i64,
    /// The request for the keys that are left.
    rest: RangeRequest,
    sent_keys: i64,
    chunk_keys: i64,
    target_bytes: usize,
}

impl RangeCursor {
    async fn send_all(
        mut self,
        mut chunk: Chunk,
        principal: Principal,
        memory: Arc<SharedReservation>,
        pipe: Pipe,
    ) -> Result<()> {
        loop {
            // Access may be revoked, so recheck it for each chunk. etcd rechecks only at the end.
            principal.confirm()?;
            match &chunk.message.range_response {
                Some(range) if range.header.is_none() => self.advance(range)?,
                _ => break,
            }
            let next = self.clone();
            let read = move || Ok(next.reader.memory.try_hold(next.read()?).ok());
            let reading = spawn_on(&self.reader.long_reads, read);
            let mut sending = pin!(send_chunk(chunk, &memory, &pipe));
            let next = if let Ok(sent) = tokio::time::timeout(MAX_VIEW_WAIT, &mut sending).await {
                sent?;
                reading.await?
            } else {
                drop(reading);
                self.view = None;
                sending.await?;
                None
            };
            if self.reader.store.compacted_revision() > self.revision() {
                return Err(status::COMPACTED.into());
            }
            chunk = match next {
                Some(next) => next,
                None => self.resume().await?,
            };
        }
        drop(self);
        send_chunk(chunk, &memory, &pipe).await
    }

    /// Reads the next chunk. Waits for memory indefinitely, so overload cannot fail the stream.
    async fn resume(&mut self) -> Result<Chunk> {
        loop {
            match self.wait_and_read().await {
                Err(HoldError::Busy(_)) => self.view = None,
                outcome => return Ok(outcome?),
            }
        }
    }

    async fn wait_and_read(&self) -> Result<Chunk, HoldError> {
        let read = || async {
            let cursor = self.clone();
            match self.sent_keys {
                // Read the first chunk in the normal blocking pool, so that a short stream does not
                // wait behind long reads.
                0 => run_blocking(move || cursor.read()).await,
                _ => spawn_on(&self.reader.long_reads, move || cursor.read()).await,
            }
        };
        self.reader.memory.hold_or_repeat(read).await
    }

    fn advance(&mut self, sent: &RangeResponse) -> Result<()> {
        let last = sent.kvs.last().ok_or(status::RECORD_DAMAGED)?;
        let last = KeyValue::decode(last.clone()).map_err(|_| status::RECORD_DAMAGED)?;
        self.rest.key = [&last.key[..], &[0]].concat().into();
        self.sent_keys += sent.kvs.len() as i64;
        if self.rest.limit > 0 {
            self.rest.limit -= sent.kvs.len() as i64;
        }
        self.chunk_keys = next_chunk_keys(self.chunk_keys, sent.encoded_len(), self.target_bytes);
        Ok(())
    }

    fn revision(&self) -> i64 {
        match self.rest.revision {
            ..=0 => self.store_revision,
            revision => revision,
        }
    }

    fn read(&self) -> Result<Chunk> {
        let found = self.read_bounded().map_err(log_storage_error)?;
        let is_last =
            !found.more || found.kvs.len() as i64 == self.rest.limit || self.rest.count_only;
        let mut range = RangeResponse {
            kvs: found.kvs,
            ..RangeResponse::default()
        };
        if is_last {
            range.header = self.reader.header.at(self.store_revision);
            range.more = found.more;
            range.count = self.sent_keys + found.count;
        }
        Ok(to_chunk(range))
    }

    /// Reads a chunk. If it is too large, retries with fewer keys. A chunk can be too large when
    /// large values follow thousands of small ones.
    fn read_bounded(&self) -> Result<RangeResult, ReadError> {
        // `max_bytes` must allow the first chunk's ten keys, even with maximum-size values (RST-5).
        let max_bytes = self.target_bytes.saturating_mul(FIRST_CHUNK_KEYS as usize);
        let mut request = self.rest.clone();
        request.revision = self.revision();
        if !(1..self.chunk_keys).contains(&request.limit) {
            request.limit = self.chunk_keys;
        }
        loop {
            let mut records = 0;
            let on_progress = &mut |so_far: RangeProgress| {
                records = so_far.records;
                stop_if(so_far.bytes > max_bytes)
            };
            let result = match &self.view {
                Some(view) => view.range_while(&request, on_progress)?,
                None => self.reader.store.range_while(&request, on_progress)?,
            };
            if !result.is_cut {
                return Ok(result);
            }
            request.limit = records as i64;
        }
    }
}

/// Sends a chunk. Meanwhile its reservation is in `memory`, where the connection can see it.
async fn send_chunk(mut chunk: Chunk, memory: &SharedReservation, pipe: &Pipe) -> Result<()> {
    memory.replace(std::mem::take(&mut chunk.memory));
    let sent = chunk.send(pipe).await;
    memory.replace(Reservation::default());
    sent
}

/// Sends a sorted range in chunks. The whole range is already in memory for sorting (RST-4).
async fn send_sorted(
    mut whole: RangeResponse,
    principal: Principal,
    target_bytes: usize,
    pipe: Pipe,
) -> Result<()> {
    let mut records = std::mem::take(&mut whole.kvs).into_iter();
    let mut keys = FIRST_CHUNK_KEYS;
    loop {
        principal.confirm()?;
        let kvs = records.by_ref().take(keys as usize).collect();
        if records.len() == 0 {
            return to_chunk(RangeResponse { kvs, ..whole }).send(&pipe).await;
        }
        let range = RangeResponse {
            kvs,
            ..RangeResponse::default()
        };
        keys = next_chunk_keys(keys, range.encoded_len(), target_bytes);
        to_chunk(range).send(&pipe).await?;
    }
}

fn to_chunk(range: RangeResponse) -> Chunk {
    let range_response = Some(range);
    ListResponse::new(RangeStreamResponse { range_response })
}

/// Computes the next chunk's key count from the previous chunk's size (RST-5). A key takes at least
/// one byte, so `target_bytes` is also an upper bound on the count.
fn next_chunk_keys(keys: i64, chunk_bytes: usize, target_bytes: usize) -> i64 {
    if chunk_bytes < target_bytes / 2 {
        (keys * 2).min(target_bytes.try_into().unwrap_or(i64::MAX / 2))
    } else if chunk_bytes > target_bytes.saturating_mul(2) {
        (keys / 2).max(1)
    } else {
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RST-5, RST-11.
    #[test]
    fn the_number_of_keys_adapts_to_the_size_of_a_chunk() {
        assert_eq!(next_chunk_keys(10, 400, 1000), 20);
        assert_eq!(next_chunk_keys(10, 500, 1000), 10);
        assert_eq!(next_chunk_keys(10, 2000, 1000), 10);
        assert_eq!(next_chunk_keys(10, 2001, 1000), 5);
        assert_eq!(next_chunk_keys(1, 2001, 1000), 1);
        assert_eq!(next_chunk_keys(800, 0, 1000), 1000);
        assert_eq!(next_chunk_keys(10, 100, usize::MAX), 20);
    }
}
