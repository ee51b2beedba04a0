//! Finds the command in a raft entry of the first format, which stored logs and archives may contain.
//!
//! Such an entry holds an encoded `stele.Command`. etcd cannot read it.
//!
//! | entry | where the command is | sign of the format |
//! |---|---|---|
//! | a proposed command | the entry's data | the entry has a `context`, the proposal's id |
//! | a command that an import converted from etcd's log | the entry's data | its header has `is_etcd_format` |
//! | a membership change | the `context` of its `ConfChange` | that context is not JSON |

use bytes::Bytes;
use prost::Message as _;

use crate::formats::wal::{Entry, EntryType};
use crate::proto::command::Header;
use crate::proto::fields;

/// `Command.lease_expiry`. Its id has the field number of a revocation's id.
pub(crate) const LEASE_EXPIRY: u32 = 1303;

/// `Command.login`.
pub(crate) const LOGIN: u32 = 1305;

/// `Command.header`.
const HEADER: u32 = 100;

/// `ConfChange.context`.
const CHANGE_CONTEXT: u32 = 4;

/// The encoded command, or `None` if the entry is not in the first format.
pub(crate) fn command_in(entry: &Entry) -> Option<Bytes> {
    match entry.entry_type {
        EntryType::EntryNormal if entry.data.is_empty() => None,
        EntryType::EntryNormal if !entry.context.is_empty() || is_imported(&entry.data) => {
            Some(entry.data.clone())
        }
        EntryType::EntryConfChange => command_in_change(&entry.data),
        EntryType::EntryNormal | EntryType::EntryConfChangeV2 => None,
    }
}

/// A `Command` has its body first. Today's entries begin with their header, so skipping the first
/// field saves decoding that header twice.
fn is_imported(data: &[u8]) -> bool {
    let mut after_body = fields::delimited(data).map_while(Result::ok).skip(1);
    let Some((HEADER, header)) = after_body.next() else {
        return false;
    };
    Header::decode(header).is_ok_and(|header| header.is_etcd_format)
}

fn command_in_change(change: &Bytes) -> Option<Bytes> {
    let mut found = fields::delimited(change).map_while(Result::ok);
    let (_, context) = found.find(|(number, _)| *number == CHANGE_CONTEXT)?;
    match context.first()? {
        b'{' => None,
        _ => Some(change.slice_ref(context)),
    }
}
