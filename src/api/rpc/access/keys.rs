//! Lists the keys that a request of etcd's API names, for the audit log and the fault rules.

use std::any::Any;

use bytes::Bytes;

use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use crate::state::auth::Access;

/// A `match` on the type of a `&dyn Any`. If several arms name the same type, they all run.
macro_rules! match_type {
    ($message:ident; $($package:ident::$type:ident($name:ident) => $action:expr;)*) => {$(
        if let Some($name) = $message.downcast_ref::<$package::$type>() {
            $action;
        }
    )*};
}

pub(crate) use match_type;

/// Calls `visit` with each `key` and `range_end`, in the order of the request.
pub(crate) fn visit_keys(request: &dyn Any, visit: &mut dyn FnMut(Access, &Bytes, &Bytes)) {
    use Access::{Read, Write};
    let single = &Bytes::new();
    match_type! { request;
        pb::RangeRequest(range) => visit(Read, &range.key, &range.range_end);
        pb::PutRequest(put) => visit(Write, &put.key, single);
        pb::DeleteRangeRequest(range) => visit(Write, &range.key, &range.range_end);
        pb::TxnRequest(txn) => visit_txn(txn, visit);
        pb::WatchCreateRequest(watch) => visit(Read, &watch.key, &watch.range_end);
        lock::LockRequest(lock) => visit_contenders(Write, &lock.name, visit);
        lock::UnlockRequest(unlock) => visit(Write, &unlock.key, single);
        election::CampaignRequest(campaign) => visit_contenders(Write, &campaign.name, visit);
        election::LeaderRequest(election) => visit_contenders(Read, &election.name, visit);
        election::ProclaimRequest(call) => if let Some(own) = &call.leader {
            visit(Write, &own.key, single);
        };
        election::ResignRequest(call) => if let Some(own) = &call.leader {
            visit(Write, &own.key, single);
        };
    }
}

fn visit_txn(txn: &pb::TxnRequest, visit: &mut dyn FnMut(Access, &Bytes, &Bytes)) {
    for compare in &txn.compare {
        visit(Access::Read, &compare.key, &compare.range_end);
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Op::RequestRange(range)) => visit_keys(range, visit),
            Some(Op::RequestPut(put)) => visit_keys(put, visit),
            Some(Op::RequestDeleteRange(range)) => visit_keys(range, visit),
            Some(Op::RequestTxn(nested)) => visit_txn(nested, visit),
            None => {}
        }
    }
}

/// The keys of a lock or an election begin with `name/`.
/// The range of all keys under a lock's or an election's name. `0` is the character after `/`.
pub(crate) fn contender_range(name: &Bytes) -> (Bytes, Bytes) {
    let with = |last| Bytes::from([&name[..], &[last]].concat());
    (with(b'/'), with(b'0'))
}

fn visit_contenders(access: Access, name: &Bytes, visit: &mut dyn FnMut(Access, &Bytes, &Bytes)) {
    let (key, range_end) = contender_range(name);
    visit(access, &key, &range_end);
}
