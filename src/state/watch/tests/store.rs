//! Previous values and reads after a compaction, checked against a model of the keys.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use prost::Message;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tempfile::TempDir;

use super::*;
use crate::state::mvcc::{Store, Writer};
use crate::state::storage::{self, Engine};
use crate::state::watch::past::MAX_VIEWS;

/// A store, its writer, and the events that watchers should see.
struct Written {
    hub: Hub,
    writer: Writer,
    store: Store,
    live: BTreeMap<Vec<u8>, mvccpb::KeyValue>,
    /// The events of each revision, with previous values.
    events: BTreeMap<i64, Vec<mvccpb::Event>>,
    applied: u64,
    _dir: TempDir,
}

impl Written {
    fn new() -> Written {
        Written::with(1, storage::Settings::default().large_value_bytes)
    }

    fn with(ring_revisions: usize, large_value_bytes: usize) -> Written {
        let settings = HubSettings {
            ring_revisions,
            ..HubSettings::default()
        };
        let dir = TempDir::new().unwrap();
        let storage_settings = storage::Settings {
            large_value_bytes,
            ..storage::Settings::default()
        };
        let engine = Engine::open(dir.path(), &storage_settings).unwrap();
        let (store, writer) = Store::open(Arc::new(engine)).unwrap();
        Written {
            hub: Hub::without_thread(Arc::new(store.clone()), settings),
            writer,
            store,
            live: BTreeMap::new(),
            events: BTreeMap::new(),
            applied: 0,
            _dir: dir,
        }
    }

    /// Stages one revision: first the deletes, then the puts. The keys must be distinct.
    fn change(&mut self, deletes: &[&str], puts: &[&str]) {
        let revision = self.writer.revision() + 1;
        let mut events = Vec::new();
        let mut staged = self.writer.begin();
        for key in deletes {
            staged.delete_range(key.as_bytes(), b"", |_| ()).unwrap();
            if let Some(prev) = self.live.remove(key.as_bytes()) {
                events.push(mvccpb::Event {
                    r#type: mvccpb::event::EventType::Delete as i32,
                    kv: Some(mvccpb::KeyValue {
                        key: prev.key.clone(),
                        mod_revision: revision,
                        ..mvccpb::KeyValue::default()
                    }),
                    prev_kv: Some(prev),
                });
            }
        }
        for key in puts {
            let key = Bytes::copy_from_slice(key.as_bytes());
            let value = Bytes::from(format!("value {revision}"));
            staged.put(key.clone(), value.clone(), 0).unwrap();
            let prev_kv = self.live.get(&key[..]).cloned();
            let kv = mvccpb::KeyValue {
                create_revision: prev_kv
                    .as_ref()
                    .map_or(revision, |prev| prev.create_revision),
                version: prev_kv.as_ref().map_or(1, |prev| prev.version + 1),
                mod_revision: revision,
                key: key.clone(),
                value,
                lease: 0,
            };
            self.live.insert(key.to_vec(), kv.clone());
            events.push(mvccpb::Event {
                r#type: mvccpb::event::EventType::Put as i32,
                kv: Some(kv),
                prev_kv,
            });
        }
        staged.finish();
        if !events.is_empty() {
            self.events.insert(revision, events);
        }
    }

    fn commit(&mut self) {
        self.applied += 1;
        let revisions = self.writer.commit(self.applied, 1).unwrap();
        self.hub.publish(&revisions);
    }

    fn compact(&mut self, revision: i64) {
        self.commit();
        self.writer.compact(revision).unwrap();
        self.commit();
        while self.writer.compaction_step(100).unwrap() {}
    }

    /// The expected events from revision `from` on, given the current compacted revision.
    fn expected(&self, from: i64) -> Vec<mvccpb::Event> {
        let compacted = self.store.compacted_revision();
        let mut expected = Vec::new();
        for (revision, events) in self.events.range(from..) {
            for event in events {
                let mut event = event.clone();
                event.prev_kv = event.prev_kv.filter(|_| *revision > compacted);
                expected.push(event);
            }
        }
        expected
    }
}

fn decoded(responses: &[Response]) -> Vec<mvccpb::Event> {
    let decode = |event: &Bytes| mvccpb::Event::decode(event.clone()).unwrap();
    let events = responses.iter().flat_map(Response::events);
    events.map(decode).collect()
}

/// Covers VEC-6.
#[test]
fn the_history_of_a_key_comes_in_one_response() {
    let mut written = Written::new();
    for key in ["a", "a", "a", "b"] {
        written.change(&[], &[key]);
    }
    written.change(&["a"], &[]);
    written.change(&[], &["a"]);
    written.commit();
    let (handle, mut responses) = written.hub.open_stream();
    handle.create(watch("a", 1).with_prev());
    catch_up(&written.hub);
    let responses = responses.all();
    assert_eq!(responses.len(), 2);
    assert_eq!(responses[1].revision, 7);
    let mut expected = written.expected(1);
    expected.retain(|event| event.kv.as_ref().unwrap().key == "a");
    assert_eq!(expected.len(), 5);
    assert_eq!(decoded(&responses), expected);
}

/// Covers VEC-11.
#[test]
fn the_compacted_revision_itself_can_be_watched() {
    let mut written = Written::new();
    for _ in 0..6 {
        written.change(&[], &["a"]);
    }
    written.change(&["a"], &[]);
    written.change(&[], &["c"]);
    written.compact(8);
    let (handle, mut responses) = written.hub.open_stream();
    handle.create(watch("a", 8).with_prev());
    handle.create(watch("a", 7));
    catch_up(&written.hub);
    let responses = responses.all();
    assert_eq!(decoded(&responses), written.expected(8)[..1]);
    assert_eq!(brief(&responses[2]), "1 compacted @0: 8");
}

/// A watch gets the same events from the in-memory ring of recent revisions as from the store, for
/// every start revision, both before and after compactions.
#[test]
fn a_watch_from_any_revision_gets_all_later_events() {
    check_any_start(storage::Settings::default().large_value_bytes);
    // Treat every value as large. Large previous values are read when they are sent.
    check_any_start(0);
}

fn check_any_start(large_value_bytes: usize) {
    let mut rng = StdRng::seed_from_u64(7);
    let keys = ["a", "aa", "b", "c", "d"];
    let mut written = Written::with(20, large_value_bytes);
    for round in 0..40 {
        for _ in 0..rng.random_range(1..30) {
            let (deletes, puts): (Vec<&str>, Vec<&str>) = keys
                .iter()
                .filter(|_| rng.random_bool(0.4))
                .partition(|key| key.len() % 2 == 0);
            written.change(&deletes, &puts);
            if rng.random_bool(0.3) {
                written.commit();
            }
        }
        written.commit();
        let compacted = written.store.compacted_revision();
        let revision = written.store.revision();
        if round % 5 == 4 {
            written.compact(rng.random_range(compacted.max(1) + 1..=revision));
        }
        let compacted = written.store.compacted_revision();
        let (handle, mut responses) = written.hub.open_stream();
        for _ in 0..5 {
            let from = rng.random_range(compacted.max(1)..=revision + 1);
            handle.create(watch("", from).until("\0").with_prev());
            catch_up(&written.hub);
            let (got, expected) = (decoded(&responses.all()), written.expected(from));
            assert_eq!(got, expected, "from {from}, compacted {compacted}");
        }
    }
}

#[test]
fn a_large_deletion_and_a_compaction_leave_watches_of_other_keys_alone() {
    let doomed = ["b1", "b2", "b3", "b4", "b5", "d1", "d2"];
    // In the lease case, the watched key sorts between the deleted keys.
    for (is_lease, other) in [(false, "a"), (false, "e"), (true, "c")] {
        let mut written = Written::with(20, 1 << 10);
        written.change(&[], &doomed);
        written.change(&[], &[other]);
        written.commit();
        let (handle, mut responses) = written.hub.open_stream();
        handle.create(watch(other, 0));
        let mut staged = written.writer.begin();
        if is_lease {
            staged.delete_keys(doomed.map(Bytes::from).into()).unwrap();
        } else {
            staged.delete_range(b"b", b"e", |_| ()).unwrap();
        }
        staged.finish();
        written.change(&[], &[other]);
        written.change(&[], &[other]);
        written.compact(6);
        catch_up(&written.hub);
        assert_eq!(decoded(&responses.all()).len(), 2, "{other}");
    }
}

#[test]
fn a_large_deletion_reaches_every_watch_of_its_keys() {
    let mut written = Written::with(20, 1 << 10);
    written.change(&[], &["b1", "b2", "b3", "c1", "c2", "c3"]);
    written.commit();
    let watches = [
        ("b1", "", 1),
        ("c3", "", 1),
        ("c", "c3", 2),
        ("c2", "\0", 3),
        ("y", "zz", 1),
    ];
    let streams = watches.map(|(key, range_end, events)| {
        let (handle, responses) = written.hub.open_stream();
        handle.create(watch(key, 0).until(range_end));
        (handle, responses, events)
    });
    let mut staged = written.writer.begin();
    staged.delete_range(b"b", b"d", |_| ()).unwrap();
    staged.put("z".into(), Bytes::new(), 0).unwrap();
    staged.finish();
    written.commit();
    catch_up(&written.hub);
    for (_handle, mut responses, events) in streams {
        assert_eq!(decoded(&responses.all()).len(), events);
    }
}

/// A synced watcher with `prev_kv`, and a compaction beyond a deletion that it has not read yet.
fn compact_unread_deletion(keys: &[&str]) -> (Written, StreamHandle, Responses) {
    let mut written = Written::with(20, 0);
    written.change(&[], keys);
    written.commit();
    let (handle, mut responses) = written.hub.open_stream();
    handle.create(watch("b", 0).until("c").with_prev());
    responses.all();
    written.change(keys, &[]);
    written.change(&[], &["other"]);
    written.compact(4);
    (written, handle, responses)
}

const FEW_KEYS: &[&str] = &["b1", "b2"];
const MANY_KEYS: &[&str] = &["b1", "b2", "b3", "b4", "b5", "b6"];

#[test]
fn a_compaction_takes_nothing_from_a_watcher_that_is_reading() {
    for keys in [FEW_KEYS, MANY_KEYS] {
        let (written, handle, mut responses) = compact_unread_deletion(keys);
        // A new watcher does not see what is kept for the others.
        handle.create(watch("b", 3).until("c"));
        catch_up(&written.hub);
        let responses = responses.all();
        assert_eq!(decoded(&responses), written.events[&3]);
        let is_cancelled = |response: &Response| brief(response) == "1 compacted @0: 4";
        assert!(
            responses
                .iter()
                .filter(|one| one.watch_id == 1)
                .any(is_cancelled)
        );
        catch_up(&written.hub);
        assert!(!written.hub.shared.past.has_retained());
    }
}

#[test]
fn only_the_last_compactions_leave_a_view() {
    for compactions in [MAX_VIEWS, MAX_VIEWS + 1] {
        let (mut written, _handle, mut responses) = compact_unread_deletion(MANY_KEYS);
        catch_up(&written.hub);
        for revision in (5..).take(compactions - 1) {
            written.change(&[], &["other"]);
            written.compact(revision);
        }
        match compactions {
            MAX_VIEWS => assert_eq!(decoded(&responses.all()), written.events[&3]),
            _ => responses.expect(&["0 compacted @0: 68"]),
        }
    }
}

#[test]
fn a_watcher_that_is_behind_may_take_its_time_between_two_reads() {
    let (written, _handle, mut responses) = compact_unread_deletion(MANY_KEYS);
    let later = Instant::now() + Duration::from_secs(30);
    written.hub.shared.past.release_expired(later);
    catch_up(&written.hub);
    assert_eq!(decoded(&responses.all()), written.events[&3]);
}

#[test]
fn a_paused_watcher_does_not_keep_the_compacted_history() {
    let later = Instant::now() + Duration::from_secs(90);
    let (written, _handle, mut responses) = compact_unread_deletion(FEW_KEYS);
    written.hub.shared.past.release_expired(later);
    let events = decoded(&responses.all());
    assert_eq!(events.len(), 2);
    assert!(events.iter().all(|event| event.prev_kv.is_none()));

    let (written, _handle, mut responses) = compact_unread_deletion(MANY_KEYS);
    written.hub.shared.past.release_expired(later);
    catch_up(&written.hub);
    responses.expect(&["0 compacted @0: 4"]);

    // This watcher's response is already queued. Only this watcher ends.
    let (mut written, handle, mut responses) = compact_unread_deletion(MANY_KEYS);
    catch_up(&written.hub);
    let past = Arc::clone(&written.hub.shared.past);
    past.release_expired(Instant::now() + Duration::from_secs(30));
    assert!(past.has_retained());
    past.release_expired(later);
    handle.create(watch("b1", 0));
    written.change(&[], &["b1"]);
    written.commit();
    let responses = responses.all();
    assert_eq!(brief(&responses[0]), "0 compacted @0: 4");
    assert!(responses[1..].iter().all(|response| response.watch_id == 1));
    assert_eq!(decoded(&responses), written.events[&5]);
    assert_eq!(written.hub.shared.state.lock().counts(), (1, 0, 1));
}
