//! Finds compares that are valid, but do not test what they seem to test.
//!
//! A compare names its field twice: in `target`, and by the field that holds its operand. If the two
//! differ, the operand is ignored. `state/machine/txn.rs` has the evaluation that these texts describe.

use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{Compare, TxnRequest};

/// The first mistyped compare, also in a nested transaction, and what is wrong with it.
pub(in crate::api::rpc) fn first_mistake(txn: &TxnRequest) -> Option<(&Compare, String)> {
    for compare in &txn.compare {
        if let Some(mistake) = mistake_in(compare) {
            return Some((compare, mistake));
        }
    }
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.find_map(|op| match &op.request {
        Some(Op::RequestTxn(nested)) => first_mistake(nested),
        _ => None,
    })
}

/// The target to which an operand belongs.
pub(in crate::api::rpc) fn target_of(operand: &TargetUnion) -> CompareTarget {
    match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    }
}

/// The name of the key's field that a target tests. Its operand's field has the same name.
pub(in crate::api::rpc) fn field_of(target: CompareTarget) -> &'static str {
    match target {
        CompareTarget::Version => "version",
        CompareTarget::Create => "create_revision",
        CompareTarget::Mod => "mod_revision",
        CompareTarget::Value => "value",
        CompareTarget::Lease => "lease",
    }
}

fn mistake_in(compare: &Compare) -> Option<String> {
    if CompareResult::try_from(compare.result).is_err() {
        return Some(format!(
            "a compare has the unknown result {}, so it tests nothing; use EQUAL, GREATER, LESS or \
             NOT_EQUAL",
            compare.result
        ));
    }
    let Ok(target) = CompareTarget::try_from(compare.target) else {
        return Some(format!(
            "a compare has the unknown target {}, so it tests nothing; use VERSION, CREATE, MOD, \
             VALUE or LEASE",
            compare.target
        ));
    };
    // Many clients leave out an operand that is zero.
    let operand = compare.target_union.as_ref()?;
    let meant = target_of(operand);
    if meant == target || tests_existence(target, operand) {
        return None;
    }
    let zero = match target {
        CompareTarget::Value => "an empty one",
        _ => "0",
    };
    Some(format!(
        "a compare has the target {}, so it ignores its operand {} and compares the {} with {zero}; \
         set the target to {}, or give the operand as {2}",
        target.as_str_name(),
        field_of(meant),
        field_of(target),
        meant.as_str_name(),
    ))
}

/// All three fields are 0 exactly if the key does not exist, so such a compare does what was meant.
/// A `mod_revision` of 0 is not exempt, because it is often the first round of a compare-and-swap.
fn tests_existence(target: CompareTarget, operand: &TargetUnion) -> bool {
    use CompareTarget::{Create, Mod, Version};
    let is_zero = matches!(
        operand,
        TargetUnion::Version(0) | TargetUnion::CreateRevision(0)
    );
    is_zero && matches!(target, Version | Create | Mod)
}
