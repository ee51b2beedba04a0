//! The bugs that make early patches of etcd apply a request differently from later ones.
//!
//! The list comes from etcd's changelog and source. `tests/mixed/old_patches.rs` shows that each bug
//! is real, and `tests/differential/mixed` that the members agree on all other requests.

use super::process::etcd_release;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldBug {
    /// The NOSPACE alarm overlooks a put in a nested transaction.
    NestedPutIsFree,
    /// A learner with new URLs is listed as a voter.
    UpdateHidesLearner,
    /// A nested transaction needs no permission.
    NestedTxnIsUnchecked,
    /// In a transaction, a put's `prev_kv` and lease need no permission.
    PutOptionsAreUnchecked,
    /// Root cannot revoke a lease with an outdated auth revision.
    RevokeChecksAuthRevision,
    /// A role can get a range that has no keys.
    EmptyRangeIsGranted,
    /// A simple token ends in another raft index, so it works only on such members.
    TokensDiffer,
}

/// The first patch of 3.5, 3.6 and 3.7 without each bug.
const CORRECTED_IN: [(OldBug, [u32; 3]); 7] = [
    (OldBug::NestedPutIsFree, [33, 14, 1]),
    (OldBug::UpdateHidesLearner, [31, 12, 0]),
    (OldBug::NestedTxnIsUnchecked, [28, 9, 0]),
    (OldBug::PutOptionsAreUnchecked, [30, 11, 0]),
    (OldBug::RevokeChecksAuthRevision, [10, 0, 0]),
    (OldBug::EmptyRangeIsGranted, [8, 0, 0]),
    (OldBug::TokensDiffer, [3, 0, 0]),
];

impl OldBug {
    /// The bugs of the etcd in `STELE_REFERENCE_ETCD`.
    pub fn of_chosen_etcd() -> Vec<OldBug> {
        let (minor, patch) = etcd_release();
        let mut bugs = Vec::new();
        for (bug, patches) in CORRECTED_IN {
            let corrected_in = patches.get(minor as usize - 5);
            if corrected_in.is_some_and(|&corrected_in| patch < corrected_in) {
                bugs.push(bug);
            }
        }
        bugs
    }
}
