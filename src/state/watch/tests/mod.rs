//! Tests of single behaviours of the hub, which delivers events to watchers. All use a real store.
//! The submodules cover bursts, lost permissions, neighbours, progress, random schedules and compactions.

mod bursts;
mod denials;
mod limits;
mod neighbours;
mod progress;
mod read_errors;
mod schedules;
mod scripted;
mod store;
mod turns;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;

use super::source::EventSource as _;
use super::*;
use crate::proto::client::mvccpb;
use crate::state::mvcc::{Event, EventKind};
use scripted::{FIRST, Script, Scripted};

/// Makes each stream's queue and the ring of recent revisions so small that watchers fall behind
/// all the time.
fn tiny() -> HubSettings {
    HubSettings {
        queue_responses: 4,
        queue_bytes: 1 << 10,
        ring_revisions: 6,
        ring_bytes: 1 << 20,
    }
}

fn hub(script: &Scripted, settings: HubSettings) -> Arc<Hub> {
    Arc::new(Hub::without_thread(Arc::new(script.clone()), settings))
}

/// An empty history, its hub, and one stream.
fn start(settings: HubSettings) -> (Scripted, Arc<Hub>, StreamHandle, Responses) {
    let script = Scripted::default();
    let hub = hub(&script, settings);
    let (handle, responses) = hub.open_stream();
    (script, hub, handle, responses)
}

fn catch_up(hub: &Hub) {
    let mut scheduler = CatchUpScheduler::default();
    while hub.catch_up(&mut scheduler) {}
}

/// Catches up and reads until nothing is left.
fn drain(hub: &Hub, responses: &mut Responses) -> Vec<Response> {
    let mut all = responses.all();
    loop {
        catch_up(hub);
        let more = responses.all();
        if more.is_empty() {
            return all;
        }
        all.extend(more);
    }
}

impl Responses {
    fn next(&mut self) -> Option<Response> {
        Some(self.recv().now_or_never()?.expect("the stream is open"))
    }

    fn all(&mut self) -> Vec<Response> {
        std::iter::from_fn(|| self.next()).collect()
    }

    #[track_caller]
    fn expect(&mut self, expected: &[&str]) {
        assert_eq!(self.all().iter().map(brief).collect::<Vec<_>>(), expected);
    }
}

fn watch(key: &str, start_revision: i64) -> CreateRequest {
    CreateRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        start_revision,
        ..CreateRequest::default()
    }
}

impl CreateRequest {
    fn until(mut self, range_end: &'static str) -> CreateRequest {
        self.range_end = range_end.into();
        self
    }

    fn with_prev(mut self) -> CreateRequest {
        self.prev_kv = true;
        self
    }
}

/// Describes each event as `revision/key/kind`, followed by `+prev` if it has a previous value.
fn text(events: &[Bytes]) -> Vec<String> {
    let describe = |event: &Bytes| {
        let event = mvccpb::Event::decode(event.clone()).unwrap();
        let kv = event.kv.as_ref().unwrap();
        let prev = if event.prev_kv.is_some() { "+prev" } else { "" };
        format!(
            "{}/{}/{:?}{prev}",
            kv.mod_revision,
            kv.key.escape_ascii(),
            event.r#type()
        )
    };
    events.iter().map(describe).collect()
}

/// Summarizes a response in one line.
fn brief(response: &Response) -> String {
    let (watch_id, revision) = (response.watch_id, response.revision);
    match &response.body {
        Body::Events { events, .. } => {
            format!("{watch_id} events @{revision}: {}", text(events).join(" "))
        }
        Body::Refused(error) => format!("{watch_id} refused @{revision}: {error}"),
        Body::Compacted { compact_revision } => {
            format!("{watch_id} compacted @{revision}: {compact_revision}")
        }
        body => format!("{watch_id} {body:?} @{revision}"),
    }
}

// Single behaviours

/// Covers VEC-7 and WAT-10.
#[test]
fn ids_are_chosen_and_refused_as_in_etcd() {
    let (_, _hub, handle, mut responses) = start(HubSettings::default());
    let with_id = |watch_id| CreateRequest {
        watch_id,
        ..watch("a", 0)
    };
    let ids = [5, 5, 0, 0, 1, 2, 0, -7].map(|watch_id| {
        handle.create(with_id(watch_id));
        responses.next().unwrap().watch_id
    });
    assert_eq!(ids, [5, -1, 0, 1, -1, 2, 3, -7]);

    handle.create(watch("a", -1));
    handle.create(watch("b", 0).until("a"));
    handle.create(watch("a", 0));
    handle.cancel(5);
    handle.cancel(5);
    handle.create(with_id(5));
    responses.expect(&[
        "-1 refused @1: etcdserver: mvcc: required revision has been compacted",
        "-1 refused @1: mvcc: watcher range is empty",
        "4 Created @1",
        "5 Canceled @1",
        "5 Created @1",
    ]);
}

/// A new watcher skips a revision that was already committed but not yet published (WAT-7).
#[test]
fn a_watch_without_a_start_begins_after_the_revision_in_its_header() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    script.commit(&[("a", EventKind::Put)]);
    handle.create(watch("a", 0));
    handle.progress();
    script.publish(&hub);
    handle.progress();
    script.put(&hub, "a");
    script.put(&hub, "b");
    handle.progress();
    responses.expect(&[
        "0 Created @2",
        "-1 Progress @2",
        "0 events @3: 3/a/Put",
        "-1 Progress @4",
    ]);
}

#[test]
fn revisions_arrive_whole_filtered_and_with_requested_previous_values() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    script.commit(&[("a", EventKind::Put), ("b", EventKind::Put)]);
    script.publish(&hub);
    handle.create(watch("a", 0).with_prev());
    let mut deletions = watch("", 0).until("\0");
    deletions.filters.no_put = true;
    handle.create(deletions);
    handle.create(watch("b", 0).until("c"));
    script.commit(&[
        ("a", EventKind::Put),
        ("b", EventKind::Delete),
        ("bb", EventKind::Put),
    ]);
    script.commit(&[("c", EventKind::Put)]);
    script.publish(&hub);
    responses.expect(&[
        "0 Created @2",
        "1 Created @2",
        "2 Created @2",
        "0 events @3: 3/a/Put+prev",
        "1 events @3: 3/b/Delete",
        "2 events @3: 3/b/Delete 3/bb/Put",
    ]);
}

/// Past events come first (WAT-25, VEC-6). A watch can start at the compacted revision but not
/// before it (WAT-30, WAT-34). The events of the compacted revision have no previous values
/// (WAT-19).
#[test]
fn the_past_comes_first_and_ends_at_the_compacted_revision() {
    let (script, hub, handle, mut responses) = start(tiny());
    for key in ["a", "b", "a", "a", "b", "a", "b", "b", "a"] {
        script.put(&hub, key);
    }
    script.compact(&hub, 7);
    handle.create(watch("a", 7).with_prev());
    handle.create(watch("a", 6));
    handle.create(watch("a", 10));
    handle.progress();
    script.put(&hub, "b");
    catch_up(&hub);
    handle.progress();
    responses.expect(&[
        "0 Created @10",
        "1 Created @10",
        "2 Created @10",
        "1 compacted @0: 7",
        "0 events @11: 7/a/Put 10/a/Put+prev",
        "2 events @11: 10/a/Put",
        "-1 Progress @11",
    ]);
    handle.cancel(1);
    responses.expect(&[]);
}

/// Neither events nor progress are sent before the start revision (WAT-8, WAT-39).
#[test]
fn a_start_in_the_future_waits() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    for mut request in [watch("a", 4), watch("b", 0)] {
        request.progress_notify = true;
        handle.create(request);
    }
    script.put(&hub, "a");
    script.put(&hub, "a");
    handle.progress();
    handle.tick();
    script.put(&hub, "a");
    handle.tick();
    handle.progress();
    handle.tick();
    responses.expect(&[
        "0 Created @1",
        "1 Created @1",
        "1 Progress @3",
        "0 events @4: 4/a/Put",
        // Watcher 0 is skipped because it had events since the last tick (WAT-37).
        "1 Progress @4",
        "-1 Progress @4",
        "0 Progress @4",
        "1 Progress @4",
    ]);
}

#[test]
fn periodic_progress_reaches_more_watchers_than_the_queue_holds() {
    for settings in [tiny(), HubSettings::default()] {
        let (script, hub, handle, mut responses) = start(settings);
        for _ in 0..10_000 {
            let mut request = watch("idle", 0);
            request.progress_notify = true;
            handle.create(request);
        }
        handle.create(watch("busy", 0));
        responses.all();
        // The second tick finds the round unfinished, and must not restart it.
        handle.tick();
        handle.tick();
        script.put(&hub, "busy");
        let all = responses.all().into_iter();
        let (progress, events): (Vec<_>, Vec<_>) = all.partition(|one| one.body == Body::Progress);
        assert!(progress.iter().map(|one| one.watch_id).eq(0..10_000));
        assert_eq!(events.len(), 1);
    }
}

#[test]
fn a_stream_without_watchers_has_no_progress() {
    let (_, _hub, handle, mut responses) = start(HubSettings::default());
    handle.progress();
    handle.create(watch("a", 0));
    handle.cancel(0);
    handle.progress();
    handle.tick();
    responses.expect(&["0 Created @1", "0 Canceled @1"]);
}

/// A watcher that is behind gets no progress, and loses no events (WAT-41, WAT-45).
#[test]
fn a_full_queue_delays_only_its_own_watchers() {
    let (script, hub, slow, mut slow_responses) = start(tiny());
    let (fast, mut fast_responses) = hub.open_stream();
    slow.create(watch("a", 0));
    fast.create(watch("a", 0));
    for revision in FIRST..FIRST + 50 {
        script.put(&hub, "a");
        catch_up(&hub);
        let last = brief(&fast_responses.all().pop().unwrap());
        assert_eq!(last, format!("0 events @{revision}: {revision}/a/Put"));
    }
    assert_eq!(hub.shared.state.lock().counts(), (2, 1, 2));
    slow.progress();
    let mut seen = Vec::new();
    while let Some(response) = slow_responses.next() {
        assert_ne!(response.body, Body::Progress);
        seen.extend(text(response.events()));
        catch_up(&hub);
    }
    let expected: Vec<_> = (FIRST..FIRST + 50)
        .map(|main| format!("{main}/a/Put"))
        .collect();
    assert_eq!(seen, expected);
    assert_eq!(hub.shared.state.lock().counts(), (2, 0, 2));
    slow.progress();
    slow_responses.expect(&["-1 Progress @51"]);
}

/// A stuck watcher is cancelled rather than silently missing compacted events (WAT-35).
#[test]
fn a_stuck_watcher_learns_that_its_history_is_gone() {
    let (script, hub, handle, mut responses) = start(tiny());
    handle.create(watch("a", 0));
    for _ in 0..20 {
        script.put(&hub, "a");
    }
    script.compact(&hub, 21);
    hub.limit_compacted_history(0, 21);
    catch_up(&hub);
    assert_eq!(brief(&responses.all()[0]), "0 Created @1");
    catch_up(&hub);
    responses.expect(&["0 compacted @0: 21"]);
    assert_eq!(hub.shared.state.lock().counts(), (0, 0, 1));
}

#[test]
fn long_histories_come_in_responses_of_a_thousand_revisions() {
    let script = Scripted::default();
    for _ in 0..2500 {
        script.commit(&[("a", EventKind::Put), ("b", EventKind::Put)]);
        script.commit(&[("c", EventKind::Put)]);
    }
    let hub = hub(&script, HubSettings::default());
    let (handle, mut responses) = hub.open_stream();
    handle.create(watch("a", 1).until("c"));
    catch_up(&hub);
    let sizes = responses.all().into_iter().map(|each| each.events().len());
    assert_eq!(sizes.collect::<Vec<_>>(), [0, 2000, 2000, 1000]);
}

#[test]
fn many_events_for_many_watchers_are_left_to_the_catch_up_thread() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    for _ in 0..20 {
        handle.create(watch("a", 0));
    }
    handle.create(watch("b", 0));
    script.commit(&[("a", EventKind::Put); 20]);
    script.publish(&hub);
    assert_eq!(hub.shared.state.lock().counts(), (21, 20, 1));
    catch_up(&hub);
    assert_eq!(
        responses.all().iter().flat_map(Response::events).count(),
        400
    );
}

#[test]
fn a_header_is_not_ahead_of_the_events_that_follow() {
    let headers = |key: &str, revisions: usize, every: usize| {
        let script = Scripted::default();
        for number in 0..revisions {
            script.commit(&[(if number % every == 0 { key } else { "b" }, EventKind::Put)]);
        }
        let hub = hub(&script, HubSettings::default());
        let (handle, mut responses) = hub.open_stream();
        handle.create(watch(key, FIRST));
        Vec::from_iter(
            drain(&hub, &mut responses)
                .iter()
                .skip(1)
                .map(|each| each.revision),
        )
    };
    // The first response ends at the limit on its revisions, on its bytes, and on a turn.
    assert_eq!(headers("a", 1500, 1), [1001, 1501]);
    assert_eq!(headers(&"a".repeat(400_000), 4, 1), [3, 4, 5]);
    assert_eq!(headers("a", 20_000, 9000), [16_001, 20_001]);
}

/// Covers WAT-44c.
#[test]
fn closing_a_stream_leaves_nothing_behind() {
    let script = Scripted::default();
    let hub = hub(&script, tiny());
    for _ in 0..30 {
        script.put(&hub, "k1");
    }
    let mut streams: Vec<_> = (0..4).map(|_| hub.open_stream()).collect();
    for (handle, _) in &streams {
        for number in 0..1000 {
            let start = if number % 3 == 0 { 2 } else { 0 };
            handle.create(watch(&format!("k{number}"), start));
            handle.create(watch("", 3).until("\0"));
        }
    }
    catch_up(&hub);
    script.put(&hub, "k1");
    assert_eq!(hub.shared.state.lock().counts().0, 8000);
    streams.truncate(1);
    assert_eq!(hub.shared.state.lock().counts().0, 2000);
    let (handle, _) = &streams[0];
    (0..2000).for_each(|id| handle.cancel(id));
    assert_eq!(hub.shared.state.lock().counts(), (0, 0, 1));
    streams.clear();
    assert_eq!(hub.shared.state.lock().counts(), (0, 0, 0));
    script.put(&hub, "k1");
    catch_up(&hub);
}

#[test]
fn requests_wait_while_their_answers_are_not_read() {
    let (_, _hub, handle, mut responses) = start(HubSettings::default());
    let mut created = 0;
    while handle.room().now_or_never().is_some() {
        handle.create(watch("a", 0));
        created += 1;
        assert!(created < 10_000);
    }
    assert!(responses.next().is_some());
    assert!(handle.room().now_or_never().is_some());
}

#[test]
fn a_closed_hub_ends_all_streams() {
    let script = Scripted::default();
    let hub = Hub::start(Arc::new(script), HubSettings::default());
    let (handle, mut responses) = hub.open_stream();
    handle.create(watch("a", 0));
    hub.close();
    let (_later, mut later_responses) = hub.open_stream();
    for responses in [&mut responses, &mut later_responses] {
        assert_eq!(
            responses.recv().now_or_never(),
            Some(Err(StreamEnd::Stopped))
        );
    }
    drop(hub);
    handle.create(watch("a", 0));
    handle.progress();
}

/// A revision is stored before it is published. A watcher that catches up in between must not get
/// that revision yet. Otherwise the next progress response would report a revision older than the
/// watcher's last event.
#[test]
fn an_unpublished_revision_is_not_read_from_the_store() {
    let script = Scripted::default();
    script.skip(2);
    let hub = hub(&script, HubSettings::default());
    script.commit(&[("a", EventKind::Put)]);
    let (handle, mut responses) = hub.open_stream();
    handle.create(watch("a", 2));
    catch_up(&hub);
    handle.progress();
    script.publish(&hub);
    handle.progress();
    responses.expect(&[
        "0 Created @4",
        "0 events @3: 2/a/Put 3/a/Put",
        "-1 Progress @3",
        "0 events @4: 4/a/Put",
        "-1 Progress @4",
    ]);
}

/// After a snapshot is installed, watchers read the missed events from the store, and get no
/// progress responses until they have caught up (WAT-49).
#[test]
fn watchers_outlive_a_replaced_store() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    script.put(&hub, "a");
    handle.create(watch("a", 0));
    handle.create(watch("a", 9));
    handle.create(watch("b", 2));
    catch_up(&hub);
    script.skip(4);
    // The store has the snapshot, but the hub has not been told yet.
    handle.create(watch("a", 0));
    hub.replaced(script.revision());
    handle.progress();
    catch_up(&hub);
    handle.progress();
    hub.replaced(script.revision());
    script.put(&hub, "a");
    script.put(&hub, "a");
    script.put(&hub, "a");
    responses.expect(&[
        "0 Created @2",
        "1 Created @2",
        "2 Created @2",
        "3 Created @6",
        "0 events @6: 3/a/Put 4/a/Put 5/a/Put 6/a/Put",
        "0 events @7: 7/a/Put",
        "3 events @7: 7/a/Put",
        "0 events @8: 8/a/Put",
        "3 events @8: 8/a/Put",
        "0 events @9: 9/a/Put",
        "1 events @9: 9/a/Put",
        "3 events @9: 9/a/Put",
    ]);
}

/// A watcher is cancelled if the installed snapshot has compacted the events that it needs.
#[test]
fn a_replaced_store_may_have_compacted_undelivered_events() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    handle.create(watch("a", 0));
    handle.create(watch("a", 6));
    script.skip(5);
    script.compact(&hub, 4);
    hub.replaced(script.revision());
    catch_up(&hub);
    responses.expect(&[
        "0 Created @1",
        "1 Created @1",
        "0 compacted @0: 4",
        "1 events @6: 6/a/Put",
    ]);
}

/// Revisions that were never published, as after a snapshot, are read from the store (WAT-49).
#[test]
fn watchers_catch_up_after_a_gap_in_published_revisions() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    handle.create(watch("a", 0));
    handle.create(watch("a", 9));
    script.skip(5);
    script.put(&hub, "a");
    handle.progress();
    catch_up(&hub);
    responses.expect(&[
        "0 Created @1",
        "1 Created @1",
        "0 events @7: 2/a/Put 3/a/Put 4/a/Put 5/a/Put 6/a/Put 7/a/Put",
    ]);
}

#[test]
fn an_old_watch_is_served_while_recent_ones_keep_falling_behind() {
    let script = Scripted::default();
    let hub = hub(&script, HubSettings::default());
    let first = script.put(&hub, "old");
    // Commit more revisions than the catch-up thread can read in one turn.
    for _ in 0..17_000 {
        script.commit(&[("other", EventKind::Put)]);
    }
    let (recent, _responses) = hub.open_stream();
    let mut scheduler = CatchUpScheduler::default();
    let mut busy_turn = || {
        recent.create(watch("recent", script.put(&hub, "other")));
        scheduler.turn(&hub.shared);
    };
    busy_turn();
    let (old, mut responses) = hub.open_stream();
    old.create(watch("old", first));
    busy_turn();
    busy_turn();
    assert_eq!(responses.all().iter().flat_map(Response::events).count(), 1);
}
