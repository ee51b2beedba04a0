//! Answers a scrape.

use prometheus::TextEncoder;

use super::{
    OS_FD_USED, PROMHTTP_METRIC_HANDLER_REQUESTS_TOTAL, REGISTRY, STELE_MEMORY_BUDGET_LIMIT_BYTES,
    STELE_MEMORY_BUDGET_USED_BYTES, budgets, process, register_all,
};

/// All metrics in Prometheus's text format (see [`super::CONTENT_TYPE`]).
pub(crate) fn render() -> String {
    register_all();
    // As in etcd, these series exist from the start.
    for code in ["200", "500", "503"] {
        PROMHTTP_METRIC_HANDLER_REQUESTS_TOTAL.with_label_values(&[code]);
    }
    if let Ok(entries) = std::fs::read_dir("/proc/self/fd") {
        OS_FD_USED.set(entries.count() as i64);
    }
    budgets::visit(|name, limit_bytes, used_bytes| {
        let limit = STELE_MEMORY_BUDGET_LIMIT_BYTES.with_label_values(&[name]);
        limit.set(i64::try_from(limit_bytes).unwrap_or(i64::MAX));
        let used = STELE_MEMORY_BUDGET_USED_BYTES.with_label_values(&[name]);
        used.set(used_bytes as i64);
    });

    let mut families = REGISTRY.gather();
    families.extend(process::collect());
    families.sort_by(|one, other| one.name().cmp(other.name()));
    let mut text = String::with_capacity(64 << 10);
    // Encoding fails only if a family has no name or no samples. The registry omits empty families.
    if let Err(error) = TextEncoder::new().encode_utf8(&families, &mut text) {
        tracing::error!(%error, "failed to encode the metrics");
    }
    text
}
