//! Which watchers take part in a turn of the catch-up thread, and what wakes a stream.

use super::*;
use crate::state::watch::shared::WATCHERS_PER_LOCK;

#[test]
fn many_watchers_that_are_equally_far_behind_share_one_turn() {
    let watchers = 2 * WATCHERS_PER_LOCK + 1;
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    script.put(&hub, "a");
    for _ in 0..watchers {
        handle.create(watch("a", FIRST));
        assert_eq!(responses.all().len(), 1);
    }

    assert!(hub.catch_up(&mut CatchUpScheduler::default()));
    assert_eq!(responses.all().len(), watchers);
}

/// Otherwise the queue of a client that does not read would grow with each turn of its neighbours.
#[test]
fn a_full_stream_gets_nothing_from_the_turn_of_another() {
    let (script, hub, full, mut full_responses) = start(tiny());
    let (other, mut other_responses) = hub.open_stream();
    script.put(&hub, "a");
    full.create(watch("a", FIRST));
    other.create(watch("a", FIRST));
    full.create(watch("filler", 0));
    for _ in 0..tiny().queue_responses {
        script.put(&hub, "filler");
    }

    catch_up(&hub);
    assert_eq!(count_events_of_a(&other_responses.all()), 1);
    assert_eq!(count_events_of_a(&full_responses.all()), 0);

    catch_up(&hub);
    assert_eq!(count_events_of_a(&full_responses.all()), 1);
}

fn count_events_of_a(responses: &[Response]) -> usize {
    let of_a = responses.iter().filter(|response| response.watch_id == 0);
    of_a.flat_map(Response::events).count()
}

#[test]
fn a_stream_can_wait_for_the_next_compaction() {
    let (script, hub, handle, _responses) = start(tiny());
    script.compact(&hub, script.put(&hub, "a"));
    assert_eq!(handle.compaction_after(FIRST).now_or_never(), None);

    let revision = script.put(&hub, "a");
    script.compact(&hub, revision);
    assert_eq!(
        handle.compaction_after(FIRST).now_or_never(),
        Some(revision)
    );
}
