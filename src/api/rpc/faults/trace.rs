//! Describes a call or an event in one line, for `stele dev --trace`.
//!
//! A line says what the server understood, which may not be what the client meant. Requests of the
//! Auth service show only their method, so no line has a password.

use std::any::Any;

use tonic::Status;

use crate::api::mistakes::excerpt;
use crate::api::rpc::access::{match_type, response_revision, visit_keys};
use crate::api::rpc::status::code_name;
use crate::api::rpc::validate::compares::{field_of, target_of};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::prefix_range;

/// Further compares and operations of a transaction are only counted. Those of nested transactions
/// count towards the same limit, because the request has not been validated yet.
const MAX_SHOWN_PARTS: usize = 16;

/// The method and the arguments that decide its effect.
pub(super) fn request(method: &str, request: &dyn Any) -> String {
    let mut text = method.to_owned();
    if let Some(txn) = request.downcast_ref() {
        let mut parts_left = MAX_SHOWN_PARTS;
        return text + &transaction(txn, &mut parts_left);
    }
    visit_keys(request, &mut |_, key, end| {
        text += &format!(" {}", keys(key, end));
    });
    match_type! { request;
        pb::RangeRequest(range) => text += &range_options(range);
        pb::PutRequest(put) => if !put.ignore_value {
            text += &format!(" {}", quoted(&put.value));
        };
        pb::PutRequest(put) => text += &lease(put.lease);
        pb::PutRequest(put) => text += &flag("ignore_lease", put.ignore_lease);
        pb::WatchCreateRequest(watch) => text += &unless_zero("start_revision", watch.start_revision);
        pb::CompactionRequest(compaction) => text += &format!(" revision={}", compaction.revision);
        pb::LeaseGrantRequest(grant) => text += &format!(" TTL={}", grant.ttl);
        pb::LeaseRevokeRequest(revoke) => text += &lease(revoke.id);
        pb::LeaseKeepAliveRequest(renewal) => text += &lease(renewal.id);
        pb::LeaseTimeToLiveRequest(query) => text += &lease(query.id);
    }
    text
}

pub(super) fn response(response: &dyn Any) -> String {
    // The answer to a request on a stream comes later.
    if response.is::<()>() {
        return "received".to_owned();
    }
    let mut text = "OK".to_owned();
    match_type! { response;
        pb::RangeResponse(range) => text += &format!(" count={}", range.count);
        pb::RangeResponse(range) => text += &flag("more", range.more);
        pb::DeleteRangeResponse(deletion) => text += &format!(" deleted={}", deletion.deleted);
        pb::TxnResponse(txn) => text += &format!(" succeeded={}", txn.succeeded);
        pb::LeaseGrantResponse(grant) => text += &format!("{} TTL={}", lease(grant.id), grant.ttl);
        pb::LeaseTimeToLiveResponse(left) => text += &format!(" TTL={}", left.ttl);
    }
    text + &unless_zero("revision", response_revision(response).unwrap_or(0))
}

pub(super) fn error(status: &Status) -> String {
    format!("{}: {}", code_name(status.code()), status.message())
}

pub(super) fn event(change: &KeyValue) -> String {
    let key = quoted(&change.key);
    let revision = change.mod_revision;
    // Only a tombstone has no version.
    match change.version {
        0 => format!("Event DELETE {key} revision={revision}"),
        _ => format!(
            "Event PUT {key} {} revision={revision}",
            quoted(&change.value)
        ),
    }
}

fn range_options(range: &pb::RangeRequest) -> String {
    let options = [
        unless_zero("revision", range.revision),
        unless_zero("limit", range.limit),
        flag(range.sort_target().as_str_name(), range.sort_target != 0),
        flag(range.sort_order().as_str_name(), range.sort_order != 0),
        flag("serializable", range.serializable),
        flag("keys_only", range.keys_only),
        flag("count_only", range.count_only),
        unless_zero("min_mod_revision", range.min_mod_revision),
        unless_zero("max_mod_revision", range.max_mod_revision),
        unless_zero("min_create_revision", range.min_create_revision),
        unless_zero("max_create_revision", range.max_create_revision),
    ];
    options.concat()
}

fn transaction(txn: &pb::TxnRequest, parts_left: &mut usize) -> String {
    let compares = clause("if", &txn.compare, parts_left, |part, _| compare(part));
    let success = clause("then", &txn.success, parts_left, operation);
    let failure = clause("else", &txn.failure, parts_left, operation);
    compares + &success + &failure
}

/// `parts_left` is the number of parts that may still be shown.
fn clause<T>(
    word: &str,
    parts: &[T],
    parts_left: &mut usize,
    describe: fn(&T, &mut usize) -> String,
) -> String {
    if parts.is_empty() {
        return String::new();
    }
    let mut texts = Vec::new();
    for part in parts {
        if *parts_left == 0 {
            texts.push(format!("{} more", parts.len() - texts.len()));
            break;
        }
        *parts_left -= 1;
        texts.push(describe(part, parts_left));
    }
    format!(" {word} {}", texts.join(", "))
}

fn operation(op: &pb::RequestOp, parts_left: &mut usize) -> String {
    match &op.request {
        Some(Op::RequestRange(range)) => request("Range", range),
        Some(Op::RequestPut(put)) => request("Put", put),
        Some(Op::RequestDeleteRange(deletion)) => request("DeleteRange", deletion),
        Some(Op::RequestTxn(nested)) => format!("(Txn{})", transaction(nested, parts_left)),
        None => "(empty)".to_owned(),
    }
}

/// An operand that does not fit the target is shown as the zero that takes its place.
fn compare(compare: &pb::Compare) -> String {
    let keys = keys(&compare.key, &compare.range_end);
    let Ok(target) = CompareTarget::try_from(compare.target) else {
        return format!("unknown({keys})");
    };
    let operator = match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => "=",
        Ok(CompareResult::Greater) => ">",
        Ok(CompareResult::Less) => "<",
        Ok(CompareResult::NotEqual) => "!=",
        Err(_) => "?",
    };
    let given = compare.target_union.as_ref();
    let operand = match given.filter(|operand| target_of(operand) == target) {
        Some(TargetUnion::Value(value)) => quoted(value),
        Some(TargetUnion::Lease(id)) => format!("{id:x}"),
        Some(
            TargetUnion::Version(number)
            | TargetUnion::CreateRevision(number)
            | TargetUnion::ModRevision(number),
        ) => number.to_string(),
        None if target == CompareTarget::Value => quoted(b""),
        None => "0".to_owned(),
    };
    format!("{}({keys}) {operator} {operand}", field_of(target))
}

fn keys(key: &[u8], end: &[u8]) -> String {
    match end {
        [] => quoted(key),
        [0] => format!("from {}", quoted(key)),
        _ if end == prefix_range(key).1 => format!("prefix {}", quoted(key)),
        _ => format!("from {} to {}", quoted(key), quoted(end)),
    }
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", excerpt(bytes))
}

fn flag(name: &str, is_set: bool) -> String {
    if is_set {
        format!(" {name}")
    } else {
        String::new()
    }
}

fn unless_zero(name: &str, number: i64) -> String {
    match number {
        0 => String::new(),
        _ => format!(" {name}={number}"),
    }
}

fn lease(id: i64) -> String {
    match id {
        0 => String::new(),
        _ => format!(" lease={id:x}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_nested_transaction_has_a_short_line() {
        let mut txn = pb::TxnRequest::default();
        for _ in 0..3 {
            let op = pb::RequestOp {
                request: Some(Op::RequestTxn(txn)),
            };
            txn = pb::TxnRequest {
                success: vec![op; 20],
                ..pb::TxnRequest::default()
            };
        }
        let line = request("Txn", &txn);
        assert_eq!(line.matches("(Txn").count(), MAX_SHOWN_PARTS);
        assert!(line.ends_with("6 more), 19 more), 19 more"), "{line}");
    }
}
