//! Finds out which compare of a transaction failed, and what it found.
//!
//! The state machine reports only which branch ran. The member that serves the call therefore
//! reads the compared keys again, at the revision that the transaction saw.

use bytes::Bytes;
use prost::Message as _;
use tonic::Result;

use super::sketch::KEPT_KEY_BYTES;
use crate::api::rpc::status::{self, log_storage_error};
use crate::proto::contention::Conflict;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::{Compare, RangeRequest};
use crate::proto::mvccpb::KeyValue;
use crate::state::machine::txn::pair_holds;
use crate::state::mvcc::Store;

pub(super) struct FailedCompare {
    pub(super) compare: Compare,
    /// The key as the compare saw it, if that is known. A missing key has only zeros.
    found: Option<KeyValue>,
}

impl FailedCompare {
    /// Returns the first compare of a single key that is false at `revision`. If there is none, it
    /// returns the first compare of a range, without reading the range, which could take long.
    pub(super) fn find(store: &Store, compares: &[Compare], revision: i64) -> Option<Self> {
        let failed = |compare: &Compare, found| FailedCompare {
            compare: compare.clone(),
            found,
        };
        for compare in compares.iter().filter(|it| it.range_end.is_empty()) {
            // The transaction has run, so its caller must not get this error. A compaction is no
            // fault, and a failure of the store has been logged.
            let Ok(found) = read(store, compare, revision) else {
                return Some(failed(compare, None));
            };
            let lacks_value = found.version == 0 && compare.target == CompareTarget::Value as i32;
            if lacks_value || !pair_holds(compare, &found) {
                return Some(failed(compare, Some(found)));
            }
        }
        let range = compares.iter().find(|it| !it.range_end.is_empty());
        range.map(|compare| failed(compare, None))
    }

    /// The fields of a conflict that describe the compare. The key is copied, because a slice would
    /// keep the whole request in memory.
    pub(super) fn describe(&self) -> Conflict {
        use {CompareTarget as Target, TargetUnion as Given};
        let (compare, found) = (&self.compare, self.found.as_ref());
        let (target, found_number) = match compare.target.try_into() {
            Ok(Target::Mod) => ("mod_revision", found.map(|kv| kv.mod_revision)),
            Ok(Target::Create) => ("create_revision", found.map(|kv| kv.create_revision)),
            Ok(Target::Version) => ("version", found.map(|kv| kv.version)),
            Ok(Target::Lease) => ("lease", found.map(|kv| kv.lease)),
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
            key: Bytes::copy_from_slice(&compare.key[..compare.key.len().min(KEPT_KEY_BYTES)]),
            is_truncated: compare.key.len() > KEPT_KEY_BYTES,
            is_range: !compare.range_end.is_empty(),
            target: target.to_owned(),
            operator: operator.to_owned(),
            expected,
            found: found_number,
            mod_revision: found.map(|kv| kv.mod_revision),
            ..Conflict::default()
        }
    }
}

fn read(store: &Store, compare: &Compare, revision: i64) -> Result<KeyValue> {
    let needs_record = [CompareTarget::Value, CompareTarget::Lease].contains(&compare.target());
    let request = RangeRequest {
        key: compare.key.clone(),
        revision,
        keys_only: !needs_record,
        ..RangeRequest::default()
    };
    let record = store.range(&request).map_err(log_storage_error)?.kvs.pop();
    Ok(KeyValue::decode(record.unwrap_or_default()).map_err(|_| status::RECORD_DAMAGED)?)
}
