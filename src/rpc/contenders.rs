//! The queue of keys behind the Lock and Election services.
//!
//! A contender puts a key under the lock's or election's name and attaches it to a lease. The
//! oldest key under that name wins. etcd's clients (client/v3/concurrency) use the same keys, so
//! they can share a queue with these services. The keys are read and written by ordinary calls with
//! the caller's permissions (LCK-11).
//!
//! If a caller disconnects while it waits, its key is deleted. If a waiting caller's key is deleted
//! or its lease expires, that caller never wins.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::caller::{Call, Caller};
use super::kv::KvService;
use super::lease::LeaseService;
use super::status::{self, Refusal};
use super::watches::{RangeWatch, Watches};
use crate::consensus::Consensus;
use crate::machine::command::Origin;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as Reply;
use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest,
};
use crate::proto::mvccpb::KeyValue;
use crate::proto::mvccpb::event::EventType;

/// TTL of the lease that we grant when the caller passes none (LCK-4).
const LEASE_SECONDS: i64 = 60;

/// Attempts to delete the key of a disconnected caller. If all fail, the key ends with its lease.
const REMOVALS: usize = 10;
const REMOVAL_RETRY: Duration = Duration::from_secs(1);

/// Delay before retrying a read that failed because no leader was available.
pub(super) const RETRY: Duration = Duration::from_millis(50);

pub(super) struct Contenders {
    pub(super) kv: Arc<KvService>,
    pub(super) lease: Arc<LeaseService>,
    pub(super) watches: Watches,
    pub(super) consensus: Consensus,
    /// Cancelled at shutdown, so that waiting callers retry on another member.
    pub(super) shutdown: CancellationToken,
}

/// A caller in the queue. If it has to wait and is dropped before [`Contenders::turn`] finishes,
/// its key is deleted.
pub(super) struct Contender {
    pub(super) place: Place,
    pub(super) lease: i64,
    /// The key's value, if the key already existed.
    pub(super) previous: Option<Bytes>,
    /// Header of the transaction that created or found the key.
    pub(super) header: Option<ResponseHeader>,
    /// Whether that transaction found no older key.
    is_first: bool,
}

/// A key and its create revision, which determines its position in the queue.
pub(super) struct Place {
    pub(super) key: Bytes,
    pub(super) created: i64,
    /// Runs on drop. `None` if the key must be kept.
    removal: Option<Removal>,
}

impl Place {
    fn keep(&mut self) {
        self.removal = None;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // Without a runtime the server is shutting down, and the key will end with its lease.
        if let Some(removal) = self.removal.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(removal.run());
        }
    }
}

/// Deletes the key of a caller that disconnected while waiting.
struct Removal {
    consensus: Consensus,
    txn: TxnRequest,
}

impl Removal {
    /// If the key `was_there`, another call with the same lease created it and may hold the lock by
    /// now. Such a key is deleted only if an older key still exists.
    fn new(
        consensus: Consensus,
        name: &Bytes,
        key: &Bytes,
        created: i64,
        was_there: bool,
    ) -> Removal {
        let delete = DeleteRangeRequest {
            key: key.clone(),
            ..DeleteRangeRequest::default()
        };
        let delete = TxnRequest {
            compare: vec![is_created_at(key, created)],
            success: vec![op(Op::RequestDeleteRange(delete))],
            failure: Vec::new(),
        };
        let txn = match was_there {
            false => delete,
            true => TxnRequest {
                compare: vec![none_is_before(name, created)],
                success: Vec::new(),
                failure: vec![op(Op::RequestTxn(delete))],
            },
        };
        Removal { consensus, txn }
    }

    /// Proposes in the member's own name, because the caller's credentials may have expired.
    async fn run(self) {
        for _ in 0..REMOVALS {
            let removing = self.consensus.propose(Origin::Member, self.txn.clone());
            match removing.await {
                Ok(_) => return,
                Err(error) => tracing::debug!(%error, "a place in line is still to be given up"),
            }
            tokio::time::sleep(REMOVAL_RETRY).await;
        }
    }
}

impl Contenders {
    /// Joins the queue under `name`, or finds the lease's existing key (LCK-1 to LCK-4). The same
    /// transaction finds the head of the queue.
    ///
    /// If the future is dropped, the key is still created, and then deleted. A key at the head of
    /// the queue is kept, because the caller may have retried with the same lease and won.
    pub(super) async fn enter(
        self: &Arc<Self>,
        caller: &Caller,
        name: &Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Contender, Status> {
        let (contenders, caller, name) = (Arc::clone(self), caller.clone(), name.clone());
        let entering =
            tokio::spawn(async move { contenders.take_place(&caller, &name, lease, value).await });
        // Joining fails if the task panicked or the runtime is shutting down.
        let entered = entering.await;
        entered.unwrap_or_else(|_| Err(status::STOPPED.into()))
    }

    async fn take_place(
        &self,
        caller: &Caller,
        name: &Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Contender, Status> {
        let lease = match lease {
            0 => self.grant(caller).await?,
            lease => lease,
        };
        let key = Bytes::from([&prefix(name)[..], hex(lease).as_bytes()].concat());
        let put = PutRequest {
            key: key.clone(),
            value,
            lease,
            ..PutRequest::default()
        };
        let txn = TxnRequest {
            compare: vec![is_created_at(&key, 0)],
            success: vec![op(Op::RequestPut(put)), op(Op::RequestRange(first(name)))],
            failure: vec![
                op(Op::RequestRange(one(&key))),
                op(Op::RequestRange(first(name))),
            ],
        };
        let reply = self.txn(caller, txn).await?;
        let revision = reply.header.as_ref().map_or(0, |header| header.revision);
        let present = found(&reply, 0)?;
        let created = present.as_ref().map_or(revision, |kv| kv.create_revision);
        let is_first = found(&reply, 1)?.is_some_and(|first| first.create_revision == created);
        let removal = (!is_first).then(|| {
            let was_there = present.is_some();
            Removal::new(self.consensus.clone(), name, &key, created, was_there)
        });
        Ok(Contender {
            place: Place {
                key,
                created,
                removal,
            },
            lease,
            previous: present.map(|kv| kv.value),
            header: reply.header,
            is_first,
        })
    }

    /// Waits until the contender's key is the oldest, and returns the header of the response that
    /// showed this.
    ///
    /// # Errors
    /// Returns `gone` if the key has been deleted.
    pub(super) async fn turn(
        &self,
        caller: &Caller,
        name: &Bytes,
        contender: &mut Contender,
        gone: Refusal,
    ) -> Result<Option<ResponseHeader>, Status> {
        if contender.is_first {
            return Ok(contender.header);
        }
        let place = &mut contender.place;
        tokio::select! {
            waited = self.wait(caller, name, place) => {
                let header = waited?;
                place.keep();
                header.ok_or_else(|| gone.into()).map(Some)
            }
            () = self.shutdown.cancelled() => {
                // Keep the position, so the caller can retry on another member with the same lease.
                place.keep();
                Err(status::STOPPED.into())
            }
        }
    }

    /// Returns `None` if the contender's own key has been deleted.
    async fn wait(
        &self,
        caller: &Caller,
        name: &Bytes,
        place: &Place,
    ) -> Result<Option<ResponseHeader>, Status> {
        loop {
            // Check our key and find its predecessor in one transaction, at the same revision.
            let read = TxnRequest {
                compare: vec![is_created_at(&place.key, place.created)],
                success: vec![op(Op::RequestRange(last_before(name, place.created)))],
                failure: Vec::new(),
            };
            let reply = self.read(caller, read).await?;
            if !reply.succeeded {
                return Ok(None);
            }
            let Some(before) = found(&reply, 0)? else {
                return Ok(reply.header);
            };
            let from = reply.header.map_or(0, |header| header.revision) + 1;
            tokio::select! {
                ended = self.deleted(caller, before.key, from) => ended?,
                ended = self.deleted(caller, place.key.clone(), from) => ended?,
            }
        }
    }

    /// Waits until the key is deleted at revision `from` or later. Also returns if the watch is
    /// compacted, so the caller must read the key again.
    async fn deleted(&self, caller: &Caller, key: Bytes, from: i64) -> Result<(), Status> {
        let mut watch = self.watch(caller, key, Bytes::new(), from).await;
        loop {
            match watch.next().await {
                Ok((_, events)) => {
                    if events
                        .iter()
                        .any(|event| event.r#type() == EventType::Delete)
                    {
                        return Ok(());
                    }
                }
                // The watch was compacted.
                Err(error) if error.code() == Code::OutOfRange => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) async fn watch(
        &self,
        caller: &Caller,
        key: Bytes,
        range_end: Bytes,
        from: i64,
    ) -> RangeWatch {
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision: from,
            ..WatchCreateRequest::default()
        };
        let call = Call {
            caller: caller.clone(),
            message: request,
        };
        self.watches.watch_range(call).await
    }

    /// The oldest key under `name`, and the header of the read.
    pub(super) async fn first(
        &self,
        caller: &Caller,
        name: &Bytes,
    ) -> Result<(Option<KeyValue>, Option<ResponseHeader>), Status> {
        let call = Call {
            caller: caller.clone(),
            message: first(name),
        };
        let mut reply = self.kv.range(call).await?.whole().await?.message;
        let kv = reply.kvs.pop().map(decode).transpose()?;
        Ok((kv, reply.header))
    }

    /// Runs `then` only if the key still has the create revision `created`.
    pub(super) async fn as_holder(
        &self,
        caller: &Caller,
        key: &Bytes,
        created: i64,
        then: Op,
    ) -> Result<TxnResponse, Status> {
        let txn = TxnRequest {
            compare: vec![is_created_at(key, created)],
            success: vec![op(then)],
            failure: Vec::new(),
        };
        self.txn(caller, txn).await
    }

    async fn txn(&self, caller: &Caller, message: TxnRequest) -> Result<TxnResponse, Status> {
        let caller = caller.clone();
        let reply = self.kv.txn(Call { caller, message }).await?;
        Ok(reply.message)
    }

    /// Retries while there is no leader, so a raft election does not cost the caller its position.
    async fn read(&self, caller: &Caller, message: TxnRequest) -> Result<TxnResponse, Status> {
        loop {
            match self.txn(caller, message.clone()).await {
                Err(error) if error.code() == Code::Unavailable && !self.consensus.has_failed() => {
                    tokio::time::sleep(RETRY).await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn grant(&self, caller: &Caller) -> Result<i64, Status> {
        let message = LeaseGrantRequest {
            ttl: LEASE_SECONDS,
            id: 0,
        };
        let caller = caller.clone();
        let granted = self.lease.lease_grant(Call { caller, message }).await?;
        Ok(granted.id)
    }
}

/// As in etcd, errors of the inner calls keep their text but get the code `Unknown` (LCK-5). The
/// shutdown error keeps its code, so that clients retry on another member.
pub(super) fn outer(error: Status) -> Status {
    if error.message() == status::STOPPED.text {
        return error;
    }
    Status::unknown(error.message())
}

/// The prefix of all keys under a name.
fn prefix(name: &Bytes) -> Bytes {
    [&name[..], b"/"].concat().into()
}

/// The range of all keys under a name. `0` is the character after `/`.
pub(super) fn range(name: &Bytes) -> (Bytes, Bytes) {
    (prefix(name), [&name[..], b"0"].concat().into())
}

/// Formats like Go's `%x`: a negative id gets a minus sign.
fn hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

fn one(key: &Bytes) -> RangeRequest {
    RangeRequest {
        key: key.clone(),
        ..RangeRequest::default()
    }
}

fn first(name: &Bytes) -> RangeRequest {
    let (key, range_end) = range(name);
    RangeRequest {
        key,
        range_end,
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// A request for the newest key that was created before revision `created`.
fn last_before(name: &Bytes, created: i64) -> RangeRequest {
    RangeRequest {
        sort_order: SortOrder::Descend.into(),
        max_create_revision: created - 1,
        ..first(name)
    }
}

fn is_created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    }
}

/// A compare that is true if no key under the name was created before revision `created`.
fn none_is_before(name: &Bytes, created: i64) -> Compare {
    let (key, range_end) = range(name);
    Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Create.into(),
        key,
        range_end,
        target_union: Some(TargetUnion::CreateRevision(created - 1)),
    }
}

fn op(request: Op) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

/// The first key that the given operation returned, if that operation is a range.
fn found(reply: &TxnResponse, operation: usize) -> Result<Option<KeyValue>, Status> {
    let response = reply.responses.get(operation);
    let response = response.and_then(|op| op.response.as_ref());
    let Some(Reply::ResponseRange(range)) = response else {
        return Ok(None);
    };
    range.kvs.first().cloned().map(decode).transpose()
}

fn decode(record: Bytes) -> Result<KeyValue, Status> {
    KeyValue::decode(record).map_err(|_| status::RECORD_DAMAGED.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers LCK-1.
    #[test]
    fn keys_end_with_the_lease_as_go_prints_it() {
        assert_eq!(hex(4660), "1234");
        assert_eq!(hex(-4660), "-1234");
        assert_eq!(hex(i64::MIN), "-8000000000000000");
        let (key, range_end) = range(&Bytes::from_static(b"a"));
        assert_eq!((&key[..], &range_end[..]), (&b"a/"[..], &b"a0"[..]));
    }
}
