//! Converts between raft's message types and the prost types, which have the same encoding.
//!
//! prost decodes a peer's messages with limits on size and depth. [`from_wire`] then rejects
//! messages that would make raft panic, as far as that can be detected without raft's state.

use protobuf::ProtobufEnum as _;
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType, Snapshot};
use raft::raw_node::is_local_msg;
use thiserror::Error;

use crate::proto::peer::{
    RaftConfState, RaftEntry, RaftMessage, RaftSnapshot, RaftSnapshotMetadata,
};

/// Why a raft message is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum InvalidMessage {
    #[error("unexpected raft message type {0}")]
    Kind(i32),
    #[error("unknown raft entry type {0}")]
    EntryKind(i32),
    #[error("the raft entries are not consecutive at index {0}")]
    Gap(u64),
    #[error("the raft proposal or read index request has no entry")]
    NoEntry,
}

/// Converts a message to its prost type without copying the payloads.
pub(crate) fn to_wire(mut message: Message) -> RaftMessage {
    RaftMessage {
        msg_type: message.msg_type.value(),
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: message.take_entries().into_iter().map(entry_out).collect(),
        commit: message.commit,
        snapshot: message.snapshot.take().map(snapshot_out),
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        request_snapshot: message.request_snapshot,
        deprecated_priority: message.deprecated_priority,
        commit_term: message.commit_term,
        priority: message.priority,
    }
}

fn entry_out(entry: Entry) -> RaftEntry {
    RaftEntry {
        entry_type: entry.entry_type.value(),
        term: entry.term,
        index: entry.index,
        data: entry.data,
        context: entry.context,
    }
}

fn snapshot_out(mut snapshot: Snapshot) -> RaftSnapshot {
    let metadata = snapshot.metadata.take().map(|mut metadata| {
        let conf_state = metadata.conf_state.take().map(|conf_state| RaftConfState {
            voters: conf_state.voters,
            learners: conf_state.learners,
            voters_outgoing: conf_state.voters_outgoing,
            learners_next: conf_state.learners_next,
            auto_leave: conf_state.auto_leave,
        });
        RaftSnapshotMetadata {
            conf_state,
            index: metadata.index,
            term: metadata.term,
        }
    });
    RaftSnapshot {
        data: snapshot.data,
        metadata,
    }
}

/// # Errors
/// Fails if no correct member could have sent the message.
pub(crate) fn from_wire(wire: RaftMessage) -> Result<Message, InvalidMessage> {
    let msg_type = MessageType::from_i32(wire.msg_type)
        .filter(|kind| !is_local_msg(*kind))
        .ok_or(InvalidMessage::Kind(wire.msg_type))?;
    let entries = wire.entries.into_iter().map(entry_in);
    let entries = entries.collect::<Result<Vec<_>, _>>()?;
    match msg_type {
        MessageType::MsgAppend => check_order(wire.index, &entries)?,
        MessageType::MsgPropose | MessageType::MsgReadIndex if entries.is_empty() => {
            return Err(InvalidMessage::NoEntry);
        }
        _ => {}
    }
    Ok(Message {
        entries: entries.into(),
        snapshot: wire.snapshot.map(snapshot_in).into(),
        msg_type,
        to: wire.to,
        from: wire.from,
        term: wire.term,
        log_term: wire.log_term,
        index: wire.index,
        commit: wire.commit,
        reject: wire.reject,
        reject_hint: wire.reject_hint,
        context: wire.context,
        request_snapshot: wire.request_snapshot,
        deprecated_priority: wire.deprecated_priority,
        commit_term: wire.commit_term,
        priority: wire.priority,
        ..Message::default()
    })
}

fn check_order(before_first: u64, entries: &[Entry]) -> Result<(), InvalidMessage> {
    let mut last = before_first;
    for entry in entries {
        if last.checked_add(1) != Some(entry.index) {
            return Err(InvalidMessage::Gap(entry.index));
        }
        last = entry.index;
    }
    Ok(())
}

fn entry_in(wire: RaftEntry) -> Result<Entry, InvalidMessage> {
    let kind = EntryType::from_i32(wire.entry_type);
    Ok(Entry {
        entry_type: kind.ok_or(InvalidMessage::EntryKind(wire.entry_type))?,
        term: wire.term,
        index: wire.index,
        data: wire.data,
        context: wire.context,
        ..Entry::default()
    })
}

fn snapshot_in(wire: RaftSnapshot) -> Snapshot {
    let mut snapshot = Snapshot {
        data: wire.data,
        ..Snapshot::default()
    };
    if let Some(wire) = wire.metadata {
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (wire.index, wire.term);
        if let Some(wire) = wire.conf_state {
            metadata.set_conf_state(ConfState {
                voters: wire.voters,
                learners: wire.learners,
                voters_outgoing: wire.voters_outgoing,
                learners_next: wire.learners_next,
                auto_leave: wire.auto_leave,
                ..ConfState::default()
            });
        }
    }
    snapshot
}
