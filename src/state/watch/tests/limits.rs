//! Work that the hub interrupts at one of its limits is continued later, and nothing is lost.

use super::*;

/// The revision has few enough events to be published from memory.
#[test]
fn a_revision_with_too_many_matches_reaches_its_watchers_later() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    for _ in 0..40 {
        handle.create(watch("a", 0).until("b"));
    }
    handle.create(watch("b", 0));
    responses.all();

    script.commit(&["a1", "a2", "a3"].map(|key| (key, EventKind::Put)));
    script.publish(&hub);
    assert_eq!(hub.shared.state.lock().counts(), (41, 40, 1));

    let received = drain(&hub, &mut responses);
    assert_eq!(received.len(), 40);
    for response in received {
        assert_eq!(
            text(response.events()),
            ["2/a1/Put", "2/a2/Put", "2/a3/Put"]
        );
    }
}

#[test]
fn a_turn_that_is_full_inside_a_revision_neither_splits_nor_skips_it() {
    let script = Scripted::default();
    for _ in 0..120 {
        script.commit(&["a1", "a2", "a3"].map(|key| (key, EventKind::Put)));
    }
    let hub = hub(&script, HubSettings::default());
    let mut streams = Vec::new();
    for _ in 0..100 {
        let (handle, mut responses) = hub.open_stream();
        handle.create(watch("a", FIRST).until("b"));
        responses.all();
        streams.push(responses);
    }

    hub.catch_up(&mut CatchUpScheduler::default());
    let (_, behind, _) = hub.shared.state.lock().counts();
    assert!(behind > 0, "one turn has served all watchers");

    for responses in &mut streams {
        let received = drain(&hub, responses);
        let counts = Vec::from_iter(received.iter().map(|response| response.events().len()));
        assert!(
            counts.iter().all(|count| count.is_multiple_of(3)),
            "{counts:?}"
        );
        assert_eq!(counts.iter().sum::<usize>(), 360);
    }
}

#[test]
fn a_round_of_progress_that_meets_the_queues_limit_in_bytes_skips_no_watcher() {
    let (_, _hub, handle, mut responses) = start(HubSettings {
        queue_bytes: 1 << 10,
        ..HubSettings::default()
    });
    for _ in 0..100 {
        let mut request = watch("idle", 0);
        request.progress_notify = true;
        handle.create(request);
    }
    responses.all();

    handle.tick();
    let reached = Vec::from_iter(responses.all().iter().map(|response| response.watch_id));
    assert_eq!(reached, Vec::from_iter(0..100));
}
