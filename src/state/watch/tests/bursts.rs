//! Events that join their watcher's waiting response.

use futures_util::FutureExt as _;

use super::super::waiting::FLOOD_RESPONSES;
use super::*;

/// A stream that is always in a flood, with watchers of these keys.
fn start_bursts(keys: &[&str]) -> (Scripted, Arc<Hub>, StreamHandle, Responses) {
    let script = Scripted::default();
    let hub = hub(&script, HubSettings::default());
    let (handle, mut responses) = hub.open_stream_with(0);
    for key in keys {
        handle.create(watch(key, 0).with_prev());
    }
    responses.all();
    (script, hub, handle, responses)
}

fn event_counts(responses: &mut Responses) -> Vec<usize> {
    let all = responses.all();
    all.iter().map(|response| response.events().len()).collect()
}

#[test]
fn a_batch_of_a_thousand_revisions_has_a_response_for_each() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    handle.create(watch("a", 0));
    responses.all();

    for _ in 0..1000 {
        script.put(&hub, "a");
    }
    assert_eq!(event_counts(&mut responses), [1; 1000]);
    assert!(!responses.wants_pause());
}

#[test]
fn one_put_to_many_watchers_causes_no_pause() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    for _ in 0..1000 {
        handle.create(watch("a", 0));
    }
    responses.all();

    script.put(&hub, "a");
    assert_eq!(event_counts(&mut responses), [1; 1000]);
    assert!(!responses.wants_pause());
}

#[test]
fn events_join_once_a_flood_has_begun() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    handle.create(watch("a", 0));
    responses.all();

    for _ in 0..FLOOD_RESPONSES + 500 {
        script.put(&hub, "a");
    }
    let mut counts = event_counts(&mut responses);
    assert_eq!(counts.pop(), Some(501));
    assert_eq!(counts, [1; FLOOD_RESPONSES as usize - 1]);
}

#[test]
fn the_sender_begins_to_pause_after_a_round_in_which_many_small_events_joined() {
    let (script, hub, handle, mut responses) = start_bursts(&[]);
    handle.create(watch("a", 0));
    responses.all();

    let rounds = [
        (300, 1, false),
        (301, 1, true),
        (1, 1, true),
        (1, 1, true),
        (1, 1, false),
        (301, 4000, false),
    ];
    for (puts, value_bytes, wants_pause) in rounds {
        script.lock().value_bytes = value_bytes;
        for _ in 0..puts {
            script.put(&hub, "a");
        }
        assert_eq!(event_counts(&mut responses).iter().sum::<usize>(), puts);
        assert_eq!(
            responses.wants_pause(),
            wants_pause,
            "{puts}, {value_bytes}"
        );
    }
}

#[test]
fn progress_ends_a_pause_and_events_do_not() {
    let (script, hub, handle, responses) = start_bursts(&["a"]);
    script.put(&hub, "a");
    assert_eq!(responses.end_of_pause().now_or_never(), None);

    handle.progress();
    assert_eq!(responses.end_of_pause().now_or_never(), Some(()));
}

#[test]
fn each_watcher_gets_a_burst_in_one_response_with_the_last_header() {
    let (script, hub, _handle, mut responses) = start_bursts(&["a", "b"]);
    for key in ["a", "b", "a", "b", "a"] {
        script.put(&hub, key);
    }
    responses.expect(&[
        "0 events @6: 2/a/Put 4/a/Put+prev 6/a/Put+prev",
        "1 events @5: 3/b/Put 5/b/Put+prev",
    ]);
}

#[test]
fn events_join_no_response_that_was_sent() {
    let (script, hub, _handle, mut responses) = start_bursts(&["a", "b"]);
    script.put(&hub, "a");
    script.put(&hub, "b");
    responses.next().unwrap();

    for key in ["a", "b", "a"] {
        script.put(&hub, key);
    }
    responses.expect(&[
        "1 events @5: 3/b/Put 5/b/Put+prev",
        "0 events @6: 4/a/Put+prev 6/a/Put+prev",
    ]);
}

#[test]
fn no_event_passes_progress() {
    let (script, hub, handle, mut responses) = start_bursts(&["a"]);
    script.put(&hub, "a");
    handle.progress();
    script.put(&hub, "a");
    script.put(&hub, "a");
    responses.expect(&[
        "0 events @2: 2/a/Put",
        "-1 Progress @2",
        "0 events @4: 3/a/Put+prev 4/a/Put+prev",
    ]);
}

/// The client cancels while its events are still queued. etcd would send them without `prev_kv`.
#[test]
fn events_before_a_cancellation_keep_their_previous_values() {
    let (script, hub, handle, mut responses) = start_bursts(&["a"]);
    script.put(&hub, "a");
    script.put(&hub, "a");
    handle.cancel(0);
    responses.expect(&["0 events @3: 2/a/Put 3/a/Put+prev", "0 Canceled @3"]);
}

#[test]
fn a_new_watcher_joins_no_response_of_a_cancelled_one_with_its_id() {
    let (script, hub, handle, mut responses) = start_bursts(&[]);
    for key in ["a", "b"] {
        handle.create(CreateRequest {
            watch_id: 7,
            ..watch(key, 0)
        });
        script.put(&hub, key);
        handle.cancel(7);
    }
    responses.expect(&[
        "7 Created @1",
        "7 events @2: 2/a/Put",
        "7 Canceled @2",
        "7 Created @2",
        "7 events @3: 3/b/Put",
        "7 Canceled @3",
    ]);
}

#[test]
fn a_joined_response_stays_within_a_mebibyte_and_a_thousand_events() {
    let (script, hub, handle, mut responses) = start_bursts(&[]);
    handle.create(watch("a", 0));
    responses.all();

    for _ in 0..1001 {
        script.put(&hub, "a");
    }
    assert_eq!(event_counts(&mut responses), [1000, 1]);

    script.lock().value_bytes = 300_000;
    for _ in 0..5 {
        script.put(&hub, "a");
    }
    assert_eq!(event_counts(&mut responses), [3, 2]);
}

/// The size of such a value is unknown until it is read, and later events must not pass it.
#[test]
fn an_event_with_an_unread_previous_value_keeps_its_own_response() {
    let (script, hub, _handle, mut responses) = start_bursts(&["a"]);
    script.lock().value_bytes = 2000;
    script.put(&hub, "a");
    script.lock().value_bytes = 5;
    for _ in 0..3 {
        script.put(&hub, "a");
    }
    responses.expect(&[
        "0 events @2: 2/a/Put",
        "0 events @3: 3/a/Put+prev",
        "0 events @5: 4/a/Put+prev 5/a/Put+prev",
    ]);
}

#[test]
fn joined_events_fill_the_queue_like_any_others() {
    let script = Scripted::default();
    let hub = hub(&script, tiny());
    let (handle, mut responses) = hub.open_stream_with(0);
    handle.create(watch("a", 0));
    responses.all();
    script.lock().value_bytes = 300;

    for _ in 0..2 {
        for _ in 0..10 {
            script.put(&hub, "a");
        }
        assert_eq!(event_counts(&mut responses), [3]);
        drain(&hub, &mut responses);
    }
}
