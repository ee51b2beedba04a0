//! The metrics. `table` defines them, and `scrape` renders them for Prometheus.

mod budgets;
mod extensive;
mod identity;
mod peers;
mod process;
mod scrape;
mod spec;
mod table;

use std::sync::LazyLock;

use prometheus::Registry;

pub(crate) use budgets::{budget_of_permits, register_budget};
pub(crate) use extensive::{is_extensive, set_extensive};
pub(crate) use identity::set_identity;
pub(crate) use peers::{forget_peer, record_removed_peer};
pub(crate) use scrape::render;
pub(crate) use table::*;

/// The content type of [`render`]'s text.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

static REGISTRY: LazyLock<Registry> = LazyLock::new(Registry::new);

/// The names of all metrics except `process_*`.
pub fn names() -> impl Iterator<Item = &'static str> {
    TABLE.iter().map(|(.., spec)| spec.name)
}

/// The name, type, labels and help text of each metric.
#[cfg(test)]
pub(crate) fn descriptions()
-> impl Iterator<Item = (&'static str, String, &'static [&'static str], &'static str)> {
    TABLE.iter().map(|(_, kind, spec)| {
        let kind = kind.trim_start_matches("Int").trim_end_matches("Vec");
        (spec.name, kind.to_lowercase(), spec.labels, spec.help)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd's metrics. The columns are group, name, type, labels and buckets.
    fn etcd_rows() -> impl Iterator<Item = [&'static str; 5]> {
        let lines = include_str!("../../tests/data/metrics.tsv").lines();
        let rows = lines.skip_while(|row| !row.starts_with("group\t")).skip(1);
        rows.map(|row| *Vec::from_iter(row.split('\t')).first_chunk().unwrap())
    }

    #[test]
    fn dashboards_find_every_metric_they_use() {
        for [group, name, ..] in etcd_rows() {
            // Prometheus adds `up` itself, and `process_*` is not in the table.
            if group.starts_with(['1', '2']) && name != "up" && !name.starts_with("process_") {
                assert!(names().any(|ours| ours == name), "{name} is missing");
            }
        }
    }

    #[test]
    fn rows_agree_with_etcd() {
        for (name, kind, spec) in TABLE.iter().filter(|row| !row.0.starts_with("STELE_")) {
            let row = etcd_rows().find(|row| row[1] == spec.name);
            let [_, _, etcd_kind, labels, buckets] = row.expect(name);
            assert_eq!(*name, spec.name.trim_start_matches("etcd_").to_uppercase());
            assert_eq!(spec.labels.join(","), labels, "{name}");
            assert!(kind.to_lowercase().contains(etcd_kind), "{name}");
            assert_eq!(kind.ends_with("Vec"), !labels.is_empty(), "{name}");
            let numbers = buckets.split(['(', ',', ' ', ')']).flat_map(str::parse);
            let expected = match Vec::<f64>::from_iter(numbers)[..] {
                [start, factor, count] if buckets.starts_with("ExponentialBuckets") => {
                    prometheus::exponential_buckets(start, factor, count as usize).unwrap()
                }
                ref bounds => bounds.to_vec(),
            };
            assert_eq!(spec.upper_bounds(), expected, "{name}");
        }
    }

    #[test]
    fn a_scrape_shows_untouched_metrics_as_zero() {
        set_identity("3.7.3", 0x8e9e_05c5_2164_694d);
        CLUSTER_VERSION.with_label_values(&["3.7"]).set(1);
        let text = render();
        for line in [
            "# TYPE etcd_server_proposals_committed_total gauge",
            "etcd_debugging_snap_save_marshalling_duration_seconds_count 0",
            "etcd_disk_backend_defrag_duration_seconds_bucket{le=\"409.6\"} 0",
            "etcd_server_version{server_version=\"3.7.3\"} 1",
            "etcd_cluster_version{cluster_version=\"3.7\"} 1",
            "etcd_server_id{server_id=\"8e9e05c52164694d\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
        assert!(text.contains("\nprocess_resident_memory_bytes "));
    }

    /// The metric names in a PromQL expression.
    fn metrics_in(expression: &str) -> Vec<String> {
        // Remove strings, label selectors and the labels to group by.
        let mut text = expression.to_owned();
        for (open, close) in [("\"", '"'), ("{", '}'), (" by (", ')')] {
            while let Some((before, rest)) = text.split_once(open) {
                text = format!("{before} {}", rest.split_once(close).unwrap().1);
            }
        }
        // Of the remaining words, functions end with `(` and variables begin with `$`.
        let text = text.replace('(', "( ");
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"_$(".contains(c));
        let is_metric = |word: &&str| word.contains('_') && !word.contains(['$', '(']);
        words.filter(is_metric).map(str::to_owned).collect()
    }

    #[test]
    fn our_dashboard_and_alerts_show_metrics_that_exist() {
        let dashboard = include_str!("../../docker/monitoring/dashboard.json");
        let alerts = include_str!("../../docker/monitoring/alerts.yaml");
        let dashboard = dashboard.lines().filter_map(|line| {
            let text = line.trim().strip_prefix("\"expr\": ")?;
            serde_json::from_str(text.trim_end_matches(',')).ok()
        });
        let alerts = alerts
            .lines()
            .filter_map(|line| line.trim().strip_prefix("expr: "));
        let expressions: Vec<String> = dashboard.chain(alerts.map(str::to_owned)).collect();
        assert!(expressions.len() > 30, "{expressions:#?}");
        let of_process = render();
        for expression in expressions {
            for name in metrics_in(&expression) {
                let parts = ["_bucket", "_sum", "_count"];
                let family = parts.iter().find_map(|part| name.strip_suffix(part));
                let is_known = names().any(|known| known == name || Some(known) == family)
                    || of_process.contains(&format!("# TYPE {name} "));
                assert!(is_known, "{name} in {expression}");
            }
        }
    }
}
