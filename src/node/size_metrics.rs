//! Updates the gauges of sizes and quotas for a scrape.

use std::collections::HashMap;

use prometheus::IntGaugeVec;
use prometheus::core::Collector as _;
use prometheus::proto::MetricFamily;

use crate::metrics;
use crate::proto::space::{Quota, QuotaStatus};
use crate::state::mvcc::Store;

pub(super) fn refresh(store: &Store) {
    // While a very large deletion is being committed, reading the sizes would block a thread that
    // serves requests. Leave the gauges at their previous values instead.
    if store.is_committing_sweep() {
        return;
    }
    match store.usage(b"") {
        Ok(usage) => {
            metrics::STELE_DATA_LIVE_BYTES.set(usage.bytes);
            metrics::STELE_DATA_HISTORY_BYTES.set(usage.history_bytes);
        }
        Err(error) => tracing::error!(%error, "failed to measure the store"),
    }
    let quotas = store.quotas();
    let show = |gauges: &IntGaugeVec, value: fn(&Quota, &QuotaStatus) -> Option<i64>| {
        let values = quotas.iter().filter_map(|status| {
            let quota = status.quota.as_ref()?;
            let label = quota.prefix.escape_ascii().to_string();
            Some((label, value(quota, status)?))
        });
        replace(gauges, &values.collect());
    };
    show(&metrics::STELE_QUOTA_USED_KEYS, |_, it| Some(it.keys));
    show(&metrics::STELE_QUOTA_USED_BYTES, |_, it| Some(it.bytes));
    show(&metrics::STELE_QUOTA_MAX_KEYS, |it, _| limit(it.max_keys));
    show(&metrics::STELE_QUOTA_MAX_BYTES, |it, _| limit(it.max_bytes));
}

/// Returns `None` for no limit. The series is then omitted, so that alerts never divide by zero.
fn limit(max: i64) -> Option<i64> {
    (max > 0).then_some(max)
}

/// Sets the series in `values` and removes all others. Resetting `gauges` first would be simpler,
/// but a concurrent scrape could then find no series.
fn replace(gauges: &IntGaugeVec, values: &HashMap<String, i64>) {
    for series in gauges.collect().iter().flat_map(MetricFamily::get_metric) {
        let prefix = series.get_label()[0].value();
        if !values.contains_key(prefix) {
            // An error only means that another scrape has removed it first.
            let _ = gauges.remove_label_values(&[prefix]);
        }
    }
    for (prefix, value) in values {
        gauges.with_label_values(&[prefix]).set(*value);
    }
}
