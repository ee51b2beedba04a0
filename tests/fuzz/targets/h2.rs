//! The HTTP/2 session and HPACK. Each part of an input is one step of a client.
//!
//! The session must write valid frames, none of them after the end of its stream, and must close
//! every call. The HPACK decoder must agree with `loona_hpack`.

use stele::internals::h2::{End, Head, HeaderDecoder, Limits};

use super::client::Client;
use super::frames::{self, END_HEADERS, END_STREAM, HEADERS};
use super::service::PATHS;
use super::{SEPARATOR, Target, part, parts};

pub(super) const TARGET: Target = Target { seeds, check };

/// Queues a frame with the right length: type, flags, stream id and payload.
const FRAME: u8 = 0;
/// Sends the queued frames, and then raw bytes.
const SEND: u8 = 1;
/// Lets some seconds pass.
const WAIT: u8 = 2;
const TOGGLE_READING: u8 = 3;
const DRAIN: u8 = 4;
/// Queues up to 15 full DATA frames, since an input is too short to fill a window.
const UPLOAD: u8 = 5;

/// Limits the uploads to 32 MB, so that the client's own buffers are no finding.
const MAX_STEPS: usize = 128;

/// Our decoder drops the fields beyond this size.
const MAX_HEADER_BYTES: usize = 1 << 20;

fn check(input: &[u8]) -> bool {
    let mut client = Client::with(Limits::default(), 100);
    let mut blocks = Vec::new();
    for step in parts(input).take(MAX_STEPS) {
        match *step {
            [FRAME, kind, flags, id, ref payload @ ..] => {
                frames::write(&mut client.unread, kind, flags, id.into(), payload);
                if kind == HEADERS {
                    blocks.push(payload);
                }
            }
            [SEND, ref bytes @ ..] => client.send(bytes),
            [WAIT, seconds] => client.wait(seconds.into()),
            [TOGGLE_READING] => client.is_reading = !client.is_reading,
            [DRAIN] => client.session.begin_drain(),
            [UPLOAD, id, count] => {
                let payload = [0; frames::MAX_PAYLOAD_BYTES];
                for _ in 0..count % 16 {
                    frames::write(&mut client.unread, frames::DATA, 0, id.into(), &payload);
                }
            }
            _ => {}
        }
        if client.violation.is_some() {
            break;
        }
    }
    client.is_reading = true;
    client.send(&[]);
    drop(client.session);

    compare_decoders(&blocks);
    let seen = client.service.0.lock();
    assert!(!seen.ends.contains(&End::Panicked));
    assert_eq!(seen.opened, seen.ends.len(), "a call was not closed");
    client.violation.is_none() && seen.opened > 0
}

fn compare_decoders(blocks: &[&[u8]]) {
    const PSEUDO: [&[u8]; 4] = [b":method", b":scheme", b":path", b":authority"];
    let mut ours = HeaderDecoder::default();
    let mut head = Head::default();
    let mut theirs = loona_hpack::Decoder::new();
    theirs.set_max_allowed_table_size(4096);
    for block in blocks {
        // Append a field, because `loona_hpack` rejects a block with only a table size update.
        let block = [block, &[0x90][..]].concat();
        let result = ours.decode(&block, &mut head);
        let Ok(expected) = theirs.decode(&block) else {
            return assert!(result.is_err(), "an invalid block was accepted");
        };
        let expected = expected.iter().map(|(name, value)| (&name[..], &value[..]));
        // RFC 7541, 4.1 defines the size of a field.
        let sizes = expected
            .clone()
            .map(|(name, value)| name.len() + value.len() + 32);
        if sizes.sum::<usize>() > MAX_HEADER_BYTES {
            return;
        }
        if result.is_err() {
            // Unlike our decoder, `loona_hpack` accepts a size update in the middle of a block.
            let may_resize = block[1..].iter().any(|byte| byte >> 5 == 1);
            return assert!(may_resize, "a valid block was refused");
        }
        let regular = expected.filter(|(name, _)| !PSEUDO.contains(name));
        assert!(head.fields().eq(regular), "the fields differ");
        if let Ok(request) = head.to_request() {
            assert_eq!(request.method().as_str().as_bytes(), head.method());
        }
    }
}

fn seeds() -> Vec<Vec<u8>> {
    // A table size update, and a request with a Huffman string from RFC 7541, C.4.1.
    const GET: &[u8] =
        b"\x3f\xe1\x1f\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
    let frame = |kind, flags, id, payload: &[u8]| [&[FRAME, kind, flags, id], payload].concat();
    let mut seeds = Vec::new();
    for path in PATHS {
        let post = frames::post(path, &[("te", "trailers"), ("content-length", "16385")]);
        let steps = [
            frame(frames::SETTINGS, frames::ACK, 0, &[]),
            frame(HEADERS, END_HEADERS, 1, &post),
            vec![UPLOAD, 1, 1],
            vec![SEND],
            frame(frames::DATA, END_STREAM | frames::PADDED, 1, b"\x01a\0"),
            frame(frames::WINDOW_UPDATE, 0, 1, &[0, 0, 1, 0]),
            frame(HEADERS, END_HEADERS | END_STREAM, 3, GET),
            frame(HEADERS, 0, 5, b"\x83\x86"),
            frame(frames::CONTINUATION, END_HEADERS, 5, b"\x84\xbe"),
            frame(frames::PRIORITY, 0, 5, &[0; 5]),
            vec![TOGGLE_READING],
            part(SEND, &frames::cancel(5)),
            vec![WAIT, 2],
            frame(
                frames::SETTINGS,
                0,
                0,
                &[0, frames::INITIAL_WINDOW_SIZE, 0, 1, 0, 0],
            ),
            vec![DRAIN],
            frame(frames::PING, frames::ACK, 0, b"draining"),
        ];
        seeds.push(steps.join(SEPARATOR));
    }
    seeds
}
