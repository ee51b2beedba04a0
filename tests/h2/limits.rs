//! Tests with clients that would use too many resources. There is one test for each row of the
//! table in `src/net/h2/limits.rs`.

use std::sync::Arc;

use stele::internals::h2::{End, ErrorCode, Limits, RequestBudget};

use crate::client::{Client, WIDE};
use crate::frames::{self, DATA, END_STREAM, HEADERS, PING, frame, headers, post, window_update};
use crate::service::TestService;

/// Checks that the server throttles a flood. The flood repeats the frames that `unit` builds. The
/// server should read `per_second` repetitions a second, and so need five seconds for the flood.
#[track_caller]
fn assert_is_throttled(per_second: u32, unit: impl Fn(u32) -> Vec<u8>) -> Client {
    let mut client = Client::new(WIDE);
    client.open("/ignore");
    let flood: Vec<u8> = (0..5 * per_second).flat_map(|n| unit(3 + 2 * n)).collect();
    client.send(&flood);
    client.wait(2);
    assert!(client.unread.len() > flood.len() / 4);
    client.wait(3);
    client.next_id = 10_000_001;
    client.assert_is_served();
    client
}

/// CVE-2023-44487.
#[test]
fn rapid_resets_are_throttled_and_start_almost_no_work() {
    let unit = |id| [headers(id, 0, &post("/ignore", &[])), frames::cancel(id)].concat();
    assert!(assert_is_throttled(10_000, unit).seen().polls < 500);
}

/// CVE-2025-8671.
#[test]
fn provoked_resets_are_throttled_and_close_their_calls() {
    let unit = |id| [headers(id, 0, &post("/ignore", &[])), window_update(id, 0)].concat();
    assert_eq!(assert_is_throttled(10_000, unit).seen().ends.len(), 50_001);
}

#[test]
fn floods_of_useless_frames_are_throttled() {
    assert_is_throttled(10_000, |_| frames::setting(1, 0));
    assert_is_throttled(100_000, |_| frame(DATA, 0, 1, &[]));
    assert_is_throttled(100_000, |_| window_update(0, 1));
    assert_is_throttled(100_000, |_| frames::cancel(1));
    assert_is_throttled(10_000, frames::cancel);
    assert_is_throttled(100_000, |id| frame(frames::PRIORITY, 0, id, &[0; 5]));
    assert_is_throttled(100_000, |_| frame(PING, frames::ACK, 0, &[0; 8]));
    assert_is_throttled(100_000, |_| frame(99, 0, 0, &[]));
}

/// LIM-8.
#[test]
fn the_third_early_ping_ends_the_connection() {
    // While a call is open, a ping is allowed every 5 s. After the server has sent a response, the
    // next ping is allowed at once.
    for (path, seconds, is_allowed) in [
        ("/ignore", 5, true),
        ("/ignore", 4, false),
        ("/", 0, true),
        ("", 5, false),
    ] {
        let mut client = Client::new(WIDE);
        for _ in 0..4 {
            assert_eq!(client.violation, None);
            if !path.is_empty() {
                client.call(path);
            }
            client.wait(seconds);
            client.send(&frame(PING, 0, 0, &[0; 8]));
        }
        let reason = client.violation.map(|violation| violation.reason);
        assert_eq!(reason, (!is_allowed).then_some("too_many_pings"));
    }
}

/// CVE-2024-27316.
#[test]
fn a_header_block_must_end() {
    for (len, count) in [(0, 240_000), (16_384, 130)] {
        let mut client = Client::new(WIDE);
        client.send(&frame(HEADERS, 0, 1, &[]));
        client.send(&frame(frames::CONTINUATION, 0, 1, &vec![0; len]).repeat(count));
        client.wait(3);
        client.assert_is_sent_away(ErrorCode::EnhanceYourCalm);
    }
}

#[test]
fn too_many_or_too_large_fields_get_431_and_a_bomb_ends_the_connection() {
    let mut client = Client::new(WIDE);
    let repeated = |len, count| [post("/", &[("a", &"v".repeat(len))]), vec![0xbe; count]].concat();
    for block in [repeated(1 << 20, 0), repeated(0, 40_000)] {
        let id = client.request(0, &block);
        assert_eq!(client.streams[&id].fields, [":status: 431"]);
        client.assert_is_served();
    }
    client.request(0, &repeated(4000, 10_000));
    client.assert_is_sent_away(ErrorCode::EnhanceYourCalm);
}

#[test]
fn a_block_may_resize_the_table_twice() {
    let mut client = Client::new(WIDE);
    client.request(END_STREAM, &[vec![0x20, 0x3e], post("/", &[])].concat());
    client.assert_is_served();
    client.request(
        END_STREAM,
        &[vec![0x20, 0x3e, 0x20], post("/", &[])].concat(),
    );
    client.assert_is_sent_away(ErrorCode::Compression);
}

#[test]
fn streams_beyond_the_configured_number_are_refused() {
    let limits = Limits {
        max_concurrent_streams: 1,
        ..Limits::default()
    };
    let mut client = Client::with(limits, WIDE);
    let (first, second) = (client.call("/ignore"), client.call("/ignore"));
    assert_eq!(
        client.streams[&second].reset,
        Some(ErrorCode::RefusedStream as u32)
    );
    client.send(&frames::cancel(first));
    client.assert_is_served();
}

#[test]
fn unread_requests_have_a_memory_limit() {
    let body = vec![0; 127 << 10];
    for (path, code, limit_bytes) in [
        ("/message/131072", ErrorCode::RefusedStream, 256 << 20),
        ("/ignore", ErrorCode::EnhanceYourCalm, 320 << 20),
    ] {
        let mut client = Client::new(WIDE);
        client.ignores_settings = true;
        let ids: Vec<u32> = (0..2600).map(|_| client.open(path)).collect();
        for id in &ids {
            while client.upload(*id, &body) > 0 {}
        }
        let kept = client
            .streams
            .values()
            .filter(|stream| stream.reset != Some(code as u32));
        assert!((limit_bytes - (4 << 20)..limit_bytes).contains(&(kept.count() * body.len())));
        ids.iter().for_each(|id| client.send(&frames::cancel(*id)));
        client.assert_is_served();
    }
}

#[test]
fn responses_of_calls_that_started_together_have_a_memory_limit() {
    let mut client = Client::new(0);
    for _ in 0..300 {
        client.call("/sleep/1");
    }
    client.wait(1);
    assert_eq!(client.seen().ends, [End::Stalled; 300 - 256]);
    assert!(client.seen().limits[0].contains("responses unread"));
}

#[test]
fn windows_are_enforced_and_cannot_overflow() {
    let mut client = Client::new(WIDE);
    let ids = [client.open("/ignore"), client.open("/ignore")];
    client.send(&frame(DATA, 0, ids[0], &[0; 16_384]).repeat(9));
    client.send(&window_update(ids[1], WIDE));
    for id in ids {
        assert_eq!(
            client.streams[&id].reset,
            Some(ErrorCode::FlowControl as u32)
        );
    }
    client.send(&window_update(0, WIDE));
    client.assert_is_sent_away(ErrorCode::FlowControl);
}

#[test]
fn closed_windows_postpone_new_calls_until_old_ones_are_reset() {
    let mut client = Client::new(0);
    for _ in 0..100 {
        client.call("/whole/1048576");
    }
    client.wait(59);
    assert_eq!(client.seen().polls, 32);
    client.wait(2);
    assert_eq!(client.seen().ends, [End::Stalled; 32]);
    client.send(&frames::setting(frames::INITIAL_WINDOW_SIZE, WIDE));
    assert_eq!(client.finished.len(), 68);
}

#[test]
fn a_paused_client_keeps_calls_whose_memory_nothing_needs() {
    let mut client = Client::new(0);
    client.call("/long/1000");
    client.call("/whole/1000");
    let sending = client.open("/message/2");
    client.send(&frame(DATA, 0, sending, b"x"));
    client.wait(600);
    client.send(&frame(DATA, 0, sending, b"x"));
    client.send(&frames::setting(frames::INITIAL_WINDOW_SIZE, WIDE));
    assert_eq!(client.finished.len(), 3);
}

#[test]
fn slow_clients_do_not_stall_but_paused_ones_give_up_needed_memory() {
    let service = TestService::default();
    service.0.lock().budget = Some(Arc::new(RequestBudget::new(0)));
    let mut client = Client::serving(service, Limits::default(), 0);
    let reading = client.call("/limited/1000");
    let sending = client.open("/message/1000");
    for _ in 0..3 {
        client.wait(59);
        client.send(&[window_update(reading, 1), frame(DATA, 0, sending, b"x")].concat());
    }
    assert!(client.seen().ends.is_empty());
    client.wait(600);
    assert_eq!(client.seen().ends, [End::Stalled; 2]);
    for id in [reading, sending] {
        // gRPC clients report this code as `ResourceExhausted`.
        let code = ErrorCode::EnhanceYourCalm as u32;
        assert_eq!(client.streams[&id].reset, Some(code));
    }
    let limits = client.seen().limits.join(", ");
    assert!(limits.contains("stopped reading") && limits.contains("stopped sending"));
}

#[test]
fn responses_that_wait_for_their_turn_stall_only_if_the_connection_does() {
    let mut client = Client::with(Limits::default(), WIDE);
    for _ in 0..200 {
        client.call("/limited/50000");
    }
    for _ in 0..70 {
        client.wait(1);
        client.send(&window_update(0, 125_000));
    }
    client.wait(59);
    assert!(!client.seen().ends.contains(&End::Stalled));
    let waiting = 200 - client.finished.len();
    client.wait(2);
    assert!(waiting > 0 && client.seen().ends.ends_with(&vec![End::Stalled; waiting]));
}

#[test]
fn a_response_that_waits_for_a_slow_socket_does_not_stall() {
    let mut client = Client::new(WIDE);
    client.is_reading = false;
    let id = client.call("/whole/1000000");
    client.wait(600);
    client.is_reading = true;
    client.send(&[]);
    assert_eq!(client.finished, [id]);
}

#[test]
fn half_a_message_does_not_stall_while_the_client_sends_another() {
    let mut client = Client::new(WIDE);
    let ids = [client.open("/message/100"), client.open("/message/100")];
    for id in ids {
        for _ in 0..100 {
            client.wait(1);
            client.send(&frame(DATA, 0, id, b"x"));
        }
    }
    assert_eq!(client.finished, ids);
}

#[test]
fn a_client_that_does_not_read_is_not_read() {
    let mut client = Client::new(WIDE);
    client.is_reading = false;
    for _ in 0..300 {
        client.request(END_STREAM, &post("/fields", &[("a", &"v".repeat(10_000))]));
    }
    assert!(client.session.output().len() < 1_100_000);
    client.is_reading = true;
    client.send(&[]);
    assert_eq!(client.finished.len(), 300);
}
