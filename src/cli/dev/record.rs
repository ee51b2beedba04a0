//! What happened in one run, from the members' journals and logs.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, PipeReader};

use serde_json::json;

use crate::api::rpc::faults::journal::{CallEnd, CallOutcome, FaultSource, JournalLine};
use crate::api::rpc::faults::place::{EVENT, FaultPlace};

/// Later calls are only counted. A search could not try a fraction of these.
pub(super) const MAX_KEPT_CALLS: usize = 20_000;

/// A call or an event.
#[derive(Debug, Clone)]
pub(super) struct RecordedCall {
    pub(super) method: String,
    pub(super) key: String,
    /// The address of its connection.
    pub(super) client: String,
    pub(super) end: CallEnd,
}

impl RecordedCall {
    /// Whether `--prefix` selects the call. The order of a transaction's operations plays no part.
    pub(super) fn is_within(&self, prefix: &str) -> bool {
        let mut keys = self.end.further_keys.iter().chain([&self.key]);
        keys.any(|key| key.starts_with(prefix))
    }
}

#[derive(Debug, Default)]
pub(super) struct RunRecord {
    /// The calls and events of the first member's first process, indexed by their ids.
    pub(super) calls: Vec<RecordedCall>,
    pub(super) call_count: u64,
    /// For each planned fault that has hit, its position in the plan and its call.
    pub(super) hits: BTreeMap<usize, usize>,
    /// The likely mistakes in the clients' requests.
    pub(super) mistakes: BTreeSet<String>,
    faults: BTreeMap<&'static str, u64>,
    /// Whether each rule has fired. Equal rules are numbered, and so count as one across members.
    rules: BTreeMap<(String, usize), bool>,
}

impl RunRecord {
    pub(super) fn of_mistakes(mistakes: BTreeSet<String>) -> RunRecord {
        RunRecord {
            mistakes,
            ..RunRecord::default()
        }
    }

    /// Passes the description of each call to `trace`. Returns when the member has exited.
    pub(super) fn read(journal: PipeReader, trace: impl Fn(&str)) -> RunRecord {
        let mut record = RunRecord::default();
        let mut unfired_rules = BTreeMap::new();
        let lines = BufReader::new(journal).split(b'\n').map_while(Result::ok);
        // A kill can cut the last line, and an option can send other text here.
        for line in lines.filter_map(|line| serde_json::from_slice(&line).ok()) {
            match line {
                JournalLine::Trace(call) => trace(&call),
                JournalLine::Call {
                    method,
                    key,
                    client,
                    ..
                } => record.add_call(method, key, client),
                JournalLine::End { id, end } => {
                    if let Some(call) = record.calls.get_mut(id as usize) {
                        call.end = end;
                    }
                }
                JournalLine::Rule { id, text } => {
                    let number = record
                        .rules
                        .keys()
                        .filter(|(known, _)| *known == text)
                        .count();
                    record.rules.insert((text.clone(), number), false);
                    unfired_rules.insert(id, (text, number));
                }
                JournalLine::Fault { action, source } => {
                    *record.faults.entry(action.name()).or_default() += 1;
                    match source {
                        FaultSource::Rule(id) => {
                            if let Some(rule) = unfired_rules.remove(&id) {
                                record.rules.insert(rule, true);
                            }
                        }
                        FaultSource::Place(position, call) => {
                            record.hits.insert(position, call as usize);
                        }
                    }
                }
            }
        }
        record
    }

    fn add_call(&mut self, method: String, key: String, client: String) {
        if method != EVENT {
            self.call_count += 1;
        }
        if self.calls.len() < MAX_KEPT_CALLS {
            let end = CallEnd {
                result: "no answer".to_owned(),
                outcome: CallOutcome::Failed,
                ..CallEnd::default()
            };
            self.calls.push(RecordedCall {
                method,
                key,
                client,
                end,
            });
        }
    }

    /// Adds the counts and mistakes of another record.
    pub(super) fn merged(mut self, other: RunRecord) -> RunRecord {
        self.call_count += other.call_count;
        self.mistakes.extend(other.mistakes);
        for (action, count) in other.faults {
            *self.faults.entry(action).or_default() += count;
        }
        for (rule, has_fired) in other.rules {
            *self.rules.entry(rule).or_default() |= has_fired;
        }
        self
    }

    /// Lists the faults of `plan` that did not hit any call.
    pub(super) fn missed(&self, plan: &[FaultPlace]) -> Vec<String> {
        let missed = plan
            .iter()
            .enumerate()
            .filter(|(position, _)| !self.hits.contains_key(position));
        missed.map(|(_, place)| place.to_string()).collect()
    }

    pub(super) fn summary(
        &self,
        plan: &[FaultPlace],
        chaos_seed: Option<u64>,
        is_json: bool,
    ) -> String {
        let unused = self.rules.iter().filter(|(_, has_fired)| !**has_fired);
        let mut unused: BTreeSet<String> = unused.map(|((text, _), _)| text.clone()).collect();
        unused.extend(self.missed(plan));

        let calls = self.call_count;
        let faults = &self.faults;
        if is_json {
            return format!(
                "{}\n",
                json!({"calls": calls, "faults": faults, "never_fired": unused, "mistakes": self.mistakes})
            );
        }

        let counts: Vec<String> = faults
            .iter()
            .map(|(action, count)| format!("{count} {action}"))
            .collect();
        let counts = if counts.is_empty() {
            "none".to_owned()
        } else {
            counts.join(", ")
        };
        let mut text = format!("Calls: {calls}. Faults: {counts}.");
        if let Some(seed) = chaos_seed {
            text += &format!(" Chaos seed: {seed}.");
        }
        for rule in &unused {
            text += &format!("\nNever fired: {rule}");
        }
        text + "\n" + &mistake_lines(&self.mistakes)
    }
}

pub(super) fn mistake_lines(mistakes: &BTreeSet<String>) -> String {
    let line = |mistake| format!("Likely mistake: {mistake}\n");
    mistakes.iter().map(line).collect()
}
