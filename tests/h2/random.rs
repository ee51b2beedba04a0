//! Tests with random frames and header blocks. `STELE_FUZZ_SECONDS` sets how long each test runs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{Rng as _, SeedableRng as _};
use stele::internals::h2::{Head, HeaderDecoder, Limits};

use crate::client::{Client, WIDE};
use crate::frames::{self, INITIAL_WINDOW_SIZE, frame, post, setting, window_update};
use crate::fuzz::fuzz;
use crate::service::pattern;

#[test]
fn frames() {
    let seconds = std::env::var("STELE_FUZZ_SECONDS").map_or(0, |text| text.parse().unwrap());
    let end = Instant::now() + Duration::from_secs(seconds);
    let first: u64 = std::env::var("STELE_SEED").map_or(0, |text| text.parse().unwrap());
    let mut seed = first;
    while seed < first + 5000 || Instant::now() < end {
        let check = if seed.is_multiple_of(20) {
            lawful_client
        } else {
            lawless_client
        };
        let result = std::panic::catch_unwind(|| check(&mut StdRng::seed_from_u64(seed)));
        assert!(result.is_ok(), "seed {seed}");
        seed += 1;
    }
    println!("{} connections in {seconds} s", seed - first);
}

/// The client changes its flow-control windows at random. The server must stay within these windows
/// and complete every response.
fn lawful_client(random: &mut StdRng) {
    let size = |random: &mut StdRng| {
        1 + (random.random_range(0..300_000_u32) >> random.random_range(0..12))
    };
    let mut initial = size(random);
    let mut client = Client::with(Limits::default(), initial);
    let mut windows = BTreeMap::from([(0, frames::DEFAULT_WINDOW)]);
    // Request and response of each call that is not cancelled.
    let mut calls = BTreeMap::<u32, (Vec<u8>, Vec<u8>)>::new();
    for _ in 0..60 {
        let before: BTreeMap<u32, usize> = client
            .streams
            .iter()
            .map(|(id, stream)| (*id, stream.body.len()))
            .collect();
        let len = size(random);
        let body = || pattern(0..len as usize);
        match (
            random.random_range(0..12),
            calls.keys().copied().choose(random),
        ) {
            (0, _) => drop(calls.insert(client.call(&format!("/whole/{len}")), (vec![], body()))),
            (1, _) => drop(calls.insert(client.call(&format!("/long/{len}")), (vec![], body()))),
            (2, _) => drop(calls.insert(client.open(&format!("/message/{len}")), (body(), vec![]))),
            (3, _) => drop(calls.insert(
                client.open("/"),
                (body(), [b"hello".to_vec(), body()].concat()),
            )),
            (4, _) => {
                initial = len - 1;
                client.send(&setting(INITIAL_WINDOW_SIZE, initial));
            }
            (5, Some(id)) => {
                calls.remove(&id);
                client.send(&frames::cancel(id));
            }
            (6 | 7, Some(id)) => drop(client.upload(id, &calls[&id].0)),
            (step, id) => {
                let id = id.filter(|_| step % 2 == 0).unwrap_or(0);
                *windows.entry(id).or_default() += len;
                client.send(&window_update(id, len));
            }
        }
        let mut total = 0;
        for (id, stream) in &client.streams {
            let window = (initial + windows.get(id).unwrap_or(&0)) as usize;
            assert!(stream.body.len() <= window.max(*before.get(id).unwrap_or(&0)));
            total += stream.body.len();
        }
        assert!(total <= windows[&0] as usize);
    }
    client.send(&[window_update(0, WIDE), setting(INITIAL_WINDOW_SIZE, WIDE)].concat());
    for (id, (request, response)) in &calls {
        while client.upload(*id, request) > 0 {}
        assert!(client.streams[id].is_finished && client.streams[id].body == *response);
    }
    assert_eq!(client.session.next_timer(), None);
}

/// Sends arbitrary frames, damaged and split at random. The server must not panic, must write valid
/// frames, and must close every call.
fn lawless_client(random: &mut StdRng) {
    const NUMBERS: [u32; 9] = [0, 1, 1, 3, 100, 16_384, WIDE, u32::MAX >> 1, u32::MAX];
    const PATHS: [&str; 8] = [
        "/",
        "/whole/999",
        "/long/70000",
        "/message/9",
        "/message/40000000",
        "/sleep/9",
        "/deadline/9",
        "/fields",
    ];
    let mut client = Client::with(Limits::default(), random.random_range(0..2000));
    let mut last_id = 1;
    client.open("/");
    for _ in 0..200 {
        let id = random.random_range(0..=last_id) | 1;
        let number = *NUMBERS.choose(random).unwrap();
        let end = random.random_range(0..2);
        let noise: Vec<u8> = (0..random.random_range(0..12))
            .map(|_| random.random::<u8>() >> random.random_range(0..8))
            .collect();
        let block = post(
            PATHS.choose(random).unwrap(),
            &[("content-length", "9")][..random.random_range(0..8) / 7],
        );
        let mut bytes = match random.random_range(0..50) {
            0..12 => {
                last_id += 2;
                let (first, rest) = block.split_at(random.random_range(0..block.len()));
                let rest = frame(frames::CONTINUATION, frames::END_HEADERS, last_id, rest);
                [frame(frames::HEADERS, end, last_id, first), rest].concat()
            }
            12..26 => frame(frames::DATA, end, id, &noise),
            26..36 => window_update(id, number),
            36..40 => frames::cancel(id),
            40..43 => setting(random.random_range(0..8), number),
            43 => window_update(0, number),
            44 => frames::headers(id, end, &frames::literal("trailer", "")),
            45 => frame(frames::PING, end, 0, b"draining"),
            46 => frame(
                random.random_range(0..11),
                random.random(),
                id * u32::from(end),
                &noise,
            ),
            47 => {
                client.session.begin_drain();
                continue;
            }
            _ => {
                client.wait(random.random_range(0..70));
                client.is_reading = end == 0;
                continue;
            }
        };
        let at = random.random_range(0..bytes.len());
        if random.random_ratio(1, 30) {
            bytes[at] ^= 1 << random.random_range(0..8);
        }
        client.unread.extend(&bytes[..at]);
        if random.random() {
            client.send(&[]);
        }
        client.unread.extend(&bytes[at..]);
        if client.violation.is_some() {
            break;
        }
    }
    drop(client.session);
    let seen = client.service.0.lock();
    assert_eq!(seen.opened, seen.ends.len());
}

/// Each entry holds the header blocks of one connection, separated by `|`. The Huffman strings are
/// from RFC 7541, C.4.
const BLOCKS: &[&[u8]] = &[
    b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff|\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf",
    b"\x40\x88\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f\x89\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf|\xbe\x7e\x01x\xbf",
    b"\x3f\x30\x40\x01a\x01b\x40\x01c\x01d\x7f\x00\x01e|\xbe\xbf|\x20\x3f\xe1\x1f\x90\xbd",
    b"\x10\x01n\x00\x0f\x0d\x0212\x00\x01a\x84\xff\xff\xff\xf3\x00\x01b\x83\xff\xfe\x6f",
];

/// Our HPACK decoder must accept the same blocks as `loona_hpack`, and return the same fields.
#[test]
fn header_blocks() {
    fuzz(BLOCKS, |blocks| {
        let (mut ours, mut head) = (HeaderDecoder::default(), Head::default());
        let mut theirs = loona_hpack::Decoder::new();
        theirs.set_max_allowed_table_size(4096);
        for block in blocks.split(|byte| *byte == b'|') {
            // Append a field, because `loona_hpack` rejects a block with only a table size update.
            let block = [block, &[0x90]].concat();
            let (result, expected) = (ours.decode(&block, &mut head), theirs.decode(&block));
            if result.is_err() {
                // Unlike our decoder, `loona_hpack` accepts a size update in the middle of a block.
                let may_resize = block[1..].iter().any(|byte| byte >> 5 == 1);
                return assert!(expected.is_err() || may_resize);
            }
            let pseudo = [&b":method"[..], b":scheme", b":path", b":authority"];
            let expected = expected.unwrap();
            let expected = expected.iter().map(|field| (&field.0[..], &field.1[..]));
            assert!(
                head.fields()
                    .eq(expected.filter(|field| !pseudo.contains(&field.0)))
            );
            if let Ok(request) = head.to_request() {
                assert_eq!(request.method().as_str().as_bytes(), head.method());
            }
        }
    });
}
