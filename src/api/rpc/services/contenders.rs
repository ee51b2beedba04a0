//! The queue of keys that implements the Lock and Election services.
//!
//! A contender is a caller that wants the lock or the leadership. It puts a key under the
//! lock's or election's name and attaches the key to a lease. The oldest key under that name
//! wins. etcd's clients (client/v3/concurrency) use the same keys, so they can share a queue
//! with these services. The keys are read and written by ordinary calls with the caller's
//! permissions (LCK-11).
//!
//! If a call fails or is cancelled while it waits, its key is removed. That removal may be applied
//! late, after the client has called again with the same lease. So **the key belongs to the call that
//! has written it last**: only that call wins with a key that has had to wait, and only that call
//! removes it.
//!
//! etcd's clients take over a key without writing it, so no compare can tell whether the key is in use
//! again. **The removal is therefore tried only once**, as in etcd, if the caller has named the lease.
//! A repetition would be unsafe even while an older key exists: Go's `Election.Campaign` wins without
//! checking its own key.
//!
//! **A call that ends because of `hasleader` leaves its key**, so that the caller keeps its place when
//! it calls again on another member. That needs the same lease, so the caller must have named one.
//!
//! If a waiting caller's key is deleted or its lease expires, that caller never wins.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Result, Status};

use super::kv::KvService;
use super::lease::LeaseService;
use super::withdrawal::withdraw_after;
use crate::api::rpc::access::{Call, Caller, Watches, contender_range};
use crate::api::rpc::faults::Faults;
use crate::api::rpc::leader_loss::leader_lost;
use crate::api::rpc::services::WriteSource;
use crate::api::rpc::status::{self, Refusal};
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::limits::tasks;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse,
};
use crate::proto::mvccpb::KeyValue;
use crate::proto::mvccpb::event::EventType;
use crate::state::machine::command::Origin;

/// TTL of the lease that we grant when the caller passes none (LCK-4).
const LEASE_SECONDS: i64 = 60;

/// Delay before retrying a read that failed because no leader was available.
pub(super) const RETRY: Duration = Duration::from_millis(50);

pub(crate) struct Contenders {
    pub(crate) kv: Arc<KvService>,
    pub(crate) lease: Arc<LeaseService>,
    pub(crate) watches: Watches,
    pub(crate) consensus: Consensus,
    pub(crate) faults: Faults,
    /// Cancelled at shutdown, so that waiting callers retry on another member.
    pub(crate) shutdown: CancellationToken,
}

/// A caller in the queue. Dropping a waiting contender before [`Contenders::turn`] finishes removes
/// the contender's key.
pub(crate) struct Contender {
    pub(crate) key: Bytes,
    /// The key's create revision, which is its position in the queue.
    pub(super) created: i64,
    /// The revision at which this call has written the key.
    written: i64,
    pub(crate) lease: i64,
    /// False if the lease was granted for this call, so that no other call can take the key over.
    is_repeatable: bool,
    /// Header of the transaction that created or found the key.
    pub(crate) header: Option<ResponseHeader>,
    /// `None` if the caller did not have to wait, or has finished waiting.
    removal: Option<Removal>,
}

impl Drop for Contender {
    fn drop(&mut self) {
        // Without a runtime, the key stays until its lease expires.
        if let Some(removal) = self.removal.take()
            && let Ok(runtime) = Handle::try_current()
        {
            if self.is_repeatable {
                tasks::spawn_on(&runtime, removal.run());
            } else {
                tasks::spawn_on(&runtime, removal.run_repeatedly());
            }
        }
    }
}

/// The cleanup after a call that has failed while it waited.
struct Removal {
    consensus: Consensus,
    txn: TxnRequest,
}

impl Removal {
    /// Outlasts a cut, for as long as a lease that we have granted can. A late removal is safe only
    /// for a key that no other call can take over.
    async fn run_repeatedly(self) {
        let lease_end = Instant::now() + Duration::from_secs(LEASE_SECONDS.unsigned_abs());
        while Instant::now() < lease_end {
            match self
                .consensus
                .propose(Origin::Member, self.txn.clone())
                .await
            {
                Ok(_) | Err(ProposeError::Rejected(_) | ProposeError::Stopped) => return,
                Err(error) => tracing::debug!(%error, "cannot remove a contender's key yet"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Uses the member's own identity, because the caller's token may have expired.
    async fn run(self) {
        if let Err(error) = self.consensus.propose(Origin::Member, self.txn).await {
            tracing::info!(
                %error,
                "cannot remove the key of a failed Lock or Campaign; it may stay until its lease ends"
            );
        }
    }
}

impl Contenders {
    /// Joins the queue under `name`, or takes over the lease's existing key (LCK-1 to LCK-4). That
    /// key gets `value`, if there is one (ELE-2).
    ///
    /// If the future is dropped, only a write that raft has already goes on. Its key is removed
    /// afterwards if it has to wait. As in etcd, a key that wins at once is kept.
    pub(crate) async fn enter(
        self: &Arc<Self>,
        caller: &Caller,
        name: &Bytes,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<Contender> {
        let joining = Arc::clone(self).join(caller.clone(), name.clone(), lease, value);
        let caller_left = CancellationToken::new();
        let _cancels_on_drop = caller_left.clone().drop_guard();
        let joining = withdraw_after(self.consensus.clone(), caller_left, joining);
        // The task fails if it panics or the runtime shuts down.
        tasks::spawn(joining).await.map_err(|_| status::STOPPED)?
    }

    async fn join(
        self: Arc<Self>,
        caller: Caller,
        name: Bytes,
        mut lease: i64,
        value: Option<Bytes>,
    ) -> Result<Contender> {
        let is_repeatable = lease != 0;
        if lease == 0 {
            let (caller, ttl) = (caller.clone(), LEASE_SECONDS);
            let message = LeaseGrantRequest { ttl, id: 0 };
            lease = self.lease.lease_grant(Call { caller, message }).await?.id;
        }
        let key = Bytes::from([&name[..], b"/", hex(lease).as_bytes()].concat());
        let head = op(Op::RequestRange(first(&name)));
        loop {
            let new = put(&key, value.clone().unwrap_or_default(), lease);
            let create = TxnRequest {
                compare: vec![is_created_at(&key, 0)],
                success: vec![op(new), head.clone()],
                failure: vec![op(Op::RequestRange(one(&key)))],
            };
            let reply = self.txn(&caller, create).await?;
            let mut contender = Contender {
                key: key.clone(),
                created: revision_of(&reply),
                written: revision_of(&reply),
                lease,
                is_repeatable,
                header: reply.header,
                removal: None,
            };
            let Some(present) = found(&reply, 0)? else {
                return self.after_write(contender, &reply);
            };
            contender.created = present.create_revision;
            let value = value.clone().filter(|value| *value != present.value);
            if value.is_none() && self.has_won_at_once(&caller, &name, &present).await {
                return Ok(contender);
            }
            let write = value.map_or_else(|| touch(&key), |value| put(&key, value, lease));
            let mut take_over = if_created_at(&key, contender.created, write);
            take_over.success.push(head.clone());
            let reply = self.txn(&caller, take_over).await?;
            // The compare fails if the earlier call's removal has come first.
            if reply.succeeded {
                return self.after_write(contender, &reply);
            }
        }
    }

    /// `reply` answers a put of the contender's key, and then a read of the oldest key.
    fn after_write(&self, mut contender: Contender, reply: &TxnResponse) -> Result<Contender> {
        contender.written = revision_of(reply);
        let oldest = found(reply, 1)?;
        if oldest.is_none_or(|oldest| oldest.create_revision != contender.created) {
            contender.removal = Some(Removal {
                consensus: self.consensus.clone(),
                txn: delete_if_unchanged(&contender),
            });
        }
        Ok(contender)
    }

    /// Whether the key was the oldest from its creation on. No removal exists for such a key, so a
    /// repeated call needs no new revision (LCK-3). False if that revision cannot be read any more.
    async fn has_won_at_once(&self, caller: &Caller, name: &Bytes, own: &KeyValue) -> bool {
        let message = RangeRequest {
            revision: own.create_revision,
            // This member has applied that revision.
            serializable: true,
            ..first(name)
        };
        let oldest = self.read_one(caller, message).await;
        matches!(oldest, Ok((Some(oldest), _)) if oldest.create_revision == own.create_revision)
    }

    /// Waits until the contender's key is the oldest, and returns the header of the response that
    /// confirmed it.
    ///
    /// # Errors
    /// Returns `gone` if the key has been deleted.
    pub(crate) async fn turn(
        &self,
        caller: &Caller,
        name: &Bytes,
        contender: &mut Contender,
        gone: Refusal,
    ) -> Result<Option<ResponseHeader>> {
        if contender.removal.is_none() {
            return Ok(contender.header);
        }
        let waited = tokio::select! {
            waited = self.wait(caller, name, contender) => waited,
            () = self.shutdown.cancelled() => Err(status::STOPPED.into()),
            refusal = leader_lost(&self.consensus, &self.faults), if caller.requires_leader => {
                if contender.is_repeatable {
                    contender.removal = None;
                }
                return Err(refusal.into());
            }
        };
        let removal = contender.removal.take();
        if let (Err(_), Some(removal)) = (&waited, removal) {
            // The key goes before the reply, and even if the caller leaves meanwhile.
            let removing = tasks::spawn(removal.run());
            removing.await.map_err(|_| status::STOPPED)?;
        }
        Ok(Some(waited?.ok_or(gone)?))
    }

    /// Returns `None` if the contender's own key has been deleted.
    async fn wait(
        &self,
        caller: &Caller,
        name: &Bytes,
        own: &Contender,
    ) -> Result<Option<ResponseHeader>> {
        loop {
            // In one transaction, check that our key exists and find the key queued just before it.
            let predecessor = Op::RequestRange(last_before(name, own.created));
            let mut read = if_created_at(&own.key, own.created, predecessor);
            read.success.push(op(Op::RequestRange(one(&own.key))));
            let reply = self.read(caller, read).await?;
            if !reply.succeeded {
                return Ok(None);
            }
            let Some(before) = found(&reply, 0)? else {
                if found(&reply, 1)?.is_some_and(|kv| kv.mod_revision == own.written) {
                    return Ok(reply.header);
                }
                let take_back = if_created_at(&own.key, own.created, touch(&own.key));
                let reply = self.txn(caller, take_back).await?;
                return Ok(reply.header.filter(|_| reply.succeeded));
            };
            let from = revision_of(&reply) + 1;
            // A compaction also ends the wait, and the loop reads the keys again.
            let deletion = |key| async move {
                let watch = self.watches.range(caller, (key, Bytes::new()), from).await;
                watch.find(EventType::Delete).await
            };
            tokio::select! {
                ended = deletion(before.key) => ended?,
                ended = deletion(own.key.clone()) => ended?,
            };
        }
    }

    /// The oldest key under `name`, and the header of the response.
    pub(crate) async fn first(
        &self,
        caller: &Caller,
        name: &Bytes,
    ) -> Result<(Option<KeyValue>, Option<ResponseHeader>)> {
        self.read_one(caller, first(name)).await
    }

    async fn read_one(
        &self,
        caller: &Caller,
        message: RangeRequest,
    ) -> Result<(Option<KeyValue>, Option<ResponseHeader>)> {
        let caller = caller.clone();
        let reply = self.kv.range(Call { caller, message }).await?;
        let mut reply = reply.whole().await?.message;
        let kv = reply.kvs.pop().map(decode).transpose()?;
        Ok((kv, reply.header))
    }

    pub(crate) async fn txn(&self, caller: &Caller, message: TxnRequest) -> Result<TxnResponse> {
        let caller = caller.clone();
        let call = Call { caller, message };
        let reply = self.kv.txn_of(WriteSource::ContenderTxn, call).await?;
        Ok(reply.whole().await?.message)
    }

    /// Retries while there is no leader, so a raft election does not cost the caller its position.
    async fn read(&self, caller: &Caller, message: TxnRequest) -> Result<TxnResponse> {
        loop {
            match self.txn(caller, message.clone()).await {
                Err(error) if error.code() == Code::Unavailable && !self.consensus.has_failed() => {
                    tokio::time::sleep(RETRY).await;
                }
                outcome => return outcome,
            }
        }
    }
}

/// Converts the error of a KV, lease or watch call that was made for a lock or an election. As in
/// etcd, the text is kept and the code becomes `Unknown` (LCK-5). A shutdown, a lost leader and a
/// withdrawn write keep their codes, so that clients retry on another member.
pub(crate) fn outer(error: Status) -> Status {
    if let Some(status::STOPPED | status::NO_LEADER | status::DEADLINE_EXCEEDED) =
        Refusal::behind(&error)
    {
        return error;
    }
    Status::unknown(error.message())
}

/// Formats like Go's `%x`: a negative id gets a minus sign.
pub(super) fn hex(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}

/// Runs `then` only if the key still has the create revision `created`.
pub(super) fn if_created_at(key: &Bytes, created: i64, then: Op) -> TxnRequest {
    TxnRequest {
        compare: vec![is_created_at(key, created)],
        success: vec![op(then)],
        failure: Vec::new(),
    }
}

pub(crate) fn put(key: &Bytes, value: Bytes, lease: i64) -> Op {
    Op::RequestPut(PutRequest {
        key: key.clone(),
        value,
        lease,
        ..PutRequest::default()
    })
}

pub(crate) fn delete(key: &Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.clone(),
        ..DeleteRangeRequest::default()
    }
}

fn one(key: &Bytes) -> RangeRequest {
    RangeRequest {
        key: key.clone(),
        ..RangeRequest::default()
    }
}

fn first(name: &Bytes) -> RangeRequest {
    let (key, range_end) = contender_range(name);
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

/// Deletes the contender's key if nobody else has written it.
fn delete_if_unchanged(own: &Contender) -> TxnRequest {
    let delete = Op::RequestDeleteRange(delete(&own.key));
    let is_unchanged = Compare {
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(own.written)),
        ..is_created_at(&own.key, own.created)
    };
    TxnRequest {
        compare: vec![is_unchanged],
        success: vec![op(delete)],
        failure: Vec::new(),
    }
}

/// A put that changes only the key's revision.
fn touch(key: &Bytes) -> Op {
    Op::RequestPut(PutRequest {
        key: key.clone(),
        ignore_value: true,
        ignore_lease: true,
        ..PutRequest::default()
    })
}

fn revision_of(reply: &TxnResponse) -> i64 {
    reply.header.map_or(0, |header| header.revision)
}

fn op(request: Op) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

/// The first key that the given operation returned, if that operation is a range.
fn found(reply: &TxnResponse, operation: usize) -> Result<Option<KeyValue>> {
    let response = reply.responses.get(operation);
    let response = response.and_then(|op| op.response.as_ref());
    let Some(OpResponse::ResponseRange(range)) = response else {
        return Ok(None);
    };
    range.kvs.first().cloned().map(decode).transpose()
}

fn decode(record: Bytes) -> Result<KeyValue> {
    KeyValue::decode(record).map_err(|_| status::RECORD_DAMAGED.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers LCK-5.
    #[test]
    fn a_shutdown_keeps_its_code_and_a_timeout_does_not() {
        let outer_of = |error: ProposeError| {
            let status = outer(error.into());
            (status.code(), status.message().to_owned())
        };
        let stopped = (Code::Unavailable, status::STOPPED.text.to_owned());
        assert_eq!(outer_of(ProposeError::Stopped), stopped);
        let timeout = (Code::Unknown, status::TIMEOUT.text.to_owned());
        assert_eq!(outer_of(ProposeError::Timeout), timeout);
    }

    /// Covers LCK-1.
    #[test]
    fn the_lowest_lease_id_is_formatted_as_in_go() {
        assert_eq!(hex(i64::MIN), "-8000000000000000");
    }
}
