//! Logs requests that are refused for their size.
//!
//! Clients match the texts of etcd's errors, so only the log can name the size and the option.

use super::LogLimit;

static WARNING: LogLimit<60> = LogLimit::new();

/// `limit_bytes` is the limit that the request has exceeded. Those of gRPC and of the JSON gateway
/// are higher than the option, but follow it.
pub(crate) fn warn_of_large_request(bytes: usize, limit_bytes: usize) {
    if WARNING.is_due() {
        tracing::warn!(
            bytes,
            limit = limit_bytes,
            "request is too large; split it, or raise --max-request-bytes on every member; \
             this is logged at most once a minute"
        );
    }
}
