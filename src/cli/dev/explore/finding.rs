//! A failed run: its faults in words, and what the client did after them.
//!
//! A client *went on* if it repeated the call that was hit, or used any key other than to delete it.
//! The names of the keys play no part, except that the user's `--prefix` selects the calls.

use serde::Serialize;

use super::runs::CommandRun;
use crate::api::rpc::faults::journal::CallOutcome;
use crate::api::rpc::faults::key_uses::KeyUse;
use crate::api::rpc::faults::place::{EVENT, FaultPlace, KEEP_ALIVE};
use crate::api::rpc::faults::{FaultAction, PLANNED_DELAY};
use crate::cli::dev::record::{RecordedCall, RunRecord};

const SHOWN_CALLS: usize = 4;

/// A client makes these calls after it has given up too.
const CLEANUP: [&str; 4] = ["DeleteRange", "LeaseRevoke", "Unlock", "Resign"];

/// What the client did after the fault in a failed run. The report lists findings in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Behaviour {
    WentOn,
    Hung,
    GaveUp,
    /// It failed although no fault had hit.
    Flaky,
}

/// A run's position in the search, as in "run 3 of 100".
#[derive(Clone, Copy)]
pub(super) struct RunNumber {
    pub(super) number: usize,
    pub(super) total: usize,
}

pub(super) struct Finding {
    pub(super) run: RunNumber,
    /// The faults that hit.
    pub(super) plan: Vec<FaultPlace>,
    pub(super) behaviour: Behaviour,
    /// The address of the connection that the last fault hit.
    pub(super) connection: Option<String>,
    /// The next calls of that connection. If it only cleaned up, those of all connections.
    pub(super) next_calls: Vec<String>,
    pub(super) is_same_connection: bool,
    pub(super) output: String,
    pub(super) tries: u32,
    pub(super) failures: u32,
}

impl Finding {
    /// Only the calls within `prefix` count.
    pub(super) fn of(
        plan: &[FaultPlace],
        run: &CommandRun,
        number: RunNumber,
        prefix: &str,
    ) -> Finding {
        // The faults of a pair can hit in either order.
        let mut hits: Vec<_> = run.record.hits.iter().collect();
        hits.sort_by_key(|(_, call)| **call);
        let plan: Vec<FaultPlace> = hits
            .into_iter()
            .map(|(position, _)| plan[*position].clone())
            .collect();
        let aftermath = Aftermath::of(&run.record, prefix);
        let mut went_on = false;
        let mut next = Vec::new();
        if let Some(aftermath) = &aftermath {
            went_on = aftermath.went_on(&plan);
            next = aftermath.next_calls();
        }
        let connection = aftermath.map(|aftermath| aftermath.hit.client.clone());
        let is_same_connection = next
            .iter()
            .all(|call| Some(&call.client) == connection.as_ref());
        let mut next_calls: Vec<String> = next.into_iter().map(describe).collect();
        next_calls.dedup();
        next_calls.truncate(SHOWN_CALLS);
        Finding {
            run: number,
            behaviour: match run.code {
                _ if plan.is_empty() => Behaviour::Flaky,
                None => Behaviour::Hung,
                Some(_) if went_on => Behaviour::WentOn,
                Some(_) => Behaviour::GaveUp,
            },
            plan,
            connection,
            next_calls,
            is_same_connection,
            output: run.output.clone(),
            tries: 1,
            failures: 1,
        }
    }

    pub(super) fn has_given_up(&self) -> bool {
        self.behaviour == Behaviour::GaveUp
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.tries > 1 && self.failures == self.tries
    }

    /// Whether the run is a confirmed wrong result or hang.
    pub(super) fn is_bug(&self) -> bool {
        self.is_confirmed() && matches!(self.behaviour, Behaviour::WentOn | Behaviour::Hung)
    }

    pub(super) fn story(&self) -> String {
        if self.plan.is_empty() {
            return "No fault had hit, so the command fails by itself at times.".to_owned();
        }
        let sentences: Vec<String> = self.plan.iter().map(sentence).collect();
        sentences.join(" ")
    }
}

/// The call that the last fault hit, and the later calls, without events and keep-alives.
struct Aftermath<'a> {
    hit: &'a RecordedCall,
    later: Vec<&'a RecordedCall>,
}

impl<'a> Aftermath<'a> {
    fn of(record: &'a RunRecord, prefix: &str) -> Option<Aftermath<'a>> {
        let position = *record.hits.values().max()?;
        let (hit, later) = record.calls.get(position..)?.split_first()?;
        let is_own_decision =
            |call: &&RecordedCall| ![EVENT, KEEP_ALIVE].contains(&call.method.as_str());
        let later = later
            .iter()
            .filter(is_own_decision)
            .filter(|call| call.is_within(prefix))
            .collect();
        Some(Aftermath { hit, later })
    }

    fn went_on(&self, plan: &[FaultPlace]) -> bool {
        if !self.showed_no_error(plan) {
            return self.has_more_work();
        }

        // A lost lease first shows in the next fenced write, so the client may still give up there.
        match self.later.split_first() {
            Some((next, later)) if next.end.outcome == CallOutcome::Fenced && !is_cleanup(next) => {
                let later = later.to_vec();
                Aftermath { hit: next, later }.has_more_work()
            }
            _ => true,
        }
    }

    /// Any connection counts, because a client with a pool may retry on another one.
    fn has_more_work(&self) -> bool {
        let uses_a_key = |call: &RecordedCall| !call.key.is_empty() && !is_cleanup(call);
        self.later
            .iter()
            .any(|call| uses_a_key(call) || self.is_retry(call))
    }

    fn is_retry(&self, call: &RecordedCall) -> bool {
        // Many tests delete the same range before and after their work.
        let deletes_a_range = |key_use: &KeyUse| matches!(key_use, KeyUse::DeleteMany(_));
        let key_uses = &call.end.key_uses;
        let is_teardown = !key_uses.is_empty() && key_uses.iter().all(deletes_a_range);
        let is_same_kind =
            call.method == self.hit.method && is_cleanup(call) == is_cleanup(self.hit);
        // A queue's consumer repeats its deletion on the next key.
        let is_same_work = call.key == self.hit.key || call.end.is_deleting_txn;
        is_same_kind && is_same_work && !is_teardown
    }

    /// Whether the last fault left the client without an error at which it could give up.
    fn showed_no_error(&self, plan: &[FaultPlace]) -> bool {
        use FaultAction::{Conflict, Delay, LoseLease};
        let action = plan.last().map(|place| place.action);
        let has_succeeded = self.hit.end.outcome == CallOutcome::Done;
        matches!(action, Some(Conflict | Delay | LoseLease)) && has_succeeded
    }

    fn next_calls(&self) -> Vec<&'a RecordedCall> {
        let mut calls = self.later.clone();
        let is_same_connection = |call: &&RecordedCall| call.client == self.hit.client;
        if calls
            .iter()
            .any(|call| is_same_connection(call) && !is_cleanup(call))
        {
            calls.retain(is_same_connection);
        }
        calls
    }
}

fn describe(call: &RecordedCall) -> String {
    let name = format!("{} {}", call.method, call.key);
    match call.end.result.as_str() {
        "" => name.trim_end().to_owned(),
        result => format!("{} ({result})", name.trim_end()),
    }
}

fn is_cleanup(call: &RecordedCall) -> bool {
    CLEANUP.contains(&call.method.as_str()) || call.end.is_deleting_txn
}

fn sentence(place: &FaultPlace) -> String {
    let FaultPlace {
        action,
        method,
        pattern,
        number,
    } = place;
    let suffix = match (number % 100, number % 10) {
        (11..=13, _) => "th",
        (_, 1) => "st",
        (_, 2) => "nd",
        (_, 3) => "rd",
        _ => "th",
    };
    let mut call = format!(
        "{number}{suffix} {}",
        if method == EVENT { "event" } else { method }
    );
    if !pattern.is_empty() {
        call += &format!(" on {pattern}");
    }
    match action {
        FaultAction::LoseReply => {
            format!("The reply to the {call} was lost, and the write was applied.")
        }
        FaultAction::LateWrite => format!("The {call} timed out, and was applied later."),
        FaultAction::Conflict => {
            format!("Just before the {call}, another client wrote a key that it compares.")
        }
        FaultAction::Delay => format!("The {call} was delayed by {PLANNED_DELAY:?}."),
        FaultAction::LoseLease => {
            format!("The {call} and the keep-alives stalled until the lease had expired.")
        }
        FaultAction::CutWatch => format!("The watch broke before the {call}."),
        FaultAction::Compact if method == EVENT => {
            format!("The watch broke before the {call}, and that event was compacted.")
        }
        FaultAction::Compact => format!("Just before the {call}, its revision was compacted."),
        _ => format!("The {call} timed out, and had no effect."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::rpc::faults::journal::CallEnd;
    use CallOutcome::{Done, Fenced};

    #[test]
    fn after_a_silent_fault_a_client_may_give_up_at_its_fenced_write() {
        let plan = [FaultPlace {
            action: FaultAction::LoseLease,
            method: "Range".to_owned(),
            pattern: "/leader".to_owned(),
            number: 1,
        }];
        let call = |&(method, outcome): &(&str, CallOutcome)| RecordedCall {
            method: method.to_owned(),
            key: "/leader".to_owned(),
            client: "ann".to_owned(),
            end: CallEnd {
                outcome,
                ..CallEnd::default()
            },
        };
        let fenced = ("Txn", Fenced);
        for (later, went_on) in [
            ([fenced, ("DeleteRange", Done)], false),
            ([fenced, ("Put", Done)], true),
            ([("Put", Done), fenced], true),
        ] {
            let calls: Vec<_> = later.iter().map(call).collect();
            let aftermath = Aftermath {
                hit: &call(&("Range", Done)),
                later: calls.iter().collect(),
            };
            assert_eq!(aftermath.went_on(&plan), went_on, "{later:?}");
        }
    }

    #[test]
    fn the_next_calls_are_those_of_the_connection_that_was_hit() {
        let call = |client: &str, method: &str| RecordedCall {
            method: method.to_owned(),
            key: "/a/n".to_owned(),
            client: client.to_owned(),
            end: CallEnd::default(),
        };
        let mut record = RunRecord::default();
        record.calls = vec![call("ann", "Txn"), call("bob", "Put"), call("ann", "Range")];
        record.hits.insert(0, 0);
        let next = Aftermath::of(&record, "").unwrap().next_calls();
        let shown: Vec<String> = next.into_iter().map(describe).collect();
        assert_eq!(shown, ["Range /a/n"]);
    }
}
