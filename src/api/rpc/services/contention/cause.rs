//! Describes a failed compare, as the state machine has reported it, for the list of conflicts.

use bytes::Bytes;

use super::sketch::KEPT_KEY_BYTES;
use crate::proto::contention::Conflict;
use crate::proto::etcdserverpb::Compare;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::state::machine::txn::FailedCompare;

/// The key for which the compare failed. For a range without keys, it is the range's start.
pub(super) fn failed_key<'a>(compare: &'a Compare, failed: &'a FailedCompare) -> &'a [u8] {
    failed.found.as_ref().map_or(&compare.key, |kv| &kv.key)
}

/// The fields of a conflict that describe the compare. The key is copied, because a slice would
/// keep the whole request in memory.
pub(super) fn describe(compare: &Compare, failed: &FailedCompare) -> Conflict {
    use {CompareTarget as Target, TargetUnion as Given};
    // A missing key has only zeros.
    let (key, found) = (
        failed_key(compare, failed),
        failed.found.clone().unwrap_or_default(),
    );
    let (target, found_number) = match compare.target.try_into() {
        Ok(Target::Mod) => ("mod_revision", Some(found.mod_revision)),
        Ok(Target::Create) => ("create_revision", Some(found.create_revision)),
        Ok(Target::Version) => ("version", Some(found.version)),
        Ok(Target::Lease) => ("lease", Some(found.lease)),
        Ok(Target::Value) => ("value", None),
        Err(_) => ("unknown", None),
    };
    let expected = match (compare.target.try_into(), &compare.target_union) {
        (Ok(Target::Mod), Some(Given::ModRevision(given)))
        | (Ok(Target::Create), Some(Given::CreateRevision(given)))
        | (Ok(Target::Version), Some(Given::Version(given)))
        | (Ok(Target::Lease), Some(Given::Lease(given))) => Some(*given),
        (Ok(Target::Value) | Err(_), _) => None,
        // An operand of another type counts as zero.
        _ => Some(0),
    };
    let operator = match compare.result() {
        CompareResult::Equal => "=",
        CompareResult::NotEqual => "!=",
        CompareResult::Less => "<",
        CompareResult::Greater => ">",
    };
    Conflict {
        key: Bytes::copy_from_slice(&key[..key.len().min(KEPT_KEY_BYTES)]),
        is_truncated: key.len() > KEPT_KEY_BYTES,
        is_range: !compare.range_end.is_empty() && failed.found.is_none(),
        target: target.to_owned(),
        operator: operator.to_owned(),
        expected,
        found: found_number,
        mod_revision: Some(found.mod_revision),
        revision: failed.revision,
        ..Conflict::default()
    }
}
