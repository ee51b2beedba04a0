//! The rules and the planned faults of one member, and the choice of the next fault.
//!
//! At each opportunity for an action, the plan is tried first, then the rules from the oldest to the
//! newest, and then chaos. Chance is a hash of the seed, the rule, the method, the key and how often
//! these have met. So neither the time nor calls on other keys change it.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use bytes::Bytes;

use super::journal::{FaultJournal, FaultSource, JournalLine};
use super::place::{FaultPlace, key_matches, key_text};
use super::rule::{FaultAction, FaultRule};
use crate::api::rpc::status::{self, Refusal};
use crate::metrics;
use crate::proto::faults::RuleStatus;

/// Each call tries all rules. A test needs a handful.
const MAX_RULES: usize = 100;

/// Beyond this many counts, in about 35 MB, all begin again.
const MAX_COUNTS: usize = 1_000_000;

/// Long enough for another worker to overtake a call, and shorter than usual deadlines.
pub(crate) const PLANNED_DELAY: Duration = Duration::from_millis(400);

const SECOND: Duration = Duration::from_secs(1);

/// Chaos does only what a real cluster can do to a client, and ends no lease. The probabilities are
/// per call or watch response.
const CHAOS: [(FaultAction, f64, Duration, Refusal); 10] = {
    use FaultAction::*;
    const NONE: Duration = Duration::ZERO;
    [
        (Conflict, 0.05, NONE, status::TIMEOUT),
        (LoseReply, 0.02, NONE, status::TIMEOUT),
        (LateWrite, 0.005, SECOND, status::TIMEOUT),
        (Error, 0.01, NONE, status::TIMEOUT),
        (Error, 0.01, NONE, status::LEADER_CHANGED),
        (Error, 0.005, NONE, status::TOO_MANY_REQUESTS),
        (Delay, 0.03, Duration::from_millis(50), status::TIMEOUT),
        (CutWatch, 0.02, NONE, status::TIMEOUT),
        (Compact, 0.01, NONE, status::TIMEOUT),
        (NoLeader, 0.0005, SECOND, status::TIMEOUT),
    ]
};

/// The id of the rule that `--stele-chaos` makes. It cannot be cleared.
const OPTION_ID: u64 = 0;

/// The settings that `FaultSettings` cannot take, because it is released.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FaultPlan {
    pub(crate) chaos_prefix: Bytes,
    pub(crate) places: Vec<FaultPlace>,
    pub(crate) has_journal: bool,
}

pub(super) struct FaultRules {
    /// The oldest first, but [`OPTION_ID`] last.
    rules: Vec<Counted>,
    last_id: u64,
    /// Each with the number of its calls so far.
    places: Vec<(FaultPlace, u64)>,
    calls: u64,
    dice: Dice,
    pub(super) journal: FaultJournal,
}

struct Counted {
    id: u64,
    rule: FaultRule,
    injected: u64,
}

/// A call or an event. The default is the tick of the rules that need neither.
#[derive(Default)]
pub(super) struct Opportunity {
    pub(super) id: u64,
    pub(super) method: &'static str,
    pub(super) key: Bytes,
    /// The positions of the places that name it.
    planned: Vec<usize>,
}

#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub(super) rule: FaultRule,
    /// No one has asked for this very fault, so it must be one that every correct client survives.
    pub(super) is_unasked: bool,
}

impl Fault {
    pub(super) fn planned(action: FaultAction, method: &str) -> Fault {
        let rule = FaultRule {
            method: Some(method.to_owned()),
            duration: if action == FaultAction::Delay {
                PLANNED_DELAY
            } else {
                SECOND
            },
            ..FaultRule::always(action)
        };
        Fault::unasked(rule)
    }

    fn unasked(rule: FaultRule) -> Fault {
        Fault {
            rule,
            is_unasked: true,
        }
    }

    /// Chaos names no method.
    pub(super) fn is_planned(&self) -> bool {
        self.is_unasked && self.rule.method.is_some()
    }
}

/// A fault that is due. It counts towards its rule's limit, unless it is given back.
pub(super) struct DrawnFault {
    source: FaultSource,
    pub(super) fault: Fault,
}

impl FaultRules {
    pub(super) fn new(chaos_seed: Option<u64>, plan: FaultPlan) -> FaultRules {
        let mut rules = FaultRules {
            rules: Vec::new(),
            last_id: OPTION_ID,
            places: plan.places.into_iter().map(|place| (place, 0)).collect(),
            calls: 0,
            dice: Dice {
                seed: chaos_seed.unwrap_or_else(rand::random),
                counts: HashMap::new(),
            },
            journal: FaultJournal {
                is_on: plan.has_journal.into(),
            },
        };
        if chaos_seed.is_some() {
            rules.insert(FaultRule {
                prefix: plan.chaos_prefix,
                ..FaultRule::always(FaultAction::Chaos)
            });
        }
        rules
    }

    pub(super) fn add(&mut self, rule: FaultRule) -> Result<RuleStatus, Refusal> {
        if self.added() >= MAX_RULES {
            self.rules.retain(Counted::is_active);
        }
        status::refuse_if(self.added() >= MAX_RULES, status::TOO_MANY_RULES)?;
        self.last_id += 1;
        Ok(self.insert(rule))
    }

    pub(super) fn list(&self) -> Vec<RuleStatus> {
        self.rules.iter().map(Counted::status).collect()
    }

    pub(super) fn clear(&mut self) {
        self.rules.retain(|counted| counted.id == OPTION_ID);
    }

    /// The prefixes of the rules with this action that have not reached their count.
    pub(super) fn prefixes(&self, action: FaultAction) -> Vec<Bytes> {
        let rules = self
            .rules
            .iter()
            .filter(|it| it.is_active() && it.rule.action == action);
        rules.map(|it| it.rule.prefix.clone()).collect()
    }

    /// Counts and journals a call or an event.
    pub(super) fn arrive(
        &mut self,
        method: &'static str,
        key: Bytes,
        client: String,
    ) -> Opportunity {
        let (id, text, mut planned) = (self.calls, key_text(&key), Vec::new());
        self.calls += 1;
        for (position, (place, seen)) in self.places.iter_mut().enumerate() {
            if place.method == method && key_matches(&place.pattern, &text) {
                *seen += 1;
                planned.extend((*seen == place.number).then_some(position));
            }
        }
        self.journal.write(&JournalLine::Call {
            id,
            method: method.to_owned(),
            key: text,
            client,
        });
        Opportunity {
            id,
            method,
            key,
            planned,
        }
    }

    /// Tries the faults with this action for which `applies` is true.
    pub(super) fn draw(
        &mut self,
        action: FaultAction,
        at: &Opportunity,
        applies: impl Fn(&Fault) -> bool,
    ) -> Option<DrawnFault> {
        if let Some(drawn) = self.planned(action, at).filter(|it| applies(&it.fault)) {
            return Some(drawn);
        }
        let (position, _, fault) =
            self.candidates(action, at)
                .into_iter()
                .find(|(_, name, fault)| {
                    applies(fault)
                        && self
                            .dice
                            .throw((name, at.method, &at.key), fault.rule.probability)
                })?;
        self.rules[position].injected += 1;
        let source = FaultSource::Rule(self.rules[position].id);
        Some(DrawnFault { source, fault })
    }

    pub(super) fn planned(&self, action: FaultAction, at: &Opportunity) -> Option<DrawnFault> {
        let position = at
            .planned
            .iter()
            .find(|it| self.places[**it].0.action == action)?;
        Some(DrawnFault {
            source: FaultSource::Place(*position, at.id),
            fault: Fault::planned(action, at.method),
        })
    }

    /// Each with its rule's position, and with a name for the dice.
    fn candidates(
        &self,
        action: FaultAction,
        at: &Opportunity,
    ) -> Vec<(usize, (u64, usize), Fault)> {
        let with = |action| {
            self.rules
                .iter()
                .enumerate()
                .filter(move |(_, it)| it.rule.action == action)
        };
        let mut found = Vec::new();
        for (position, counted) in with(action).filter(|(_, it)| it.is_active()) {
            let fault = Fault {
                rule: counted.rule.clone(),
                is_unasked: false,
            };
            found.push((position, (counted.id, 0), fault));
        }
        let is_paused =
            with(FaultAction::PauseChaos).any(|(_, it)| at.key.starts_with(&it.rule.prefix));
        let newest = with(FaultAction::Chaos).max_by_key(|(_, it)| it.id);
        let Some((position, chaos)) = newest.filter(|(_, it)| it.is_active() && !is_paused) else {
            return found;
        };
        for (row, &(_, probability, duration, error)) in
            CHAOS.iter().enumerate().filter(|(_, it)| it.0 == action)
        {
            let rule = FaultRule {
                action,
                probability: probability * chaos.rule.probability,
                duration,
                error: ("", error),
                ..chaos.rule.clone()
            };
            found.push((position, (OPTION_ID, row), Fault::unasked(rule)));
        }
        found
    }

    /// Takes back a fault that could not be injected.
    pub(super) fn give_back(&mut self, drawn: &DrawnFault) {
        if let FaultSource::Rule(id) = drawn.source
            && let Some(counted) = self.rules.iter_mut().find(|counted| counted.id == id)
        {
            counted.injected -= 1;
        }
    }

    /// Logs and counts a fault. `method` and `key` are empty if it has none.
    pub(super) fn report(&self, drawn: &DrawnFault, method: &str, key: &[u8]) {
        let (Fault { rule, is_unasked }, source) = (&drawn.fault, drawn.source);
        let action = rule.action;
        self.journal.write(&JournalLine::Fault { action, source });
        metrics::STELE_FAULTS_INJECTED_TOTAL
            .with_label_values(&[action.name()])
            .inc();
        tracing::warn!(
            action = action.name(),
            method = Some(method).filter(|method| !method.is_empty()),
            key = (!key.is_empty()).then(|| key.escape_ascii().to_string()),
            error = (action == FaultAction::Error).then_some(rule.error.1.text),
            chaos = *is_unasked && matches!(source, FaultSource::Rule(_)),
            "injected a fault"
        );
    }

    fn added(&self) -> usize {
        self.rules
            .iter()
            .filter(|counted| counted.id != OPTION_ID)
            .count()
    }

    fn insert(&mut self, rule: FaultRule) -> RuleStatus {
        let (id, mut text) = (self.last_id, rule.action.name().to_owned());
        if !rule.prefix.is_empty() {
            text += &format!(" --prefix {}", rule.prefix.escape_ascii());
        }
        text.extend(
            rule.method
                .iter()
                .map(|method| format!(" --method {method}")),
        );
        if rule.action != FaultAction::PauseChaos {
            self.journal.write(&JournalLine::Rule { id, text });
        }
        let position = self.added();
        self.rules.insert(
            position,
            Counted {
                id,
                rule,
                injected: 0,
            },
        );
        self.rules[position].status()
    }
}

impl Counted {
    fn is_active(&self) -> bool {
        self.rule.count == 0 || self.injected < self.rule.count
    }

    fn status(&self) -> RuleStatus {
        RuleStatus {
            rule: Some(self.rule.to_proto()),
            injected: self.injected,
        }
    }
}

struct Dice {
    seed: u64,
    /// By the hash of a subject.
    counts: HashMap<u64, u64>,
}

impl Dice {
    fn throw(&mut self, subject: impl Hash, probability: f64) -> bool {
        if self.counts.len() >= MAX_COUNTS {
            self.counts.clear();
            self.seed = self.seed.wrapping_add(1);
        }
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let subject = hasher.hash_one(subject);
        let count = self.counts.entry(subject).or_default();
        *count += 1;
        hasher.hash_one((self.seed, subject, *count)) as f64 <= probability * u64::MAX as f64
    }
}
