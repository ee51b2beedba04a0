//! Handles options that have no effect in stele. None is ignored silently: each causes either a
//! warning with the reason or a startup error.

use super::flags::{FLAGS, Flag, Support};
use super::sources::precedence::FlagValues;
use super::{ConfigError, flags, invalid, note_list};

/// Options that etcd has deprecated. The warnings match etcd's, because scripts grep for them.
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

/// The options that stele ignores. Options that are obsolete in etcd too are left out.
pub fn without_effect() -> impl Iterator<Item = WithoutEffect> {
    let without = |flag: &'static Flag| {
        let (is_for_good, reason) = match flag.support {
            Support::Later(reason) => (false, reason),
            Support::NoCounterpart(reason) => (true, reason),
            _ => return None,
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
pub(super) fn check(
    values: &FlagValues,
    has_data: bool,
    notices: &mut Vec<String>,
) -> Result<(), ConfigError> {
    let (mut ignored, mut obsolete) = (Vec::new(), Vec::new());
    for flag in FLAGS.iter().filter(|flag| values.is_given(flag)) {
        let name = flag.name;
        if let Some((_, text)) = DEPRECATED.iter().find(|(other, _)| *other == name) {
            notices.push(format!("--{name} {text}"));
        }
        match flag.support {
            Support::Dropped => obsolete.push(format!("--{name} (obsolete in etcd, ignored)")),
            _ if !values.differs_from_default(flag) => {}
            Support::Refused(why) if !has_data => return invalid(format!("--{name}: {why}")),
            Support::Refused(why) | Support::Later(why) | Support::NoCounterpart(why) => {
                ignored.push(format!("--{name} ({why})"));
            }
            Support::Works | Support::RenamedTo(_) | Support::Gate(_) => {}
        }
    }
    ignored.extend(obsolete);
    note_list(notices, "flags accepted without effect", ignored);
    // Reject this value as etcd does, although the option is otherwise ignored.
    if values.get(flags::DISCOVERY_FALLBACK) == "proxy" {
        return invalid(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        );
    }
    Ok(())
}
