//! Checks a peer's raft messages and delivers them to the inbox.
//!
//! A message must be addressed to this member. It must come from the connected peer or be of a type
//! that peers forward. These rules apply regardless of which side opened the call. Delivery never
//! blocks: if the inbox is full, the message is dropped.

use std::sync::Weak;

use prometheus::IntCounter;
use prost::Message as _;
use protobuf::ProtobufEnum as _;
use raft::eraftpb::MessageType;
use tonic::{Status, Streaming};
use tracing::debug;

use super::PeerGroup;
use super::lane::Reassembler;
use super::wire::from_wire;
use crate::metrics;
use crate::proto::peer::{RaftFrame, RaftMessage};

/// Message types whose `from` may differ from the sending peer. Forwarded proposals and read index
/// requests keep their original sender in `from`. In a leader transfer request, `from` is the
/// transferee.
const FORWARDED: [MessageType; 3] = [
    MessageType::MsgPropose,
    MessageType::MsgReadIndex,
    MessageType::MsgTransferLeader,
];

/// Reassembles and delivers the messages of one call.
pub(super) struct Delivery {
    from: u64,
    pieces: Reassembler,
    received_bytes: IntCounter,
}

impl Delivery {
    pub(super) fn new(group: &PeerGroup, from: u64) -> Delivery {
        let label = group.label(from);
        Delivery {
            from,
            pieces: Reassembler::default(),
            received_bytes: metrics::NETWORK_PEER_RECEIVED_BYTES_TOTAL.with_label_values(&[&label]),
        }
    }

    /// # Errors
    /// Fails on an invalid frame or message. The caller must then end the call.
    pub(super) fn take(&mut self, group: &PeerGroup, frame: RaftFrame) -> Result<(), Status> {
        self.received_bytes.inc_by(frame.encoded_len() as u64);
        for message in self.pieces.take(frame)? {
            group.step(self.from, message)?;
        }
        Ok(())
    }

    /// Like [`Delivery::take`], for a message that came in etcd's protocol.
    pub(super) fn take_message(
        &self,
        group: &PeerGroup,
        message: RaftMessage,
    ) -> Result<(), Status> {
        self.received_bytes.inc_by(message.encoded_len() as u64);
        group.step(self.from, message)
    }
}

/// Delivers the messages that a peer sends back on one of our calls, until the call ends.
pub(super) async fn take_all(
    group: &Weak<PeerGroup>,
    from: u64,
    mut frames: Streaming<RaftFrame>,
) -> Status {
    let mut delivery = None;
    loop {
        let frame = match frames.message().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Status::unavailable("the peer closed the stream"),
            Err(status) => return status,
        };
        let Some(group) = group.upgrade() else {
            return Status::unavailable("the member is stopping");
        };
        let delivery = delivery.get_or_insert_with(|| Delivery::new(&group, from));
        if let Err(status) = delivery.take(&group, frame) {
            group.count_failure(from);
            return status;
        }
    }
}

impl PeerGroup {
    fn step(&self, from: u64, message: RaftMessage) -> Result<(), Status> {
        let to = self.local.settings.member_id;
        let is_forwarded = FORWARDED
            .iter()
            .any(|kind| message.msg_type == kind.value());
        if message.to != to || (message.from != from && !is_forwarded) {
            return Err(Status::invalid_argument(format!(
                "unexpected raft message from {:x} to {:x} on the stream from {from:x} to {to:x}",
                message.from, message.to
            )));
        }
        if message.from != from && message.from != to && !self.knows(message.from) {
            // The original sender may have been removed since it sent the message.
            debug!(
                from = message.from,
                "dropped a forwarded raft message from an unknown member"
            );
            return Ok(());
        }
        let message = from_wire(message);
        let message = message.map_err(|error| Status::invalid_argument(error.to_string()))?;
        if message.msg_type == MessageType::MsgSnapshot {
            return Err(Status::invalid_argument(
                "a raft snapshot cannot be sent as an ordinary message; it must come with its data",
            ));
        }
        if message.msg_type == MessageType::MsgAppendResponse
            && !message.reject
            && let Some(remote) = self.remotes.read().known.get(&from)
        {
            remote.bulk.acknowledge(message.index);
        }
        // If the inbox is full, the message is dropped. Raft tolerates lost messages.
        if self.local.inbox.step(message).is_err() {
            self.count_failure(from);
        }
        Ok(())
    }

    pub(super) fn count_failure(&self, from: u64) {
        metrics::NETWORK_PEER_RECEIVED_FAILURES_TOTAL
            .with_label_values(&[&self.label(from)])
            .inc();
    }

    /// The metrics label of a caller. Unknown ids share one label, because a caller can claim any
    /// id and only the labels of members are removed.
    fn label(&self, from: u64) -> String {
        match self.knows(from) {
            true => format!("{from:x}"),
            false => "unknown".to_owned(),
        }
    }
}
