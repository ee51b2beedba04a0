//! Chooses the thread for a read: **a read that is short and cached stays on the serving thread, and
//! every other read goes to a pool.**
//!
//! | attempt | thread | gives up at |
//! |---|---|---|
//! | 1, if it examines few keys | the serving thread | a cache miss, or [`IN_PLACE`] |
//! | 2 | the blocking pool | [`IN_POOL`] |
//! | 3, once its memory is reserved | the low-priority pool for long reads | the largest message |
//!
//! An attempt that gives up passes its [`Estimate`] to the next attempt.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::Result;

use super::blocking::{run_blocking, run_with_permit, spawn_on};
use super::deferred::Deferred;
use super::estimate::{Estimate, examined_keys};
use super::list::{ListResponse, Split};
use super::memory::{HoldError, MemoryBudget};
use super::metered::{Usage, read_txn, stop_if};
use super::reply_budget::ReplyBudget;
use crate::api::rpc::header::HeaderSource;
use crate::api::rpc::status::{self, StoreFailure, log_storage_error};
use crate::api::rpc::timing::{Timer, read_clock};
use crate::proto::codec::MAX_MESSAGE_BYTES;
use crate::proto::etcdserverpb::range_request::SortTarget;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse};
use crate::state::machine::reply::HasLists;
use crate::state::mvcc::{RangeProgress, RangeResult, ReadError, Store, Unread};
use crate::state::storage::if_cached;

/// This many short reads may wait for the disk at once. That keeps a fast disk busy, and leaves
/// most of the blocking pool's threads to other work.
pub(crate) const MAX_DISK_READS: usize = 64;

/// Reading this many cached keys takes at most a millisecond.
const SHORT_RANGE_KEYS: usize = 1000;

/// Examining this many cached keys takes about ten milliseconds. A longer read gets a low priority.
const MAX_POOL_KEYS: usize = 32 << 10;

pub(super) struct ReadLimits {
    /// An attempt may read this much before it must estimate the response size and reserve memory.
    free_bytes: usize,
    pub(super) bytes: usize,
}

const IN_PLACE: ReadLimits = ReadLimits {
    free_bytes: 256 << 10,
    bytes: 1 << 20,
};

/// A few milliseconds of reading: about a thousand Kubernetes objects.
pub(super) const IN_POOL: ReadLimits = ReadLimits {
    free_bytes: 1 << 20,
    bytes: 4 << 20,
};

/// The next estimate for a response that has outgrown its first one. It may have any size, so it
/// goes to the pool for long reads, whose few threads reuse their memory.
pub(super) const OUTGROWN_BYTES: usize = 2 * IN_POOL.bytes;

/// `Ok` is a response with its memory reserved. `Err` is for the next attempt.
type Attempt<M> = Result<ListResponse<M>, Estimate>;

/// Tells a long read to stop, given the records that it has so far.
pub(super) type IsTooMuch<'a> = dyn Fn(RangeProgress) -> bool + 'a;

/// A read that may be repeated, on any thread.
pub(super) trait LongRead<M>:
    Fn(&KvReader, &IsTooMuch<'_>) -> Result<ListResponse<M>> + Send + Sync + 'static
{
}

impl<M, F> LongRead<M> for F where
    F: Fn(&KvReader, &IsTooMuch<'_>) -> Result<ListResponse<M>> + Send + Sync + 'static
{
}

#[derive(Clone)]
pub(crate) struct KvReader {
    pub(crate) store: Store,
    pub(crate) header: HeaderSource,
    pub(crate) memory: Arc<MemoryBudget>,
    pub(crate) reply_memory: ReplyBudget,
    pub(crate) max_response_bytes: usize,
    /// The pool for long reads. It has few threads, so its jobs must block on nothing but the disk.
    pub(crate) long_reads: Handle,
    /// Has [`MAX_DISK_READS`] permits.
    pub(crate) disk_permits: Arc<Semaphore>,
}

impl KvReader {
    pub(crate) async fn range(&self, request: RangeRequest) -> Result<ListResponse<RangeResponse>> {
        let timer = Timer::range();
        let attempt = match is_short(&self.store, &request) {
            true => {
                let read = |reader: &Self, request: &_| reader.try_range(request, IN_PLACE);
                self.short_read(&request, read).await?
            }
            false => Err(Estimate::default()),
        };
        let response = match attempt {
            Ok(response) => response,
            // Boxed, to keep the futures of short reads small.
            Err(estimate) => Box::pin(self.slow_range(request, estimate)).await?,
        };
        read_clock();
        timer.succeed();
        Ok(response)
    }

    pub(crate) async fn txn(&self, request: TxnRequest) -> Result<ListResponse<TxnResponse>> {
        if is_short_txn(&self.store, &request)
            && let Some(response) = self.short_read(&request, Self::try_txn).await?
        {
            read_clock();
            return Ok(response);
        }
        Box::pin(self.long_txn(request)).await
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
            Box::pin(run_with_permit(&self.disk_permits, read))
        };
        from_disk().await
    }

    fn try_range(
        &self,
        request: &RangeRequest,
        limits: ReadLimits,
    ) -> Result<Attempt<RangeResponse>, StoreFailure> {
        let mut estimate = None;
        let mut memory = None;
        let mut keys = 0;
        let result = self.store.range_while(request, &mut |so_far| {
            let examined = keys;
            keys += 1;
            if so_far.bytes < limits.free_bytes && keys <= MAX_POOL_KEYS {
                return ControlFlow::Continue(());
            }
            let estimate = estimate.get_or_insert_with(|| {
                Estimate::from_sample(&self.store, request, so_far, examined)
            });
            let fits = |whole: &Estimate| whole.bytes <= limits.bytes && !is_long(*whole);
            if memory.is_none() && estimate.as_ref().is_ok_and(fits) {
                memory = self.memory.try_reserve(limits.bytes);
            }
            stop_if(memory.is_none() || so_far.bytes >= limits.bytes || keys > MAX_POOL_KEYS)
        })?;
        if result.is_cut
            && let Some(estimate) = estimate
        {
            let estimate = estimate?;
            let keys = keys.max(estimate.keys);
            return Ok(Err(Estimate { keys, ..estimate }));
        }
        let mut response = ListResponse::new(self.range_response(result));
        response.memory = memory.unwrap_or_default();
        let held = self.memory.try_hold(response);
        Ok(held.map_err(|bytes| Estimate { bytes, keys }))
    }

    async fn slow_range(
        &self,
        request: RangeRequest,
        mut estimate: Estimate,
    ) -> Result<ListResponse<RangeResponse>> {
        if !is_long(estimate) {
            let (reader, request) = (self.clone(), request.clone());
            let read = move || {
                reader
                    .try_range(&request, IN_POOL)
                    .map_err(log_storage_error)
            };
            match run_blocking(read).await? {
                Ok(response) => return Ok(response),
                Err(better) => estimate = better,
            }
        }
        let read = move |reader: &Self, is_too_much: &IsTooMuch<'_>| {
            reader.read_range(&request, is_too_much)
        };
        Ok(self.long_read(estimate, &Arc::new(read)).await?)
    }

    /// Reads a range, but leaves its large values to be read later.
    fn read_range(
        &self,
        request: &RangeRequest,
        is_too_much: &IsTooMuch<'_>,
    ) -> Result<ListResponse<RangeResponse>> {
        let mut returned = RangeProgress::NONE;
        let view = self.store.view().map_err(log_storage_error)?;
        let found = view.range_unread(request, &mut |so_far| {
            returned = so_far;
            stop_if(is_too_much(so_far))
        });
        let (result, unread) = found.map_err(log_storage_error)?;
        if result.is_cut {
            return Err(self.refusal(returned));
        }
        let response = self.respond(
            self.range_response(result),
            vec![unread],
            0,
            &self.long_reads,
        );
        response.map_err(log_storage_error)
    }

    /// Returns `None` if the attempt has reached its limit, or found no memory.
    fn try_txn(
        &self,
        request: &TxnRequest,
    ) -> Result<Option<ListResponse<TxnResponse>>, StoreFailure> {
        let is_too_much = |usage: Usage| usage.work_bytes() > IN_PLACE.bytes;
        let Ok((mut reply, lists)) = read_txn(&self.store, request, is_too_much)? else {
            return Ok(None);
        };
        self.header.fill(&mut reply.header);
        let response = self.respond(reply, lists, IN_POOL.bytes, &self.long_reads)?;
        Ok(self.memory.try_hold(response).ok())
    }

    async fn long_txn(&self, request: TxnRequest) -> Result<ListResponse<TxnResponse>> {
        let request = Arc::new(request);
        if !is_short_txn(&self.store, &request) {
            let reader = self.clone();
            let request = Arc::clone(&request);
            let attempt = move || reader.try_txn(&request).map_err(log_storage_error);
            if let Some(response) = run_blocking(attempt).await? {
                read_clock();
                return Ok(response);
            }
        }
        let sampled = Arc::clone(&request);
        let estimate = self.estimate(move |store| Estimate::of_txn(store, &sampled));
        let read = move |reader: &Self, is_too_much: &IsTooMuch<'_>| {
            let outcome = read_txn(&reader.store, &request, |usage| is_too_much(usage.returned));
            let outcome = outcome.map_err(log_storage_error)?;
            let (mut reply, lists) = outcome.map_err(|usage| reader.refusal(usage.returned))?;
            reader.header.fill(&mut reply.header);
            let response = reader.respond(reply, lists, IN_POOL.bytes, &reader.long_reads);
            response.map_err(log_storage_error)
        };
        Ok(self.long_read(estimate.await?, &Arc::new(read)).await?)
    }

    /// Runs `estimate` in the blocking pool.
    pub(super) async fn estimate(
        &self,
        estimate: impl FnOnce(&Store) -> Result<Estimate, ReadError> + Send + 'static,
    ) -> Result<Estimate> {
        let store = self.store.clone();
        run_blocking(move || estimate(&store).map_err(log_storage_error)).await
    }

    /// Runs `read` in a pool, once there is memory for its response.
    pub(super) async fn long_read<M: Send + 'static>(
        &self,
        estimate: Estimate,
        read: &Arc<impl LongRead<M>>,
    ) -> Result<ListResponse<M>, HoldError> {
        let attempt = self.try_without_waiting(estimate, read).await;
        let estimate = match attempt.map_err(HoldError::Read)? {
            Ok(response) => return Ok(response),
            Err(better) => better,
        };
        let reading = async {
            let response = self.read_until(|_| false, estimate, read).await?;
            Ok(response.expect("the attempt has no limit of its own"))
        };
        self.memory.hold(estimate.bytes, reading).await
    }

    /// Runs `read` in a pool if its response is small, and reserves its memory if that is free.
    async fn try_without_waiting<M: Send + 'static>(
        &self,
        estimate: Estimate,
        read: &Arc<impl LongRead<M>>,
    ) -> Result<Attempt<M>> {
        let held = match self.read_if_small(estimate, read).await? {
            Ok(response) => self.memory.try_hold(response),
            Err(larger) => return Ok(Err(larger)),
        };
        Ok(held.map_err(|bytes| Estimate { bytes, ..estimate }))
    }

    /// Runs `read` in a pool if its response is small, and reserves no memory. However long such a
    /// read takes, it must not wait for larger responses.
    pub(super) async fn read_if_small<M: Send + 'static>(
        &self,
        estimate: Estimate,
        read: &Arc<impl LongRead<M>>,
    ) -> Result<Attempt<M>> {
        if estimate.bytes > IN_POOL.free_bytes {
            return Ok(Err(estimate));
        }
        let is_large = |so_far: RangeProgress| so_far.bytes > IN_POOL.free_bytes;
        let response = self.read_until(is_large, estimate, read).await?;
        Ok(response.ok_or(Estimate {
            bytes: OUTGROWN_BYTES,
            ..estimate
        }))
    }

    /// Runs `read` in a pool, and reserves no memory. Returns `None` once `is_beyond` is true. The
    /// read also stops if the response gets too large, or the caller gives up.
    pub(super) async fn read_until<M: Send + 'static>(
        &self,
        is_beyond: fn(RangeProgress) -> bool,
        estimate: Estimate,
        read: &Arc<impl LongRead<M>>,
    ) -> Result<Option<ListResponse<M>>> {
        let given_up = CancellationToken::new();
        let _guard = given_up.clone().drop_guard();
        let reader = self.clone();
        let read = Arc::clone(read);
        let attempt = move || {
            let has_gone_beyond = Cell::new(false);
            let outcome = read(&reader, &|so_far| {
                has_gone_beyond.set(is_beyond(so_far));
                has_gone_beyond.get()
                    || so_far.bytes > MAX_MESSAGE_BYTES
                    || so_far.held_bytes > reader.max_response_bytes
                    || given_up.is_cancelled()
            });
            match has_gone_beyond.get() {
                true => Ok(None),
                false => outcome.map(Some),
            }
        };
        match is_long(estimate) {
            true => spawn_on(&self.long_reads, attempt).await,
            false => run_blocking(attempt).await,
        }
    }

    /// The error for a read that was stopped as too large, when it had these records.
    pub(super) fn refusal(&self, returned: RangeProgress) -> tonic::Status {
        match returned.bytes > MAX_MESSAGE_BYTES {
            true => status::too_large(returned.bytes),
            false => status::exceeds_memory(self.max_response_bytes),
        }
    }

    /// Blocks while it reads up to `min_deferred_bytes`. A longer response reads its large values
    /// in `pool` while it is sent.
    pub(super) fn respond<M: Split + HasLists>(
        &self,
        message: M,
        lists: Vec<Unread>,
        min_deferred_bytes: usize,
        pool: &Handle,
    ) -> Result<ListResponse<M>, StoreFailure> {
        let lists = Deferred::new(lists, pool.clone());
        let response = ListResponse::with_lists(message, lists, min_deferred_bytes)?;
        if response.bytes > MAX_MESSAGE_BYTES {
            return Err(StoreFailure::Refused(status::too_large(response.bytes)));
        }
        Ok(response.holding_at_most(self.max_response_bytes))
    }

    fn range_response(&self, result: RangeResult) -> RangeResponse {
        RangeResponse {
            header: self.header.at(result.revision),
            kvs: result.kvs,
            more: result.more,
            count: result.count,
        }
    }
}

fn is_long(estimate: Estimate) -> bool {
    estimate.bytes > IN_POOL.bytes || estimate.keys > MAX_POOL_KEYS
}

/// Whether a read touches few rows. The range of an old revision may have had any number of keys, and
/// a sort by value reads each large value.
fn is_short(store: &Store, request: &RangeRequest) -> bool {
    if request.range_end.is_empty() {
        return true;
    }
    request.revision <= 0
        && request.sort_target() != SortTarget::Value
        && examined_keys(store, request) <= SHORT_RANGE_KEYS
}

/// Whether a transaction reads few keys. Any read at an old revision counts as long here, because a
/// transaction may contain many of them. So does a nested transaction.
fn is_short_txn(store: &Store, request: &TxnRequest) -> bool {
    let mut compares = request.compare.iter();
    let mut ops = request.success.iter().chain(&request.failure);
    let is_short_op = |op: &RequestOp| {
        let range = op.as_range();
        range.is_some_and(|range| range.revision <= 0 && is_short(store, range))
    };
    compares.all(|compare| compare.range_end.is_empty()) && ops.all(is_short_op)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use futures_util::FutureExt as _;
    use prost::Message as _;

    use super::*;
    use crate::api::rpc::tests::{Fixture, filled_range, filled_store, store_with_values};
    use crate::limits::Overload;
    use crate::proto::etcdserverpb::request_op::Request;
    use crate::proto::mvccpb::KeyValue;
    use crate::state::storage::rows_touched;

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
            Err(estimate) => Err(estimate.bytes / 1_000_000),
        };
        assert_eq!(read(900, IN_PLACE), Ok(900));
        assert_eq!(read(3000, IN_PLACE), Err(3));
        assert_eq!(read(3000, IN_POOL), Ok(3000));
        assert_eq!(read(0, IN_POOL), Err(6));
        let _taken = reader.memory.try_reserve(3 << 20);
        assert_eq!(read(900, IN_POOL), Ok(900));
        assert_eq!(read(3000, IN_POOL), Err(3));

        let refusal = reader.refusal(RangeProgress {
            bytes: 1 << 31,
            ..RangeProgress::NONE
        });
        let text = "grpc: trying to send message larger than max (2147483648 vs. 2147483647)";
        assert_eq!(refusal.message(), text);
        assert_eq!(refusal.code(), tonic::Code::ResourceExhausted);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_list_of_very_many_keys_leaves_the_first_pool_after_its_sample() {
        let (fixture, (_dir, store)) = (Fixture::alone(), filled_store(40_000, 70));
        let reader = KvReader {
            store,
            ..fixture.services.api.kv.reader.clone()
        };

        let rows = rows_touched(|| {
            let attempt = reader.try_range(&filled_range(0), IN_POOL).unwrap();
            let estimate = attempt.err().unwrap();
            assert_eq!(estimate.keys, 40_000);
            assert!(estimate.bytes < IN_POOL.bytes);
        });
        assert!((1..20_000).contains(&rows), "{rows}");
    }

    /// A few keys are too small a sample: they would suggest a response of 400 MB.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_small_response_needs_no_memory_although_its_long_range_begins_with_large_values() {
        let (_dir, store) = store_with_values(40_000, |key| if key < 70 { 10_000 } else { 1 });
        let fixture = Fixture::alone();
        let reader = KvReader {
            store,
            memory: Arc::new(MemoryBudget::new(4 << 20, 1, Duration::ZERO)),
            ..fixture.services.api.kv.reader.clone()
        };
        let _taken = reader.memory.try_reserve(3 << 20).unwrap();

        let first_keys = RangeRequest {
            max_mod_revision: 71,
            ..filled_range(0)
        };
        let response = reader.range(first_keys).await.unwrap();
        assert!((700_000..800_000).contains(&response.bytes));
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
            let response = reader.long_txn(txn).await.unwrap();
            assert!(response.bytes > 2000 * limit as usize);
            assert_eq!(response.message.records(), held);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_read_with_an_order_and_a_limit_needs_no_memory_for_its_range() {
        let fixture = Fixture::alone();
        let (_dir, store) = filled_store(40_000, 200);
        let reader = KvReader {
            store,
            max_response_bytes: 100 << 10,
            memory: Arc::new(MemoryBudget::new(4 << 20, 1, Duration::ZERO)),
            ..fixture.services.api.kv.reader.clone()
        };
        let _all_memory = [3 << 20, 1 << 20].map(|bytes| reader.memory.try_reserve(bytes).unwrap());
        for sort_target in 0..5 {
            let range = RangeRequest {
                sort_order: 2,
                sort_target,
                ..filled_range(2)
            };
            let request = Some(Request::RequestRange(range.clone()));
            let txn = TxnRequest {
                success: vec![RequestOp { request }],
                ..TxnRequest::default()
            };
            assert_eq!(reader.range(range).await.unwrap().message.kvs.len(), 2);
            assert_eq!(reader.txn(txn).await.unwrap().message.records(), 2);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_read_that_outgrows_its_estimate_stops_until_it_has_memory() {
        let fixture = Fixture::alone();
        let (_dir, store) = filled_store(6000, 1000);
        let reader = KvReader {
            store,
            memory: Arc::new(MemoryBudget::new(4 << 20, 1, Duration::ZERO)),
            ..fixture.services.api.kv.reader.clone()
        };
        let read = Arc::new(|reader: &KvReader, is_too_much: &IsTooMuch<'_>| {
            let outcome = reader.read_range(&filled_range(0), is_too_much);
            assert!(outcome.is_err(), "the whole list was read");
            outcome
        });
        let _taken = reader.memory.try_reserve(3 << 20);
        let outcome = reader.long_read(Estimate::default(), &read).await;
        assert!(matches!(
            outcome,
            Err(HoldError::Busy(Overload::ResponseMemory))
        ));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_short_read_leaves_the_serving_thread_only_for_the_disk() {
        let (fixture, (_dir, store)) = (Fixture::alone(), filled_store(10, 2000));
        let reader = KvReader {
            store,
            ..fixture.services.api.kv.reader.clone()
        };
        let permits = &reader.disk_permits;
        permits.forget_permits(usize::MAX);
        reader.store.engine().flush().unwrap();
        let request = Some(Request::RequestRange(filled_range(5)));
        let txn = TxnRequest {
            success: vec![RequestOp { request }],
            ..TxnRequest::default()
        };
        let mut range = Box::pin(reader.range(filled_range(10)));
        assert!(range.as_mut().now_or_never().is_none());
        assert!(reader.txn(txn.clone()).now_or_never().is_none());

        permits.add_permits(1);
        assert_eq!(range.await.unwrap().message.kvs.len(), 10);
        assert_eq!(permits.forget_permits(1), 1);
        let cached = reader.txn(txn).now_or_never().unwrap();
        assert_eq!(cached.unwrap().message.records(), 5);
    }

    #[test]
    fn a_range_is_short_if_its_keys_or_its_limit_bound_the_work() {
        let (_dir, store) = filled_store(3000, 1);
        let is_short = |request: RangeRequest| is_short(&store, &request);
        assert!(is_short(filled_range(500)));
        assert!(!is_short(filled_range(0)));
        assert!(!is_short(filled_range(1_000_000)));

        let count = |revision| RangeRequest {
            count_only: true,
            revision,
            ..filled_range(0)
        };
        assert!(is_short(count(0)));
        assert!(!is_short(count(2)));

        let descending = |target: SortTarget, range| RangeRequest {
            sort_order: 2,
            sort_target: target.into(),
            ..range
        };
        assert!(is_short(descending(SortTarget::Key, filled_range(5))));
        assert!(!is_short(descending(SortTarget::Create, filled_range(5))));

        let hundred_keys = RangeRequest {
            range_end: store.range(&filled_range(101)).map(last_key).unwrap(),
            ..filled_range(0)
        };
        assert!(is_short(hundred_keys.clone()));
        assert!(is_short(descending(
            SortTarget::Create,
            hundred_keys.clone()
        )));
        assert!(!is_short(descending(SortTarget::Value, hundred_keys)));
    }

    fn last_key(mut result: RangeResult) -> Bytes {
        KeyValue::decode(result.kvs.pop().unwrap()).unwrap().key
    }
}
