//! A failed run: its faults in words, and what the client did after them.

use serde::Serialize;

use super::runs::CommandRun;
use crate::api::rpc::faults::place::{EVENT, FaultPlace, KEEP_ALIVE};
use crate::api::rpc::faults::{FaultAction, PLANNED_DELAY};
use crate::cli::dev::record::RecordedCall;

const SHOWN_CALLS: usize = 4;

/// A client makes these calls after it has given up too.
const CLEANUP: [&str; 4] = ["DeleteRange", "LeaseRevoke", "Unlock", "Resign"];

/// In the order of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Behaviour {
    WentOn,
    Hung,
    GaveUp,
    /// It failed although no fault had hit.
    Flaky,
}

pub(super) struct Finding {
    /// The run's number, and how many were planned.
    pub(super) number: (usize, usize),
    /// The faults that hit.
    pub(super) plan: Vec<FaultPlace>,
    pub(super) behaviour: Behaviour,
    pub(super) next_calls: Vec<String>,
    pub(super) output: String,
    pub(super) tries: u32,
    pub(super) failures: u32,
}

impl Finding {
    pub(super) fn of(plan: &[FaultPlace], run: &CommandRun, number: (usize, usize)) -> Finding {
        use FaultAction::{Conflict, Delay, LoseLease};
        let (calls, hits) = (&run.record.calls, &run.record.hits);
        let plan = Vec::from_iter(hits.keys().map(|position| plan[*position].clone()));
        let (mut next, mut went_on) = (Vec::new(), false);
        if let Some([hit, later @ ..]) = hits.values().max().and_then(|it| calls.get(*it..)) {
            let later = || {
                later
                    .iter()
                    .filter(|it| ![EVENT, KEEP_ALIVE].contains(&&*it.method))
            };
            next.extend(later().filter(|it| is_related(hit, it)));
            let is_retry = |call: &RecordedCall| call.method == hit.method && call.key == hit.key;
            went_on = next
                .iter()
                .any(|it| is_retry(it) || !CLEANUP.contains(&&*it.method));
            // These show the client no error at which it could give up.
            went_on |= plan
                .last()
                .is_some_and(|it| matches!(it.action, Conflict | Delay | LoseLease))
                && matches!(&*hit.end.result, "" | "succeeded");
            if !went_on {
                next = later().collect();
            }
        }
        let describe = |call: &&RecordedCall| {
            let name = format!("{} {}", call.method, call.key);
            match &*call.end.result {
                "" => name.trim_end().to_owned(),
                result => format!("{} ({result})", name.trim_end()),
            }
        };
        let mut next_calls = Vec::from_iter(next.iter().map(describe));
        next_calls.dedup();
        next_calls.truncate(SHOWN_CALLS);
        Finding {
            number,
            behaviour: match run.code {
                _ if plan.is_empty() => Behaviour::Flaky,
                None => Behaviour::Hung,
                Some(_) if went_on => Behaviour::WentOn,
                Some(_) => Behaviour::GaveUp,
            },
            plan,
            next_calls,
            output: run.output.clone(),
            tries: 1,
            failures: 1,
        }
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.tries > 1 && self.failures == self.tries
    }

    pub(super) fn story(&self) -> String {
        match &self.plan[..] {
            [] => "No fault had hit, so the command fails by itself at times.".to_owned(),
            plan => Vec::from_iter(plan.iter().map(sentence)).join(" "),
        }
    }
}

/// Whether a call is about the same thing as the one that was hit, and not of another test.
pub(super) fn is_related(hit: &RecordedCall, call: &RecordedCall) -> bool {
    if hit.key.is_empty() || call.key.is_empty() {
        return hit.method == call.method;
    }
    let is_near = |left: &str, right: &str| {
        let folder = left
            .rfind('/')
            .filter(|it| *it > 0)
            .map_or(left, |slash| &left[..=slash]);
        right.starts_with(folder)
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
