//! Builds the requests that many tests send.

use bytes::Bytes;
use stele::proto::client::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::operation::Change;

pub fn get_request(key: impl Into<Bytes>) -> RangeRequest {
    RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    }
}

/// A transaction without compares.
pub fn txn_request(ops: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
    TxnRequest {
        success: ops.into_iter().collect(),
        ..TxnRequest::default()
    }
}

pub fn put_request(key: &Bytes, value: &Bytes, lease: i64) -> PutRequest {
    PutRequest {
        key: key.clone(),
        value: value.clone(),
        lease,
        ..PutRequest::default()
    }
}

pub fn delete_request(key: &Bytes, end: &Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.clone(),
        range_end: end.clone(),
        prev_kv: false,
    }
}

/// Builds a txn that puts the key only if its mod_revision still equals `seen`. If `seen` is 0, the
/// key must not exist.
pub fn put_if_unchanged(key: &Bytes, seen: i64, value: &Bytes) -> TxnRequest {
    TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(seen)),
            ..Compare::default()
        }],
        ..txn_request([op(&Change::put(key.clone(), value.clone(), 0))])
    }
}

/// Converts a change to an operation of a transaction.
pub fn op(change: &Change) -> RequestOp {
    let request = match change {
        Change::Put { key, value, lease } => Op::RequestPut(put_request(key, value, *lease)),
        Change::Delete { key, end } => Op::RequestDeleteRange(delete_request(key, end)),
    };
    RequestOp {
        request: Some(request),
    }
}
