//! Eager rounds of progress, and the progress that ends a stream.

use super::*;

fn notified(key: &str, start_revision: i64) -> CreateRequest {
    CreateRequest {
        progress_notify: true,
        ..watch(key, start_revision)
    }
}

fn has_new_progress(handle: &StreamHandle) -> bool {
    handle.new_progress().now_or_never().is_some()
}

#[test]
fn only_watchers_that_do_not_know_the_revision_are_told() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    handle.create(notified("idle", 0));
    handle.create(notified("busy", 0));
    handle.create(watch("idle", 0));
    handle.create(notified("idle", 9));
    handle.send_new_progress();
    assert_eq!(responses.all().len(), 4);
    assert!(!has_new_progress(&handle));

    script.put(&hub, "other");
    script.put(&hub, "busy");
    assert!(has_new_progress(&handle));
    handle.send_new_progress();
    handle.send_new_progress();
    responses.expect(&["1 events @3: 3/busy/Put", "0 Progress @3"]);
}

#[test]
fn the_answer_to_a_request_is_not_repeated() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    handle.create(notified("idle", 0));
    script.put(&hub, "other");
    handle.progress();
    handle.send_new_progress();
    responses.expect(&["0 Created @1", "-1 Progress @2"]);
}

#[test]
fn a_watcher_that_was_behind_is_told_after_its_events_without_another_write() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    script.put(&hub, "a");
    script.put(&hub, "other");
    handle.create(notified("a", FIRST));
    handle.send_new_progress();
    responses.expect(&["0 Created @3"]);

    catch_up(&hub);
    assert!(has_new_progress(&handle));
    handle.send_new_progress();
    responses.expect(&["0 events @3: 2/a/Put", "0 Progress @3"]);
}

#[test]
fn rounds_are_coalesced_while_the_queue_is_full_and_the_last_reaches_all() {
    const WATCHERS: usize = 100;
    let (script, hub, handle, mut responses) = start(tiny());
    for _ in 0..WATCHERS {
        handle.create(notified("idle", 0));
    }
    responses.all();
    let mut last = 0;
    for _ in 0..50 {
        last = script.put(&hub, "other");
        handle.send_new_progress();
    }
    let all = responses.all();
    assert!(all.len() <= WATCHERS + tiny().queue_responses);
    let newest = all.iter().filter(|progress| progress.revision == last);
    assert_eq!(newest.count(), WATCHERS);
}

#[test]
fn a_stop_tells_only_the_watchers_that_have_all_their_events() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    script.put(&hub, "behind");
    handle.create(notified("idle", 0));
    handle.create(notified("unsent", 0));
    handle.create(notified("behind", FIRST));
    handle.create(watch("idle", 0));
    responses.all();
    script.put(&hub, "unsent");
    script.put(&hub, "other");
    hub.close_with_progress();
    assert_eq!(last_responses(responses), ["0 Progress @4"]);
}

#[test]
fn the_revision_of_a_watchers_last_event_is_not_repeated() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    handle.create(notified("a", 0));
    script.put(&hub, "a");
    handle.create(notified("a", FIRST));
    catch_up(&hub);
    responses.all();
    handle.send_new_progress();
    responses.expect(&[]);
    hub.close_with_progress();
    assert_eq!(last_responses(responses).len(), 0);
}

#[test]
fn a_stop_sends_no_more_than_a_paused_client_can_take() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    for _ in 0..5000 {
        handle.create(notified("idle", 0));
    }
    responses.all();
    script.put(&hub, "other");
    hub.close_with_progress();
    assert_eq!(last_responses(responses).len(), 1000);
}

/// Its caller pauses after each wait. A wait that went on would be woken by every write.
#[test]
fn the_wait_for_progress_ends_at_any_revision_and_at_no_other_commit() {
    let (script, hub, handle, _responses) = start(HubSettings::default());
    let mut waiting = Box::pin(handle.new_progress());
    assert_eq!(waiting.as_mut().now_or_never(), None);
    hub.publish(&[]);
    assert_eq!(waiting.as_mut().now_or_never(), None);
    script.put(&hub, "other");
    assert_eq!(waiting.now_or_never(), Some(()));
}

fn last_responses(mut responses: Responses) -> Vec<String> {
    let mut last = Vec::new();
    loop {
        match responses.recv().now_or_never().expect("the stream ends") {
            Ok(response) => last.push(brief(&response)),
            Err(end) => {
                assert_eq!(end, StreamEnd::Stopped);
                return last;
            }
        }
    }
}
