//! Records the ordinary clients' calls and watches, and the failures of all clients.
//!
//! The history is a replay of the acknowledged writes in the order of their revisions. Difficult
//! clients write other keys, so their revisions are empty in it. The checkers of `tests/robustness`
//! compare the replies and events with that history.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail};
use parking_lot::Mutex;

use crate::check::linear;
use crate::check::watches::{self, Allowances};
use crate::record::{Operation, Outcome, Request, Watch};
use crate::support::history::History;
use crate::support::process::Program;

/// The checkers print whole values, which have up to 200 KB here.
const MAX_FAILURE_CHARS: usize = 1_000;

pub struct Journal {
    started: Instant,
    operations: Mutex<Vec<Operation>>,
    watches: Mutex<Vec<Watch>>,
    failures: Mutex<BTreeMap<String, usize>>,
}

impl Journal {
    pub fn new() -> Journal {
        Journal {
            started: Instant::now(),
            operations: Mutex::default(),
            watches: Mutex::default(),
            failures: Mutex::default(),
        }
    }

    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Records a call that has just returned.
    pub fn add_call(&self, request: Request, invoked: Duration, outcome: Outcome) {
        let operation = Operation {
            client: 0,
            member: 0,
            request,
            invoked,
            returned: self.now(),
            outcome,
        };
        self.operations.lock().push(operation);
    }

    pub fn add_watch(&self, watch: Watch) {
        self.watches.lock().push(watch);
    }

    /// Records an error, which fails the test.
    pub fn report(&self, source: &str, outcome: Result<()>) {
        if let Err(error) = outcome {
            let failure = format!("{source}: {error:#}");
            let failure = failure.chars().take(MAX_FAILURE_CHARS).collect();
            *self.failures.lock().entry(failure).or_default() += 1;
        }
    }

    /// Each failure, and how often it occurred.
    pub fn failures(&self) -> BTreeMap<String, usize> {
        self.failures.lock().clone()
    }

    /// Reports the calls and watches that contradict the history.
    pub fn check(&self, program: Program, compacted: i64) {
        let operations = self.operations.lock();
        let watches = self.watches.lock();
        let history = match replay(&operations) {
            Ok(history) => history,
            Err(error) => return self.report("the history", Err(error)),
        };

        let sightings = watches::sightings(&watches);
        if let Err(error) = linear::check(&history, &operations, &sightings) {
            self.report("the replies", Err(Error::msg(error)));
        }

        let allowances = Allowances {
            compacted,
            bare_responses: 0,
            may_header_be_ahead: program == Program::Etcd,
        };
        let mut events = 0;
        for watch in watches.iter() {
            match watches::check(&history, std::slice::from_ref(watch), allowances) {
                Ok(compared) => events += compared.events,
                Err(error) => self.report("the events", Err(Error::msg(error))),
            }
        }
        println!("  checked {} replies and {events} events", operations.len());
    }
}

fn replay(operations: &[Operation]) -> Result<History> {
    let mut writes = BTreeMap::new();
    let mut last = 0;
    for operation in operations {
        last = last.max(operation.outcome.revision().unwrap_or(0));
        match (&operation.request, &operation.outcome) {
            (Request::Write(intent), Outcome::Wrote { revision }) => {
                writes.insert(*revision, intent);
            }
            (Request::Write(_), Outcome::Unknown(_)) => {
                bail!("not checked, because a failed write may have taken effect")
            }
            _ => {}
        }
    }

    let mut history = History::default();
    for revision in 2..=last {
        let events = match writes.get(&revision) {
            Some(intent) => intent.events(&history, revision - 1),
            None => Vec::new(),
        };
        history.push(events).map_err(Error::msg)?;
    }
    Ok(history)
}

#[test]
fn a_wrong_reply_and_a_missing_event_are_both_reported() {
    use crate::record::{Content, Response, Spec};
    use crate::support::operation::Intent;

    // Two swaps succeed from the same version. The revisions between them are a neighbour's.
    let journal = Journal::new();
    for revision in [3, 6] {
        let swap = Request::Write(Intent::Increment {
            key: "key".into(),
            seen: 0,
            value: "value".into(),
        });
        journal.add_call(swap, journal.now(), Outcome::Wrote { revision });
    }
    let response = |revision, content| Response {
        received: journal.now(),
        revision,
        content,
    };
    journal.add_watch(Watch {
        watcher: 0,
        member: 0,
        spec: Spec::all(),
        start_revision: 0,
        responses: vec![
            response(1, Content::Created),
            response(4, Content::Progress),
        ],
    });

    journal.check(Program::Stele, 0);
    let failures: Vec<String> = journal.failures().into_keys().collect();
    assert!(failures[0].starts_with("the events: bookmarkable"));
    assert!(failures[1].starts_with("the replies: an acknowledged write is lost"));
}
