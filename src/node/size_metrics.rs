//! Updates the metrics of sizes, quotas and write rates for a scrape.

use std::collections::HashMap;

use prometheus::IntGaugeVec;
use prometheus::core::{Collector as _, MetricVec, MetricVecBuilder};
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
    show(&metrics::STELE_QUOTA_USED_KEYS, |_, used| Some(used.keys));
    show(&metrics::STELE_QUOTA_USED_BYTES, |_, used| Some(used.bytes));
    show(&metrics::STELE_QUOTA_MAX_KEYS, |quota, _| {
        limit(quota.max_keys)
    });
    show(&metrics::STELE_QUOTA_MAX_BYTES, |quota, _| {
        limit(quota.max_bytes)
    });
    show_write_rates(store);
}

fn show_write_rates(store: &Store) {
    let rates = store.write_rates().into_iter();
    let rates = rates.map(|rate| {
        (
            rate.prefix.escape_ascii().to_string(),
            rate.bytes_per_second,
        )
    });
    let rates = rates.collect();
    replace(&metrics::STELE_WRITE_RATE_MAX_BYTES_PER_SECOND, &rates);
    let refusals = &*metrics::STELE_WRITE_RATE_REFUSALS_TOTAL;
    remove_others(refusals, &rates);
    // Each counter starts at 0, so that a query sees the first refusals as an increase.
    for prefix in rates.keys() {
        refusals.with_label_values(&[prefix]);
    }
}

/// Returns `None` for no limit. The series is then omitted, so that alerts never divide by zero.
fn limit(max: i64) -> Option<i64> {
    (max > 0).then_some(max)
}

/// Sets the series in `values` and removes all others. Resetting `gauges` first would be simpler,
/// but a concurrent scrape could then find no series.
fn replace(gauges: &IntGaugeVec, values: &HashMap<String, i64>) {
    remove_others(gauges, values);
    for (prefix, value) in values {
        gauges.with_label_values(&[prefix]).set(*value);
    }
}

fn remove_others(family: &MetricVec<impl MetricVecBuilder>, kept: &HashMap<String, i64>) {
    for series in family.collect().iter().flat_map(MetricFamily::get_metric) {
        let prefix = series.get_label()[0].value();
        if !kept.contains_key(prefix) {
            // An error only means that another scrape has removed it first.
            let _ = family.remove_label_values(&[prefix]);
        }
    }
}
