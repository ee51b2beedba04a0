//! Tests with well-behaved clients: header fields, flow control, fairness between streams, timers
//! and the graceful stop.

use stele::internals::h2::{End, ErrorCode, Limits};

use crate::client::{Client, WIDE};
use crate::frames::{self, DATA, END_STREAM, frame, post, window_update};
use crate::service::pattern;

#[test]
fn any_authority_is_accepted_on_any_call() {
    let mut client = Client::new(WIDE);
    for authority in [
        "a:1",
        "#initially=[a:1]",
        "a:1,b:2",
        "%2Frun%2Fs",
        "/run/s",
        "",
    ] {
        let id = client.request(END_STREAM, &post("/", &[(":authority", authority)]));
        assert_eq!(client.streams[&id].body, b"hello", "{authority}");
    }
}

#[test]
fn a_malformed_request_fails_alone() {
    let mut client = Client::new(WIDE);
    for field in [
        ("Upper", ""),
        ("a", "b\r\nc"),
        (":path", "/"),
        (":new", ""),
        ("te", "gzip"),
        ("content-length", "1"),
    ] {
        // The second request refers to the same field by its index in the HPACK table.
        for block in [post("/", &[field]), vec![0x83, 0x86, 0x84, 0xbe]] {
            let id = client.request(END_STREAM, &block);
            assert_eq!(
                client.streams[&id].reset,
                Some(ErrorCode::Protocol as u32),
                "{field:?}"
            );
        }
    }
    client.assert_is_served();
}

#[test]
fn fields_of_any_length_come_back_with_and_without_a_table() {
    let mut client = Client::new(WIDE);
    for table_bytes in [4096, 0] {
        client.send(&frames::setting(1, table_bytes));
        for len in (0..300).chain((0..300).rev()).chain([16_384, 1_000_000]) {
            let value = "v".repeat(len);
            let id = client.request(END_STREAM, &post("/fields", &[("a", &value)]));
            assert!(client.streams[&id].fields == [":status: 200", &format!("a: {value}")]);
        }
    }
}

#[test]
fn a_request_may_end_after_its_response() {
    let mut client = Client::new(WIDE);
    for _ in 0..20_000 {
        let id = client.open("/whole/1");
        client.send(&frame(DATA, END_STREAM, id, &[]));
    }
    assert_eq!(client.finished.len(), 20_000);
}

#[test]
fn padding_is_dropped_and_its_window_returned() {
    let mut client = Client::new(WIDE);
    let id = client.open("/");
    let padded = frame(
        DATA,
        frames::PADDED,
        id,
        &[&[255, b'x'][..], &[0; 255]].concat(),
    );
    client.send(&padded.repeat(2000));
    client.send(&frame(DATA, END_STREAM, id, &[]));
    assert_eq!(client.streams[&id].body[5..], [b'x'; 2000]);
}

#[test]
fn a_small_response_overtakes_large_ones() {
    let mut client = Client::with(Limits::default(), WIDE);
    let large = [client.call("/whole/5000000"), client.call("/long/5000000")];
    let small = client.call("/whole/10");
    client.send(&window_update(0, 200_000));
    assert_eq!(client.finished, [small]);
    client.send(&window_update(0, WIDE));
    for id in large {
        assert!(client.streams[&id].body == pattern(0..5_000_000));
    }
}

/// On a slow link, this wait decides whether a keep-alive is answered in time.
#[test]
fn a_small_response_waits_for_one_frame_of_each_large_one() {
    let mut client = Client::with(Limits::default(), WIDE);
    for _ in 0..100 {
        client.call("/whole/100000");
    }
    let small = client.call("/whole/10");
    client.send(&window_update(0, 101 * frames::MAX_PAYLOAD_BYTES as u32));
    assert!(client.finished.contains(&small));
}

/// A client with an event loop sends its window update and its next requests in one write.
#[test]
fn new_calls_do_not_overtake_waiting_responses() {
    let mut client = Client::with(Limits::default(), WIDE);
    let waiting: Vec<u32> = (0..64).map(|_| client.call("/whole/8000")).collect();
    for _ in 0..10 {
        client.unread.extend(window_update(0, 64_000));
        for _ in 0..8 {
            let block = post("/whole/8000", &[]);
            let request = frames::headers(client.next_id, END_STREAM, &block);
            client.unread.extend(request);
            client.next_id += 2;
        }
        client.send(&[]);
    }
    // A response that a window has cut in two needs a second turn.
    let finished = waiting.iter().filter(|id| client.finished.contains(id));
    assert!(finished.count() >= 64 - 10);
}

/// gRPC's C core does this when a call is cancelled before its headers are written.
#[test]
fn a_stream_may_be_cancelled_before_it_is_opened() {
    let mut client = Client::new(WIDE);
    client.send(&frames::cancel(1));
    client.next_id = 3;
    client.assert_is_served();
    client.send(&frames::cancel(4));
    client.assert_is_sent_away(ErrorCode::Protocol);
}

#[test]
fn a_panic_ends_only_its_call() {
    let mut client = Client::new(WIDE);
    let other = client.call("/sleep/1");
    for id in [client.call("/panic/0"), client.call("/panic/1")] {
        assert_eq!(client.streams[&id].reset, Some(ErrorCode::Internal as u32));
    }
    client.wait(1);
    assert_eq!(client.finished, [other]);
    assert_eq!(client.seen().ends, [End::Panicked, End::Finished]);
}

#[test]
fn many_large_messages_arrive_within_a_bounded_memory() {
    let mut client = Client::new(WIDE);
    let body = vec![0; 2_000_000];
    let ids: Vec<u32> = (0..200).map(|_| client.open("/message/2000000")).collect();
    while ids
        .iter()
        .map(|id| client.upload(*id, &body))
        .sum::<usize>()
        > 0
    {
        let unfinished = client.streams.values().filter(|stream| !stream.is_finished);
        assert!(unfinished.map(|stream| stream.sent_bytes).sum::<usize>() < 60 << 20);
    }
    assert_eq!(client.finished, ids);
}

#[test]
fn timers_wake_and_end_calls() {
    let mut client = Client::new(WIDE);
    let (late, sleeping) = (client.call("/deadline/5"), client.call("/sleep/3"));
    client.wait(2);
    assert!(client.seen().ends.is_empty());
    client.wait(2);
    assert_eq!(client.finished, [sleeping]);
    client.wait(2);
    assert_eq!(client.streams[&late].reset, Some(ErrorCode::Cancel as u32));
    assert_eq!(client.seen().ends, [End::Finished, End::Deadline]);
    assert_eq!(client.session.next_timer(), None);
}

#[test]
fn only_woken_calls_are_polled_and_only_once() {
    let mut client = Client::new(WIDE);
    client.call("/ignore");
    client.call("/ignore");
    (0..3).for_each(|_| client.seen().wakers[0].wake_by_ref());
    client.send(&[]);
    assert_eq!(client.seen().polls, 3);
}

#[test]
fn a_drain_accepts_calls_that_were_on_their_way() {
    let mut client = Client::new(WIDE);
    client.session.begin_drain();
    let accepted = client.call("/sleep/1");
    client.send(&frame(frames::PING, frames::ACK, 0, b"draining"));
    let refused = client.call("/");
    assert_eq!(client.go_aways, [(u32::MAX >> 1, 0), (accepted, 0)]);
    assert_eq!(
        client.streams[&refused].reset,
        Some(ErrorCode::RefusedStream as u32)
    );
    assert!(!client.session.is_drained());
    client.wait(1);
    assert!(client.session.is_drained() && client.finished == [accepted]);
}

#[test]
fn calls_finish_after_the_clients_goaway() {
    let mut client = Client::new(WIDE);
    let id = client.call("/sleep/1");
    client.send(&frame(frames::GOAWAY, 0, 0, &[0; 8]));
    client.wait(1);
    assert_eq!(client.finished, [id]);
}
