//! Compares the watch streams of the two servers, or *sides*: etcd and stele.
//!
//! Responses to creates and cancels are compared at once. Events arrive asynchronously, so each
//! side collects them per watcher and checks that they are ordered, that no revision is split, and
//! that progress is correct. At a sync point, both sides request progress until it reaches the
//! current revision. Then the collected events must be equal.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::time::Duration;

use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use stele::proto::client::mvccpb::Event;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::doubt::{Cause, Ledger};
use crate::generate::{FAR_STREAM, Model};
use crate::outcome::mask_header;
use crate::support::client::Client;
use crate::support::wait::PATIENCE;

/// How long to wait for an answer to a progress request before asking again:
/// etcd drops the request while a watcher is behind (WAT-41).
const PROGRESS_RETRY: Duration = Duration::from_millis(20);

/// The watch id that means all watchers of a stream.
const ALL_WATCHERS: i64 = -1;

/// A failure in a pair of streams, and which server may be at fault.
#[derive(Debug)]
pub struct WatchError {
    pub text: String,
    pub cause: Cause,
}

impl WatchError {
    fn of_reference(text: impl fmt::Display) -> WatchError {
        WatchError {
            text: format!("reference: {text}"),
            cause: Cause::Reference,
        }
    }

    fn of_subject(text: impl fmt::Display) -> WatchError {
        WatchError {
            text: format!("subject: {text}"),
            cause: Cause::Subject,
        }
    }
}

/// The watch streams of one seed. Each is opened on both servers.
pub struct Watches {
    streams: Vec<Pair>,
    pub events_compared: u64,
    pub watchers_created: u64,
}

impl Watches {
    pub fn open(reference: &Client, subject: &Client, ledger: &Ledger) -> Watches {
        let pair = |index| Pair {
            reference: Stream::open(reference),
            subject: Stream::open(subject),
            watchers: BTreeMap::new(),
            retired: HashSet::new(),
            is_far: index == FAR_STREAM,
            ledger: ledger.clone(),
        };
        let streams = (0..=FAR_STREAM).map(pair).collect();
        Watches {
            streams,
            events_compared: 0,
            watchers_created: 0,
        }
    }

    /// Creates a watcher on both sides; the answers must be equal.
    pub async fn create(
        &mut self,
        stream: usize,
        mut create: WatchCreateRequest,
        model: &Model,
    ) -> Result<(), WatchError> {
        let pair = &mut self.streams[stream];
        // etcd keeps the id of a compacted watcher until the client cancels it (WAT-36). Cancel
        // such watchers first, or the next free id would differ.
        pair.end_compacted().await?;
        if pair.retired.contains(&create.watch_id) {
            create.watch_id = 0;
        }
        let start_revision = create.start_revision;
        let answer = pair.ask(RequestUnion::CreateRequest(create)).await?;
        if !answer.canceled {
            let is_compacted = (1..model.compacted).contains(&start_revision);
            pair.watchers.insert(
                answer.watch_id,
                Watcher {
                    start_revision,
                    is_compacted,
                },
            );
            self.watchers_created += 1;
        }
        Ok(())
    }

    /// Cancels a watcher on both sides. Unless the streams were synced first, one side may have
    /// sent more events than the other. In that case the id is never reused, because etcd would
    /// deliver the old watcher's queued events to the next watcher with that id.
    pub async fn cancel(
        &mut self,
        stream: usize,
        choice: usize,
        is_synced: bool,
    ) -> Result<(), WatchError> {
        let pair = &mut self.streams[stream];
        let live: Vec<i64> = pair
            .watchers
            .iter()
            .filter(|(_, watcher)| !watcher.is_compacted)
            .map(|(id, _)| *id)
            .collect();
        // An index past the last watcher cancels an unknown id, which gets no response (WAT-15).
        let Some(&watch_id) = live.get(choice % (live.len() + 1)) else {
            return pair.send(cancel_request(1 << 40)).await;
        };
        pair.ask(cancel_request(watch_id)).await?;
        pair.watchers.remove(&watch_id);
        if !is_synced {
            pair.retired.insert(watch_id);
        }
        let reference = pair.reference.forget(watch_id);
        let mut subject = pair.subject.forget(watch_id);
        if !is_synced {
            excuse_missing_prev_kvs(&reference, &mut subject);
        }

        let common = reference.len().min(subject.len());
        self.events_compared += common as u64;
        pair.compare(watch_id, &reference[..common], &subject[..common])
    }

    /// The largest start revision of any watcher, except those on `FAR_STREAM`, which a sync does
    /// not wait for.
    pub fn furthest_start(&self) -> i64 {
        let near = self.streams.iter().filter(|pair| !pair.is_far);
        let starts = near.flat_map(|pair| pair.watchers.values().map(|w| w.start_revision));
        starts.max().unwrap_or(0)
    }

    /// Waits until both sides have sent every event up to `revision`, and compares them. `revision`
    /// must have been written after the last watcher was created, so that earlier progress
    /// responses do not count.
    pub async fn sync(&mut self, revision: i64) -> Result<(), WatchError> {
        for (index, pair) in self.streams.iter_mut().enumerate() {
            let compared = pair.sync(revision).await;
            self.events_compared += compared.map_err(|error| WatchError {
                text: format!("stream {index}: {}", error.text),
                ..error
            })?;
        }
        Ok(())
    }
}

struct Watcher {
    start_revision: i64,
    /// The watcher started below the compacted revision, so the server will cancel it.
    is_compacted: bool,
}

/// Two matching streams, one to each server.
struct Pair {
    reference: Stream,
    subject: Stream,
    watchers: BTreeMap<i64, Watcher>,
    /// Ids of cancelled watchers that must not be reused.
    retired: HashSet<i64>,
    is_far: bool,
    ledger: Ledger,
}

impl Pair {
    async fn send(&mut self, union: RequestUnion) -> Result<(), WatchError> {
        let sent = self.reference.send(union.clone()).await;
        sent.map_err(WatchError::of_reference)?;
        self.subject
            .send(union)
            .await
            .map_err(WatchError::of_subject)
    }

    /// Compares two responses. `what` describes the request in the error.
    fn same(
        &self,
        what: impl FnOnce() -> String,
        reference: &WatchResponse,
        subject: &WatchResponse,
    ) -> Result<(), WatchError> {
        self.ledger.compared(reference);
        if reference == subject {
            return Ok(());
        }
        Err(WatchError {
            text: format!(
                "{}\n  reference: {reference:?}\n  subject:   {subject:?}",
                what()
            ),
            cause: self.ledger.differs(subject),
        })
    }

    fn compare(
        &self,
        watch_id: i64,
        reference: &[Event],
        subject: &[Event],
    ) -> Result<(), WatchError> {
        self.ledger.compared(&reference);
        compare_events(watch_id, reference, subject).map_err(|text| WatchError {
            text,
            cause: self.ledger.differs(&subject),
        })
    }

    /// Sends a create or cancel to both sides; their answers must be equal.
    async fn ask(&mut self, union: RequestUnion) -> Result<WatchResponse, WatchError> {
        self.send(union.clone()).await?;
        let sides = tokio::join!(self.reference.next_answer(), self.subject.next_answer());
        let at = |text| format!("{union:?}: {text}");
        let reference = sides.0.map_err(|text| WatchError::of_reference(at(text)))?;
        let subject = sides.1.map_err(|text| WatchError::of_subject(at(text)))?;
        self.same(|| format!("{union:?}"), &reference, &subject)?;
        Ok(reference)
    }

    async fn sync(&mut self, revision: i64) -> Result<u64, WatchError> {
        self.end_compacted().await?;
        if !self.is_far && !self.watchers.is_empty() {
            let sides = tokio::join!(
                self.reference.wait_for_progress(revision),
                self.subject.wait_for_progress(revision)
            );
            sides.0.map_err(WatchError::of_reference)?;
            sides.1.map_err(WatchError::of_subject)?;
        }
        self.reference
            .take_arrived()
            .map_err(WatchError::of_reference)?;
        self.subject
            .take_arrived()
            .map_err(WatchError::of_subject)?;
        let mut compared = 0;
        for &watch_id in self.watchers.keys() {
            let reference = self.reference.take_events(watch_id);
            let subject = self.subject.take_events(watch_id);
            self.compare(watch_id, &reference, &subject)?;
            compared += reference.len() as u64;
        }
        Ok(compared)
    }

    /// Waits until the servers have cancelled each watcher that started below the compacted
    /// revision (WAT-34). Then sends a cancel request for it, so that etcd frees its id.
    async fn end_compacted(&mut self) -> Result<(), WatchError> {
        let ended = self
            .watchers
            .iter()
            .filter(|(_, watcher)| watcher.is_compacted);
        let ended: Vec<i64> = ended.map(|(id, _)| *id).collect();
        for watch_id in ended {
            let sides = tokio::join!(
                self.reference.wait_for_end(watch_id),
                self.subject.wait_for_end(watch_id)
            );
            let reference = sides.0.map_err(WatchError::of_reference)?;
            let subject = sides.1.map_err(WatchError::of_subject)?;
            self.same(|| format!("watcher {watch_id} ended"), &reference, &subject)?;
            self.subject.forgotten.insert(watch_id);
            self.send(cancel_request(watch_id)).await?;
            let answer = self.reference.next_answer().await;
            answer.map_err(|text| WatchError::of_reference(format!("second cancel: {text}")))?;
            let text = |events| format!("events for ended watcher {watch_id}: {events:?}");
            let events = self.reference.forget(watch_id);
            if !events.is_empty() {
                return Err(WatchError::of_reference(text(events)));
            }
            let events = self.subject.forget(watch_id);
            if !events.is_empty() {
                return Err(WatchError::of_subject(text(events)));
            }
            self.watchers.remove(&watch_id);
        }
        Ok(())
    }
}

fn cancel_request(watch_id: i64) -> RequestUnion {
    RequestUnion::CancelRequest(WatchCancelRequest { watch_id })
}

/// Removes each `prev_kv` of the subject that the reference's event lacks. etcd forgets a watcher's
/// options when it is cancelled, so the events that are still queued then arrive without `prev_kv`
/// (`recvLoop` and `sendLoop` in `v3rpc/watch.go`).
fn excuse_missing_prev_kvs(reference: &[Event], subject: &mut [Event]) {
    for (expected, event) in reference.iter().zip(subject) {
        if expected.prev_kv.is_none() {
            event.prev_kv = None;
        }
    }
}

fn compare_events(watch_id: i64, reference: &[Event], subject: &[Event]) -> Result<(), String> {
    if reference == subject {
        return Ok(());
    }
    let same = reference
        .iter()
        .zip(subject)
        .take_while(|(left, right)| left == right)
        .count();
    Err(format!(
        "watcher {watch_id}: {} and {} events, different from number {same} on\
         \n  before:    {:?}\n  reference: {:?}\n  subject:   {:?}",
        reference.len(),
        subject.len(),
        same.checked_sub(1).and_then(|before| reference.get(before)),
        reference[same..].iter().take(3).collect::<Vec<_>>(),
        subject[same..].iter().take(3).collect::<Vec<_>>(),
    ))
}

/// One stream to one server.
struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    responses: mpsc::Receiver<Result<WatchResponse, Status>>,
    received: Received,
    /// Watchers that a compaction ended and for which we then sent a cancel request. etcd responds
    /// to such a request and stele does not, so the response is ignored.
    forgotten: HashSet<i64>,
    last_create_has_progress_notify: bool,
}

/// The asynchronous responses received so far.
#[derive(Default)]
struct Received {
    watchers: BTreeMap<i64, Arrived>,
    /// The responses that cancelled watchers because of a compaction.
    ends: BTreeMap<i64, WatchResponse>,
    /// The highest revision of a progress response for the whole stream.
    promised: i64,
}

#[derive(Default)]
struct Arrived {
    /// The store's revision when the watcher was created. A progress response at or below this
    /// revision may have been sent before the watcher existed.
    created_at: i64,
    has_progress_notify: bool,
    /// The highest progress revision that applies to this watcher.
    promised: i64,
    events: Vec<Event>,
    newest_revision: i64,
    /// Whether the last response was a fragment with more to come.
    is_fragment_open: bool,
}

impl Stream {
    fn open(client: &Client) -> Stream {
        const QUEUE: usize = 64;
        let (requests, queued) = mpsc::channel(QUEUE);
        // How many responses can be queued between two polls. A full queue makes the server wait.
        const ARRIVED: usize = 1 << 16;
        let (arrived, responses) = mpsc::channel(ARRIVED);
        let mut client = client.watch();
        // Spawn a task, because the call does not return until the first response arrives.
        tokio::spawn(async move {
            let mut stream = match client.watch(ReceiverStream::new(queued)).await {
                Ok(response) => response.into_inner(),
                Err(status) => return drop(arrived.send(Err(status)).await),
            };
            while let Some(result) = stream.message().await.transpose() {
                let is_end = result.is_err();
                if arrived.send(result).await.is_err() || is_end {
                    break;
                }
            }
        });
        Stream {
            requests,
            responses,
            received: Received::default(),
            forgotten: HashSet::new(),
            last_create_has_progress_notify: false,
        }
    }

    async fn send(&mut self, union: RequestUnion) -> Result<(), String> {
        if let RequestUnion::CreateRequest(create) = &union {
            self.last_create_has_progress_notify = create.progress_notify;
        }
        let request = WatchRequest {
            request_union: Some(union),
        };
        self.requests
            .send(request)
            .await
            .map_err(|_| "the stream has ended".to_owned())
    }

    /// Waits for the response to a create or cancel, and records all other responses.
    async fn next_answer(&mut self) -> Result<WatchResponse, String> {
        let wait = async {
            loop {
                let response = self.next_response().await?;
                if let Some(answer) = self.record(response)? {
                    return Ok(answer);
                }
            }
        };
        tokio::time::timeout(PATIENCE, wait)
            .await
            .map_err(|_| "no answer".to_owned())?
    }

    async fn wait_for_end(&mut self, watch_id: i64) -> Result<WatchResponse, String> {
        let wait = async {
            loop {
                if let Some(end) = self.received.ends.remove(&watch_id) {
                    return Ok(end);
                }
                let response = self.next_response().await?;
                self.record_unasked(response)?;
            }
        };
        let text = || {
            format!("watcher {watch_id} starts below the compacted revision but is not cancelled")
        };
        tokio::time::timeout(PATIENCE, wait)
            .await
            .map_err(|_| text())?
    }

    async fn wait_for_progress(&mut self, revision: i64) -> Result<(), String> {
        let wait = async {
            while self.received.promised < revision {
                self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}))
                    .await?;
                let next = tokio::time::timeout(PROGRESS_RETRY, self.next_response());
                if let Ok(response) = next.await {
                    self.record_unasked(response?)?;
                }
                // Drain the other responses before asking again.
                self.take_arrived()?;
            }
            Ok(())
        };
        let text = || format!("no progress up to revision {revision}");
        tokio::time::timeout(PATIENCE, wait)
            .await
            .map_err(|_| text())?
    }

    async fn next_response(&mut self) -> Result<WatchResponse, String> {
        match self.responses.recv().await {
            Some(Ok(response)) => Ok(response),
            Some(Err(status)) => Err(format!("the stream has ended: {status:?}")),
            None => Err("the stream has ended".to_owned()),
        }
    }

    fn take_arrived(&mut self) -> Result<(), String> {
        while let Ok(result) = self.responses.try_recv() {
            let response = result.map_err(|status| format!("the stream has ended: {status:?}"))?;
            self.record_unasked(response)?;
        }
        Ok(())
    }

    fn record_unasked(&mut self, response: WatchResponse) -> Result<(), String> {
        match self.record(response)? {
            None => Ok(()),
            Some(answer) => Err(format!("an unrequested response: {answer:?}")),
        }
    }

    /// Records a response, or returns it if it belongs to a create or cancel.
    fn record(&mut self, mut response: WatchResponse) -> Result<Option<WatchResponse>, String> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        mask_header(&mut response.header);
        if response.created {
            if !response.canceled {
                let arrived = Arrived {
                    created_at: revision,
                    has_progress_notify: self.last_create_has_progress_notify,
                    ..Arrived::default()
                };
                self.received.watchers.insert(response.watch_id, arrived);
                self.forgotten.remove(&response.watch_id);
            }
            return Ok(Some(response));
        }
        if response.canceled {
            if response.compact_revision != 0 {
                self.received.ends.insert(response.watch_id, response);
                return Ok(None);
            }
            if self.forgotten.remove(&response.watch_id) {
                return Ok(None);
            }
            return Ok(Some(response));
        }
        if response.events.is_empty() {
            if response.watch_id == ALL_WATCHERS {
                self.received.record_progress(revision);
                return Ok(None);
            }
            // Eager progress, which only stele sends.
            let arrived = self.received.watchers.get_mut(&response.watch_id);
            let Some(arrived) = arrived.filter(|arrived| arrived.has_progress_notify) else {
                return Err(format!("a response without content: {response:?}"));
            };
            arrived.promised = arrived.promised.max(revision);
            return Ok(None);
        }
        self.received
            .record_events(response, revision)
            .map(|()| None)
    }

    fn take_events(&mut self, watch_id: i64) -> Vec<Event> {
        let arrived = self.received.watchers.get_mut(&watch_id);
        arrived
            .map(|arrived| std::mem::take(&mut arrived.events))
            .unwrap_or_default()
    }

    fn forget(&mut self, watch_id: i64) -> Vec<Event> {
        self.received
            .watchers
            .remove(&watch_id)
            .unwrap_or_default()
            .events
    }
}

impl Received {
    fn record_progress(&mut self, revision: i64) {
        self.promised = self.promised.max(revision);
        for arrived in self.watchers.values_mut() {
            if arrived.created_at < revision {
                arrived.promised = arrived.promised.max(revision);
            }
        }
    }

    /// Checks and records events. Revisions must ascend (WAT-21), must not be split (WAT-22), must
    /// be newer than the last progress (WAT-38), and must not exceed the header's revision (WAT-24,
    /// WAT-25).
    fn record_events(&mut self, response: WatchResponse, header: i64) -> Result<(), String> {
        let id = response.watch_id;
        let is_fragment_open = response.fragment;
        let Some(arrived) = self.watchers.get_mut(&id) else {
            return Err(format!("events for watcher {id}, which does not exist"));
        };
        let mut may_continue = arrived.is_fragment_open;
        for event in response.events {
            let Some(kv) = &event.kv else {
                return Err(format!("watcher {id}: an event without kv"));
            };
            let (revision, newest) = (kv.mod_revision, arrived.newest_revision);
            if revision < newest || (revision == newest && !may_continue) {
                return Err(format!("watcher {id}: revision {revision} after {newest}"));
            }
            if revision <= arrived.promised {
                let promised = arrived.promised;
                return Err(format!(
                    "watcher {id}: revision {revision} after progress {promised}"
                ));
            }
            if revision > header {
                return Err(format!(
                    "watcher {id}: revision {revision} under header {header}"
                ));
            }
            may_continue = true;
            arrived.newest_revision = revision;
            arrived.events.push(event);
        }
        arrived.is_fragment_open = is_fragment_open;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use stele::proto::client::mvccpb::KeyValue;

    use super::*;

    fn event(key: &'static str, mod_revision: i64) -> Event {
        let kv = KeyValue {
            key: key.into(),
            mod_revision,
            ..KeyValue::default()
        };
        Event {
            kv: Some(kv),
            ..Event::default()
        }
    }

    fn response(events: Vec<Event>, fragment: bool) -> WatchResponse {
        WatchResponse {
            watch_id: 1,
            events,
            fragment,
            ..WatchResponse::default()
        }
    }

    #[test]
    fn planted_differences_in_events_are_found() {
        let right = vec![event("a", 2), event("b", 3), event("a", 4)];
        assert_eq!(compare_events(1, &right, &right), Ok(()));
        let mut with_previous = right.clone();
        with_previous[2].prev_kv = Some(KeyValue::default());
        let mut deleted = right.clone();
        deleted[0].r#type = 1;
        for wrong in [
            right[..2].to_vec(),
            right[1..].to_vec(),
            vec![right[0].clone(), right[2].clone(), right[1].clone()],
            [&right[..], &right[2..]].concat(),
            with_previous,
            deleted,
        ] {
            assert!(compare_events(1, &right, &wrong).is_err());
            assert!(compare_events(1, &wrong, &right).is_err());
        }
    }

    #[test]
    fn only_etcd_may_lack_prev_kv_in_the_events_that_a_cancel_overtakes() {
        let is_accepted = |reference: &Event, subject: &Event| {
            let reference = [reference.clone()];
            let mut subject = [subject.clone()];
            excuse_missing_prev_kvs(&reference, &mut subject);
            compare_events(1, &reference, &subject).is_ok()
        };
        let with_previous = |mod_revision| Event {
            prev_kv: event("a", mod_revision).kv,
            ..event("a", 4)
        };

        assert!(is_accepted(&event("a", 4), &with_previous(3)));
        assert!(is_accepted(&with_previous(3), &with_previous(3)));
        assert!(!is_accepted(&with_previous(3), &event("a", 4)));
        assert!(!is_accepted(&with_previous(3), &with_previous(2)));
        assert!(!is_accepted(&event("b", 4), &with_previous(3)));
    }

    #[test]
    fn a_stream_that_breaks_the_ordering_rules_is_found() {
        let check = |responses: &[(Vec<Event>, bool)], promised: i64, header: i64| {
            let mut received = Received::default();
            let id = response(Vec::new(), false).watch_id;
            received.watchers.insert(id, Arrived::default());
            received.record_progress(promised);
            responses.iter().try_for_each(|(events, fragment)| {
                received.record_events(response(events.clone(), *fragment), header)
            })
        };
        let (two, three) = (vec![event("a", 2), event("b", 2)], vec![event("a", 3)]);
        let second_half = vec![event("c", 2)];
        let whole = (two.clone(), false);
        assert!(check(&[whole.clone(), (three.clone(), false)], 1, 3).is_ok());
        // Each case plants one fault: an event is out of order, duplicated, split from the rest of
        // its revision, already covered by progress, or newer than its header.
        assert!(check(&[(three.clone(), false), whole.clone()], 1, 3).is_err());
        assert!(check(&[whole.clone(), whole.clone()], 1, 3).is_err());
        assert!(check(&[whole.clone(), (second_half.clone(), false)], 1, 3).is_err());
        assert!(check(&[(two, true), (second_half, false)], 1, 3).is_ok());
        assert!(check(&[(three.clone(), false)], 3, 3).is_err());
        assert!(check(&[(three, false)], 1, 2).is_err());
    }
}
