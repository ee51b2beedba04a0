//! Chooses the thread for a read: **a read that is short and cached stays on the serving thread, and
//! every other read goes to a pool.**
//!
//! | attempt | thread | gives up at |
//! |---|---|---|
//! | 1, if the request names few keys | the serving thread | a cache miss, or [`IN_PLACE`] |
//! | 2 | the blocking pool | [`IN_POOL`] |
//! | 3, once its memory is reserved | the low-priority pool for long reads | the largest message |
//!
//! An attempt that gives up passes its estimate of the response size to the next attempt.

use std::ops::ControlFlow;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Result;

use super::blocking::{in_turn, run_blocking, spawn_on};
use super::deferred::Deferred;
use super::list::ListResponse;
use super::memory::MemoryBudget;
use super::metered::{UnreadTxn, Usage, read_txn, stop_if};
use crate::api::rpc::header::HeaderSource;
use crate::api::rpc::status::{self, StoreFailure, log_storage_error};
use crate::api::rpc::timing::{Timer, read_clock};
use crate::proto::codec::MAX_MESSAGE_BYTES;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse};
use crate::state::mvcc::{RangeProgress, RangeResult, ReadError, Store};
use crate::state::storage::if_cached;

/// This many short reads may wait for the disk at once. That keeps a fast disk busy, and leaves
/// most of the blocking pool's threads to other work.
pub(crate) const MAX_DISK_READS: usize = 64;

/// Reading this many cached keys takes at most a millisecond.
const SHORT_RANGE_KEYS: i64 = 1000;

/// A single-key read stays on the serving thread if it goes back at most this many revisions. Each
/// revision may cost a look-up of a few microseconds.
const SHORT_HISTORY_REVISIONS: i64 = 200;

/// The response size of a range in a transaction is estimated from this many records.
const SAMPLE_RECORDS: usize = 64;

struct ReadLimits {
    /// An attempt may read this much before it must estimate the response size and reserve memory.
    free_bytes: usize,
    bytes: usize,
}

const IN_PLACE: ReadLimits = ReadLimits {
    free_bytes: 256 << 10,
    bytes: 1 << 20,
};

/// A few milliseconds of reading: about a thousand Kubernetes objects.
const IN_POOL: ReadLimits = ReadLimits {
    free_bytes: 1 << 20,
    bytes: 4 << 20,
};

/// `Ok` is a response with its memory reserved. `Err` is the estimated size, for the next attempt.
type Attempt<M> = Result<ListResponse<M>, usize>;

#[derive(Clone)]
pub(crate) struct KvReader {
    pub(crate) store: Store,
    pub(crate) header: HeaderSource,
    pub(crate) memory: Arc<MemoryBudget>,
    pub(crate) max_response_bytes: usize,
    /// The pool for long reads. It has few threads, so its jobs must block on nothing but the disk.
    pub(crate) long_reads: Handle,
    /// Has [`MAX_DISK_READS`] permits.
    pub(crate) disk_turns: Arc<Semaphore>,
}

impl KvReader {
    pub(crate) async fn range(&self, request: RangeRequest) -> Result<ListResponse<RangeResponse>> {
        let timer = Timer::range();
        let attempt = match is_short(&request, || self.store.revision()) {
            true => {
                let read = |reader: &Self, request: &_| reader.try_range(request, IN_PLACE);
                self.short_read(&request, read).await?
            }
            false => Err(0),
        };
        let response = match attempt {
            Ok(response) => response,
            // Boxed, to keep the futures of short reads small.
            Err(bytes) => Box::pin(self.slow_range(request, bytes)).await?,
        };
        read_clock();
        timer.succeed();
        Ok(response)
    }

    pub(crate) async fn txn(&self, request: TxnRequest) -> Result<ListResponse<TxnResponse>> {
        let attempt = if is_short_txn(&request) {
            self.short_read(&request, Self::try_txn).await?
        } else {
            let (reader, request) = (self.clone(), request.clone());
            run_blocking(move || reader.try_txn(&request).map_err(log_storage_error)).await?
        };
        read_clock();
        let expected_bytes = match attempt {
            Some(Ok(response)) => return Ok(response),
            Some(Err(bytes)) => bytes,
            None => {
                let (store, request) = (self.store.clone(), request.clone());
                let estimate = move || expected_txn_bytes(&store, &request);
                run_blocking(move || estimate().map_err(log_storage_error)).await?
            }
        };
        Box::pin(self.long_txn(request, expected_bytes)).await
    }

    /// Runs a read of a few rows on the serving thread. If they are not cached, it starts over in
    /// the pool, so that the thread's other connections do not wait.
    pub(in crate::api::rpc) async fn short_read<R, T>(
        &self,
        request: &R,
        read: fn(&KvReader, &R) -> Result<T, StoreFailure>,
    ) -> Result<T>
    where
        R: Clone + Send + 'static,
        T: Send + 'static,
    {
        if let Some(outcome) = if_cached(|| read(self, request)) {
            return outcome.map_err(log_storage_error);
        }
        let from_disk = || {
            let (reader, request) = (self.clone(), request.clone());
            let read = move || read(&reader, &request).map_err(log_storage_error);
            // Boxed, to keep the futures of cached reads small.
            Box::pin(in_turn(&self.disk_turns, read))
        };
        from_disk().await
    }

    fn try_range(
        &self,
        request: &RangeRequest,
        limits: ReadLimits,
    ) -> Result<Attempt<RangeResponse>, StoreFailure> {
        let (mut expected, mut memory) = (None, None);
        let result = self.store.range_while(request, &mut |so_far| {
            if so_far.bytes < limits.free_bytes {
                return ControlFlow::Continue(());
            }
            let expected =
                expected.get_or_insert_with(|| expected_bytes(&self.store, request, so_far));
            if memory.is_none() && matches!(expected, Ok(bytes) if *bytes <= limits.bytes) {
                memory = self.memory.try_reserve(limits.bytes);
            }
            stop_if(memory.is_none() || so_far.bytes >= limits.bytes)
        })?;
        if result.is_cut
            && let Some(bytes) = expected
        {
            return Ok(Err(bytes?));
        }
        let mut response = ListResponse::new(self.respond(result));
        response.memory = memory.unwrap_or_default();
        Ok(self.memory.try_hold(response))
    }

    async fn slow_range(
        &self,
        request: RangeRequest,
        mut expected_bytes: usize,
    ) -> Result<ListResponse<RangeResponse>> {
        if expected_bytes <= IN_POOL.bytes {
            let (reader, request) = (self.clone(), request.clone());
            let read = move || {
                reader
                    .try_range(&request, IN_POOL)
                    .map_err(log_storage_error)
            };
            match run_blocking(read).await? {
                Ok(response) => return Ok(response),
                Err(bytes) => expected_bytes = bytes,
            }
        }
        let reading = self.long_range(request, MAX_MESSAGE_BYTES);
        Ok(self.memory.hold(expected_bytes, reading).await?)
    }

    /// Reads a range, but leaves its large values to be read later. Stops at `max_bytes`, or when
    /// the caller gives up.
    async fn long_range(
        &self,
        request: RangeRequest,
        max_bytes: usize,
    ) -> Result<ListResponse<RangeResponse>> {
        let (reader, given_up) = (self.clone(), CancellationToken::new());
        let _guard = given_up.clone().drop_guard();
        let read = move || {
            let (mut bytes, max_held_bytes) = (0, reader.max_response_bytes);
            let view = reader.store.view().map_err(log_storage_error)?;
            let found = view.range_unread(&request, &mut |so_far| {
                bytes = so_far.bytes;
                let is_too_much = bytes > max_bytes || so_far.held_bytes > max_held_bytes;
                stop_if(is_too_much || given_up.is_cancelled())
            });
            drop(view);
            let (result, unread) = found.map_err(log_storage_error)?;
            if result.is_cut {
                return Err(reader.refusal(bytes, max_bytes));
            }
            let range = reader.respond(result);
            ListResponse::with_unread(range, |range| &mut range.kvs, unread, reader.long_reads)
                .map(|response| response.holding_at_most(max_held_bytes))
        };
        spawn_on(&self.long_reads, read).await
    }

    /// Returns `None` if the attempt reached its limit before the response size was known.
    fn try_txn(&self, request: &TxnRequest) -> Result<Option<Attempt<TxnResponse>>, StoreFailure> {
        let is_too_much = |usage: Usage| usage.work_bytes > IN_PLACE.bytes;
        let Ok(reply) = read_txn(&self.store, request, is_too_much)? else {
            return Ok(None);
        };
        Ok(Some(self.memory.try_hold(self.respond_txn(reply)?)))
    }

    async fn long_txn(
        &self,
        request: TxnRequest,
        expected_bytes: usize,
    ) -> Result<ListResponse<TxnResponse>> {
        let (reader, given_up) = (self.clone(), CancellationToken::new());
        let _guard = given_up.clone().drop_guard();
        let read = move || {
            let max_bytes = reader.max_response_bytes.min(MAX_MESSAGE_BYTES);
            let is_too_much =
                |usage: Usage| usage.held_bytes > max_bytes || given_up.is_cancelled();
            match read_txn(&reader.store, &request, is_too_much).map_err(log_storage_error)? {
                Ok(reply) => reader.respond_txn(reply).map_err(log_storage_error),
                Err(usage) => Err(reader.refusal(usage.held_bytes, MAX_MESSAGE_BYTES)),
            }
        };
        let reading = async {
            match expected_bytes <= IN_POOL.bytes {
                true => run_blocking(read).await,
                false => spawn_on(&self.long_reads, read).await,
            }
        };
        Ok(self.memory.hold(expected_bytes, reading).await?)
    }

    /// The error for a read that was aborted as too large. `bytes` is the size it had reached.
    fn refusal(&self, bytes: usize, max_message_bytes: usize) -> tonic::Status {
        match bytes > max_message_bytes {
            true => status::too_large(bytes),
            false => status::exceeds_memory(self.max_response_bytes),
        }
    }

    fn respond(&self, result: RangeResult) -> RangeResponse {
        RangeResponse {
            header: self.header.at(result.revision),
            kvs: result.kvs,
            more: result.more,
            count: result.count,
        }
    }

    /// Blocks while it reads up to [`IN_POOL`] bytes. A longer response reads its large values
    /// while it is sent.
    fn respond_txn(
        &self,
        (mut reply, lists): UnreadTxn,
    ) -> Result<ListResponse<TxnResponse>, ReadError> {
        self.header.fill(&mut reply.header);
        let lists = Deferred::new(lists, self.long_reads.clone());
        ListResponse::of_ranges(reply, lists, IN_POOL.bytes)
    }
}

/// Whether a range touches few keys, judging by the request alone. At an old revision a small limit
/// does not help, because computing `count` may require reading the whole range.
fn is_short(request: &RangeRequest, store_revision: impl FnOnce() -> i64) -> bool {
    if request.revision > 0 {
        let is_recent = store_revision() - request.revision <= SHORT_HISTORY_REVISIONS;
        return is_recent && request.range_end.is_empty();
    }
    has_few_keys(request)
}

fn has_few_keys(request: &RangeRequest) -> bool {
    let is_bounded = (1..=SHORT_RANGE_KEYS).contains(&request.limit) && is_in_key_order(request);
    request.range_end.is_empty() || is_bounded || request.count_only
}

fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_order == 0 && request.sort_target == 0 && !request.has_filters()
}

/// Whether a transaction reads few keys. Any read at an old revision counts as long here, because a
/// transaction may contain many of them.
fn is_short_txn(request: &TxnRequest) -> bool {
    let mut compares = request.compare.iter();
    let mut ranges = ranges(&request.success).chain(ranges(&request.failure));
    compares.all(|compare| compare.range_end.is_empty())
        && ranges.all(|range| range.revision <= 0 && has_few_keys(range))
}

fn ranges(ops: &[RequestOp]) -> impl Iterator<Item = &RangeRequest> {
    ops.iter().filter_map(RequestOp::as_range)
}

/// Estimates the larger branch's response size by sampling each range at the current revision.
fn expected_txn_bytes(store: &Store, request: &TxnRequest) -> Result<usize, ReadError> {
    let of_range = |range: &RangeRequest| {
        let range = RangeRequest {
            revision: 0,
            ..range.clone()
        };
        let mut sample = None;
        let (_, unread) = store.view()?.range_unread(&range, &mut |so_far| {
            let is_enough = so_far.records >= SAMPLE_RECORDS || so_far.bytes >= IN_POOL.free_bytes;
            sample = is_enough.then_some(so_far);
            stop_if(is_enough)
        })?;
        match sample {
            Some(sample) => expected_bytes(store, &range, sample),
            None => Ok(unread.lens().sum()),
        }
    };
    let of_branch = |ops| ranges(ops).map(of_range).sum::<Result<usize, _>>();
    Ok(of_branch(&request.success)?.max(of_branch(&request.failure)?))
}

/// Estimates the response size: the mean size of the records read so far, multiplied by the number
/// of keys that the range currently has.
fn expected_bytes(
    store: &Store,
    request: &RangeRequest,
    so_far: RangeProgress,
) -> Result<usize, ReadError> {
    let all = RangeRequest {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        count_only: true,
        ..RangeRequest::default()
    };
    let mut count = store.range(&all)?.count;
    if request.limit > 0 && is_in_key_order(request) {
        count = count.min(request.limit);
    }
    let mean_bytes = so_far.bytes / so_far.records.max(1);
    let count = usize::try_from(count).unwrap_or(0);
    Ok(mean_bytes.saturating_mul(count))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::api::rpc::responses::list::Split as _;
    use crate::api::rpc::tests::{Fixture, filled_range, filled_store};
    use crate::proto::etcdserverpb::request_op::Request;

    /// Also covers the size limit of a response (LIM-4).
    #[tokio::test(flavor = "multi_thread")]
    async fn attempts_give_up_at_their_limits_and_without_memory() {
        let (fixture, (_dir, store)) = (Fixture::alone(), filled_store(6000, 1000));
        let reader = KvReader {
            store,
            memory: Arc::new(MemoryBudget::new(4 << 20, 1, Duration::ZERO)),
            ..fixture.services.api.kv.reader.clone()
        };
        let read = |limit, limits| match reader.try_range(&filled_range(limit), limits).unwrap() {
            Ok(response) => Ok(response.message.kvs.len()),
            Err(expected_bytes) => Err(expected_bytes / 1_000_000),
        };
        assert_eq!(read(900, IN_PLACE), Ok(900));
        assert_eq!(read(3000, IN_PLACE), Err(3));
        assert_eq!(read(3000, IN_POOL), Ok(3000));
        assert_eq!(read(0, IN_POOL), Err(6));
        let _taken = reader.memory.try_reserve(3 << 20);
        assert_eq!(read(900, IN_POOL), Ok(900));
        assert_eq!(read(3000, IN_POOL), Err(3));

        let refusal = reader.long_range(filled_range(0), 100).await.err().unwrap();
        let after_one_record = "grpc: trying to send message larger than max (1017 vs. 2147483647)";
        assert_eq!(refusal.message(), after_one_record);
        assert_eq!(refusal.code(), tonic::Code::ResourceExhausted);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_long_transaction_holds_no_large_values() {
        let (fixture, (_dir, store)) = (Fixture::alone(), filled_store(3000, 2000));
        let reader = KvReader {
            store,
            ..fixture.services.api.kv.reader.clone()
        };
        for (limit, held) in [(1000, 1000), (3000, 0)] {
            let request = Some(Request::RequestRange(filled_range(limit)));
            let txn = TxnRequest {
                success: vec![RequestOp { request }],
                ..TxnRequest::default()
            };
            let response = reader.long_txn(txn, 0).await.unwrap();
            assert!(response.bytes > 2000 * limit as usize);
            assert_eq!(response.message.records(), held);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_short_read_leaves_the_serving_thread_only_for_the_disk() {
        let (fixture, (_dir, store)) = (Fixture::alone(), filled_store(10, 2000));
        let reader = KvReader {
            store,
            ..fixture.services.api.kv.reader.clone()
        };
        let turns = &reader.disk_turns;
        turns.forget_permits(usize::MAX);
        reader.store.engine().flush().unwrap();
        let request = Some(Request::RequestRange(filled_range(5)));
        let txn = TxnRequest {
            success: vec![RequestOp { request }],
            ..TxnRequest::default()
        };
        let mut range = Box::pin(reader.range(filled_range(10)));
        assert!(range.as_mut().now_or_never().is_none());
        assert!(reader.txn(txn.clone()).now_or_never().is_none());

        turns.add_permits(1);
        assert_eq!(range.await.unwrap().message.kvs.len(), 10);
        assert_eq!(turns.forget_permits(1), 1);
        let cached = reader.txn(txn).now_or_never().unwrap();
        assert_eq!(cached.unwrap().message.records(), 5);
    }

    #[test]
    fn a_range_is_short_if_its_request_bounds_the_work() {
        let range = |range_end: &'static str, limit, sort_target| RangeRequest {
            key: "a".into(),
            range_end: range_end.into(),
            limit,
            sort_target,
            ..RangeRequest::default()
        };
        let is_short = |request: &RangeRequest| is_short(request, || 10);
        assert!(is_short(&range("", 0, 4)));
        assert!(is_short(&range("b", 500, 0)));
        let mut count = range("b", 0, 0);
        count.count_only = true;
        assert!(is_short(&count));
        count.revision = 5;
        assert!(!is_short(&count));
        assert!(!is_short(&range("b", 0, 0)));
        assert!(!is_short(&range("b", 5, 4)));
        assert!(!is_short(&range("b", 1_000_000, 0)));
    }
}
