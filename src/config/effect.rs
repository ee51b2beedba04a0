//! What becomes of options that do nothing here: they are named in a warning,
//! each with the reason, or refuse the start. None is dropped in silence.

use super::flags::{FLAGS, Fate, Flag};
use super::source::Values;
use super::{ConfigError, flags, invalid};

/// Options that etcd is about to give up, and what it says to whoever gives them:
/// scripts look for it.
const DEPRECATED: &[(&str, &str)] = &[
    (
        "max-snapshots",
        "is deprecated in 3.6 and will be decommissioned in 3.8.",
    ),
    (
        "v2-deprecation",
        "is deprecated and scheduled for removal in v3.8. The default value is enforced, \
         ignoring user input.",
    ),
];

/// An option that is accepted and has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WithoutEffect {
    /// Without dashes.
    pub flag: &'static str,
    /// Whether it has no counterpart here, as opposed to one that comes later.
    pub is_for_good: bool,
    pub reason: &'static str,
}

/// All options without effect, but those that etcd has ignored since its
/// release 2.0.
pub fn without_effect() -> impl Iterator<Item = WithoutEffect> {
    let without = |flag: &'static Flag| {
        let (is_for_good, reason) = match flag.fate {
            Fate::Later(reason) => (false, reason),
            Fate::NoCounterpart(reason) => (true, reason),
            Fate::Works | Fate::Refused(_) | Fate::RenamedTo(_) | Fate::Gate(_) | Fate::Dropped => {
                return None;
            }
        };
        Some(WithoutEffect {
            flag: flag.name,
            is_for_good,
            reason,
        })
    };
    FLAGS.iter().filter_map(without)
}

/// Refuses the options that must not be passed over, and writes the line about
/// those that have no effect.
pub(super) fn check(values: &Values, notices: &mut Vec<String>) -> Result<(), ConfigError> {
    for flag in FLAGS.iter().filter(|flag| values.is_moved(flag)) {
        if let Fate::Refused(why) = flag.fate {
            return invalid(format!("--{}: {why}", flag.name));
        }
    }
    check_unused(values)?;
    let named = |name| flags::find(name).is_some_and(|flag| values.is_named(flag));
    let deprecated = DEPRECATED.iter().filter(|(name, _)| named(name));
    notices.extend(deprecated.map(|(name, text)| format!("--{name} {text}")));
    let without = without_effect()
        .filter(|each| flags::find(each.flag).is_some_and(|flag| values.is_moved(flag)));
    let mut parts: Vec<String> = without
        .map(|each| format!("--{} ({})", each.flag, each.reason))
        .collect();
    let dropped = FLAGS.iter().filter(|flag| flag.fate == Fate::Dropped);
    let dropped = dropped.filter(|flag| values.is_named(flag));
    parts.extend(dropped.map(|flag| format!("--{} (obsolete in etcd, ignored)", flag.name)));
    if !parts.is_empty() {
        notices.push(format!(
            "flags accepted without effect: {}",
            parts.join(", ")
        ));
    }
    Ok(())
}

/// What is passed over must be right all the same, as in etcd.
fn check_unused(values: &Values) -> Result<(), ConfigError> {
    match values.get(flags::DISCOVERY_FALLBACK).as_str() {
        "proxy" => invalid(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        ),
        _ => Ok(()),
    }
}
