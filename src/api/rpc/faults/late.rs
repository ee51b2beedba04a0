//! Writes that are applied after their callers have got a timeout.
//!
//! Such a write waits until the next call on one of its keys has run. So a client that looks whether
//! it was applied sees that it was not, and is wrong by the time that it gets this answer. A
//! planned put also waits out its own retries, so that it can overwrite a newer value.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use parking_lot::Mutex;

use crate::api::rpc::grpc::BoxFuture;
use crate::proto::etcdserverpb::PutRequest;
use crate::state::mvcc::KeyRange;

/// Each holds a request of up to 1.5 MB.
const MAX_WAITING: usize = 64;

/// Each `key` and `range_end` in a request.
pub(super) type Ranges = Vec<(Bytes, Bytes)>;

/// It runs once, when it is first awaited.
pub(super) type LateWrite = Shared<BoxFuture<()>>;

/// With its ranges, and the retry that it outlasts.
type WaitingWrite = (Ranges, Option<PutRequest>, LateWrite);

#[derive(Default)]
pub(super) struct LateWrites(Arc<Mutex<Vec<WaitingWrite>>>);

impl LateWrites {
    pub(super) fn has_room(&self) -> bool {
        self.0.lock().len() < MAX_WAITING
    }

    /// Without another call, the write runs after `limit`. A call equal to `retry` does not count.
    pub(super) fn add(
        &self,
        ranges: Ranges,
        retry: Option<PutRequest>,
        write: BoxFuture<()>,
        limit: Duration,
    ) {
        let (waiting, write) = (self.0.clone(), write.shared());
        waiting.lock().push((ranges, retry, write.clone()));
        tokio::spawn(async move {
            tokio::time::sleep(limit).await;
            write.await;
            waiting.lock().retain(|(.., it)| it.peek().is_none());
        });
    }

    /// The writes that follow a call with these ranges. One without keys follows any call.
    pub(super) fn due_after(&self, ranges: &Ranges, put: Option<&PutRequest>) -> Vec<LateWrite> {
        let begins_in = |left: &Ranges, right: &Ranges| {
            left.iter().any(|(first, _)| {
                right
                    .iter()
                    .any(|(key, end)| KeyRange::new(key, end).contains(first))
            })
        };
        let mut waiting = self.0.lock();
        waiting.retain(|(.., it)| it.peek().is_none());
        let due = waiting
            .iter()
            .filter(|(own, ..)| own.is_empty() || begins_in(own, ranges) || begins_in(ranges, own));
        due.filter(|(_, retry, _)| put.is_none() || retry.as_ref() != put)
            .map(|(.., write)| write.clone())
            .collect()
    }
}
