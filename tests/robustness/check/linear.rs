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
//! Serializable reads may be stale, so they may be ordered before r. The revisions that they return
//! still count as seen in rule 3, and so do the revisions of watch events. Revisions that change
//! only keys below [`UNRECORDED`] need no request, and no recorded request may claim one.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use stele::proto::client::mvccpb::Event;

use crate::plan::UNRECORDED;
use crate::record::{Operation, Outcome, Request};
use crate::support::history::{History, is_put, key_of};
use crate::support::operation::{Change, Intent};

/// A time, and a revision that a client had seen by then.
pub type Sighting = (Duration, i64);

/// Which request made a revision.
#[derive(Clone, Copy, Debug)]
pub enum Cause<'a> {
    Request(&'a Operation),
    /// No request caused the revision. The lease with this id expired.
    Expiry(i64),
}

/// Results that other checks use.
#[derive(Default)]
pub struct Found<'a> {
    pub causes: BTreeMap<i64, Cause<'a>>,
    /// How many requests with an unknown outcome took effect.
    pub settled: usize,
    pub seen: Seen,
}

pub fn check<'a>(
    history: &History,
    operations: &'a [Operation],
    sightings: &[Sighting],
) -> Result<Found<'a>, String> {
    let mut claims = Claims::gather(operations)?;
    let mut found = Found {
        seen: Seen::gather(operations, sightings),
        ..Found::default()
    };
    for revision in 2..=history.last() {
        let is_unrecorded = |event| key_of(event).starts_with(UNRECORDED.as_bytes());
        if history.events(revision).iter().all(is_unrecorded) {
            continue;
        }
        let first = found.seen.first(revision);
        let cause = claims.cause(history, revision, first)?;
        if let Cause::Request(operation) = cause {
            if first.is_some_and(|first| first < operation.invoked) {
                return Err(format!(
                    "revision {revision} was seen at {first:?}, before its request: {operation:?}"
                ));
            }
            found.settled += usize::from(matches!(operation.outcome, Outcome::Unknown(_)));
        }
        found.causes.insert(revision, cause);
    }
    if let Some((revision, operation)) = claims.acknowledged.first_key_value() {
        return Err(format!(
            "an acknowledged write is lost: {operation:?} made revision {revision}, \
             the history ends at {}",
            history.last()
        ));
    }
    for operation in operations {
        check_result(history, operation)?;
    }
    found.seen.check_order(operations, &found)?;
    Ok(found)
}

/// Writes that have not been matched to a revision yet.
#[derive(Default)]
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
        let mut claims = Claims::default();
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

    /// Finds the request that caused `revision`. `seen` is when the revision was first observed.
    fn cause(
        &mut self,
        history: &History,
        revision: i64,
        seen: Option<Duration>,
    ) -> Result<Cause<'a>, String> {
        let events = history.events(revision);
        let does = |intent: &Intent| intent.events(history, revision - 1) == events;
        if let Some(operation) = self.acknowledged.remove(&revision) {
            return match &operation.request {
                Request::Write(intent) if does(intent) => Ok(Cause::Request(operation)),
                _ => Err(format!(
                    "revision {revision} was acknowledged for {operation:?}, but is {events:?}"
                )),
            };
        }
        if let Some(lease) = lease_that_ended(events) {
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
                .get_mut(key_of(&events[0]))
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
                "revision {revision} matches no request with an unknown outcome, \
                 or one that has happened already: {events:?}"
            )),
        }
    }

    /// Finds what ended a lease: an acknowledged revoke, an unanswered revoke that had started by
    /// the time the revision `at` was first seen, or expiry.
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

/// If all events delete keys that were attached to the same lease, returns that lease.
fn lease_that_ended(events: &[Event]) -> Option<i64> {
    let lease_of = |event: &Event| Some(event.prev_kv.as_ref().filter(|_| !is_put(event))?.lease);
    let first = lease_of(events.first()?)?;
    let is_same = |event: &Event| lease_of(event) == Some(first);
    (first != 0 && events.iter().all(is_same)).then_some(first)
}

/// Checks that a response matches the state at its revision (rule 2). This applies to reads, and to
/// writes whose response reveals something about the state.
fn check_result(history: &History, operation: &Operation) -> Result<(), String> {
    let Some(revision) = operation.outcome.revision() else {
        return Ok(());
    };
    if revision > history.last() {
        return Err(format!("the history ends before {operation:?}"));
    }
    let is_right = match (&operation.request, &operation.outcome) {
        (Request::Read(read), Outcome::Shown { kvs, .. }) => history
            .range(&read.key, &read.end, read.revision.unwrap_or(revision))
            .into_iter()
            .eq(kvs),
        (Request::Write(Intent::Increment { key, seen, .. }), Outcome::Shown { kvs, .. }) => {
            let current = history.get(key, revision);
            current.map_or(0, |kv| kv.mod_revision) != *seen && kvs.iter().eq(current)
        }
        (Request::Write(intent @ Intent::Revoke { .. }), _)
        | (Request::Write(intent), Outcome::Unchanged { .. }) => {
            intent.events(history, revision).is_empty()
        }
        (_, outcome) => matches!(outcome, Outcome::Wrote { .. }),
    };
    match is_right {
        true => Ok(()),
        false => Err(format!("the history contradicts {operation:?}")),
    }
}

/// When each revision was first observed.
#[derive(Default)]
pub struct Seen {
    /// The highest revision seen up to each time. Both times and revisions ascend in this list.
    highest: Vec<Sighting>,
}

impl Seen {
    fn gather(operations: &[Operation], sightings: &[Sighting]) -> Seen {
        let mut all = sightings.to_vec();
        for operation in operations {
            let revision = operation.outcome.revision();
            all.extend(revision.map(|revision| (operation.returned, revision)));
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
    pub fn first(&self, revision: i64) -> Option<Duration> {
        let index = self.highest.partition_point(|(_, seen)| *seen < revision);
        self.highest.get(index).map(|(time, _)| *time)
    }

    /// Checks that no request is ordered before a revision that had already been seen when the
    /// request started (rule 3).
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
