//! `conflict`: the transactions of a rival that wins a race against the client's.

use bytes::Bytes;

use super::rules::Fault;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};

/// Returns the possible rival transactions, each with the key that it contests. A rival has all of
/// `txn`'s compares, so it writes only if `txn` would have succeeded.
pub(super) fn rivals<'a>(
    txn: &'a TxnRequest,
    fault: &'a Fault,
    revision: i64,
) -> impl Iterator<Item = (Bytes, TxnRequest)> + Send + 'a {
    txn.compare.iter().filter_map(move |compare| {
        let rival = TxnRequest {
            success: rival_ops(txn, compare, fault, revision)?,
            compare: txn.compare.clone(),
            failure: Vec::new(),
        };
        Some((compare.key.clone(), rival))
    })
}

/// Operations that make `compare` fail. If it is on a revision or version, the key is put again
/// with its own value. If it expects no key or a value, they are the transaction's own, as if a
/// second copy of the client had come first. An automatic fault does only the former, and chaos only
/// to a key that the client itself puts.
fn rival_ops(
    txn: &TxnRequest,
    compare: &Compare,
    fault: &Fault,
    revision: i64,
) -> Option<Vec<RequestOp>> {
    use CompareResult::{Equal, Less};
    use CompareTarget::{Create, Mod, Value, Version};
    if !compare.range_end.is_empty() || !compare.key.starts_with(&fault.rule.prefix) {
        return None;
    }
    let own_put = txn.success.iter().find_map(|op| match &op.request {
        Some(Op::RequestPut(put)) if put.key == compare.key => Some(put),
        _ => None,
    });
    let may_rewrite = own_put.is_some() || !fault.is_automatic || fault.is_planned();
    let rewrite = may_rewrite.then(|| {
        let request = Some(Op::RequestPut(PutRequest {
            key: compare.key.clone(),
            ignore_value: true,
            ignore_lease: true,
            ..PutRequest::default()
        }));
        vec![RequestOp { request }]
    });
    let own_put = own_put.filter(|put| !put.ignore_value && !fault.is_automatic);

    // The operand is a number or a value. The other one counts as zero or empty.
    let (number, value) = match compare.target_union.clone() {
        Some(TargetUnion::Value(value)) => (0, value),
        Some(
            TargetUnion::ModRevision(n)
            | TargetUnion::Version(n)
            | TargetUnion::CreateRevision(n)
            | TargetUnion::Lease(n),
        ) => (n, Bytes::new()),
        None => (0, Bytes::new()),
    };
    match (compare.result(), compare.target(), number) {
        (Equal, Mod | Version | Create, 0) => own_put.map(|_| txn.success.clone()),
        (Equal, Mod | Version, _) => rewrite,
        (Less, Mod, _) if number <= revision + 1 => rewrite,
        (Equal, Value, _) => own_put
            .filter(|put| put.value != value)
            .map(|_| txn.success.clone()),
        _ => None,
    }
}
