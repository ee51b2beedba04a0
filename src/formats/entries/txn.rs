//! Decodes transactions to any depth that etcd can put into the log.

use bytes::Bytes;

use super::{EntryError, MAX_ENTRY_TXN_DEPTH};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{RequestOp, TxnRequest};
use crate::proto::{codec, fields};

/// Decodes a transaction. etcd accepts deeper nesting than prost decodes, so a transaction that
/// prost refuses is decoded level by level.
pub(super) fn decode(encoded: Bytes) -> Result<TxnRequest, EntryError> {
    prost::Message::decode(encoded.clone()).or_else(|_| by_levels(&encoded, MAX_ENTRY_TXN_DEPTH))
}

fn by_levels(encoded: &Bytes, depth_left: usize) -> Result<TxnRequest, EntryError> {
    let depth_left = depth_left.checked_sub(1).ok_or(EntryError::TooDeep)?;
    let mut txn = TxnRequest::default();
    for field in fields::delimited(encoded) {
        let (number, content) = field?;
        let content = encoded.slice_ref(content);
        match number {
            1 => txn.compare.push(codec::decode(content)?),
            2 => txn.success.push(operation(&content, depth_left)?),
            3 => txn.failure.push(operation(&content, depth_left)?),
            _ => {}
        }
    }
    Ok(txn)
}

fn operation(encoded: &Bytes, depth_left: usize) -> Result<RequestOp, EntryError> {
    let mut request = None;
    for field in fields::delimited(encoded) {
        let (number, content) = field?;
        let content = encoded.slice_ref(content);
        request = Some(match number {
            1 => Op::RequestRange(codec::decode(content)?),
            2 => Op::RequestPut(codec::decode(content)?),
            3 => Op::RequestDeleteRange(codec::decode(content)?),
            4 => Op::RequestTxn(by_levels(&content, depth_left)?),
            _ => continue,
        });
    }
    Ok(RequestOp { request })
}
