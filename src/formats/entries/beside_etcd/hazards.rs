//! Finds the entries that stele has proposed on the assumption that no member runs etcd.
//!
//! That assumption fails if a stopped member is converted, or if a new member turns out to be etcd.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message as _;

use super::commands::check_shape;
use crate::formats::earlier::first_format;
use crate::formats::entries::messages::field;
use crate::formats::entries::txn;
use crate::formats::wal::{Entry, EntryType};
use crate::proto::authpb::Permission;
use crate::proto::fields;
use crate::state::machine::Contents;
use crate::state::machine::command::{AuthChange, AuthChangeKind, Body, Command, Header};

/// What may happen if etcd applies an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EtcdHazard {
    /// etcd crashes or accepts writes that stele refuses: the entry is in the first format, sets a
    /// quota, or has a transaction that fails [`check_shape`].
    Likely,
    /// etcd's result differs only for unusual permissions: the entry grants one, or its user may
    /// lack one.
    Rare,
}

/// `None` if etcd applies the entry as stele does.
pub(crate) fn etcd_hazard(entry: &Entry) -> Option<EtcdHazard> {
    if first_format::command_in(entry).is_some() {
        return Some(EtcdHazard::Likely);
    }
    if entry.entry_type != EntryType::EntryNormal {
        return None;
    }
    let mut found = fields::delimited(&entry.data).flatten();
    // stele writes the header, the request and any extension, in this order.
    let (field::HEADER, header) = found.next()? else {
        return None;
    };
    let header = Header::decode(header).ok()?;
    let (number, request) = found.next()?;
    if header.is_refused_beside_etcd {
        let txn = (number == field::TXN).then(|| txn::decode(entry.data.slice_ref(request)));
        return Some(match txn {
            Some(Ok(txn)) if check_shape(&txn, true).is_err() => EtcdHazard::Likely,
            _ => EtcdHazard::Rare,
        });
    }
    let (field::EXTENSION, extension) = found.next()? else {
        return None;
    };
    if number == field::ROLE_GRANT_PERMISSION {
        return (!header.is_beside_etcd).then_some(EtcdHazard::Rare);
    }
    let Command { header, body } = Command::decode(extension).ok()?;
    let is_accepted = !header?.stele_members.is_empty();
    (is_accepted && matches!(body, Some(Body::QuotaSet(_)))).then_some(EtcdHazard::Likely)
}

/// Follows the entries after a known state, which tells more than [`etcd_hazard`] alone.
pub(crate) struct EtcdReplay<'a> {
    state: &'a Contents,
    /// The ranges that each role has been granted.
    granted: BTreeMap<Vec<u8>, BTreeSet<(Bytes, Bytes)>>,
}

impl EtcdReplay<'_> {
    pub(crate) fn after(state: &Contents) -> EtcdReplay<'_> {
        let granted = BTreeMap::new();
        let mut replay = EtcdReplay { state, granted };
        for role in &state.accounts.roles {
            for permission in &role.key_permission {
                replay.grant(&role.name, permission);
            }
        }
        replay
    }

    /// Whether etcd would apply the next entry differently.
    pub(crate) fn differs(&mut self, entry: &Entry, header: &Header, body: &Body) -> bool {
        let skips_ranges = self.state.version.is_none_or(|it| it.release() < (3, 7));
        let has_hazard = etcd_hazard(entry).is_some();
        match body {
            _ if first_format::command_in(entry).is_some() => true,
            // Old logs have such transactions without the mark in their header.
            Body::Txn(txn) if !header.is_from_etcd && check_shape(txn, skips_ranges).is_err() => {
                true
            }
            Body::AuthChange(AuthChange {
                change: Some(AuthChangeKind::RoleGrantPermission(grant)),
            }) => {
                let add = |permission| self.grant(grant.name.as_ref(), permission);
                grant.perm.as_ref().is_some_and(add) && has_hazard
            }
            // stele ignores the changes from before `--force-new-cluster`.
            Body::MemberChange(_) => entry.term <= self.state.forced_term,
            _ => has_hazard,
        }
    }

    /// Returns whether two of the role's ranges now begin at the same key. Only then can a grant
    /// have another result on etcd.
    fn grant(&mut self, role: &[u8], permission: &Permission) -> bool {
        let ranges = self.granted.entry(role.to_vec()).or_default();
        ranges.insert((permission.key.clone(), permission.range_end.clone()));
        let mut pairs = ranges.iter().zip(ranges.iter().skip(1));
        pairs.any(|(range, next)| range.0 == next.0)
    }
}
