//! The KV service. Writes go through the raft log. Reads go to the store, after the *read barrier*:
//! the wait that makes a read linearizable.

mod admission;
mod range_stream;
mod write_limiter;

use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::Result;

use super::contention::ContentionRecorder;
use super::once_a_minute::OnceAMinute;
use crate::api::rpc::access::{Authorizer, Call, Caller, WriteRefusal, guarded_read};
use crate::api::rpc::grpc::Streaming;
use crate::api::rpc::quota;
use crate::api::rpc::responses::{KvReader, ListResponse, run_blocking};
use crate::api::rpc::status;
use crate::api::rpc::timing::{CallStep, RequestKind, Timer};
use crate::api::rpc::validate;
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::cluster::space::{Deleter, NoSpace, StoreLimit};
use crate::metrics;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use crate::state::auth::Check;
use crate::state::machine::{CommandError, txn};
use write_limiter::{WriteCharges, WriteLimiter};

const COMPACTION_POLL: Duration = Duration::from_millis(5);

/// The source of a transaction. It decides whether compares are counted and write rates apply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TxnAuthor {
    Client,
    /// The server, for a client's lock or election.
    Contender,
    /// The server, for an undo or an injected rival.
    Server,
}

pub(crate) struct KvService {
    pub(crate) consensus: Consensus,
    pub(crate) reader: KvReader,
    pub(crate) limit: Arc<StoreLimit>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) contention: Arc<ContentionRecorder>,
    pub(crate) write_limiter: WriteLimiter,
    /// The limit on a write (LIM-1), and the target size of RangeStream's chunks (RST-5).
    pub(crate) max_request_bytes: usize,
    /// The limit on a transaction's operations (TXN-20).
    pub(crate) max_txn_ops: usize,
    pub(crate) txn_ops_warning: OnceAMinute,
}

impl KvService {
    pub(crate) async fn range(
        &self,
        call: Call<RangeRequest>,
    ) -> Result<ListResponse<RangeResponse>> {
        let Call { caller, message } = call;
        if !message.serializable && self.consensus.status().is_learner {
            return Err(status::NOT_SUPPORTED_FOR_LEARNER.into());
        }
        validate::range(&message)?;
        let timer = Timer::request(RequestKind::Range);
        let read = |request| self.reader.range(request);
        let (outcome, _) =
            guarded_read(&self.consensus, &self.authorizer, &caller, message, read).await?;
        outcome.inspect(|_| timer.succeed())
    }

    pub(crate) async fn range_stream(&self, call: Call<RangeRequest>) -> Result<Streaming> {
        let Call { caller, message } = call;
        validate::range_stream(&message)?;
        // Only pass the barrier and check the permission here. The stream does the reading, and
        // checks the permission again for each chunk.
        let (message, principal) =
            guarded_read(&self.consensus, &self.authorizer, &caller, message, ready).await?;
        range_stream::start(
            self.reader.clone(),
            message,
            principal,
            self.max_request_bytes,
        )
        .await
    }

    pub(crate) async fn put(&self, call: Call<PutRequest>) -> Result<ListResponse<PutResponse>> {
        let Call { caller, message } = call;
        let (cost, valid) = (quota::put_cost(&message), validate::put(&message));
        if !self.limit.has_room(cost).await {
            valid.map_err(|_| NoSpace)?;
            Box::pin(self.admit(&caller, as_txn(message.clone()), cost)).await?;
        }
        valid?;
        if self.reader.store.may_exceed_quota(&[&message]) {
            Box::pin(self.check_prefix_quotas(&caller, as_txn(message.clone()))).await?;
        }
        let mut charged = WriteCharges::default();
        if self.reader.store.has_write_rates() {
            let charges = WriteCharges::of_put(&self.reader.store, &message);
            let permit = |check: &Check<'_>| check.put(&message);
            charged = Box::pin(self.check_write_rates(&caller, &message, charges, permit)).await?;
        }
        self.prefetch(&caller, &message).await?;
        let (key, value_bytes) = (message.key.clone(), message.value.len());
        let proposal = self.authorizer.propose(&caller, RequestKind::Put, message);
        let mut reply = proposal
            .await
            .inspect_err(|refusal| self.note_refusal(refusal, &charged))?;
        self.contention.write(&key, value_bytes);
        self.reader.header.fill(&mut reply.header);
        Ok(self.reader.memory.hold_anyway(ListResponse::new(reply)))
    }

    fn note_refusal(&self, refusal: &WriteRefusal, charged: &WriteCharges) {
        match refusal {
            WriteRefusal::Proposal(ProposeError::NoLeader) => self.write_limiter.refund(charged),
            _ => count_quota_refusal(refusal),
        }
    }

    pub(crate) async fn delete_range(
        &self,
        call: Call<DeleteRangeRequest>,
    ) -> Result<ListResponse<DeleteRangeResponse>> {
        let Call { caller, message } = call;
        validate::delete_range(&message)?;
        let kind = RequestKind::DeleteRange;
        let _deleting = self
            .watch_deletion(&caller, &[&message], Deleter::MayCompact)
            .await?;
        self.prefetch(&caller, &message).await?;
        let deletion = self
            .authorizer
            .propose(&caller, kind, message.clone())
            .await?;
        let mut reply = deletion.response;
        self.contention.deletion(&message, reply.deleted);
        self.reader.header.fill(&mut reply.header);
        let response = match deletion.previous {
            None => ListResponse::measure(reply).await?,
            Some(unread) => {
                let runtime = self.reader.long_reads.clone();
                let measure = || {
                    ListResponse::with_unread(reply, |reply| &mut reply.prev_kvs, unread, runtime)
                };
                run_blocking(measure).await?
            }
        };
        Ok(self.reader.memory.hold_anyway(response))
    }

    pub(crate) async fn txn(&self, call: Call<TxnRequest>) -> Result<ListResponse<TxnResponse>> {
        self.run_txn(call, TxnAuthor::Client).await
    }

    /// Runs the transaction of a lock or an election. Its compares are not counted, because no
    /// client has sent them.
    pub(crate) async fn contender_txn(
        &self,
        call: Call<TxnRequest>,
    ) -> Result<ListResponse<TxnResponse>> {
        self.run_txn(call, TxnAuthor::Contender).await
    }

    /// Runs the transaction of an undo or of an injected rival. Its compares are not counted, and
    /// no write rate applies, because a refusal would leave an undo half done.
    pub(crate) async fn own_txn(
        &self,
        call: Call<TxnRequest>,
    ) -> Result<ListResponse<TxnResponse>> {
        self.run_txn(call, TxnAuthor::Server).await
    }

    async fn run_txn(
        &self,
        call: Call<TxnRequest>,
        author: TxnAuthor,
    ) -> Result<ListResponse<TxnResponse>> {
        let Call { caller, message } = call;
        if let Err(refusal) = validate::txn(&message, self.max_txn_ops) {
            // Quota errors come before validation errors (GEN-24). An invalid transaction may have
            // a million operations, so another thread computes its cost and frees its memory.
            let measure = move || Ok((quota::txn_cost(&message), validate::txn_ops(&message)));
            let (cost, operations) = run_blocking(measure).await?;
            self.warn_if_too_many(&caller, operations);
            return Err(match self.limit.has_room(cost).await {
                true => refusal.into(),
                false => NoSpace.into(),
            });
        }
        if txn::is_read_only(&message) {
            let timer = Timer::request(RequestKind::ReadonlyTxn);
            let read = |request| self.reader.txn(request);
            let (outcome, _) =
                guarded_read(&self.consensus, &self.authorizer, &caller, message, read).await?;
            return outcome.inspect(|_| timer.succeed());
        }
        let cost = quota::txn_cost(&message);
        if !self.limit.has_room(cost).await {
            Box::pin(self.admit(&caller, message.clone(), cost)).await?;
        }
        if txn::may_exceed_quota(&self.reader.store, &message) {
            Box::pin(self.check_prefix_quotas(&caller, message.clone())).await?;
        }
        let mut charged = WriteCharges::default();
        if author != TxnAuthor::Server && self.reader.store.has_write_rates() {
            let charges = WriteCharges::of_txn(&self.reader.store, &message);
            let permit = |check: &Check<'_>| check.txn(&message);
            charged = Box::pin(self.check_write_rates(&caller, &message, charges, permit)).await?;
        }
        let deletes = quota::deletes(&message);
        let _deleting = self
            .watch_deletion(&caller, &deletes, Deleter::MayCompactInTxn)
            .await?;
        self.prefetch(&caller, &message).await?;
        let proposal = self
            .authorizer
            .propose_reported(&caller, RequestKind::Txn, message);
        let (mut reply, report) = proposal
            .await
            .inspect_err(|refusal| self.note_refusal(refusal, &charged))?;
        let report = report.expect("the machine reports on each transaction");
        self.contention.branch(&report.request, &reply);
        if author == TxnAuthor::Client {
            self.contention.compares(&self.authorizer, &caller, &report);
        }
        drop(report);
        self.reader.header.fill(&mut reply.header);
        let response = ListResponse::measure(reply).await?;
        Ok(self.reader.memory.hold_anyway(response))
    }

    /// Clients match the text of etcd's error, so only the log can name the option.
    fn warn_if_too_many(&self, caller: &Caller, operations: usize) {
        if operations > self.max_txn_ops && self.txn_ops_warning.is_due(Instant::now()) {
            tracing::warn!(
                client = caller.address(),
                operations,
                limit = self.max_txn_ops,
                "refused a transaction with too many operations; split it, or raise --max-txn-ops \
                 on every member; this is logged at most once a minute"
            );
        }
    }

    pub(crate) async fn compact(
        &self,
        call: Call<CompactionRequest>,
    ) -> Result<CompactionResponse> {
        let Call { caller, message } = call;
        let kind = RequestKind::Compaction;
        let mut reply = match self.authorizer.propose(&caller, kind, message).await {
            // A member may already have compacted this revision automatically to free space. Report
            // success, so that an operator's recovery script does not fail.
            Err(refusal)
                if refusal.rejection() == Some(&CommandError::Compacted)
                    && self.limit.may_have_compacted() =>
            {
                CompactionResponse {
                    header: self.reader.header.current(),
                }
            }
            reply => reply?,
        };
        if message.physical {
            // Wait until the superseded records are removed (CMP-6).
            while self.reader.store.compaction_finished_revision() < message.revision {
                if self.consensus.has_failed() {
                    return Err(status::STOPPED.into());
                }
                tokio::time::sleep(COMPACTION_POLL).await;
            }
            CallStep::Removed.done();
        }
        self.reader.header.fill(&mut reply.header);
        Ok(reply)
    }
}

/// Counts a put or transaction that the state machine has refused for the quota of a prefix. The
/// machine cannot do that itself, because every member would count the same request.
fn count_quota_refusal(refusal: &WriteRefusal) {
    if let Some(CommandError::Quota(_)) = refusal.rejection() {
        metrics::STELE_QUOTA_REFUSALS_TOTAL.inc();
    }
}

fn as_txn(put: PutRequest) -> TxnRequest {
    let request = Some(Op::RequestPut(put));
    TxnRequest {
        success: vec![RequestOp { request }],
        ..TxnRequest::default()
    }
}
