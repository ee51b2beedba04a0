//! An exact linearizability check in one pass.
//!
//! General checkers such as porcupine search all orders, at exponential cost. We need no search,
//! because the responses give the order: a write happens at the revision it created, and any other
//! request at the revision in its header. This order is valid if and only if:
//!
//! 1. Each revision is the effect of exactly one request on the previous state. That request was
//!    acknowledged with this revision or has an unknown outcome, and it caused no other revision.
//! 2. Each read returns the state at its revision.
//! 3. A request that starts after revision r was seen is ordered at r or later, and a write
//!    strictly later. No revision is seen before its request starts.
//!
//! Serializable reads may be stale, so the first sentence of rule 3 does not apply to them. But
//! their revisions count as seen, and so do those of watch events.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use stele::proto::client::mvccpb::{Event, KeyValue};

use super::timeline::{Timeline, apply};
use crate::record::{Operation, Outcome, Read, Request};
use crate::support::operation::{Change, Intent, State};

/// A time, and a revision that a client had seen by then.
pub type Sighting = (Duration, i64);

/// Which request made a revision.
#[derive(Clone, Copy, Debug)]
pub enum Cause<'a> {
    Request(&'a Operation),
    /// No request: this lease expired.
    Expiry(i64),
}

/// Results that other checks use.
#[derive(Debug, Default)]
pub struct Found<'a> {
    pub causes: BTreeMap<i64, Cause<'a>>,
    /// How many requests with an unknown outcome took effect.
    pub settled: usize,
}

pub fn check<'a>(
    timeline: &Timeline,
    operations: &'a [Operation],
    sightings: &[Sighting],
) -> Result<Found<'a>, String> {
    let mut claims = Claims::gather(operations)?;
    let mut views = views(operations);
    let mut found = Found::default();
    let mut state = State::new();
    let seen = Seen::gather(operations, sightings);
    check_views(&mut views, 1, &state)?;
    for (revision, events) in timeline.revisions() {
        let first = seen.first(revision);
        let cause = claims.cause(&state, revision, events, first)?;
        if let Cause::Request(operation) = cause {
            if first.is_some_and(|first| first < operation.invoked) {
                return Err(format!(
                    "revision {revision} was seen at {first:?}, before its request: {operation:?}"
                ));
            }
            found.settled += usize::from(matches!(operation.outcome, Outcome::Unknown(_)));
        }
        found.causes.insert(revision, cause);
        apply(&mut state, events);
        check_views(&mut views, revision, &state)?;
    }
    if let Some((revision, operation)) = claims.acknowledged.first_key_value() {
        return Err(format!(
            "an acknowledged write is lost: {operation:?} made revision {revision}, \
             the history ends at {}",
            timeline.last()
        ));
    }
    if let Some((revision, reads)) = views.first_key_value() {
        return Err(format!(
            "a read shows revision {revision}, the history ends at {}: {:?}",
            timeline.last(),
            reads[0]
        ));
    }
    seen.check_order(operations, &found)?;
    Ok(found)
}

/// Writes that have not been matched to a revision yet.
struct Claims<'a> {
    acknowledged: BTreeMap<i64, &'a Operation>,
    /// Writes with an unknown outcome, indexed by a value that they put.
    puts: HashMap<Bytes, &'a Operation>,
    /// Deletes with an unknown outcome, by key, oldest first.
    deletes: HashMap<Bytes, VecDeque<&'a Operation>>,
    /// Revokes by lease, including those with an unknown outcome.
    revokes: HashMap<i64, Vec<&'a Operation>>,
}

impl<'a> Claims<'a> {
    fn gather(operations: &'a [Operation]) -> Result<Claims<'a>, String> {
        let mut claims = Claims {
            acknowledged: BTreeMap::new(),
            puts: HashMap::new(),
            deletes: HashMap::new(),
            revokes: HashMap::new(),
        };
        for operation in operations {
            let Request::Write(intent) = &operation.request else {
                continue;
            };
            match (&operation.outcome, intent) {
                (Outcome::Wrote { .. } | Outcome::Unknown(_), Intent::Revoke { lease }) => {
                    claims.revokes.entry(*lease).or_default().push(operation);
                }
                (Outcome::Wrote { revision }, _) => {
                    if let Some(other) = claims.acknowledged.insert(*revision, operation) {
                        return Err(format!(
                            "revision {revision} for both {other:?} and {operation:?}"
                        ));
                    }
                }
                (Outcome::Unknown(_), _) => claims.wait(operation, intent),
                _ => {}
            }
        }
        for waiting in claims.deletes.values_mut() {
            waiting
                .make_contiguous()
                .sort_by_key(|operation| operation.invoked);
        }
        Ok(claims)
    }

    fn wait(&mut self, operation: &'a Operation, intent: &Intent) {
        match intent {
            Intent::Write(changes) => {
                let value = changes.iter().find_map(|change| match change {
                    Change::Put { value, .. } => Some(value),
                    Change::Delete { .. } => None,
                });
                match (value, changes.first()) {
                    (Some(value), _) => drop(self.puts.insert(value.clone(), operation)),
                    (None, Some(Change::Delete { key, .. })) => self
                        .deletes
                        .entry(key.clone())
                        .or_default()
                        .push_back(operation),
                    _ => {}
                }
            }
            Intent::Increment { value, .. } => drop(self.puts.insert(value.clone(), operation)),
            Intent::Grant { .. } | Intent::Revoke { .. } => {}
        }
    }

    /// Finds the request that produces `events` from `state`. `seen` is when the revision was first
    /// observed.
    fn cause(
        &mut self,
        state: &State,
        revision: i64,
        events: &[Event],
        seen: Option<Duration>,
    ) -> Result<Cause<'a>, String> {
        let does = |intent: &Intent| does(intent, state, revision, events);
        if let Some(operation) = self.acknowledged.remove(&revision) {
            return match &operation.request {
                Request::Write(intent) if does(intent) => Ok(Cause::Request(operation)),
                _ => Err(format!(
                    "revision {revision} was acknowledged for {operation:?}, but is {events:?}"
                )),
            };
        }
        if let Some(lease) = lease_that_ended(state, events) {
            if does(&Intent::Revoke { lease }) {
                return Ok(self.end(lease, revision, seen));
            }
            return Err(format!(
                "revision {revision} is only a part of the end of lease {lease}: {events:?}"
            ));
        }
        let value = events.iter().find_map(|event| {
            let kv = event.kv.as_ref()?;
            (!kv.value.is_empty()).then_some(&kv.value)
        });
        let waiting = match value {
            Some(value) => self.puts.remove(value),
            None => self
                .deletes
                .get_mut(super::timeline::key_of(&events[0]))
                .and_then(VecDeque::pop_front),
        };
        match waiting {
            Some(operation) => match &operation.request {
                Request::Write(intent) if does(intent) => Ok(Cause::Request(operation)),
                _ => Err(format!(
                    "revision {revision} is only a part of {operation:?}, \
                     or happened although its condition did not hold: {events:?}"
                )),
            },
            None => Err(format!(
                "revision {revision} is no request whose outcome is open, \
                 or one that has happened already: {events:?}"
            )),
        }
    }

    /// Finds what ended a lease: an acknowledged revoke, an unanswered revoke that started early
    /// enough, or expiry.
    fn end(&self, lease: i64, at: i64, seen: Option<Duration>) -> Cause<'a> {
        let requests = self.revokes.get(&lease).map_or(&[][..], Vec::as_slice);
        let told = requests.iter().find(
            |request| matches!(request.outcome, Outcome::Wrote { revision } if revision == at),
        );
        let is_in_time = |request: &Operation| seen.is_none_or(|seen| request.invoked <= seen);
        let open = requests
            .iter()
            .filter(|request| matches!(request.outcome, Outcome::Unknown(_)))
            .find(|request| is_in_time(request));
        match told.or(open) {
            Some(operation) => Cause::Request(operation),
            None => Cause::Expiry(lease),
        }
    }
}

fn does(intent: &Intent, state: &State, revision: i64, events: &[Event]) -> bool {
    intent.apply(&mut state.clone(), revision) == events
}

/// The lease to which all deleted keys were attached, if nothing else happened.
fn lease_that_ended(state: &State, events: &[Event]) -> Option<i64> {
    let lease_of = |event: &Event| {
        let key = super::timeline::key_of(event);
        let is_delete = !super::timeline::is_put(event);
        state.get(key).filter(|_| is_delete).map(|kv| kv.lease)
    };
    let first = lease_of(events.first()?)?;
    let is_same = |event: &Event| lease_of(event) == Some(first);
    (first != 0 && events.iter().all(is_same)).then_some(first)
}

type Views<'a> = BTreeMap<i64, Vec<&'a Operation>>;

/// Groups read results by the revision that they must match.
fn views(operations: &[Operation]) -> Views<'_> {
    let mut views = Views::new();
    for operation in operations {
        let at = match (&operation.request, &operation.outcome) {
            (Request::Read(read), Outcome::Shown { .. }) if read.revision > 0 => read.revision,
            (_, Outcome::Shown { revision, .. } | Outcome::Unchanged { revision })
            | (Request::Write(Intent::Revoke { .. }), Outcome::Wrote { revision }) => *revision,
            _ => continue,
        };
        views.entry(at).or_default().push(operation);
    }
    views
}

fn check_views(views: &mut Views<'_>, revision: i64, state: &State) -> Result<(), String> {
    for operation in views.remove(&revision).unwrap_or_default() {
        if !is_shown(operation, state) {
            return Err(format!(
                "at revision {revision} there was something else than shown: {operation:?}"
            ));
        }
    }
    Ok(())
}

/// Whether the response matches `state`.
fn is_shown(operation: &Operation, state: &State) -> bool {
    let is_same = |kvs: &[KeyValue], read: &Read| {
        let expected = state.values().filter(|kv| read.contains(&kv.key));
        kvs.iter().eq(expected)
    };
    match (&operation.request, &operation.outcome) {
        (Request::Read(read), Outcome::Shown { kvs, .. }) => is_same(kvs, read),
        (Request::Write(Intent::Increment { key, seen, .. }), Outcome::Shown { kvs, .. }) => {
            let current = state.get(key);
            current.map_or(0, |kv| kv.mod_revision) != *seen && kvs.iter().eq(current)
        }
        (Request::Write(Intent::Revoke { lease }), _) => {
            state.values().all(|kv| kv.lease != *lease)
        }
        (Request::Write(intent), Outcome::Unchanged { .. }) => {
            intent.apply(&mut state.clone(), 0).is_empty()
        }
        _ => false,
    }
}

/// When each revision was first observed.
struct Seen {
    /// The highest revision seen up to each time. Both values increase.
    highest: Vec<Sighting>,
}

impl Seen {
    fn gather(operations: &[Operation], sightings: &[Sighting]) -> Seen {
        let mut all = sightings.to_vec();
        for operation in operations {
            let revision = match operation.outcome {
                Outcome::Wrote { revision }
                | Outcome::Unchanged { revision }
                | Outcome::Shown { revision, .. } => revision,
                _ => continue,
            };
            all.push((operation.returned, revision));
        }
        all.sort_unstable();
        let mut highest: Vec<Sighting> = Vec::new();
        for (time, revision) in all {
            if highest.last().is_none_or(|(_, known)| revision > *known) {
                highest.push((time, revision));
            }
        }
        Seen { highest }
    }

    /// The highest revision that any client had seen before `time`.
    fn before(&self, time: Duration) -> i64 {
        let count = self.highest.partition_point(|(seen, _)| *seen < time);
        count.checked_sub(1).map_or(0, |last| self.highest[last].1)
    }

    /// When this revision or a later one was first seen.
    fn first(&self, revision: i64) -> Option<Duration> {
        let index = self.highest.partition_point(|(_, seen)| *seen < revision);
        self.highest.get(index).map(|(time, _)| *time)
    }

    /// Checks the first sentence of rule 3.
    fn check_order(&self, operations: &[Operation], found: &Found<'_>) -> Result<(), String> {
        for operation in operations {
            let seen = self.before(operation.invoked);
            let is_late = match (&operation.request, &operation.outcome) {
                // Serializable reads may be stale.
                (Request::Read(read), _) if read.is_serializable => false,
                (_, Outcome::Shown { revision, .. } | Outcome::Unchanged { revision }) => {
                    *revision < seen
                }
                (_, Outcome::Wrote { revision }) => {
                    let is_its_own = match found.causes.get(revision) {
                        Some(Cause::Request(cause)) => std::ptr::eq(*cause, operation),
                        _ => false,
                    };
                    *revision < seen || (is_its_own && *revision == seen)
                }
                _ => false,
            };
            if is_late {
                return Err(format!(
                    "revision {seen} had been seen before this began: {operation:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Returns a function that tells other checks when a revision was first seen.
pub fn first_seen(
    operations: &[Operation],
    sightings: &[Sighting],
) -> impl Fn(i64) -> Option<Duration> {
    let seen = Seen::gather(operations, sightings);
    move |revision| seen.first(revision)
}
