//! Options for a server that clients are tested against.

use crate::api::rpc::faults::FaultSettings;
use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, flags, invalid};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Testing {
    /// `None` if the service for faults does not exist.
    pub faults: Option<FaultSettings>,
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
    let places = values.get(flags::STELE_FAULT_PLAN);
    let places = Result::from_iter(places.iter().map(|place| place.parse()));
    let faults = FaultSettings {
        chaos_seed,
        chaos_prefix: values.get(flags::STELE_CHAOS_PREFIX).into(),
        places: places.or_else(|problem| invalid(format!("--stele-fault-plan: {problem}")))?,
        has_journal: values.get(flags::STELE_FAULT_JOURNAL),
    };
    let has_faults = values.get(flags::STELE_FAULTS) || chaos_seed.is_some();
    Ok(Testing {
        faults: has_faults.then_some(faults),
        exits_with_parent: values.get(flags::STELE_EXIT_WITH_PARENT),
    })
}
