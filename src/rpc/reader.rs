//! Reads of the KV service: on which thread, and how much before there is room for it.
//!
//! A short answer is read at once, by the thread that was asked. Where that sees that it
//! will be longer, the pool for blocking work begins again; and where it will be very long,
//! or there is no room for it now, it is read when its turn has come.

use std::ops::ControlFlow;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::blocking::run_blocking;
use super::header::HeaderSource;
use super::late::Listed;
use super::metered::{Usage, read_txn};
use super::room::{Held, Reserved, Room};
use super::status;
use super::timing::Timer;
use crate::mvcc::{Progress, RangeResult, ReadError, Store, Unread};
use crate::proto::codec::MAX_MESSAGE_BYTES;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse};

/// Ranges that return at most this many keys are read where they arrive: a
/// millisecond at worst when cached. Larger ones go to the pool for blocking
/// work, whose detour costs some ten microseconds.
const SHORT_RANGE_KEYS: i64 = 1000;

/// A single key is read in place up to this many revisions back. Each of them may cost
/// a look-up of some microseconds.
const SHORT_HISTORY_REVISIONS: i64 = 200;

/// The size of a transaction's range is estimated from this many records.
const SAMPLE_RECORDS: usize = 64;

/// How much of an answer is read at once.
struct Most {
    /// Before there is room for it, and before its size is estimated.
    free_bytes: usize,
    bytes: usize,
}

/// On the threads that carry all calls.
const IN_PLACE: Most = Most {
    free_bytes: 256 << 10,
    bytes: 1 << 20,
};

/// Some milliseconds of reading. A thousand objects of Kubernetes are of that size.
const IN_POOL: Most = Most {
    free_bytes: 1 << 20,
    bytes: 4 << 20,
};

pub(super) struct Reader {
    pub(super) store: Store,
    pub(super) header: HeaderSource,
    pub(super) room: Arc<Room>,
}

/// What is read of a range before its turn.
enum First {
    Whole(RangeResult, Option<Reserved>),
    /// Of about so many bytes.
    Part(usize),
}

impl Reader {
    pub(super) async fn range(
        &self,
        request: RangeRequest,
    ) -> Result<Held<Listed<RangeResponse>>, Status> {
        let timer = Timer::range();
        let respond = |result: RangeResult| RangeResponse {
            header: self.header.header(result.revision),
            kvs: result.kvs,
            more: result.more,
            count: result.count,
        };
        let mut first = First::Part(0);
        if is_short(&request, || self.store.revision()) {
            first = read_first(&self.store, &self.room, &request, IN_PLACE)?;
        }
        if matches!(first, First::Part(bytes) if bytes <= IN_POOL.bytes) {
            let (store, room) = (self.store.clone(), Arc::clone(&self.room));
            let request = request.clone();
            first = run_blocking(move || Ok(read_first(&store, &room, &request, IN_POOL)?)).await?;
        }
        let held = match first {
            First::Whole(result, reserved) => self.room.try_hold(respond(result).into(), reserved),
            First::Part(expected_bytes) => Err(expected_bytes),
        };
        let reply = match held {
            Ok(reply) => reply,
            Err(expected_bytes) => {
                let reading = async {
                    let store = self.store.clone();
                    let (result, unread) =
                        read_long(&self.room, store, request, MAX_MESSAGE_BYTES).await?;
                    let (response, room) = (respond(result), Arc::clone(&self.room));
                    run_blocking(move || Listed::new(response, unread, &room)).await
                };
                // Boxed, so that short reads need not carry what it keeps.
                Box::pin(self.room.hold(expected_bytes, reading)).await?
            }
        };
        timer.succeed();
        Ok(reply)
    }

    /// A transaction that writes nothing.
    pub(super) async fn txn(&self, request: TxnRequest) -> Result<Held<TxnResponse>, Status> {
        let is_too_much = |usage: Usage| usage.work_bytes > IN_PLACE.bytes;
        let first = if is_short_txn(&request) {
            read_txn(&self.store, &request, is_too_much)?
        } else {
            let (store, request) = (self.store.clone(), request.clone());
            run_blocking(move || read_txn(&store, &request, is_too_much)).await?
        };
        let expected_bytes = match first.map(|reply| self.room.try_hold(reply, None)) {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(bytes)) => bytes,
            Err(_) => {
                let (store, request) = (self.store.clone(), request.clone());
                run_blocking(move || Ok(expected_txn_bytes(&store, &request)?)).await?
            }
        };
        Box::pin(self.long_txn(request, expected_bytes)).await
    }

    /// Waits for room, then reads. Stops when the caller gives up or no message can
    /// hold the result.
    async fn long_txn(
        &self,
        request: TxnRequest,
        expected_bytes: usize,
    ) -> Result<Held<TxnResponse>, Status> {
        let given_up = CancellationToken::new();
        let _guard = given_up.clone().drop_guard();
        let store = self.store.clone();
        let read = move || {
            let is_too_much =
                |usage: Usage| usage.held_bytes > MAX_MESSAGE_BYTES || given_up.is_cancelled();
            let outcome = read_txn(&store, &request, is_too_much)?;
            outcome.map_err(|usage| status::too_large(usage.held_bytes))
        };
        let reading = async {
            match expected_bytes <= IN_POOL.bytes {
                true => run_blocking(read).await,
                false => self.room.read_long(read).await,
            }
        };
        self.room.hold(expected_bytes, reading).await
    }
}

/// Whether a range touches few keys, as far as the request tells. At an old
/// revision even the count of a short range may take reading the whole range.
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

/// Whether the answer is a stretch of the keys as they lie: neither sorted nor
/// filtered.
fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_order == 0
        && request.sort_target == 0
        && request.min_mod_revision == 0
        && request.max_mod_revision == 0
        && request.min_create_revision == 0
        && request.max_create_revision == 0
}

/// No old revision is short here, since there may be many ranges.
fn is_short_txn(request: &TxnRequest) -> bool {
    let mut compares = request.compare.iter();
    let mut ranges = ranges(&request.success).chain(ranges(&request.failure));
    compares.all(|compare| compare.range_end.is_empty())
        && ranges.all(|range| range.revision <= 0 && has_few_keys(range))
}

fn ranges(ops: &[RequestOp]) -> impl Iterator<Item = &RangeRequest> {
    ops.iter().filter_map(|op| match &op.request {
        Some(Op::RequestRange(range)) => Some(range),
        _ => None,
    })
}

/// Estimates the larger branch from the first records of each range, as they are now.
fn expected_txn_bytes(store: &Store, request: &TxnRequest) -> Result<usize, ReadError> {
    let of_range = |range: &RangeRequest| {
        let range = RangeRequest {
            revision: 0,
            ..range.clone()
        };
        let mut sample = None;
        let (_, unread) = store.view()?.range_unread(&range, &mut |so_far| {
            if so_far.records < SAMPLE_RECORDS && so_far.bytes < IN_POOL.free_bytes {
                return ControlFlow::Continue(());
            }
            sample = Some(so_far);
            ControlFlow::Break(())
        })?;
        match sample {
            Some(sample) => expected_bytes(store, &range, sample),
            None => Ok(unread.lens().sum()),
        }
    };
    let of_branch = |ops| ranges(ops).map(of_range).sum::<Result<usize, _>>();
    Ok(of_branch(&request.success)?.max(of_branch(&request.failure)?))
}

fn read_first(
    store: &Store,
    room: &Room,
    request: &RangeRequest,
    most: Most,
) -> Result<First, ReadError> {
    let mut expected = None;
    let mut reserved = None;
    let result = store.range_while(request, &mut |so_far| {
        if so_far.bytes < most.free_bytes {
            return ControlFlow::Continue(());
        }
        let expected = expected.get_or_insert_with(|| expected_bytes(store, request, so_far));
        let fits = matches!(expected, Ok(bytes) if *bytes <= most.bytes);
        if reserved.is_none() && fits {
            reserved = room.try_reserve(most.bytes);
        }
        match reserved {
            Some(_) if so_far.bytes < most.bytes => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        }
    })?;
    Ok(match expected {
        Some(expected_bytes) if result.is_cut => First::Part(expected_bytes?),
        _ => First::Whole(result, reserved),
    })
}

/// What follows is taken to be like what was read, as often as there are keys now.
fn expected_bytes(
    store: &Store,
    request: &RangeRequest,
    so_far: Progress,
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

/// Reads a long range but for its large values.
///
/// That ends when nobody waits for it any more, and what no message can hold is refused as
/// soon as that is seen, not when gigabytes are there to be sent.
async fn read_long(
    room: &Room,
    store: Store,
    request: RangeRequest,
    max_bytes: usize,
) -> Result<(RangeResult, Unread), Status> {
    let given_up = CancellationToken::new();
    let _guard = given_up.clone().drop_guard();
    let reading = room.read_long(move || {
        let mut bytes = 0;
        let (result, unread) = store.view()?.range_unread(&request, &mut |so_far| {
            bytes = so_far.bytes;
            match bytes > max_bytes || given_up.is_cancelled() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        match result.is_cut {
            true => Err(status::too_large(bytes)),
            false => Ok((result, unread)),
        }
    });
    reading.await
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::runtime::Handle;

    use super::*;
    use crate::rpc::tests::filled_store;

    /// LIM-4.
    #[tokio::test]
    async fn a_range_that_no_message_can_hold_is_given_up() {
        let (_dir, store) = filled_store(3000, 1000);
        let whole = RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            ..RangeRequest::default()
        };
        let room = Room::new(1 << 30, Duration::ZERO, Handle::current());
        let read = read_long(&room, store.clone(), whole.clone(), usize::MAX).await;
        let (result, unread) = read.unwrap();
        assert_eq!(result.count, 3000);
        assert_eq!(unread.read_all().unwrap().len(), 3000);
        // Already after the first records.
        let refused = read_long(&room, store, whole, 100).await.err().unwrap();
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        let text = refused.message();
        let size: usize = text
            .strip_prefix("grpc: trying to send message larger than max (")
            .and_then(|rest| rest.strip_suffix(" vs. 2147483647)"))
            .unwrap_or_else(|| panic!("{text}"))
            .parse()
            .unwrap();
        assert!(size < 10_000, "{size}");
    }

    #[tokio::test]
    async fn at_once_is_read_what_is_not_too_long_and_has_room() {
        let (_dir, store) = filled_store(6000, 1000);
        let read = |room: &Room, limit, most| {
            let request = RangeRequest {
                key: "k".into(),
                range_end: "l".into(),
                limit,
                ..RangeRequest::default()
            };
            match read_first(&store, room, &request, most).unwrap() {
                First::Whole(result, reserved) => Ok((result.kvs.len(), reserved.is_some())),
                First::Part(expected_bytes) => Err(expected_bytes / 1_000_000),
            }
        };
        let room = Room::new(1 << 30, Duration::ZERO, Handle::current());
        assert_eq!(read(&room, 200, IN_PLACE), Ok((200, false)));
        assert_eq!(read(&room, 900, IN_PLACE), Ok((900, true)));
        assert_eq!(read(&room, 3000, IN_PLACE), Err(3));
        assert_eq!(read(&room, 900, IN_POOL), Ok((900, false)));
        assert_eq!(read(&room, 3000, IN_POOL), Ok((3000, true)));
        assert_eq!(read(&room, 0, IN_POOL), Err(6));
        // Whatever lacks room may still be short.
        let full = Room::new(1 << 20, Duration::ZERO, Handle::current());
        let all = full.try_reserve(3 << 20);
        assert_eq!(read(&full, 900, IN_POOL), Ok((900, false)));
        assert_eq!(read(&full, 3000, IN_POOL), Err(3));
        drop(all);
        assert_eq!(read(&full, 3000, IN_POOL), Ok((3000, true)));
    }

    #[test]
    fn short_ranges_are_those_that_say_so() {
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
