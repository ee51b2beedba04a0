//! Options for distributed tracing.

use crate::api::traces::{MILLION, TraceSettings};
use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, flags, invalid};

/// Returns `None` if tracing is disabled. The other options are validated only if it is enabled.
pub(crate) fn settings(values: &FlagValues) -> Result<Option<TraceSettings>, ConfigError> {
    if !values.get(flags::ENABLE_DISTRIBUTED_TRACING) {
        return Ok(None);
    }
    // The text, including its spelling, is etcd's.
    let rule = "distributed tracing configurition is not valid: (tracing sampling rate must be";
    let sampling_rate = match values.get(flags::DISTRIBUTED_TRACING_SAMPLING_RATE) {
        ..0 => return invalid(format!("{rule} positive)")),
        rate if rate > MILLION.into() => return invalid(format!("{rule} less than {MILLION})")),
        rate => rate as u32,
    };
    Ok(Some(TraceSettings {
        address: values.get(flags::DISTRIBUTED_TRACING_ADDRESS),
        service_name: values.get(flags::DISTRIBUTED_TRACING_SERVICE_NAME),
        instance_id: values.get(flags::DISTRIBUTED_TRACING_INSTANCE_ID),
        sampling_rate,
    }))
}
