//! A failed run: its faults in words, and what the client did after them.

use serde::Serialize;

use super::runs::CommandRun;
use crate::api::rpc::faults::key_uses::KeyUse;
use crate::api::rpc::faults::place::{ALL_KEYS, EVENT, FaultPlace, KEEP_ALIVE};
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
    /// The next calls of that connection. If it made none, those of the other connections.
    pub(super) next_calls: Vec<String>,
    pub(super) is_same_connection: bool,
    pub(super) output: String,
    pub(super) tries: u32,
    pub(super) failures: u32,
}

impl Finding {
    pub(super) fn of(plan: &[FaultPlace], run: &CommandRun, number: RunNumber) -> Finding {
        // The faults of a pair can hit in either order.
        let mut hits: Vec<_> = run.record.hits.iter().collect();
        hits.sort_by_key(|(_, call)| **call);
        let plan: Vec<FaultPlace> = hits
            .into_iter()
            .map(|(position, _)| plan[*position].clone())
            .collect();
        let aftermath = Aftermath::of(&run.record);
        let mut went_on = false;
        let mut next = Vec::new();
        if let Some(aftermath) = &aftermath {
            went_on = aftermath.has_more_work() || aftermath.showed_no_error(&plan);
            next = aftermath.next_calls(went_on);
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
    fn of(record: &'a RunRecord) -> Option<Aftermath<'a>> {
        let position = *record.hits.values().max()?;
        let (hit, later) = record.calls.get(position..)?.split_first()?;
        let is_own_decision =
            |call: &&RecordedCall| ![EVENT, KEEP_ALIVE].contains(&call.method.as_str());
        let later = later.iter().filter(is_own_decision).collect();
        Some(Aftermath { hit, later })
    }

    /// Any connection counts, because a client with a pool may retry on another one.
    fn has_more_work(&self) -> bool {
        self.later.iter().any(|call| {
            // Many tests delete the same range before and after their work.
            let is_teardown = matches!(call.end.key_uses[..], [KeyUse::DeleteMany(_)]);
            let is_retry =
                call.method == self.hit.method && call.key == self.hit.key && !is_teardown;
            let is_cleanup = CLEANUP.contains(&call.method.as_str()) && !is_retry;
            is_related(self.hit, call) && !is_cleanup
        })
    }

    /// Whether the last fault left the client without an error at which it could give up.
    fn showed_no_error(&self, plan: &[FaultPlace]) -> bool {
        use FaultAction::{Conflict, Delay, LoseLease};
        let action = plan.last().map(|place| place.action);
        let has_succeeded = matches!(self.hit.end.result.as_str(), "" | "succeeded");
        matches!(action, Some(Conflict | Delay | LoseLease)) && has_succeeded
    }

    fn next_calls(&self, only_related: bool) -> Vec<&'a RecordedCall> {
        let mut calls = self.later.clone();
        if only_related {
            calls.retain(|call| is_related(self.hit, call));
        }
        let is_same_connection = |call: &&RecordedCall| call.client == self.hit.client;
        if calls.iter().any(is_same_connection) {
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

/// Whether a call is about the same thing as the one that was hit, and not of another test.
pub(super) fn is_related(hit: &RecordedCall, call: &RecordedCall) -> bool {
    if hit.key.is_empty() || call.key.is_empty() {
        return hit.method == call.method;
    }
    let is_near = |left: &str, right: &str| {
        let prefix = left
            .rfind('/')
            .filter(|slash| *slash > 0)
            .map_or(left, |slash| &left[..=slash]);
        left == ALL_KEYS || right.starts_with(prefix)
    };
    is_near(&hit.key, &call.key) || is_near(&call.key, &hit.key)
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
        let next = Aftermath::of(&record).unwrap().next_calls(true);
        let shown: Vec<String> = next.into_iter().map(describe).collect();
        assert_eq!(shown, ["Range /a/n"]);
    }
}
