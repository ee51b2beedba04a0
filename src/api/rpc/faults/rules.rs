//! The rules of one member, and the choice of the next fault.
//!
//! At each opportunity for an action, the rules with that action are tried from the oldest to the
//! newest, and then those of chaos. A seed fixes the sequence of random numbers. The faults repeat
//! exactly only if the calls come in the same order.

use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::rule::{FaultAction, FaultRule};
use crate::api::rpc::status::{self, Refusal};
use crate::metrics;
use crate::proto::faults::RuleStatus;

/// Each call tries all rules. A test needs a handful.
const MAX_RULES: usize = 100;

/// Chaos does only what a real cluster can do to a client. It therefore ends no lease early.
/// The probabilities are per call or watch response, and per second for `NoLeader`.
const CHAOS: [(FaultAction, f64, Duration, Refusal); 9] = {
    use FaultAction::*;
    const NONE: Duration = Duration::ZERO;
    [
        (Conflict, 0.05, NONE, status::TIMEOUT),
        (LoseReply, 0.02, NONE, status::TIMEOUT),
        (Error, 0.01, NONE, status::TIMEOUT),
        (Error, 0.01, NONE, status::LEADER_CHANGED),
        (Error, 0.005, NONE, status::TOO_MANY_REQUESTS),
        (Delay, 0.03, Duration::from_millis(50), status::TIMEOUT),
        (CutWatch, 0.02, NONE, status::TIMEOUT),
        (Compact, 0.01, NONE, status::TIMEOUT),
        (NoLeader, 0.05, Duration::from_secs(1), status::TIMEOUT),
    ]
};

pub(super) struct FaultRules {
    rules: Vec<Counted>,
    next_id: u64,
    random: StdRng,
}

struct Counted {
    id: u64,
    fault: Fault,
    injected: u64,
}

/// A rule, and whether it belongs to chaos.
#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub(super) rule: FaultRule,
    pub(super) is_chaos: bool,
}

/// A fault that is due. It counts towards its rule's limit, unless it is given back.
pub(super) struct DrawnFault {
    id: u64,
    pub(super) fault: Fault,
}

impl FaultRules {
    pub(super) fn new(chaos_seed: Option<u64>) -> FaultRules {
        let mut rules = FaultRules {
            rules: Vec::new(),
            next_id: 0,
            random: StdRng::seed_from_u64(chaos_seed.unwrap_or_else(rand::random)),
        };
        for (action, probability, duration, error) in
            CHAOS.into_iter().filter(|_| chaos_seed.is_some())
        {
            let rule = FaultRule {
                action,
                prefix: Bytes::new(),
                method: None,
                count: 0,
                probability,
                duration,
                error: ("", error),
            };
            rules.insert(rule, true);
        }
        rules
    }

    pub(super) fn add(&mut self, rule: FaultRule) -> Result<RuleStatus, Refusal> {
        if self.own().count() >= MAX_RULES {
            self.rules.retain(Counted::is_active);
        }
        status::refuse_if(self.own().count() >= MAX_RULES, status::TOO_MANY_RULES)?;
        Ok(self.insert(rule, false).status())
    }

    pub(super) fn list(&self) -> Vec<RuleStatus> {
        self.own().map(Counted::status).collect()
    }

    pub(super) fn clear(&mut self) {
        self.rules.retain(|counted| counted.fault.is_chaos);
    }

    /// The prefixes of the rules with this action that have not reached their count.
    pub(super) fn prefixes(&self, action: FaultAction) -> Vec<Bytes> {
        let rules = self.rules.iter().filter(|counted| counted.is_active());
        let rules = rules
            .map(|counted| &counted.fault.rule)
            .filter(|rule| rule.action == action);
        rules.map(|rule| rule.prefix.clone()).collect()
    }

    /// Tries the rules with this action for which `applies` is true.
    pub(super) fn draw(
        &mut self,
        action: FaultAction,
        applies: impl Fn(&Fault) -> bool,
    ) -> Option<DrawnFault> {
        let counted = self.rules.iter_mut().find(|counted| {
            let fault = &counted.fault;
            fault.rule.action == action
                && counted.is_active()
                && applies(fault)
                && self.random.random_bool(fault.rule.probability)
        })?;
        counted.injected += 1;
        Some(DrawnFault {
            id: counted.id,
            fault: counted.fault.clone(),
        })
    }

    /// Takes back a fault that could not be injected.
    pub(super) fn give_back(&mut self, drawn: DrawnFault) {
        if let Some(counted) = self.rules.iter_mut().find(|counted| counted.id == drawn.id) {
            counted.injected -= 1;
        }
    }

    /// The rules that clients have added. They come before those of chaos.
    fn own(&self) -> impl Iterator<Item = &Counted> {
        self.rules.iter().filter(|counted| !counted.fault.is_chaos)
    }

    fn insert(&mut self, rule: FaultRule, is_chaos: bool) -> &Counted {
        let place = if is_chaos {
            self.rules.len()
        } else {
            self.own().count()
        };
        self.next_id += 1;
        let counted = Counted {
            id: self.next_id,
            fault: Fault { rule, is_chaos },
            injected: 0,
        };
        self.rules.insert(place, counted);
        &self.rules[place]
    }
}

impl Counted {
    fn is_active(&self) -> bool {
        self.fault.rule.count == 0 || self.injected < self.fault.rule.count
    }

    fn status(&self) -> RuleStatus {
        RuleStatus {
            rule: Some(self.fault.rule.to_proto()),
            injected: self.injected,
        }
    }
}

impl DrawnFault {
    /// Logs and counts the fault. `method` and `key` are empty if it has none.
    pub(super) fn report(&self, method: &str, key: &[u8]) {
        let Fault { rule, is_chaos } = &self.fault;
        let action = rule.action.name();
        metrics::STELE_FAULTS_INJECTED_TOTAL
            .with_label_values(&[action])
            .inc();
        tracing::warn!(
            action,
            method = Some(method).filter(|method| !method.is_empty()),
            key = (!key.is_empty()).then(|| key.escape_ascii().to_string()),
            error = (rule.action == FaultAction::Error).then_some(rule.error.1.text),
            chaos = is_chaos,
            "injected a fault"
        );
    }
}
