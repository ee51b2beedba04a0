//! Lists the faults that fit a run's calls, the most promising first.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;

use super::finding::is_related;
use super::patterns::KeyPatterns;
use crate::api::rpc::faults::FaultAction;
use crate::api::rpc::faults::place::{EVENT, FaultPlace, key_matches};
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
    /// round, the actions take turns.
    pub(super) fn singles(&self, calls: &[RecordedCall]) -> Vec<FaultPlace> {
        let (mut read, mut ranked) = (HashSet::new(), Vec::new());
        for (call, places) in calls.iter().zip(self.by_call(calls)) {
            // Fixtures write blindly. The code under test reads first, or compares.
            let rank = match &*call.method {
                "Txn" | "Put" if read.contains(&call.key) => 0,
                "Txn" | "Lock" | "Unlock" | "Campaign" | "Proclaim" | "Resign" | EVENT => 1,
                "Put" | "DeleteRange" | "Watch" => 2,
                _ => 3,
            };
            read.extend((call.method == "Range").then_some(&call.key));
            ranked.extend(places.into_iter().map(|place| (rank, place)));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        let (mut kinds, mut turns) = (HashMap::new(), HashMap::new());
        let order = |(_, place): (u8, FaultPlace)| {
            let round = count(&mut kinds, kind_of(&place));
            let action = FaultAction::AT_PLACES
                .iter()
                .position(|it| *it == place.action);
            ((round, count(&mut turns, (round, action)), action), place)
        };
        let mut ordered = Vec::from_iter(ranked.into_iter().map(order));
        ordered.sort_by_key(|(order, _)| *order);
        ordered.into_iter().map(|(_, place)| place).collect()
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

    /// Numbers the calls as the member will.
    fn by_call(&self, calls: &[RecordedCall]) -> Vec<Vec<FaultPlace>> {
        let actions = &self.options.actions;
        let prefix = self.options.prefix_text();
        let patterns = Vec::from_iter(calls.iter().map(|it| self.patterns.of(&it.key)));
        let starred: HashSet<&String> = patterns.iter().filter(|it| it.contains('*')).collect();
        let (mut seen, mut found) = (HashMap::new(), Vec::new());
        for (call, pattern) in calls.iter().zip(&patterns) {
            for matching in starred
                .iter()
                .copied()
                .filter(|it| key_matches(it, &call.key))
                .chain([&call.key])
            {
                count(&mut seen, (&call.method, matching));
            }
            let is_chosen = |action: &&FaultAction| {
                call.key.starts_with(&prefix) && (actions.is_empty() || actions.contains(action))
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
        pattern: place.pattern.replace(|it: char| it.is_ascii_digit(), ""),
        number: 0,
        ..place.clone()
    }
}

fn count<T: Eq + Hash>(counts: &mut HashMap<T, u64>, item: T) -> u64 {
    *counts.entry(item).and_modify(|it| *it += 1).or_insert(1)
}
