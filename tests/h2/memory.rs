//! Tests that large requests wait in the client, instead of filling memory or being refused.

use std::sync::Arc;

use stele::internals::h2::{Limits, RequestBudget};

use crate::client::{Client, WIDE};
use crate::frames::{DATA, frame};
use crate::service::TestService;

/// Sends the bodies frame by frame in rounds, as grpc-go does, until no window has room.
fn upload_all(client: &mut Client, ids: &[u32], body: &[u8]) {
    while ids.iter().map(|id| client.upload(*id, body)).sum::<usize>() > 0 {}
}

fn unanswered_bytes(client: &Client) -> usize {
    let unfinished = client.streams.values().filter(|stream| !stream.is_finished);
    unfinished.map(|stream| stream.sent_bytes).sum()
}

#[test]
fn thousands_of_large_messages_are_not_refused() {
    let mut client = Client::new(WIDE);
    let ids: Vec<u32> = (0..3000).map(|_| client.open("/message/270000")).collect();
    upload_all(&mut client, &ids, &vec![0; 270_000]);
    assert_eq!(client.finished.len(), 3000);
    assert_eq!(client.window_bytes, Limits::default().stream_window_bytes);
}

#[test]
fn messages_count_until_they_are_answered() {
    // The smaller size fits a stream's window, so at first it needs no grant.
    for (len, count) in [(2_000_000, 100), (100_000, 2000)] {
        let mut client = Client::new(WIDE);
        let (path, body) = (format!("/keep/{len}"), vec![0; len]);
        let mut ids = Vec::new();
        for _ in 0..count {
            ids.push(client.open(&path));
            upload_all(&mut client, &ids[ids.len() - 1..], &body);
        }
        for _ in 0..20 {
            assert!(unanswered_bytes(&client) < 110 << 20);
            client.wait(1);
            upload_all(&mut client, &ids, &body);
        }
        assert_eq!(client.finished.len(), count);
    }
}

/// Such a stream carries keep-alives or watch requests.
#[test]
fn unanswered_messages_do_not_slow_down_a_stream_that_is_being_read() {
    let mut client = Client::new(WIDE);
    let id = client.open("/");
    client.send(&frame(DATA, 0, id, b"x"));
    let ids: Vec<u32> = (0..400).map(|_| client.open("/keep/100000")).collect();
    for id in ids {
        upload_all(&mut client, &[id], &vec![0; 100_000]);
    }
    let full_bytes = Limits::default().stream_window_bytes;
    assert!(client.window_bytes < full_bytes / 2);
    assert!(client.window_bytes + client.streams[&id].granted_bytes > full_bytes / 2);
}

#[test]
fn connections_share_a_budget_but_never_wait_for_each_other() {
    let budget = Arc::new(RequestBudget::new(16 << 20));
    let body = vec![0; 1_000_000];
    let connect = || {
        let service = TestService::default();
        service.0.lock().budget = Some(Arc::clone(&budget));
        let mut client = Client::serving(service, Limits::default(), WIDE);
        let ids: Vec<u32> = (0..20).map(|_| client.open("/keep/1000000")).collect();
        upload_all(&mut client, &ids, &body);
        (client, ids)
    };
    let (first, _) = connect();
    let (mut second, ids) = connect();
    assert!(unanswered_bytes(&second) < 3 << 20);
    for _ in 0..20 {
        second.wait(1);
        upload_all(&mut second, &ids, &body);
    }
    assert_eq!(second.finished, ids);
    drop(first);
    assert!(unanswered_bytes(&connect().0) > 15 << 20);
}
