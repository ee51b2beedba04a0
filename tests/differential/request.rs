//! One type for all requests, and their wire encoding.

use std::fmt::Write;

use bytes::Bytes;
use prost::Message;
use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest,
    LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    PutRequest, RangeRequest, TxnRequest,
};

use crate::accounts::AccountRequest;

#[derive(Clone, Debug)]
pub enum Request {
    Range(RangeRequest),
    RangeStream(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    HashKv(HashKvRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
    LeaseKeepAlive(LeaseKeepAliveRequest),
    LeaseTimeToLive(LeaseTimeToLiveRequest),
    LeaseLeases(LeaseLeasesRequest),
    Alarm(AlarmRequest),
    Account(AccountRequest),
    /// A request with a damaged body. `meaning` is the decoded body, or the original request if the
    /// body cannot be decoded.
    Malformed {
        meaning: Box<Request>,
        body: Bytes,
        damage: Damage,
    },
}

/// How an encoded request was damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Unusual but legal protobuf (unknown fields, duplicate scalars), or a truncated message. Both
    /// servers must treat it alike.
    Structured,
    /// Random bytes. A decoder may skip a bad field or reject the message; see `compare`.
    Garbage,
}

impl Request {
    pub fn path(&self) -> &'static str {
        match self {
            Request::Range(_) => "/etcdserverpb.KV/Range",
            Request::RangeStream(_) => "/etcdserverpb.KV/RangeStream",
            Request::Put(_) => "/etcdserverpb.KV/Put",
            Request::DeleteRange(_) => "/etcdserverpb.KV/DeleteRange",
            Request::Txn(_) => "/etcdserverpb.KV/Txn",
            Request::Compact(_) => "/etcdserverpb.KV/Compact",
            Request::HashKv(_) => "/etcdserverpb.Maintenance/HashKV",
            Request::LeaseGrant(_) => "/etcdserverpb.Lease/LeaseGrant",
            Request::LeaseRevoke(_) => "/etcdserverpb.Lease/LeaseRevoke",
            Request::LeaseKeepAlive(_) => "/etcdserverpb.Lease/LeaseKeepAlive",
            Request::LeaseTimeToLive(_) => "/etcdserverpb.Lease/LeaseTimeToLive",
            Request::LeaseLeases(_) => "/etcdserverpb.Lease/LeaseLeases",
            Request::Alarm(_) => "/etcdserverpb.Maintenance/Alarm",
            Request::Account(request) => request.path(),
            Request::Malformed { meaning, .. } => meaning.path(),
        }
    }

    pub fn body(&self) -> Bytes {
        let body = match self {
            Request::Range(request) | Request::RangeStream(request) => request.encode_to_vec(),
            Request::Put(request) => request.encode_to_vec(),
            Request::DeleteRange(request) => request.encode_to_vec(),
            Request::Txn(request) => request.encode_to_vec(),
            Request::Compact(request) => request.encode_to_vec(),
            Request::HashKv(request) => request.encode_to_vec(),
            Request::LeaseGrant(request) => request.encode_to_vec(),
            Request::LeaseRevoke(request) => request.encode_to_vec(),
            Request::LeaseKeepAlive(request) => request.encode_to_vec(),
            Request::LeaseTimeToLive(request) => request.encode_to_vec(),
            Request::LeaseLeases(request) => request.encode_to_vec(),
            Request::Alarm(request) => request.encode_to_vec(),
            Request::Account(request) => request.body(),
            Request::Malformed { body, .. } => return body.clone(),
        };
        Bytes::from(body)
    }

    /// Whether the request can run concurrently without affecting other responses. A keep-alive
    /// cannot, because it changes the order of the lease list.
    pub fn is_read(&self) -> bool {
        match self {
            Request::Range(_)
            | Request::RangeStream(_)
            | Request::HashKv(_)
            | Request::LeaseTimeToLive(_)
            | Request::LeaseLeases(_) => true,
            Request::Txn(txn) => {
                let is_range = |op: &_| matches!(op, Some(Op::RequestRange(_)));
                txn.success
                    .iter()
                    .chain(&txn.failure)
                    .all(|op| is_range(&op.request))
            }
            Request::Malformed { meaning, .. } => meaning.is_read(),
            _ => false,
        }
    }

    /// Before it gets a keep-alive, a member must have applied all writes. The result comes from
    /// the leader, but the header comes from that member (LEA-22).
    pub fn is_keep_alive(&self) -> bool {
        match self {
            Request::LeaseKeepAlive(_) => true,
            Request::Malformed { meaning, .. } => meaning.is_keep_alive(),
            _ => false,
        }
    }

    /// The name under which the request is counted.
    pub fn kind(&self) -> &'static str {
        if matches!(self, Request::Malformed { .. }) {
            return "Malformed";
        }
        let path = self.path();
        &path[path.rfind('/').map_or(0, |slash| slash + 1)..]
    }

    /// The request as one line of text.
    pub fn summary(&self) -> String {
        let mut text = format!("{self:?}");
        shorten(&mut text, 1_500);
        text
    }
}

/// Truncates a text to about `limit` bytes and appends its original length.
pub fn shorten(text: &mut String, limit: usize) {
    if text.len() <= limit {
        return;
    }
    let total = text.len();
    let end = (0..=limit)
        .rev()
        .find(|&end| text.is_char_boundary(end))
        .unwrap_or(0);
    text.truncate(end);
    write!(text, "... ({total} bytes)").expect("writing to a string does not fail");
}
