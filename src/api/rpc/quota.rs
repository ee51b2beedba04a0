//! Computes how many bytes a request counts towards the store's limit (MNT-13).
//!
//! The limit is checked even before validation (GEN-24). Deletes, and transactions that only read
//! or delete, cost nothing and the limit never refuses them (MNT-16).

use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

/// The cost of a put in addition to its key and value.
const PUT_OVERHEAD_BYTES: u64 = 256;

pub(super) const LEASE_BYTES: u64 = 64;

/// The quota as reported by Status and by the metric `etcd_server_quota_backend_bytes`. As in
/// `--quota-backend-bytes`, a negative value means unlimited.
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

/// The deletions of both branches.
pub(super) fn deletes(request: &TxnRequest) -> Vec<&DeleteRangeRequest> {
    let mut found = Vec::new();
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Op::RequestDeleteRange(delete)) => found.push(delete),
            Some(Op::RequestTxn(nested)) => found.append(&mut deletes(nested)),
            _ => {}
        }
    }
    found
}
