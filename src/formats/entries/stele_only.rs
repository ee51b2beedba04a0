//! Finds the entries that stele has proposed on the assumption that no member runs etcd.
//!
//! That assumption fails if a stopped member is converted, or if a new member turns out to be etcd.

use prost::Message as _;

use super::beside_etcd::check_shape;
use super::messages::field;
use super::{fields, txn};
use crate::formats::wal::{Entry, EntryType};
use crate::state::machine::command::{Body, Command, Header};

/// What may happen if etcd applies an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EtcdHazard {
    /// etcd crashes or accepts writes that stele refuses: the entry sets a quota, or has a
    /// transaction that fails [`check_shape`].
    Likely,
    /// etcd's result differs only for unusual permissions: the entry grants one, or its user may
    /// lack one.
    Rare,
}

/// `None` if etcd applies the entry as stele does.
pub(crate) fn etcd_hazard(entry: &Entry) -> Option<EtcdHazard> {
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
