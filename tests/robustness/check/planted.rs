//! Tests of the checkers. A small correct history must pass, and each fault planted in it must be
//! found by the right check.

use std::time::Duration;

use stele::proto::client::mvccpb::{Event, KeyValue};

use super::linear::{self, Sighting};
use super::{collected, leases};
use crate::record::{Content, Operation, Outcome, Read, Request, Response, Spec, Watch};
use crate::support::history::History;
use crate::support::operation::{Change, Intent};
use crate::support::read_back::EVERYTHING;

fn at(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// The writes for revisions 2, 3 and so on. The write of revision r starts at r * 100 ms and takes
/// 50 ms.
fn intents() -> Vec<Intent> {
    let write = |changes: &[Change]| Intent::Write(changes.to_vec());
    vec![
        write(&[Change::put("a", "1", 0)]),
        write(&[Change::put("a", "2", 0), Change::put("b", "2", 0)]),
        Intent::Increment {
            key: "a".into(),
            seen: 3,
            value: "3".into(),
        },
        write(&[Change::delete("a", "")]),
        write(&[Change::put("a", "4", 0)]),
        write(&[Change::put("c", "5", 7)]),
        Intent::Revoke { lease: 7 },
    ]
}

fn history_of(intents: &[Intent]) -> History {
    let mut history = History::default();
    for intent in intents {
        let events = intent.events(&history, history.last());
        history.push(events).unwrap();
    }
    history
}

pub fn history() -> History {
    history_of(&intents())
}

fn operation(request: Request, invoked: u64, returned: u64, outcome: Outcome) -> Operation {
    Operation {
        client: 0,
        member: 0,
        request,
        invoked: at(invoked),
        returned: at(returned),
        outcome,
    }
}

fn writes() -> Vec<Operation> {
    (2..)
        .zip(intents())
        .map(|(revision, intent)| {
            let invoked = u64::try_from(revision).unwrap() * 100;
            let outcome = Outcome::Wrote { revision };
            operation(Request::Write(intent), invoked, invoked + 50, outcome)
        })
        .collect()
}

fn unknown() -> Outcome {
    Outcome::Unknown("lost".to_owned())
}

/// A read of all keys that returns the state at `revision`. It starts 10 ms after the write of
/// revision `when` was acknowledged.
fn read(when: u64, revision: i64, is_serializable: bool) -> Operation {
    let read = Read {
        key: EVERYTHING,
        end: EVERYTHING,
        revision: None,
        is_serializable,
    };
    let kvs: Vec<KeyValue> = history().list(revision).cloned().collect();
    let outcome = Outcome::Shown { revision, kvs };
    operation(
        Request::Read(read),
        when * 100 + 60,
        when * 100 + 70,
        outcome,
    )
}

fn linear(operations: &[Operation]) -> Result<(), String> {
    linear::check(&history(), operations, &[]).map(drop)
}

#[track_caller]
pub fn assert_found<T>(result: Result<T, String>, words: &str) {
    let reason = result.err().expect("the planted fault was not found");
    assert!(reason.contains(words), "found for another reason: {reason}");
}

#[test]
fn a_right_history_is_accepted() {
    let mut operations = writes();
    operations.extend((2..9).map(|when| read(when, i64::try_from(when).unwrap(), false)));
    // A stale serializable read is allowed.
    operations.push(read(6, 3, true));
    assert_eq!(linear(&operations), Ok(()));
}

#[test]
fn requests_of_unknown_outcome_may_have_happened_or_not() {
    let mut operations = writes();
    for operation in &mut operations {
        operation.outcome = unknown();
    }
    let lost = Request::Write(Intent::Write(vec![Change::put("d", "never", 0)]));
    operations.push(operation(lost, 100, 200, unknown()));
    let found = linear::check(&history(), &operations, &[]);
    assert_eq!(found.map(|found| found.settled), Ok(7));
}

#[test]
fn a_lost_write_is_found() {
    let mut operations = writes();
    let request = Request::Write(Intent::Write(vec![Change::put("d", "6", 0)]));
    operations.push(operation(request, 900, 950, Outcome::Wrote { revision: 9 }));
    assert_found(linear(&operations), "lost");
    // If a write is lost in the middle of the history, its revision holds another request's events.
    let mut operations = writes();
    operations[1].request = Request::Write(Intent::Write(vec![Change::put("d", "6", 0)]));
    assert_found(linear(&operations), "was acknowledged for");
}

#[test]
fn a_write_that_was_refused_or_never_asked_for_is_found() {
    let mut operations = writes();
    operations[0].outcome = Outcome::Refused("no".to_owned());
    assert_found(linear(&operations), "no request");
    let mut operations = writes();
    operations.remove(3);
    assert_found(linear(&operations), "no request");
}

#[test]
fn a_request_that_happened_twice_is_found() {
    let history = history_of(&[&intents(), &intents()[..1]].concat());
    let mut operations = writes();
    operations[0].outcome = unknown();
    assert_found(
        linear::check(&history, &operations, &[]),
        "happened already",
    );
}

#[test]
fn half_a_transaction_is_found() {
    let mut half = intents();
    half[1] = Intent::Write(vec![Change::put("a", "2", 0)]);
    let history = history_of(&half);
    for outcome in [Outcome::Wrote { revision: 3 }, unknown()] {
        let mut operations = writes();
        operations[1].outcome = outcome;
        assert!(linear::check(&history, &operations, &[]).is_err());
    }
}

#[test]
fn a_swap_whose_condition_did_not_hold_is_found() {
    let mut operations = writes();
    operations[2].request = Request::Write(Intent::Increment {
        key: "a".into(),
        seen: 2,
        value: "3".into(),
    });
    assert_found(linear(&operations), "was acknowledged for");
    operations[2].outcome = unknown();
    assert_found(linear(&operations), "condition did not hold");
}

#[test]
fn a_stale_read_is_found() {
    let mut operations = writes();
    operations.push(read(6, 5, false));
    assert_found(linear(&operations), "had been seen before");
    // A revision also counts as seen if a watch or a serializable read returned it.
    let mut operations = writes();
    operations[4].outcome = unknown();
    operations.push(read(6, 5, false));
    assert_eq!(linear(&operations), Ok(()));
    let sightings: [Sighting; 1] = [(at(655), 6)];
    assert_found(
        linear::check(&history(), &operations, &sightings),
        "had been seen before",
    );
    operations.push(Operation {
        invoked: at(651),
        returned: at(655),
        ..read(6, 6, true)
    });
    assert_found(linear(&operations), "had been seen before");
}

#[test]
fn a_read_with_a_wrong_result_is_found() {
    let mut operations = writes();
    let mut wrong = read(5, 5, false);
    wrong.outcome = Outcome::Shown {
        revision: 5,
        kvs: history().list(4).cloned().collect(),
    };
    operations.push(wrong);
    assert_found(linear(&operations), "contradicts");
    let mut operations = writes();
    operations.push(read(8, 8, false));
    if let Outcome::Shown { revision, .. } = &mut operations[7].outcome {
        *revision = 9;
    }
    assert_found(linear(&operations), "the history ends");
}

#[test]
fn a_revision_seen_before_its_request_is_found() {
    let mut operations = writes();
    operations[2].invoked = at(555);
    operations[2].returned = at(560);
    assert_found(linear(&operations), "before its request");
    let sightings: [Sighting; 1] = [(at(410), 5)];
    let mut operations = writes();
    operations[3].invoked = at(405);
    operations[2].invoked = at(415);
    assert_found(
        linear::check(&history(), &operations, &sightings),
        "before its request",
    );
}

#[test]
fn a_delete_that_misses_an_existing_key_is_found() {
    let mut operations = writes();
    let request = Request::Write(Intent::Write(vec![Change::delete("b", "")]));
    let outcome = Outcome::Unchanged { revision: 6 };
    operations.push(operation(request, 660, 670, outcome));
    assert_found(linear(&operations), "contradicts");
}

#[test]
fn a_history_with_a_gap_or_a_wrong_event_is_refused() {
    let changed = |change: fn(&mut Vec<Event>)| {
        let mut watch = watch(0, Spec::all());
        change(events_of(&mut watch.responses[3]));
        collected::history([&watch])
    };
    assert_found(changed(Vec::clear), "was not sent revision");
    assert!(changed(|events| events[0].prev_kv = None).is_ok());
    assert!(changed(|events| events[0].prev_kv.as_mut().unwrap().version = 7).is_err());
    assert!(changed(|events| events[0].kv.as_mut().unwrap().version = 1).is_err());
}

// Leases.

fn with_leases(more: Vec<Operation>, tolerance: Duration) -> Result<(), String> {
    let grant = Request::Write(Intent::Grant { lease: 7 });
    let granted = Outcome::Lives { ttl_seconds: 3 };
    let mut operations = writes();
    operations.push(operation(grant, 650, 660, granted));
    operations.extend(more);
    let history = history();
    let found = linear::check(&history, &operations, &[])?;
    leases::check(&operations, &found, tolerance).map(drop)
}

fn keep_alive(invoked: u64, ttl_seconds: i64) -> Operation {
    let request = Request::KeepAlive { lease: 7 };
    operation(
        request,
        invoked,
        invoked + 10,
        Outcome::Lives { ttl_seconds },
    )
}

#[test]
fn a_renewal_of_a_revoked_lease_is_found() {
    let check = |invoked, tolerance| with_leases(vec![keep_alive(invoked, 3)], at(tolerance));
    assert_eq!(check(700, 0), Ok(()));
    assert_eq!(check(845, 0), Ok(()));
    assert_found(check(860, 0), "then came");
    assert_eq!(check(860, 50), Ok(()));
    assert_found(check(960, 50), "then came");
}

#[test]
fn a_lease_that_ends_too_early_is_found() {
    let check = |seen: u64| {
        let grant = Request::Write(Intent::Grant { lease: 7 });
        let mut operations = writes();
        // Remove the revoke request, so that revision 8 looks like the expiry of the lease.
        operations.pop();
        let granted = Outcome::Lives { ttl_seconds: 3 };
        operations.push(operation(grant, 650, 660, granted));
        operations.push(keep_alive(800, 3));
        let sightings: [Sighting; 1] = [(at(seen), 8)];
        let history = history();
        let found = linear::check(&history, &operations, &sightings)?;
        leases::check(&operations, &found, Duration::ZERO).map(drop)
    };
    assert_eq!(check(3_900), Ok(()));
    assert_found(check(3_700), "should live until");
}

#[test]
fn a_revoke_that_came_too_late_has_ended_no_lease() {
    let mut operations = writes();
    operations[6].invoked = at(4_000);
    operations[6].outcome = unknown();
    let sightings: [Sighting; 1] = [(at(3_900), 8)];
    let found = linear::check(&history(), &operations, &sightings).unwrap();
    assert!(matches!(found.causes[&8], linear::Cause::Expiry(7)));
}

#[test]
fn a_lease_that_is_missed_and_comes_back_is_found() {
    assert_found(
        with_leases(vec![keep_alive(700, 0), keep_alive(720, 3)], Duration::ZERO),
        "then came",
    );
}

#[test]
fn a_lost_or_revoked_lease_in_the_list_is_found() {
    let granted = Outcome::Lives { ttl_seconds: 3 };
    let operations = [
        (Intent::Grant { lease: 1 }, granted.clone()),
        (Intent::Grant { lease: 2 }, unknown()),
        (Intent::Grant { lease: 3 }, granted),
        (Intent::Revoke { lease: 3 }, Outcome::Wrote { revision: 2 }),
    ]
    .map(|(intent, outcome)| operation(Request::Write(intent), 0, 0, outcome));
    let check = |listed| leases::check_list(&operations, &listed);
    assert_eq!(check([1].into()), Ok(()));
    assert_eq!(check([1, 2].into()), Ok(()));
    assert_found(check([2].into()), "lost leases: {1}");
    assert_found(check([1, 3].into()), "extra leases: {3}");
}

// Builders of correct watches. The history tests and the watch tests both use them.

pub fn response(revision: i64, content: Content) -> Response {
    Response {
        received: at(u64::try_from(revision).unwrap() * 100 + 40),
        revision,
        content,
    }
}

pub fn sent(events: &[Event]) -> Content {
    Content::Events {
        events: events.to_vec(),
        is_partial: false,
    }
}

/// A correct watch: one response per revision, then progress.
pub fn watch(start_revision: i64, spec: Spec) -> Watch {
    let mut responses = vec![response(1, Content::Created)];
    for (revision, events) in history().revisions() {
        if revision >= start_revision {
            responses.push(response(revision, sent(events)));
        }
    }
    responses.push(response(8, Content::Progress));
    Watch {
        watcher: 0,
        member: 0,
        spec,
        start_revision,
        responses,
    }
}

pub fn events_of(response: &mut Response) -> &mut Vec<Event> {
    match &mut response.content {
        Content::Events { events, .. } => events,
        other => panic!("no events: {other:?}"),
    }
}
