//! Tests of the stream codec against bytes that etcd has sent, and against damaged streams.

use std::convert::Infallible;

use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use proptest::prelude::*;
use raft::eraftpb::MessageType;
use tonic::body::Body;
use tonic::{Code, Status};

use super::BodyReader;
use super::codec::{StreamDecoder, encode, heartbeat};
use crate::cluster::peers::transport::lane::LaneKind::{self, Bulk, Fast};
use crate::proto::peer::{RaftEntry, RaftMessage};

/// Decodes a stream that arrives in chunks of this size. Returns the messages and the final error.
fn decode(kind: LaneKind, stream: &[u8], chunk_bytes: usize) -> (Vec<RaftMessage>, Status) {
    let frame = |chunk| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(chunk)));
    let frames: Vec<_> = stream.chunks(chunk_bytes).map(frame).collect();
    let body = Body::new(StreamBody::new(futures_util::stream::iter(frames)));
    let mut decoder = StreamDecoder::new(kind, BodyReader::new(body));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    let mut messages = Vec::new();
    loop {
        match runtime.block_on(decoder.next()) {
            Ok(message) => messages.push(message),
            Err(status) => return (messages, status),
        }
    }
}

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text.bytes().filter(|digit| *digit != b' ').collect();
    let byte = |pair| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(byte).collect()
}

fn append(index: u64, entries: u64, commit: u64) -> RaftMessage {
    let entry = |index| RaftEntry {
        term: 2,
        index,
        ..RaftEntry::default()
    };
    RaftMessage {
        msg_type: MessageType::MsgAppend as i32,
        from: 1,
        to: 2,
        term: 2,
        log_term: 2,
        index,
        entries: (index + 1..=index + entries).map(entry).collect(),
        commit,
        ..RaftMessage::default()
    }
}

#[test]
fn a_recorded_pre_vote_is_read_between_heartbeats() {
    let recorded =
        hex("000000000000001c 0811 10d29b9fee82f380ac04 18b2fcb88e91c4b7953e 2002 2801 3002");
    let beat = hex("0000000000000002 0808");
    assert_eq!(heartbeat(Fast), beat);
    for chunk_bytes in [1, 7, 1000] {
        let (messages, _) = decode(Fast, &[&beat[..], &recorded, &beat].concat(), chunk_bytes);
        let [vote] = &messages[..] else {
            panic!("{messages:?}")
        };
        assert_eq!(
            (vote.msg_type, vote.term, vote.log_term, vote.index),
            (17, 2, 1, 2)
        );
        assert_eq!(encode(Fast, &messages), recorded);
    }
}

#[test]
fn a_short_append_continues_the_one_before() {
    let stream = [
        &encode(Bulk, &[append(1, 2, 1)])[..],
        &heartbeat(Bulk),
        // Entry 4 with commit index 3, then only a commit index, then entry 5.
        &hex("01 0000000000000001 0000000000000004 1002 1804 0000000000000003"),
        &hex("01 0000000000000000 0000000000000004"),
        &hex("01 0000000000000001 0000000000000004 1002 1805 0000000000000004"),
    ]
    .concat();
    for chunk_bytes in [1, 7, 1000] {
        let expected = [
            append(1, 2, 1),
            append(3, 1, 3),
            append(4, 0, 4),
            append(4, 1, 4),
        ];
        assert_eq!(decode(Bulk, &stream, chunk_bytes).0, expected);
    }
}

#[test]
fn impossible_items_end_the_stream() {
    for (kind, stream) in [
        (Fast, "0000000020000001"),
        (Fast, "0000000000000001 ff"),
        (Bulk, "03"),
        (Bulk, "01 ffffffffffffffff ffffffffffffffff"),
    ] {
        let (messages, error) = decode(kind, &hex(stream), 1000);
        assert_eq!(
            (messages.len(), error.code()),
            (0, Code::InvalidArgument),
            "{stream}"
        );
    }
}

proptest! {
    #[test]
    fn a_damaged_stream_keeps_the_messages_before_the_damage(place in 0..60_usize, byte: u8) {
        let first = encode(Bulk, &[append(1, 2, 1)]);
        let mut rest = encode(Bulk, &[append(3, 1, 3), append(4, 1, 4)]).to_vec();
        let place = place % rest.len();
        rest[place] = byte;
        let (messages, _) = decode(Bulk, &[&first[..], &rest].concat(), 5);
        prop_assert_eq!(&messages[0], &append(1, 2, 1));
    }
}
