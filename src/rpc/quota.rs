//! The limit on the size of the store (MNT-12 to MNT-16).
//!
//! A request that would exceed the quota is refused even before validation (GEN-24), and the member
//! raises its NOSPACE alarm. All members then refuse to grow until an operator disarms it. The
//! quota never refuses deletes, or transactions that only read or delete (MNT-16).

use std::sync::Arc;

use tonic::Result;

use super::status;
use crate::consensus::Consensus;
use crate::machine::Published;
use crate::machine::command::Origin;
use crate::mvcc::Store;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, PutRequest, RequestOp, TxnRequest,
};

/// The cost of a put in addition to its key and value.
const PUT_OVERHEAD_BYTES: u64 = 256;

/// The cost of a lease grant.
pub(super) const LEASE_BYTES: u64 = 64;

pub(super) struct Quota {
    /// `None`: unlimited.
    pub(super) limit_bytes: Option<u64>,
    pub(super) member_id: u64,
    pub(super) store: Store,
    pub(super) consensus: Consensus,
    pub(super) published: Arc<Published>,
}

impl Quota {
    /// Admits a request if `cost_bytes` more fit in the quota. Otherwise raises the alarm.
    pub(super) async fn admit(&self, cost_bytes: u64) -> Result<()> {
        let Some(limit) = self.limit_bytes else {
            return Ok(());
        };
        if cost_bytes == 0 || self.store.total_bytes().saturating_add(cost_bytes) < limit {
            return Ok(());
        }
        let alarm = AlarmMember {
            member_id: self.member_id,
            alarm: AlarmType::Nospace.into(),
        };
        if !self.published.alarms().contains(&alarm) {
            self.raise(alarm).await;
        }
        Err(status::NO_SPACE.into())
    }

    /// Proposes the alarm and waits for it, so the refused client can already see it. The proposal
    /// runs in its own task and continues if the client disconnects.
    async fn raise(&self, alarm: AlarmMember) {
        let consensus = self.consensus.clone();
        let request = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        let proposal = tokio::spawn(async move {
            match consensus.propose(Origin::Member, request).await {
                Ok(_) => tracing::warn!("the store has reached its quota: alarm NOSPACE raised"),
                Err(error) => tracing::warn!(%error, "failed to raise the alarm NOSPACE"),
            }
        });
        // Fails only while the runtime shuts down.
        let _ = proposal.await;
    }
}

/// The quota for Status and the metric. As in the flag, negative means unlimited.
pub(super) fn shown(limit_bytes: Option<u64>) -> i64 {
    limit_bytes.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX))
}

pub(super) fn put_cost(request: &PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + request.key.len() as u64 + request.value.len() as u64
}

/// The cost of the more expensive branch.
pub(super) fn txn_cost(request: &TxnRequest) -> u64 {
    branch_cost(&request.success).max(branch_cost(&request.failure))
}

fn branch_cost(ops: &[RequestOp]) -> u64 {
    let cost = |op: &RequestOp| match &op.request {
        Some(Op::RequestPut(put)) => put_cost(put),
        Some(Op::RequestTxn(nested)) => txn_cost(nested),
        _ => 0,
    };
    ops.iter().map(cost).sum()
}
