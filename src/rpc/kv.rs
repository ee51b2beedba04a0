//! The KV service: reads through a barrier from a view, writes through the
//! log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::authorizer::{Authorizer, Principal};
use super::blocking::run_blocking;
use super::caller::{Call, Caller};
use super::guarded_read::{ReadRefusal, ReadRequest, guarded_read};
use super::header::HeaderSource;
use super::late::Listed;
use super::pages::{End, Page, Pages};
use super::quota::{self, Quota};
use super::reader::Reader;
use super::room::{Held, Measured, Room};
use super::timing::{RequestKind, Timer};
use super::{status, steps, validate};
use crate::consensus::Consensus;
use crate::machine::txn;
use crate::mvcc::Store;
use crate::proto::etcdserverpb::range_request::SortTarget;
use crate::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};

/// Keys of the first chunk of a stream (RST-5).
const FIRST_CHUNK_KEYS: i64 = 10;

/// Of a stream that does not fit into its first chunk, one chunk is read, one waits, and
/// one is with the connection.
const HELD_CHUNKS: usize = 3;

/// A view of the store keeps old data from being removed. A client that has
/// not taken a chunk for so long no longer holds one.
const VIEW_IDLE: Duration = Duration::from_secs(10);

/// How often a physical compaction looks whether it is done. The last removal
/// is seen at most this late, beside the removal's own time.
const COMPACTION_POLL: Duration = Duration::from_millis(5);

#[derive(Debug, Clone)]
pub(super) struct KvLimits {
    /// LIM-1; also sets the size that RangeStream's chunks tend to (RST-5).
    pub(super) max_request_bytes: usize,
    /// TXN-20.
    pub(super) max_txn_ops: usize,
}

pub(super) struct KvService {
    pub(super) consensus: Consensus,
    pub(super) store: Store,
    pub(super) reader: Reader,
    pub(super) header: HeaderSource,
    pub(super) quota: Arc<Quota>,
    pub(super) authorizer: Arc<Authorizer>,
    pub(super) limits: KvLimits,
}

impl KvService {
    pub(super) async fn range(
        &self,
        call: Call<RangeRequest>,
    ) -> Result<Held<Listed<RangeResponse>>, Status> {
        let Call { caller, message } = call;
        if !message.serializable && self.consensus.status().is_learner {
            return Err(status::NOT_SUPPORTED_FOR_LEARNER.into());
        }
        validate::range(&message)?;
        let timer = Timer::request(RequestKind::Range);
        let read = |request| self.reader.range(request);
        let (read, _) = self.guarded(&caller, message, read).await?;
        let reply = read?;
        timer.succeed();
        Ok(reply)
    }

    pub(super) async fn range_stream(
        &self,
        call: Call<RangeRequest>,
    ) -> Result<Held<ReceiverStream<Result<RangeStreamResponse, Status>>>, Status> {
        let Call { caller, message } = call;
        validate::range_stream(&message)?;
        // The stream reads later, and confirms the principal for each chunk.
        let (message, principal) = self.guarded(&caller, message, std::future::ready).await?;
        let target_bytes = self.limits.max_request_bytes;
        // One chunk waits while the next is read.
        let (sender, receiver) = mpsc::channel(1);
        let stream = ChunkStream {
            header: self.header.clone(),
            target_bytes,
            principal,
            room: Arc::clone(&self.reader.room),
            sender,
        };
        let held = if message.sort_target() == SortTarget::Key {
            let begin = || StreamStart::read(self.store.clone(), message.clone(), target_bytes);
            let start = self.reader.room.hold_or_repeat(begin).await?;
            start.map(|start| tokio::spawn(stream.send_all(start.pages, start.first)))
        } else {
            let whole = self.reader.range(message).await?.whole().await?;
            whole.map(|whole| tokio::spawn(stream.send_sorted(whole)))
        };
        Ok(held.map(|_sending| ReceiverStream::new(receiver)))
    }

    pub(super) async fn put(&self, call: Call<PutRequest>) -> Result<PutResponse, Status> {
        let Call { caller, message } = call;
        self.quota.admit(quota::put_cost(&message)).await?;
        validate::put(&message)?;
        let timer = Timer::request(RequestKind::Put);
        let origin = self.authorizer.origin(&caller).await?;
        let mut reply = self.consensus.propose(origin, message).await?;
        steps::done("ordered and applied");
        timer.succeed();
        self.header.fill(&mut reply.header, self.store.revision());
        Ok(reply)
    }

    pub(super) async fn delete_range(
        &self,
        call: Call<DeleteRangeRequest>,
    ) -> Result<Held<Listed<DeleteRangeResponse>>, Status> {
        let Call { caller, message } = call;
        validate::delete_range(&message)?;
        let timer = Timer::request(RequestKind::DeleteRange);
        let origin = self.authorizer.origin(&caller).await?;
        let deletion = self.consensus.propose(origin, message).await?;
        steps::done("ordered and applied");
        timer.succeed();
        let mut reply = deletion.response;
        self.header.fill(&mut reply.header, self.store.revision());
        let Some(previous) = deletion.previous else {
            return Ok(self.reader.room.hold_anyway(reply.into()));
        };
        let room = Arc::clone(&self.reader.room);
        run_blocking(move || Ok(room.hold_anyway(Listed::new(reply, previous, &room)?))).await
    }

    pub(super) async fn txn(&self, call: Call<TxnRequest>) -> Result<Held<TxnResponse>, Status> {
        let Call { caller, message } = call;
        self.quota.admit(quota::txn_cost(&message)).await?;
        validate::txn(&message, self.limits.max_txn_ops)?;
        let mut reply = if txn::is_read_only(&message) {
            let timer = Timer::request(RequestKind::ReadonlyTxn);
            let read = |request| self.reader.txn(request);
            let (read, _) = self.guarded(&caller, message, read).await?;
            let reply = read?;
            timer.succeed();
            reply
        } else {
            let timer = Timer::request(RequestKind::Txn);
            let origin = self.authorizer.origin(&caller).await?;
            let reply = self.consensus.propose(origin, message).await?;
            steps::done("ordered and applied");
            timer.succeed();
            self.reader.room.hold_anyway(reply)
        };
        let header = &mut reply.message.header;
        self.header.fill(header, self.store.revision());
        Ok(reply)
    }

    pub(super) async fn compact(
        &self,
        call: Call<CompactionRequest>,
    ) -> Result<CompactionResponse, Status> {
        let Call { caller, message } = call;
        let timer = Timer::request(RequestKind::Compaction);
        let origin = self.authorizer.origin(&caller).await?;
        let mut reply = self.consensus.propose(origin, message).await?;
        steps::done("ordered and applied");
        timer.succeed();
        if message.physical {
            removal(&self.consensus, &self.store, message.revision).await?;
            steps::done("removed");
        }
        self.header.fill(&mut reply.header, self.store.revision());
        Ok(reply)
    }

    fn guarded<R: ReadRequest, Reading: Future>(
        &self,
        caller: &Caller,
        request: R,
        read: impl FnOnce(R) -> Reading,
    ) -> impl Future<Output = Result<(Reading::Output, Principal), ReadRefusal>> {
        guarded_read(&self.consensus, &self.authorizer, caller, request, read)
    }
}

/// Returns when everything superseded at `revision` is removed (CMP-6).
async fn removal(consensus: &Consensus, store: &Store, revision: i64) -> Result<(), Status> {
    while store.compaction_finished_revision() < revision {
        if consensus.has_failed() {
            return Err(status::STOPPED.into());
        }
        tokio::time::sleep(COMPACTION_POLL).await;
    }
    Ok(())
}

/// A RangeStream whose first page is read.
struct StreamStart {
    pages: Pages,
    first: Page,
    target_bytes: usize,
}

impl StreamStart {
    async fn read(
        store: Store,
        request: RangeRequest,
        target_bytes: usize,
    ) -> Result<StreamStart, Status> {
        // The first chunk has ten keys even if they are all of the largest size (RST-5).
        let max_page_bytes = target_bytes.saturating_mul(FIRST_CHUNK_KEYS as usize);
        let pages = Pages::open(store, request, max_page_bytes)?;
        let (pages, first) = pages.read_first(FIRST_CHUNK_KEYS).await?;
        Ok(StreamStart {
            pages,
            first,
            target_bytes,
        })
    }
}

/// An estimate of what the stream holds at a time.
impl Measured for StreamStart {
    fn bytes(&self) -> usize {
        let first_bytes = self.first.kvs.iter().map(Bytes::len).sum();
        match self.first.end {
            Some(_) => first_bytes,
            None => self
                .target_bytes
                .max(first_bytes)
                .saturating_mul(HELD_CHUNKS),
        }
    }
}

/// The sending side of one RangeStream.
struct ChunkStream {
    header: HeaderSource,
    /// Chunks grow while smaller than half of this, and shrink when larger
    /// than twice this (RST-5).
    target_bytes: usize,
    principal: Principal,
    room: Arc<Room>,
    sender: mpsc::Sender<Result<RangeStreamResponse, Status>>,
}

impl ChunkStream {
    async fn send_all(self, pages: Pages, first: Page) {
        if let Err(status) = self.send_chunks(pages, first).await {
            // Fails when the client is gone, and then nobody is to be told.
            let _ = self.sender.send(Err(status)).await;
        }
    }

    async fn send_chunks(&self, mut pages: Pages, mut page: Page) -> Result<(), Status> {
        let store_revision = pages.store_revision();
        let mut max_keys = FIRST_CHUNK_KEYS;
        loop {
            // Not only at the end, as in etcd: what follows may be secret now.
            self.principal.confirm()?;
            let mut chunk = RangeResponse {
                kvs: page.kvs,
                ..RangeResponse::default()
            };
            let chunk_bytes = chunk.encoded_len();
            if let Some(End { more, count }) = page.end {
                chunk.header = self.header.header(store_revision);
                chunk.more = more;
                chunk.count = count;
            }
            let is_delivered = self.send(respond(chunk), &mut pages).await;
            if page.end.is_some() || !is_delivered {
                return Ok(());
            }
            if pages.is_compacted() {
                return Err(status::COMPACTED.into());
            }
            max_keys = next_chunk_keys(max_keys, chunk_bytes, self.target_bytes);
            (pages, page) = pages.read_next(max_keys, &self.room).await?;
        }
    }

    /// Cuts into chunks what had to be read at once to be sorted (RST-4).
    async fn send_sorted(self, mut end: RangeResponse) {
        let mut records = std::mem::take(&mut end.kvs).into_iter();
        let mut max_keys = FIRST_CHUNK_KEYS;
        loop {
            let mut chunk = RangeResponse {
                kvs: records.by_ref().take(max_keys as usize).collect(),
                ..RangeResponse::default()
            };
            max_keys = next_chunk_keys(max_keys, chunk.encoded_len(), self.target_bytes);
            let is_last = records.len() == 0;
            if is_last {
                end.kvs = std::mem::take(&mut chunk.kvs);
                chunk = std::mem::take(&mut end);
            }
            let allowed = self.principal.confirm().map(|()| respond(chunk));
            let is_refused = allowed.is_err();
            let sent = self.sender.send(allowed.map_err(Status::from)).await;
            if is_last || is_refused || sent.is_err() {
                return;
            }
        }
    }

    /// Hands over one chunk, false when the client is gone. While it waits
    /// for long, `pages` is made to hold nothing.
    async fn send(&self, response: RangeStreamResponse, pages: &mut Pages) -> bool {
        let permit = match tokio::time::timeout(VIEW_IDLE, self.sender.reserve()).await {
            Ok(permit) => permit,
            Err(_) => {
                pages.unpin();
                self.sender.reserve().await
            }
        };
        permit.map(|permit| permit.send(Ok(response))).is_ok()
    }
}

fn respond(chunk: RangeResponse) -> RangeStreamResponse {
    RangeStreamResponse {
        range_response: Some(chunk),
    }
}

/// RST-5. The number is bounded because a chunk of that many keys would be
/// larger than any target even if each took a byte.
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
    fn chunks_follow_their_size() {
        assert_eq!(next_chunk_keys(10, 400, 1000), 20);
        assert_eq!(next_chunk_keys(10, 500, 1000), 10);
        assert_eq!(next_chunk_keys(10, 2000, 1000), 10);
        assert_eq!(next_chunk_keys(10, 2001, 1000), 5);
        assert_eq!(next_chunk_keys(1, 2001, 1000), 1);
        assert_eq!(next_chunk_keys(800, 0, 1000), 1000);
        assert_eq!(next_chunk_keys(10, 100, usize::MAX), 20);
    }
}
