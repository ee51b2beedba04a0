//! Writes entries in the first format, which stored logs and archives may contain.

use bytes::Bytes;
use prost::Message as _;

use crate::formats::entries::encode::entry_of;
use crate::formats::entries::messages::ConfChange;
use crate::formats::wal::Entry;
use crate::state::machine::command::{
    Body, Command, Header, MemberChange, MemberChangeKind as Kind,
};

pub(crate) fn in_first_format(header: Header, body: Body) -> Entry {
    let context = Bytes::copy_from_slice(&header.id.to_be_bytes());
    // 0, 1 and 2 are raft-rs's values of `ConfChangeType`. raft-rs has no value for an update, so
    // an update is written as a normal entry.
    let change = match &body {
        Body::MemberChange(change) => match change.kind() {
            Kind::Add | Kind::Promote => Some((0, member_id(change))),
            Kind::Remove => Some((1, member_id(change))),
            Kind::AddLearner => Some((2, member_id(change))),
            Kind::Update => None,
        },
        _ => None,
    };
    let command = Command {
        header: Some(header),
        body: Some(body),
    };
    let command = Bytes::from(command.encode_to_vec());
    let entry = match change {
        Some((kind, member_id)) => entry_of(&ConfChange {
            proposal_id: 0,
            kind,
            member_id,
            context: command,
        }),
        None => Entry {
            data: command,
            ..Entry::default()
        },
    };
    Entry { context, ..entry }
}

fn member_id(change: &MemberChange) -> u64 {
    change.member.as_ref().map_or(0, |member| member.id)
}
