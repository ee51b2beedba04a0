//! Keeps raft's messages from passing between members with different histories.
//!
//! Each message carries its sender's [`HistoryId`], so the rule holds on every connection and in both
//! protocols, however late the id becomes known. The id is in the field `priority`. etcd lacks that
//! field, and raft only requires of a candidate that it is not negative.

use raft::eraftpb::Message;

use crate::state::machine::HistoryId;

pub(super) fn put_into(message: &mut Message, own: HistoryId) {
    message.priority = u64::from(own).cast_signed();
}

/// Removes the sender's id from a message, and returns it.
pub(super) fn take_from(message: &mut Message) -> HistoryId {
    std::mem::take(&mut message.priority).cast_unsigned().into()
}
