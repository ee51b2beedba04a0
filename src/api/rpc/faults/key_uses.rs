//! How a call has used its keys, for the remarks of `stele dev --explore`.

use std::any::Any;

use serde::{Deserialize, Serialize};

use super::place::key_text;
use crate::api::rpc::access::match_type;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::request_op::Request as Op;

/// The default of `--max-txn-ops`. Further operations are left out.
const MAX_USES: usize = 128;

/// Each key is a [`key_text`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum KeyUse {
    Get(String),
    /// A put that no compare protects.
    BlindPut(String),
    /// A put after a compare, or the deletion of one key.
    OtherWrite(String),
    /// The first key of the range, which is usually a prefix.
    DeleteMany(String),
    List {
        key: String,
        range_end: String,
        names_revision: bool,
    },
}

impl KeyUse {
    /// For a transaction, these are the uses of its success branch, without nested transactions.
    pub(super) fn all_in(request: &dyn Any) -> Vec<KeyUse> {
        let mut uses = Vec::new();
        match_type! { request;
            pb::RangeRequest(range) => uses.push(KeyUse::of_range(range));
            pb::PutRequest(put) => uses.extend(KeyUse::of_put(put, false));
            pb::DeleteRangeRequest(deletion) => uses.push(KeyUse::of_deletion(deletion));
            pb::TxnRequest(txn) => for op in txn.success.iter().take(MAX_USES) {
                match &op.request {
                    Some(Op::RequestRange(range)) => uses.push(KeyUse::of_range(range)),
                    Some(Op::RequestPut(put)) => uses.extend(KeyUse::of_put(put, !txn.compare.is_empty())),
                    Some(Op::RequestDeleteRange(deletion)) => uses.push(KeyUse::of_deletion(deletion)),
                    Some(Op::RequestTxn(_)) | None => {}
                }
            };
        }
        uses
    }

    fn of_range(range: &pb::RangeRequest) -> KeyUse {
        let key = key_text(&range.key);
        if range.range_end.is_empty() {
            return KeyUse::Get(key);
        }
        KeyUse::List {
            key,
            range_end: key_text(&range.range_end),
            names_revision: range.revision > 0,
        }
    }

    fn of_deletion(deletion: &pb::DeleteRangeRequest) -> KeyUse {
        if deletion.range_end.is_empty() {
            return KeyUse::OtherWrite(key_text(&deletion.key));
        }
        KeyUse::DeleteMany(key_text(&deletion.key))
    }

    /// A put that keeps the value overwrites nothing.
    fn of_put(put: &pb::PutRequest, has_compare: bool) -> Option<KeyUse> {
        let key = key_text(&put.key);
        if put.ignore_value {
            None
        } else if has_compare {
            Some(KeyUse::OtherWrite(key))
        } else {
            Some(KeyUse::BlindPut(key))
        }
    }
}
