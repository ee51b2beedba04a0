//! Lists the faults that fit a run's calls, the most promising first.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;

use super::patterns::KeyPatterns;
use crate::api::rpc::faults::FaultAction;
use crate::api::rpc::faults::place::{ALL_KEYS, EVENT, FaultPlace, key_matches};
use crate::cli::dev::options::DevOptions;
use crate::cli::dev::record::RecordedCall;

/// A client has usually recovered from a fault within this many calls.
const RECOVERY_CALLS: usize = 3;

pub(super) struct Places<'a> {
    pub(super) patterns: KeyPatterns,
    pub(super) options: &'a DevOptions,
}

impl Places<'_> {
    /// One fault of each [kind](kind_of) comes first, then a second of each, and so on. Within such a
    /// round, the actions take turns. But every second fault is a lost reply, as long as there is one,
    /// because those find the most bugs.
    pub(super) fn singles(&self, calls: &[RecordedCall]) -> Vec<FaultPlace> {
        let mut read = HashSet::new();
        let mut ranked = Vec::new();
        for (call, places) in calls.iter().zip(self.by_call(calls)) {
            // Fixtures write blindly. The code under test reads first, or compares.
            let rank = match &*call.method {
                "Txn" | "Put" if read.contains(&call.key) => 0,
                "Txn" | "Lock" | "Unlock" | "Campaign" | "Proclaim" | "Resign" | EVENT => 1,
                "Put" | "DeleteRange" | "Watch" => 2,
                _ => 3,
            };
            if call.method == "Range" {
                read.insert(&call.key);
            }
            ranked.extend(places.into_iter().map(|place| (rank, place)));
        }
        ranked.sort_by_key(|(rank, _)| *rank);

        let mut kinds = HashMap::new();
        let mut turns = HashMap::new();
        let mut ordered = Vec::new();
        for (_, place) in ranked {
            let round = increment(&mut kinds, kind_of(&place));
            let action_rank = FaultAction::AT_PLACES
                .iter()
                .position(|action| *action == place.action);
            let turn = increment(&mut turns, (round, action_rank));
            let order = (round, turn, action_rank);
            ordered.push((order, place));
        }
        ordered.sort_by_key(|(order, _)| *order);

        let (lost_replies, others): (Vec<_>, Vec<_>) = ordered
            .into_iter()
            .map(|(_, place)| place)
            .partition(|place| place.action == FaultAction::LoseReply);
        let mut others = others.into_iter();
        let mut singles = Vec::new();
        for lost_reply in lost_replies {
            singles.push(lost_reply);
            singles.extend(others.next());
        }
        singles.extend(others);
        singles
    }

    /// The faults for the next calls after the one at `position`.
    pub(super) fn after(&self, calls: &[RecordedCall], position: usize) -> Vec<FaultPlace> {
        let later = calls.iter().zip(self.by_call(calls)).skip(position + 1);
        let related = later.filter(|(call, _)| is_related(&calls[position], call));
        related
            .take(RECOVERY_CALLS)
            .flat_map(|(_, places)| places)
            .collect()
    }

    /// Lists the faults that fit each call. The places count the calls as the member will.
    fn by_call(&self, calls: &[RecordedCall]) -> Vec<Vec<FaultPlace>> {
        let actions = &self.options.actions;
        let prefix = self.options.prefix_text();
        let patterns: Vec<String> = calls
            .iter()
            .map(|call| self.patterns.of(&call.key))
            .collect();
        let wildcards: HashSet<&String> = patterns
            .iter()
            .filter(|pattern| pattern.contains('*'))
            .collect();

        let mut seen = HashMap::new();
        let mut found = Vec::new();
        for (call, pattern) in calls.iter().zip(&patterns) {
            // A call counts for each pattern that matches it, and for its exact key.
            for &wildcard in &wildcards {
                if key_matches(wildcard, &call.key) {
                    increment(&mut seen, (&call.method, wildcard));
                }
            }
            increment(&mut seen, (&call.method, &call.key));

            let is_chosen = |action: &&FaultAction| {
                call.is_within(&prefix) && (actions.is_empty() || actions.contains(action))
            };
            let place = |action: &FaultAction| FaultPlace {
                action: *action,
                method: call.method.clone(),
                pattern: pattern.clone(),
                number: seen[&(&call.method, pattern)],
            };
            found.push(call.end.fits.iter().filter(is_chosen).map(place).collect());
        }
        found
    }
}

/// Faults are of one kind if they differ only in numbers.
fn kind_of(place: &FaultPlace) -> FaultPlace {
    FaultPlace {
        pattern: place
            .pattern
            .replace(|character: char| character.is_ascii_digit(), ""),
        number: 0,
        ..place.clone()
    }
}

/// Adds one to the item's count, and returns the new count.
fn increment<T: Eq + Hash>(counts: &mut HashMap<T, u64>, item: T) -> u64 {
    let count = counts.entry(item).or_default();
    *count += 1;
    *count
}

/// Guesses from the keys whether a call belongs to the recovery from `hit`. This only chooses the pairs
/// to try, and judges no run.
fn is_related(hit: &RecordedCall, call: &RecordedCall) -> bool {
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
