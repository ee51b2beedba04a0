//! The encoding of raft's messages in etcd's streams. All numbers are big-endian, 8 bytes. Each of
//! a peer's two *lanes* (queues of outgoing messages) has its own stream.
//!
//! The stream `message` is a sequence of messages, each prefixed with its length. In the stream
//! `msgapp` each item begins with one byte:
//!
//! | byte | then |
//! |---|---|
//! | 0 | nothing: a heartbeat of the stream |
//! | 1 | an append that continues the previous one: a count, the entries with their lengths, the commit index |
//! | 2 | a length and a whole message |
//!
//! We read all three kinds of item, but always send a message whole (kind 2). etcd accepts any type
//! of message in that form. So proposals and `MsgTimeoutNow` can share `msgapp` with the appends,
//! and arrive in the order in which they were queued.

use bytes::{BufMut as _, Bytes};
use prost::Message;
use raft::eraftpb::MessageType;
use tonic::Status;

use super::BodyReader;
use crate::cluster::peers::transport::lane::{LaneKind, MAX_MESSAGE_BYTES};
use crate::proto::peer::{RaftEntry, RaftMessage};

const HEARTBEAT: u8 = 0;
const CONTINUED: u8 = 1;
const WHOLE: u8 = 2;

/// The name of a lane's stream, as it appears in the URL path.
pub(super) fn stream_name(kind: LaneKind) -> &'static str {
    match kind {
        LaneKind::Fast => "message",
        LaneKind::Bulk => "msgapp",
    }
}

pub(super) fn encode(kind: LaneKind, messages: &[RaftMessage]) -> Bytes {
    let mut encoded = Vec::new();
    for message in messages {
        let len = message.encoded_len();
        encoded.reserve(1 + 8 + len);
        if kind == LaneKind::Bulk {
            encoded.push(WHOLE);
        }
        encoded.put_u64(len as u64);
        message.encode(&mut encoded).expect("a vector grows");
    }
    encoded.into()
}

/// What a stream sends to show that it is alive.
pub(super) fn heartbeat(kind: LaneKind) -> Bytes {
    match kind {
        // The stream's heartbeat is a raft heartbeat whose sender and receiver are both 0.
        LaneKind::Fast => {
            let message = RaftMessage {
                msg_type: MessageType::MsgHeartbeat as i32,
                ..RaftMessage::default()
            };
            encode(kind, &[message])
        }
        LaneKind::Bulk => Bytes::from_static(&[HEARTBEAT]),
    }
}

/// Reads the messages of one stream.
pub(super) struct StreamDecoder {
    body: BodyReader,
    kind: LaneKind,
    /// The sender, the receiver, the term and the last index of the previous append.
    last: RaftMessage,
}

impl StreamDecoder {
    pub(super) fn new(kind: LaneKind, body: BodyReader) -> StreamDecoder {
        let last = RaftMessage::default();
        StreamDecoder { body, kind, last }
    }

    /// Returns the next raft message. The stream's own heartbeats are skipped.
    pub(super) async fn next(&mut self) -> Result<RaftMessage, Status> {
        loop {
            let item = match self.kind {
                LaneKind::Fast => WHOLE,
                LaneKind::Bulk => self.body.exactly(1).await?[0],
            };
            let message = match item {
                HEARTBEAT => continue,
                CONTINUED => self.continued().await?,
                WHOLE => read_message(&mut self.body).await?,
                other => {
                    return Err(Status::invalid_argument(format!(
                        "unknown message type {other} in a raft stream"
                    )));
                }
            };
            if message.from == 0 && message.to == 0 {
                continue;
            }
            self.last = RaftMessage {
                from: message.from,
                to: message.to,
                term: message.term,
                index: message
                    .entries
                    .last()
                    .map_or(message.index, |last| last.index),
                ..RaftMessage::default()
            };
            return Ok(message);
        }
    }

    async fn continued(&mut self) -> Result<RaftMessage, Status> {
        let (mut entries, mut room_bytes) = (Vec::new(), MAX_MESSAGE_BYTES);
        for _ in 0..self.body.number().await? {
            let (entry, len) = read_sized::<RaftEntry>(&mut self.body, room_bytes).await?;
            // Count the struct's size too, because even an empty entry takes memory.
            room_bytes = room_bytes
                .checked_sub(len + size_of::<RaftEntry>())
                .ok_or_else(too_large)?;
            entries.push(entry);
        }
        Ok(RaftMessage {
            msg_type: MessageType::MsgAppend as i32,
            log_term: self.last.term,
            entries,
            commit: self.body.number().await?,
            ..self.last.clone()
        })
    }
}

/// Reads a length and then a message of that length.
pub(super) async fn read_message(body: &mut BodyReader) -> Result<RaftMessage, Status> {
    Ok(read_sized(body, MAX_MESSAGE_BYTES).await?.0)
}

async fn read_sized<M: Message + Default>(
    body: &mut BodyReader,
    limit_bytes: usize,
) -> Result<(M, usize), Status> {
    let len = usize::try_from(body.number().await?).ok();
    let len = len
        .filter(|len| *len <= limit_bytes)
        .ok_or_else(too_large)?;
    let decoded = M::decode(body.exactly(len).await?);
    Ok((
        decoded.map_err(|error| Status::invalid_argument(error.to_string()))?,
        len,
    ))
}

fn too_large() -> Status {
    Status::invalid_argument(format!(
        "a raft message exceeds the limit of {MAX_MESSAGE_BYTES} bytes"
    ))
}
