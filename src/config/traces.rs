//! Options for distributed tracing.

use super::source::Values;
use super::{ConfigError, flags, invalid};
use crate::traces::{MILLION, TraceSettings};

/// Returns `None` if tracing is disabled. The other options are validated only if it is enabled.
pub(super) fn settings(values: &Values) -> Result<Option<TraceSettings>, ConfigError> {
    if !values.get(flags::ENABLE_DISTRIBUTED_TRACING) {
        return Ok(None);
    }
    let wrong = |problem: String| {
        invalid(format!(
            "distributed tracing configurition is not valid: ({problem})"
        ))
    };
    let rate = values.get(flags::DISTRIBUTED_TRACING_SAMPLING_RATE);
    if rate < 0 {
        return wrong("tracing sampling rate must be positive".to_owned());
    }
    let sampling_rate = match u32::try_from(rate) {
        Ok(rate) if rate <= MILLION => rate,
        _ => return wrong(format!("tracing sampling rate must be less than {MILLION}")),
    };
    Ok(Some(TraceSettings {
        address: values.get(flags::DISTRIBUTED_TRACING_ADDRESS),
        service_name: values.get(flags::DISTRIBUTED_TRACING_SERVICE_NAME),
        instance_id: values.get(flags::DISTRIBUTED_TRACING_INSTANCE_ID),
        sampling_rate,
    }))
}
