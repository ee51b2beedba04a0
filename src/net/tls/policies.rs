//! Certificate policies (RFC 5280, section 6.1), which webpki ignores unless they are critical.
//!
//! **If a certificate requires an explicit policy, one policy must hold along the whole chain.**

use std::collections::BTreeSet;

use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode as _, Tag, Tagged as _};
use x509_cert::ext::pkix::PolicyConstraints;

use super::encoding::{Malformed, malformed};

/// An encoded object identifier.
type PolicyId = Vec<u8>;

/// `anyPolicy`, which is 2.5.29.32.0.
const ANY: &[u8] = &[85, 29, 32, 0];

/// What one certificate says about policies.
#[derive(Default)]
pub(super) struct Policies {
    own: BTreeSet<PolicyId>,
    /// A policy of the issuer, and its name in the certificates below.
    mappings: Vec<[PolicyId; 2]>,
    /// A policy is required if the chain has at least this many certificates below this one.
    required_from: Option<u32>,
    /// How many certificates below this one may still map policies, or use `anyPolicy`.
    mapping_depth: Option<u32>,
    any_depth: Option<u32>,
}

impl Policies {
    pub(super) fn read_own(&mut self, extension: &[u8]) -> Result<(), Malformed> {
        for policy in Vec::<Vec<AnyRef<'_>>>::from_der(extension)? {
            let id = policy
                .first()
                .filter(|id| id.tag() == Tag::ObjectIdentifier);
            if !id.is_some_and(|id| self.own.insert(id.value().to_vec())) {
                return malformed("a policy is invalid or listed twice");
            }
        }
        Ok(())
    }

    pub(super) fn read_mappings(&mut self, extension: &[u8]) -> Result<(), Malformed> {
        for pair in Vec::<[AnyRef<'_>; 2]>::from_der(extension)? {
            self.mappings.push(pair.map(|id| id.value().to_vec()));
        }
        Ok(())
    }

    pub(super) fn read_constraints(&mut self, extension: &[u8]) -> Result<(), Malformed> {
        let constraints = PolicyConstraints::from_der(extension)?;
        self.required_from = constraints.require_explicit_policy;
        self.mapping_depth = constraints.inhibit_policy_mapping;
        Ok(())
    }

    pub(super) fn read_inhibit_any(&mut self, extension: &[u8]) -> Result<(), Malformed> {
        self.any_depth = i64::from_der(extension)?.try_into().ok();
        Ok(())
    }
}

/// `chain` begins with the leaf, and lacks the root.
pub(super) fn are_met(chain: &[&Policies]) -> bool {
    let maps_any = |certificate: &&Policies| {
        !certificate.own.is_empty() && certificate.mappings.concat().contains(&ANY.to_vec())
    };
    if chain[1..].iter().any(maps_any) {
        return false;
    }

    let mut with_depth = chain.iter().zip(0..);
    let is_required = with_depth
        .any(|(certificate, below)| certificate.required_from.is_some_and(|from| from <= below));
    !is_required || has_common_policy(chain)
}

fn has_common_policy(chain: &[&Policies]) -> bool {
    let mut valid = BTreeSet::from([ANY.to_vec()]);
    let mut any_depth = u32::MAX;
    let mut mapping_depth = u32::MAX;
    for certificate in chain.iter().rev() {
        let mut own = certificate.own.clone();
        own.retain(|id| any_depth > 0 || id != ANY);
        let allows =
            |set: &BTreeSet<PolicyId>, id: &PolicyId| set.contains(id) || set.contains(ANY);
        let common = valid
            .union(&own)
            .filter(|id| allows(&valid, id) && allows(&own, id));
        let common: BTreeSet<PolicyId> = common.cloned().collect();

        let mappings = &certificate.mappings;
        let kept = common
            .iter()
            .filter(|id| mappings.iter().all(|[from, _]| from != *id));
        let mapped = mappings
            .iter()
            .filter(|[from, _]| mapping_depth > 0 && allows(&common, from));
        valid = kept.chain(mapped.map(|[_, to]| to)).cloned().collect();

        let descend =
            |depth: u32, own: Option<u32>| depth.saturating_sub(1).min(own.unwrap_or(depth));
        any_depth = descend(any_depth, certificate.any_depth);
        mapping_depth = descend(mapping_depth, certificate.mapping_depth);
    }
    !valid.is_empty()
}
