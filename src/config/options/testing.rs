//! Options for a server that clients are tested against.

use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, flags, invalid};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Testing {
    /// Whether the service for faults exists.
    pub has_faults: bool,
    /// The seed of random faults, if they are on.
    pub chaos_seed: Option<u64>,
    /// Whether the server stops when the process that started it exits.
    pub exits_with_parent: bool,
}

pub(crate) fn testing(values: &FlagValues) -> Result<Testing, ConfigError> {
    let chaos_seed = match values.get(flags::STELE_CHAOS).trim() {
        "" => None,
        seed => Some(seed.parse().or_else(|_| {
            invalid(format!(
                "--stele-chaos: {seed:?} is not a seed; give a whole number, such as 1"
            ))
        })?),
    };
    Ok(Testing {
        has_faults: values.get(flags::STELE_FAULTS) || chaos_seed.is_some(),
        chaos_seed,
        exits_with_parent: values.get(flags::STELE_EXIT_WITH_PARENT),
    })
}
