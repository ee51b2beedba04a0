//! Handles options that have no effect in stele. None is ignored silently: each causes either a
//! warning with the reason or a startup error.

use super::flags::{FLAGS, Fate, Flag};
use super::source::Values;
use super::{ConfigError, flags, invalid};

/// Options that etcd has deprecated, with its exact warnings, because scripts search for them.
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
    /// The name without leading dashes.
    pub flag: &'static str,
    /// True if the option does not apply to stele, false if it is just not implemented.
    pub is_for_good: bool,
    pub reason: &'static str,
}

/// All options without effect, except those that etcd itself has ignored since 2.0.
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

/// Rejects the options that cannot safely be ignored, and adds a warning for the ignored ones.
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

/// As in etcd, even an ignored option must have a valid value.
fn check_unused(values: &Values) -> Result<(), ConfigError> {
    match values.get(flags::DISCOVERY_FALLBACK).as_str() {
        "proxy" => invalid(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        ),
        _ => Ok(()),
    }
}
