//! The rules and the planned faults of one member, and the choice of the next fault.
//!
//! At each opportunity for an action, the plan is tried first, then the rules from the oldest to the
//! newest, and then chaos. A random choice is a hash of the seed, the rule, the method, the key and
//! how often this combination has occurred. So neither the time nor calls on other keys change it.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use bytes::Bytes;

use super::journal::{FaultJournal, FaultSource, JournalLine};
use super::place::{FaultPlace, key_matches, key_text};
use super::rule::{FaultAction, FaultRule, InjectedError};
use crate::api::rpc::status::{self, Refusal};
use crate::metrics;
use crate::proto::faults::RuleStatus;

/// Each call tries all rules. A test needs a handful.
const MAX_RULES: usize = 100;

/// When [`Dice`] has this many counters, which take about 35 MB, it resets all of them.
const MAX_COUNTS: usize = 1_000_000;

/// Long enough for another worker to overtake a call, and shorter than usual deadlines.
pub(crate) const PLANNED_DELAY: Duration = Duration::from_millis(400);

const SECOND: Duration = Duration::from_secs(1);

/// Chaos does only what a real cluster can do to a client, and ends no lease. The probabilities are
/// per call or watch response. The columns are action, probability, duration and error.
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
const CHAOS_FLAG_ID: u64 = 0;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FaultSettings {
    /// Turns random faults on.
    pub(crate) chaos_seed: Option<u64>,
    pub(crate) chaos_prefix: Bytes,
    pub(crate) places: Vec<FaultPlace>,
    pub(crate) has_journal: bool,
}

pub(super) struct FaultRules {
    /// Ordered from oldest to newest, except that [`CHAOS_FLAG_ID`] comes last.
    rules: Vec<CountedRule>,
    last_id: u64,
    places: Vec<CountedPlace>,
    next_call_id: u64,
    dice: Dice,
    pub(super) journal: FaultJournal,
}

struct CountedRule {
    id: u64,
    rule: FaultRule,
    injected: u64,
}

struct CountedPlace {
    place: FaultPlace,
    /// How many calls have matched the place's method and key so far.
    matched: u64,
}

/// A fault that a rule may inject, depending on its probability.
struct CandidateFault {
    rule_position: usize,
    /// The rule's id and the row of [`CHAOS`]. They are hashed, so a seed's faults depend on them.
    dice_key: (u64, usize),
    fault: Fault,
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
    /// Whether chaos or a plan chose the fault, rather than a user's rule. Every correct client
    /// must survive such a fault.
    pub(super) is_automatic: bool,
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
        Fault::automatic(rule)
    }

    fn automatic(rule: FaultRule) -> Fault {
        Fault {
            rule,
            is_automatic: true,
        }
    }

    /// Whether the fault comes from a plan. Unlike those of chaos, such faults name a method.
    pub(super) fn is_planned(&self) -> bool {
        self.is_automatic && self.rule.method.is_some()
    }
}

/// A fault that is due. It counts towards its rule's limit, unless it is given back.
pub(super) struct DrawnFault {
    source: FaultSource,
    pub(super) fault: Fault,
}

impl FaultRules {
    pub(super) fn new(settings: FaultSettings) -> FaultRules {
        let chaos_seed = settings.chaos_seed;
        let mut rules = FaultRules {
            rules: Vec::new(),
            last_id: CHAOS_FLAG_ID,
            places: settings
                .places
                .into_iter()
                .map(|place| CountedPlace { place, matched: 0 })
                .collect(),
            next_call_id: 0,
            dice: Dice {
                seed: chaos_seed.unwrap_or_else(rand::random),
                counts: HashMap::new(),
            },
            journal: FaultJournal {
                is_on: settings.has_journal.into(),
            },
        };
        if chaos_seed.is_some() {
            rules.insert(FaultRule {
                prefix: settings.chaos_prefix,
                ..FaultRule::always(FaultAction::Chaos)
            });
        }
        rules
    }

    pub(super) fn add(&mut self, rule: FaultRule) -> Result<RuleStatus, Refusal> {
        if self.added() >= MAX_RULES {
            self.rules.retain(CountedRule::is_active);
        }
        status::refuse_if(self.added() >= MAX_RULES, status::TOO_MANY_RULES)?;
        self.last_id += 1;
        Ok(self.insert(rule))
    }

    pub(super) fn list(&self) -> Vec<RuleStatus> {
        self.rules.iter().map(CountedRule::status).collect()
    }

    pub(super) fn clear(&mut self) {
        self.rules.retain(|counted| counted.id == CHAOS_FLAG_ID);
    }

    /// The prefixes of the rules with this action that have not reached their count.
    pub(super) fn prefixes(&self, action: FaultAction) -> Vec<Bytes> {
        let rules = self
            .rules
            .iter()
            .filter(|counted| counted.is_active() && counted.rule.action == action);
        rules.map(|counted| counted.rule.prefix.clone()).collect()
    }

    /// Counts and journals a call or an event.
    pub(super) fn arrive(
        &mut self,
        method: &'static str,
        key: Bytes,
        client: String,
    ) -> Opportunity {
        let id = self.next_call_id;
        self.next_call_id += 1;

        let text = key_text(&key);
        let mut planned = Vec::new();
        for (position, CountedPlace { place, matched }) in self.places.iter_mut().enumerate() {
            if place.method == method && key_matches(&place.pattern, &text) {
                *matched += 1;
                if *matched == place.number {
                    planned.push(position);
                }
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
        if let Some(drawn) = self.planned(action, at)
            && applies(&drawn.fault)
        {
            return Some(drawn);
        }

        for candidate in self.candidates(action, at) {
            let fault = candidate.fault;
            let subject = (candidate.dice_key, at.method, &at.key);
            if applies(&fault) && self.dice.throw(subject, fault.rule.probability) {
                let counted = &mut self.rules[candidate.rule_position];
                counted.injected += 1;
                let source = FaultSource::Rule(counted.id);
                return Some(DrawnFault { source, fault });
            }
        }
        None
    }

    pub(super) fn planned(&self, action: FaultAction, at: &Opportunity) -> Option<DrawnFault> {
        let position = at
            .planned
            .iter()
            .find(|position| self.places[**position].place.action == action)?;
        Some(DrawnFault {
            source: FaultSource::Place(*position, at.id),
            fault: Fault::planned(action, at.method),
        })
    }

    /// Lists the faults with this action that the active rules offer, and then those of chaos.
    fn candidates(&self, action: FaultAction, at: &Opportunity) -> Vec<CandidateFault> {
        let rules_with = |action| {
            self.rules
                .iter()
                .enumerate()
                .filter(move |(_, counted)| counted.rule.action == action)
        };
        let mut candidates = Vec::new();
        for (position, counted) in rules_with(action).filter(|(_, counted)| counted.is_active()) {
            let fault = Fault {
                rule: counted.rule.clone(),
                is_automatic: false,
            };
            candidates.push(CandidateFault {
                rule_position: position,
                dice_key: (counted.id, 0),
                fault,
            });
        }

        // Only the newest chaos rule applies.
        let is_paused = rules_with(FaultAction::PauseChaos)
            .any(|(_, counted)| at.key.starts_with(&counted.rule.prefix));
        let newest = rules_with(FaultAction::Chaos).max_by_key(|(_, counted)| counted.id);
        let Some((position, chaos)) =
            newest.filter(|(_, counted)| counted.is_active() && !is_paused)
        else {
            return candidates;
        };
        for (row, &(row_action, probability, duration, refusal)) in CHAOS.iter().enumerate() {
            if row_action != action {
                continue;
            }
            let rule = FaultRule {
                action,
                probability: probability * chaos.rule.probability,
                duration,
                error: InjectedError { name: "", refusal },
                ..chaos.rule.clone()
            };
            candidates.push(CandidateFault {
                rule_position: position,
                dice_key: (CHAOS_FLAG_ID, row),
                fault: Fault::automatic(rule),
            });
        }
        candidates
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
        let Fault { rule, is_automatic } = &drawn.fault;
        let source = drawn.source;
        let action = rule.action;
        self.journal.write(&JournalLine::Fault { action, source });
        metrics::STELE_FAULTS_INJECTED_TOTAL
            .with_label_values(&[action.name()])
            .inc();
        tracing::warn!(
            action = action.name(),
            method = Some(method).filter(|method| !method.is_empty()),
            key = (!key.is_empty()).then(|| key.escape_ascii().to_string()),
            error = (action == FaultAction::Error).then_some(rule.error.refusal.text),
            chaos = *is_automatic && matches!(source, FaultSource::Rule(_)),
            "injected a fault"
        );
    }

    /// Counts the rules that clients have added.
    fn added(&self) -> usize {
        self.rules
            .iter()
            .filter(|counted| counted.id != CHAOS_FLAG_ID)
            .count()
    }

    fn insert(&mut self, rule: FaultRule) -> RuleStatus {
        let id = self.last_id;
        let mut text = rule.action.name().to_owned();
        if !rule.prefix.is_empty() {
            text += &format!(" --prefix {}", rule.prefix.escape_ascii());
        }
        if let Some(method) = &rule.method {
            text += &format!(" --method {method}");
        }
        if rule.action != FaultAction::PauseChaos {
            self.journal.write(&JournalLine::Rule { id, text });
        }
        let position = self.added();
        self.rules.insert(
            position,
            CountedRule {
                id,
                rule,
                injected: 0,
            },
        );
        self.rules[position].status()
    }
}

impl CountedRule {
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

/// Makes random choices that depend only on the seed, the subject and its number of throws.
struct Dice {
    seed: u64,
    /// The number of throws so far, by the hash of their subject.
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
        let roll = hasher.hash_one((self.seed, subject, *count));
        roll as f64 <= probability * u64::MAX as f64
    }
}
