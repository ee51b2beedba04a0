//! One rule: its action, and the calls or keys that it applies to. An option that the action would
//! ignore is an error, so that a test cannot pass because its rule meant nothing.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::api::rpc::status::{self, Refusal};
use crate::proto::{POOL, faults as proto};

/// A longer fault is more likely a mistake in the unit than a test.
const MAX_DURATION: Duration = Duration::from_secs(3600);

/// The packages of etcd's API.
pub(super) const ETCD_PACKAGES: [&str; 3] = ["etcdserverpb", "v3lockpb", "v3electionpb"];

/// The methods whose requests name keys, so that a prefix can select among their calls.
const METHODS_WITH_KEYS: [&str; 13] = [
    "Range",
    "RangeStream",
    "Put",
    "DeleteRange",
    "Txn",
    "Watch",
    "Lock",
    "Unlock",
    "Campaign",
    "Proclaim",
    "Leader",
    "Observe",
    "Resign",
];

pub(super) const LATE_METHODS: [&str; 4] = ["Put", "DeleteRange", "Txn", "LeaseRevoke"];

const ERRORS: [(&str, Refusal); 9] = [
    ("timeout", status::TIMEOUT),
    ("no-leader", status::NO_LEADER),
    ("leader-changed", status::LEADER_CHANGED),
    ("too-many-requests", status::TOO_MANY_REQUESTS),
    ("no-space", status::NO_SPACE),
    ("compacted", status::COMPACTED),
    ("lease-not-found", status::LEASE_NOT_FOUND),
    ("permission-denied", status::PERMISSION_DENIED),
    ("invalid-token", status::INVALID_AUTH_TOKEN),
];

const ACTIONS: [(&str, FaultAction); 12] = [
    ("conflict", FaultAction::Conflict),
    ("lose-reply", FaultAction::LoseReply),
    ("error", FaultAction::Error),
    ("delay", FaultAction::Delay),
    ("cut-watch", FaultAction::CutWatch),
    ("compact", FaultAction::Compact),
    ("expire-lease", FaultAction::ExpireLease),
    ("no-leader", FaultAction::NoLeader),
    ("late-write", FaultAction::LateWrite),
    ("lose-lease", FaultAction::LoseLease),
    ("chaos", FaultAction::Chaos),
    ("pause-chaos", FaultAction::PauseChaos),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FaultAction {
    Conflict,
    LoseReply,
    Error,
    Delay,
    CutWatch,
    Compact,
    ExpireLease,
    NoLeader,
    LateWrite,
    LoseLease,
    Chaos,
    PauseChaos,
}

impl FaultAction {
    /// The actions that can be tied to one call or event, those that find the most bugs first.
    pub(crate) const AT_PLACES: [FaultAction; 8] = {
        use FaultAction::*;
        [
            LoseReply, Compact, LateWrite, Error, Conflict, CutWatch, Delay, LoseLease,
        ]
    };

    pub(crate) fn at_places(name: &str) -> Result<FaultAction, String> {
        let table = FaultAction::AT_PLACES.map(|action| (action.name(), action));
        let (_, action) = look_up(&table, "action", name)?;
        Ok(action)
    }

    pub(crate) fn name(self) -> &'static str {
        let row = ACTIONS.iter().find(|(_, action)| *action == self);
        row.expect("each action has a name").0
    }

    /// Returns 0 for an action that has no duration.
    fn default_milliseconds(self) -> u64 {
        match self {
            FaultAction::Delay | FaultAction::LateWrite => 1000,
            FaultAction::NoLeader => 3000,
            _ => 0,
        }
    }

    fn hits_calls(self) -> bool {
        use FaultAction::*;
        matches!(
            self,
            Conflict | LoseReply | Error | Delay | LateWrite | LoseLease
        )
    }
}

#[derive(Debug, Clone)]
pub(super) struct FaultRule {
    pub(super) action: FaultAction,
    pub(super) prefix: Bytes,
    /// The method's name as etcd spells it.
    pub(super) method: Option<String>,
    /// 0 means no limit.
    pub(super) count: u64,
    pub(super) probability: f64,
    /// Zero for an action that has no duration.
    pub(super) duration: Duration,
    pub(super) error: InjectedError,
}

/// The error that the action `error` returns.
#[derive(Debug, Clone, Copy)]
pub(super) struct InjectedError {
    /// Its name in a rule. The errors of chaos have an empty name.
    pub(super) name: &'static str,
    pub(super) refusal: Refusal,
}

impl Default for InjectedError {
    fn default() -> InjectedError {
        let (name, refusal) = ERRORS[0];
        InjectedError { name, refusal }
    }
}

impl FaultRule {
    /// A rule that hits every opportunity.
    pub(super) fn always(action: FaultAction) -> FaultRule {
        FaultRule {
            action,
            prefix: Bytes::new(),
            method: None,
            count: 0,
            probability: 1.0,
            duration: Duration::ZERO,
            error: InjectedError::default(),
        }
    }

    pub(super) fn parse(rule: proto::Rule) -> Result<FaultRule, String> {
        use FaultAction::*;
        let (_, action) = look_up(&ACTIONS, "action", &rule.action)?;
        check_unused_options(action, &rule)?;

        let method = match rule.method.as_str() {
            "" => None,
            given => Some(method(given)?),
        };
        if let Some(method) = &method {
            check_action_fits_method(action, method)?;
        }

        let error = match rule.error.as_str() {
            "" => InjectedError::default(),
            given => {
                let (name, refusal) = look_up(&ERRORS, "error", given)?;
                InjectedError { name, refusal }
            }
        };
        if let Some(method) = &method {
            check_error_fits_method(error.name, method)?;
        }

        if let Some(name) = &method
            && !rule.prefix.is_empty()
            && !METHODS_WITH_KEYS.contains(&name.as_str())
        {
            return Err(format!(
                "a call of {name} names no key; leave the prefix out"
            ));
        }

        let duration = Duration::from_millis(match rule.milliseconds {
            0 => action.default_milliseconds(),
            given => given,
        });
        if duration > MAX_DURATION {
            return Err(format!(
                "the duration {duration:?} is over an hour; give a shorter one"
            ));
        }

        let fires_once_by_default = matches!(
            action,
            CutWatch | Compact | ExpireLease | NoLeader | LoseLease
        );
        Ok(FaultRule {
            action,
            prefix: rule.prefix,
            method,
            count: rule.count.unwrap_or(fires_once_by_default.into()),
            probability: probability(&rule.probability)?,
            duration,
            error,
        })
    }

    pub(super) fn to_proto(&self) -> proto::Rule {
        proto::Rule {
            action: self.action.name().to_owned(),
            prefix: self.prefix.clone(),
            method: self.method.clone().unwrap_or_default(),
            count: Some(self.count),
            probability: self.probability.to_string(),
            milliseconds: self.duration.as_millis() as u64,
            error: match self.action {
                FaultAction::Error => self.error.name.to_owned(),
                _ => String::new(),
            },
        }
    }
}

/// Refuses an option that the action would ignore.
fn check_unused_options(action: FaultAction, rule: &proto::Rule) -> Result<(), String> {
    let refuse = |option: &str| {
        let name = action.name();
        Err(format!("the action {name} takes no {option}; leave it out"))
    };
    if !rule.prefix.is_empty() && action == FaultAction::NoLeader {
        return refuse("prefix");
    }
    if !rule.method.is_empty() && !action.hits_calls() {
        return refuse("method");
    }
    if rule.milliseconds != 0 && action.default_milliseconds() == 0 {
        return refuse("duration");
    }
    if !rule.error.is_empty() && action != FaultAction::Error {
        return refuse("error");
    }
    if action == FaultAction::PauseChaos {
        if rule.count.is_some_and(|count| count > 0) {
            return refuse("count");
        }
        if !matches!(rule.probability.as_str(), "" | "1") {
            return refuse("probability");
        }
    }
    Ok(())
}

fn check_action_fits_method(action: FaultAction, method: &str) -> Result<(), String> {
    match action {
        FaultAction::Conflict if method != "Txn" => {
            Err("only the method Txn can have a conflict; leave the method out".to_owned())
        }
        FaultAction::LateWrite if !LATE_METHODS.contains(&method) => Err(format!(
            "only {} can be late; name one of them",
            LATE_METHODS.join(", ")
        )),
        FaultAction::LoseReply if matches!(method, "Watch" | "LeaseKeepAlive") => Err(format!(
            "a stream of {method} cannot lose one reply; end it with the action error, or end a \
             watch at an event with cut-watch"
        )),
        _ => Ok(()),
    }
}

fn check_error_fits_method(error: &str, method: &str) -> Result<(), String> {
    let instead = match (method, error) {
        ("Watch", "compacted") => "compact",
        ("LeaseKeepAlive", "lease-not-found") => "expire-lease",
        _ => return Ok(()),
    };
    Err(format!(
        "etcd never ends a stream of {method} with {error}; use the action {instead}"
    ))
}

/// Ignores case and separators, so `lose-reply` equals `LOSE_REPLY` and `loseReply`.
fn is_same_name(left: &str, right: &str) -> bool {
    let letters = |name: &str| name.replace(['-', '_', ' '], "").to_ascii_lowercase();
    letters(left) == letters(right)
}

fn look_up<T: Copy>(
    table: &[(&'static str, T)],
    kind: &str,
    name: &str,
) -> Result<(&'static str, T), String> {
    let row = table.iter().find(|(known, _)| is_same_name(known, name));
    row.copied().ok_or_else(|| {
        let names: Vec<&str> = table.iter().map(|(name, _)| *name).collect();
        let known = names.join(", ");
        format!("unknown {kind} {name:?}; use one of {known}")
    })
}

/// Accepts `Put`, `KV.Put` and `/etcdserverpb.KV/Put`.
pub(super) fn method(given: &str) -> Result<String, String> {
    let name = given.rsplit(['/', '.']).next().unwrap_or(given);
    let services = POOL
        .services()
        .filter(|service| ETCD_PACKAGES.contains(&service.package_name()));
    let mut methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
    match methods.find(|method| is_same_name(method.name(), name)) {
        Some(method) => Ok(method.name().to_owned()),
        None => Err(format!(
            "unknown method {given:?}; name a method of etcd's API, such as Range, Put, \
             DeleteRange, Txn or LeaseGrant"
        )),
    }
}

fn probability(given: &str) -> Result<f64, String> {
    let number = match given.trim() {
        "" => Ok(1.0),
        text => match text.strip_suffix('%') {
            Some(percent) => percent.trim().parse().map(|percent: f64| percent / 100.0),
            None => text.parse(),
        },
    };
    number
        .ok()
        .filter(|number| *number > 0.0 && *number <= 1.0)
        .ok_or_else(|| {
            format!("the probability {given:?} must be above 0 and at most 1, such as 0.25 or 25%")
        })
}
