//! A watcher that is slow, stale or one of very many costs no other watcher its events.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::*;
use crate::state::storage::rows_touched;

fn count_events(responses: &[Response]) -> usize {
    responses.iter().flat_map(Response::events).count()
}

#[test]
fn a_stale_watch_cancels_only_itself() {
    let (script, hub, handle, mut responses) = start(tiny());
    script.put(&hub, "other");
    script.compact(&hub, script.put(&hub, "other"));
    handle.create(watch("a", 0));
    for _ in 0..50 {
        script.put(&hub, "a");
    }
    script.compact(&hub, 53);

    let mut received = responses.all();
    let (stale, mut stale_responses) = hub.open_stream();
    stale.create(watch("other", FIRST));
    received.extend(drain(&hub, &mut responses));
    assert_eq!(count_events(&received), 50);
    stale_responses.expect(&["0 Created @53", "0 compacted @0: 53"]);
}

#[test]
fn the_limit_on_compacted_history_cancels_only_the_watcher_beyond_it() {
    let (script, hub, slow, mut slow_responses) = start(tiny());
    let (faster, mut faster_responses) = hub.open_stream();
    script.lock().value_bytes = 10_000;
    for handle in [&slow, &faster] {
        handle.create(watch("a", 0));
        for _ in 0..20 {
            script.put(&hub, "a");
        }
        script.compact(&hub, script.revision());
    }

    // Neither compaction had happened when this limit was measured.
    hub.limit_compacted_history(0, 20);
    hub.limit_compacted_history(100_000, 41);
    slow_responses.all();
    assert_eq!(count_events(&drain(&hub, &mut faster_responses)), 20);
    slow_responses.expect(&["0 compacted @0: 41"]);
}

#[test]
fn a_quiet_watcher_does_not_wait_for_the_backlog_of_a_busy_one() {
    for (quiet_start, busy_watchers) in [(FIRST, 1), (90, 1), (FIRST, 30)] {
        let (script, hub, handle, mut responses) = start(HubSettings::default());
        script.lock().value_bytes = 100_000;
        for _ in 0..100 {
            script.put(&hub, "busy");
        }
        script.put(&hub, "quiet");
        handle.create(watch("quiet", quiet_start));
        for _ in 0..busy_watchers {
            handle.create(watch("busy", FIRST));
        }

        catch_up(&hub);
        let first = Vec::from_iter(responses.all().iter().map(brief));
        assert!(
            first.contains(&"0 events @102: 102/quiet/Put".to_owned()),
            "{first:?}"
        );
    }
}

#[test]
fn busy_watchers_at_different_revisions_do_not_hold_up_a_quiet_one() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    script.lock().value_bytes = 100_000;
    for _ in 0..100 {
        script.put(&hub, "busy");
    }
    script.put(&hub, "quiet");
    handle.create(watch("quiet", FIRST));
    for number in 0..30 {
        handle.create(watch("busy", FIRST + number % 3));
    }

    let mut first_turns = Vec::new();
    for _ in 0..10 {
        catch_up(&hub);
        first_turns.extend(responses.all().iter().map(brief));
    }
    assert!(first_turns.contains(&"0 events @102: 102/quiet/Put".to_owned()));
}

#[test]
fn revisions_share_a_response_only_up_to_its_limit() {
    // The events come from the store, or from the ring, which lacks the sizes of previous values.
    for (ring_revisions, merged_bytes) in [(1, 900_000..1_000_000), (1000, 0..1)] {
        let (script, hub, handle, mut responses) = start(HubSettings {
            ring_revisions,
            ..HubSettings::default()
        });
        let keys = Vec::from_iter((0..30).map(|number| format!("k{number}")));
        for (key, value_bytes) in keys
            .iter()
            .zip([200_000, 700_000, 1_500_000].iter().cycle())
        {
            script.lock().value_bytes = *value_bytes;
            script.put(&hub, key);
        }
        let first_deletion = script.revision() + 1;
        for key in &keys {
            script.commit(&[(key, EventKind::Delete)]);
        }
        script.publish(&hub);

        handle.create(watch("k", first_deletion).until("l").with_prev());
        let received = drain(&hub, &mut responses);
        assert_eq!(count_events(&received), keys.len());
        let merged = received
            .iter()
            .map(Response::events)
            .filter(|events| events.len() > 1);
        let largest = merged.map(|events| events.concat().len()).max();
        assert!(merged_bytes.contains(&largest.unwrap_or(0)), "{largest:?}");
    }
}

/// The rows that are read while each of `keys` keys has `watchers` watchers of its 40 versions.
fn rows_of_catching_up(keys: usize, watchers: usize, order: fn(&mut [(&str, EventKind)])) -> u64 {
    let script = Scripted::default();
    script.lock().value_bytes = 900;
    let keys = Vec::from_iter((0..keys).map(|number| number.to_string()));
    let puts = Vec::from_iter(keys.iter().map(|key| (key.as_str(), EventKind::Put)));
    let mut versions = puts.repeat(40);
    order(&mut versions);
    for changes in versions.chunks(4) {
        script.commit(changes);
    }

    let hub = hub(&script, HubSettings::default());
    let (handle, mut responses) = hub.open_stream();
    for (key, _) in puts.repeat(watchers) {
        handle.create(watch(key, FIRST));
    }
    rows_touched(|| {
        let events = count_events(&drain(&hub, &mut responses));
        assert_eq!(events, 40 * keys.len() * watchers);
    })
}

#[test]
fn catching_up_reads_few_rows_for_each_event_with_any_mix_of_keys() {
    let rows = [
        rows_of_catching_up(600, 1, |_| ()),
        rows_of_catching_up(600, 1, |puts| puts.sort_by_key(|(key, _)| *key)),
        rows_of_catching_up(600, 1, |puts| puts.shuffle(&mut StdRng::seed_from_u64(1))),
        rows_of_catching_up(4, 150, |_| ()),
    ];
    assert!(
        rows.iter().all(|rows| (1..4 * 40 * 600).contains(rows)),
        "{rows:?}"
    );
}

#[test]
fn a_paused_stream_holds_little_more_than_its_queue() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    script.lock().value_bytes = 500_000;
    script.put(&hub, "a");
    script.put(&hub, "a");
    for _ in 0..100 {
        handle.create(watch("a", FIRST));
    }
    catch_up(&hub);
    let queued = count_events(&responses.all());
    assert!((1..=5).contains(&queued), "{queued}");
    assert_eq!(count_events(&drain(&hub, &mut responses)), 200 - queued);
}

#[test]
fn large_previous_values_of_recent_events_take_no_room_in_the_queue() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    script.lock().value_bytes = 100_000;
    let keys = Vec::from_iter((0..50).map(|number| format!("k{number}")));
    for key in &keys {
        script.put(&hub, key);
    }
    let first_deletion = script.revision() + 1;
    for key in &keys {
        script.commit(&[(key, EventKind::Delete)]);
    }
    script.publish(&hub);

    handle.create(watch("k", first_deletion).until("l").with_prev());
    catch_up(&hub);
    assert_eq!(count_events(&responses.all()), keys.len());
}
