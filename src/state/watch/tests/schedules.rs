//! Runs random schedules of writes, reads, new watchers and compactions, and checks every response
//! against the whole history.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;
use crate::test_settings::share_of;

/// A client that checks every response against the whole history, which `script` holds.
struct Client {
    handle: StreamHandle,
    responses: Responses,
    script: Scripted,
    /// Create requests that have no response yet, each with the compacted revision at its time.
    pending: VecDeque<(CreateRequest, i64)>,
    watchers: BTreeMap<i64, Watched>,
    /// All ids for which a cancel request was sent.
    cancelled: BTreeSet<i64>,
    /// The revision of the last progress response for the whole stream.
    progress: i64,
    received: usize,
}

struct Watched {
    request: CreateRequest,
    /// Every wanted event below this revision was received.
    next: i64,
    /// The revision of the last received event.
    last_event: i64,
    /// The compacted revision when the watcher was created. No later history is lost here.
    compacted: i64,
}

impl Watched {
    fn wants(&self, event: &Event) -> bool {
        let (key, filters) = (&self.request.key, self.request.filters);
        let in_range = match &self.request.range_end[..] {
            b"" => event.key == key,
            b"\0" => event.key >= key,
            end => event.key >= key && *event.key < *end,
        };
        in_range
            && match event.kind {
                EventKind::Put => !filters.no_put,
                EventKind::Delete => !filters.no_delete,
            }
    }

    /// The expected events from `next` up to `revision`.
    fn owed<'a>(&self, script: &'a Script, revision: i64) -> Vec<(i64, &'a Event)> {
        let rest = script.log.iter().skip((self.next - FIRST).max(0) as usize);
        rest.take_while(|each| each.revision <= revision)
            .flat_map(|each| each.events.iter().map(|event| (each.revision, event)))
            .filter(|(_, event)| self.wants(event))
            .collect()
    }
}

impl Client {
    fn new(hub: &Hub, script: &Scripted) -> Client {
        // These queues are short, so only a permanent flood lets events join.
        let (handle, responses) = hub.open_stream_with(0);
        Client {
            handle,
            responses,
            script: script.clone(),
            pending: VecDeque::new(),
            watchers: BTreeMap::new(),
            cancelled: BTreeSet::new(),
            progress: 0,
            received: 0,
        }
    }

    fn create(&mut self, request: CreateRequest) {
        let compacted = self.script.compacted_revision();
        self.pending.push_back((request.clone(), compacted));
        self.handle.create(request);
    }

    fn cancel(&mut self, id: i64) {
        self.cancelled.insert(id);
        self.handle.cancel(id);
    }

    /// Receives at most `limit` responses. Returns false if there were none.
    fn receive(&mut self, limit: usize) -> bool {
        let before = self.received;
        while self.received < before + limit
            && let Some(response) = self.responses.next()
        {
            self.received += 1;
            self.check(response);
        }
        self.received > before
    }

    fn check(&mut self, response: Response) {
        let (watch_id, revision) = (response.watch_id, response.revision);
        let script = self.script.lock();
        match response.body {
            Body::Created => {
                let (request, compacted) =
                    self.pending.pop_front().expect("a pending create request");
                let next = if request.start_revision == 0 {
                    revision + 1
                } else {
                    request.start_revision
                };
                let watched = Watched {
                    request,
                    next,
                    last_event: 0,
                    compacted,
                };
                let previous = self.watchers.insert(watch_id, watched);
                assert!(previous.is_none(), "id {watch_id} given twice");
            }
            Body::Refused(_) | Body::Denied(_) => {
                self.pending.pop_front().expect("a pending create request");
            }
            Body::Events { events, .. } => {
                let watched = self.watchers.get_mut(&watch_id).expect("a live watcher");
                let last_event = text(&events[events.len() - 1..]).remove(0);
                let last = last_event.split_once('/').unwrap().0.parse().unwrap();
                let owed = watched.owed(&script, last);
                assert_eq!(events.len(), owed.len(), "{watch_id}: {events:?} {owed:?}");
                for (got, (main, event)) in events.iter().zip(owed) {
                    let may_lack_prev = main <= watched.compacted || !watched.request.prev_kv;
                    let is_right = *got == event.with_prev() && watched.request.prev_kv
                        || *got == event.without_prev() && may_lack_prev;
                    assert!(is_right, "{watch_id}: {got:?} for {event:?}");
                }
                assert!(revision >= last, "header {revision}, event {last}");
                watched.next = last + 1;
                watched.last_event = last;
                let missing = watched.owed(&script, revision);
                assert_eq!(missing.first(), None, "{watch_id} got header {revision}");
            }
            Body::Canceled => {
                assert!(self.watchers.remove(&watch_id).is_some());
                assert!(self.cancelled.contains(&watch_id));
            }
            Body::Compacted { compact_revision } => {
                let watched = self.watchers.remove(&watch_id).expect("a live watcher");
                assert_eq!(revision, 0);
                assert!(watched.next < watched.compacted, "{watch_id} was not stale");
                assert!(watched.next < compact_revision && compact_revision <= script.compacted);
            }
            Body::Progress => {
                let is_of_all = watch_id == NO_WATCHER;
                for (id, watched) in &mut self.watchers {
                    if !is_of_all && *id != watch_id {
                        continue;
                    }
                    let missing = watched.owed(&script, revision);
                    assert_eq!(missing.first(), None, "{id} got progress {revision}");
                    assert!(watched.request.start_revision <= revision);
                    assert!(watched.last_event <= revision, "{id}: an event has passed");
                    watched.next = watched.next.max(revision + 1);
                }
                if is_of_all {
                    self.progress = revision;
                }
            }
        }
    }

    fn check_complete(&self) {
        let script = self.script.lock();
        assert!(self.pending.is_empty());
        for (id, watched) in &self.watchers {
            assert_eq!(watched.owed(&script, i64::MAX).first(), None, "{id}");
        }
    }
}

fn random_key(rng: &mut StdRng) -> &'static str {
    ["a", "aa", "ab", "b", "c", "d"][rng.random_range(0..6)]
}

fn random_commit(rng: &mut StdRng, script: &Scripted) {
    let mut changes: Vec<(&str, EventKind)> = Vec::new();
    // Some revisions count as large, and so do some values.
    let most_changes = if rng.random_bool(0.05) { 20 } else { 3 };
    script.lock().value_bytes = if rng.random_bool(0.05) { 1100 } else { 5 };
    for _ in 0..rng.random_range(1..=most_changes) {
        let kind = if rng.random_bool(0.7) {
            EventKind::Put
        } else {
            EventKind::Delete
        };
        let key = random_key(rng);
        if !changes.iter().any(|(taken, _)| *taken == key) {
            changes.push((key, kind));
        }
    }
    script.commit(&changes);
}

fn random_request(rng: &mut StdRng, revision: i64) -> CreateRequest {
    let key = random_key(rng);
    CreateRequest {
        key: if rng.random_bool(0.1) {
            Bytes::from_static(b"\0")
        } else {
            key.into()
        },
        range_end: ["", "", "b", "\0", "d"][rng.random_range(0..5)].into(),
        start_revision: match rng.random_range(0..4) {
            0 => 0,
            1 => revision + rng.random_range(-3..4),
            _ => rng.random_range(0..=revision),
        },
        progress_notify: rng.random(),
        owner: None,
        filters: Filters {
            no_put: rng.random_bool(0.1),
            no_delete: rng.random_bool(0.1),
        },
        prev_kv: rng.random(),
        // Avoid the valid id -1: its progress responses look like those for the whole stream.
        watch_id: [0, 0, 0, 0, 0, 0, -2, rng.random_range(1..9)][rng.random_range(0..8)],
        fragment: rng.random(),
    }
}

fn random_step(
    rng: &mut StdRng,
    hub: &Arc<Hub>,
    script: &Scripted,
    scheduler: &mut CatchUpScheduler,
    clients: &mut [Client],
) {
    let chosen = rng.random_range(0..clients.len());
    let client = &mut clients[chosen];
    match rng.random_range(0..100) {
        0..25 => random_commit(rng, script),
        25..45 => script.publish(hub),
        45..60 => _ = hub.catch_up(scheduler),
        60..70 => _ = client.receive(rng.random_range(1..8)),
        70..80 => client.create(random_request(rng, script.revision())),
        80..84 => client.cancel(rng.random_range(-3..9)),
        84..87 => client.handle.progress(),
        87..90 => _ = client.handle.send_new_progress(),
        90..93 => client.handle.tick(),
        93..94 => script.compact(hub, rng.random_range(0..=script.revision())),
        94..95 => *client = Client::new(hub, script),
        // Write, and sometimes compact, while the catch-up thread reads history.
        _ => {
            let (hub, inner) = (Arc::clone(hub), script.clone());
            let mut rng = StdRng::seed_from_u64(rng.random());
            script.lock().interrupt = Some(Box::new(move || {
                for _ in 0..rng.random_range(0..8) {
                    random_commit(&mut rng, &inner);
                }
                inner.publish(&hub);
                if rng.random_bool(0.1) {
                    inner.compact(&hub, inner.revision() - rng.random_range(0..5));
                }
            }));
        }
    }
}

/// Catches up and receives until no work is left.
fn run_dry(
    hub: &Arc<Hub>,
    script: &Scripted,
    scheduler: &mut CatchUpScheduler,
    clients: &mut [Client],
) {
    script.lock().interrupt = None;
    script.publish(hub);
    loop {
        let mut is_moving = scheduler.turn(&hub.shared);
        for client in &mut *clients {
            is_moving |= client.receive(usize::MAX / 2);
        }
        if !is_moving {
            return;
        }
    }
}

#[test]
fn random_schedules_deliver_every_event_once_and_in_order() {
    for seed in 0..u64::from(share_of(300)) {
        // Shown when the test fails.
        println!("seed {seed}");
        let mut rng = StdRng::seed_from_u64(seed);
        let script = Scripted::default();
        let hub = hub(&script, tiny());
        let mut scheduler = CatchUpScheduler::default();
        let mut clients: Vec<_> = (0..3).map(|_| Client::new(&hub, &script)).collect();
        for _ in 0..rng.random_range(50..800) {
            random_step(&mut rng, &hub, &script, &mut scheduler, &mut clients);
        }
        run_dry(&hub, &script, &mut scheduler, &mut clients);
        let watchers: usize = clients.iter().map(|client| client.watchers.len()).sum();
        clients.iter().for_each(Client::check_complete);
        assert_eq!(hub.shared.state.lock().counts(), (watchers, 0, 3));
        for client in &mut clients {
            let received = client.received;
            let revision = script.revision();
            let is_waiting = client
                .watchers
                .values()
                .any(|watched| watched.request.start_revision > revision);
            client.handle.progress();
            client.receive(usize::MAX / 2);
            let is_due = !client.watchers.is_empty() && !is_waiting;
            assert_eq!(client.received - received, usize::from(is_due));
        }
        drop(clients);
        assert_eq!(hub.shared.state.lock().counts(), (0, 0, 0));
    }
}

/// Runs the same checks with the real thread, a concurrent writer, and readers of different speeds.
#[test]
fn threads_deliver_every_event_once_and_in_order() {
    const REVISIONS: i64 = 5000;
    const WATCHERS: usize = 20;
    let script = Scripted::default();
    let settings = HubSettings {
        queue_responses: 64,
        ring_revisions: 256,
        ..HubSettings::default()
    };
    let hub = Hub::start(Arc::new(script.clone()), settings);
    let read = |number: u64| {
        let mut client = Client::new(&hub, &script);
        let mut rng = StdRng::seed_from_u64(number);
        let mut asked = 0;
        let started = Instant::now();
        while script.revision() < REVISIONS || client.progress < script.revision() {
            assert!(started.elapsed() < Duration::from_secs(120), "no progress");
            if asked < WATCHERS && rng.random_bool(0.1) {
                let request = random_request(&mut rng, (script.revision() - 3).max(0));
                client.create(request);
                asked += 1;
            }
            client.handle.progress();
            client.receive(rng.random_range(1..50));
            if number.is_multiple_of(2) || asked == WATCHERS {
                thread::sleep(Duration::from_micros(rng.random_range(0..1000)));
            }
        }
        client
    };
    let clients = thread::scope(|scope| {
        let readers = [0, 1, 2, 3].map(|number| scope.spawn(move || read(number)));
        let mut rng = StdRng::seed_from_u64(1);
        while script.revision() < REVISIONS {
            let revisions = rng.random_range(1..20).min(REVISIONS - script.revision());
            for _ in 0..revisions {
                random_commit(&mut rng, &script);
            }
            script.publish(&hub);
            if rng.random_bool(0.1) {
                thread::sleep(Duration::from_millis(1));
            }
        }
        readers.map(|reader| reader.join().unwrap())
    });
    clients.iter().for_each(Client::check_complete);
    assert_eq!(hub.shared.state.lock().counts().1, 0);
    drop(clients);
    assert_eq!(hub.shared.state.lock().counts(), (0, 0, 0));
}
