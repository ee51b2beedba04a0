//! Sends etcd a snapshot in place of entries that it would apply differently.
//!
//! While a member is stopped and converted for etcd, the others still count it as running stele,
//! and may use rules that etcd lacks. A snapshot has the results of such entries. If it has quotas,
//! the leader does not send it, and logs that they must be removed.

use raft::eraftpb::{Message, MessageType};

use crate::entries::{SteleRule, stele_rule};

/// If etcd must not get this message, returns the response to give raft in etcd's name: a request
/// for a snapshot.
///
/// A grant passes until it is committed. The commit may need this very peer, and a snapshot cannot
/// contain the grant before.
pub(in crate::consensus::transport) fn snapshot_request(message: &Message) -> Option<Message> {
    if message.msg_type != MessageType::MsgAppend {
        return None;
    }
    let withheld = message
        .entries
        .iter()
        .find(|entry| match stele_rule(entry) {
            Some(SteleRule::Quota) => true,
            Some(SteleRule::Grant) => entry.index <= message.commit,
            None => false,
        })?;
    Some(Message {
        msg_type: MessageType::MsgAppendResponse,
        from: message.to,
        to: message.from,
        term: message.term,
        index: message.index,
        reject: true,
        request_snapshot: withheld.index,
        ..Message::default()
    })
}
