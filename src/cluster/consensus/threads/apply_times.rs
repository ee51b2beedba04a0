//! Metrics for how long each kind of command takes to apply, and how long compactions take.

use std::time::{Duration, Instant, UNIX_EPOCH};

use prometheus::local::LocalHistogram;

use crate::metrics;
use crate::state::machine::command::Body;

pub(super) struct ApplyTimes {
    /// For each kind of command, the histograms of failures and of successes.
    kinds: Vec<(&'static str, [LocalHistogram; 2])>,
    /// When the running compaction began.
    compacting_since: Option<Instant>,
    lap_began: Instant,
}

impl ApplyTimes {
    pub(super) fn new() -> ApplyTimes {
        ApplyTimes {
            kinds: Vec::new(),
            compacting_since: None,
            lap_began: Instant::now(),
        }
    }

    pub(super) fn restart_clock(&mut self) {
        self.lap_began = Instant::now();
    }

    /// Returns the time since the previous command and restarts the clock, with one clock read.
    pub(super) fn lap(&mut self) -> Duration {
        let began = self.lap_began;
        self.restart_clock();
        self.lap_began - began
    }

    /// Adds the durations recorded since the last call to the shared histograms.
    pub(super) fn publish(&self) {
        let histograms = self.kinds.iter().flat_map(|(_, histograms)| histograms);
        histograms.for_each(LocalHistogram::flush);
    }

    /// Records a command that the machine has applied or refused.
    pub(super) fn applied(&mut self, body: &Body, is_success: bool, spent: Duration) {
        let Some(kind) = body.metric_label() else {
            return;
        };
        let known = self.kinds.iter().position(|(name, _)| *name == kind);
        let position = known.unwrap_or_else(|| {
            let family = &metrics::SERVER_APPLY_DURATION_SECONDS;
            let of = |success| family.with_label_values(&["v3", kind, success]).local();
            self.kinds.push((kind, ["false", "true"].map(of)));
            self.kinds.len() - 1
        });
        self.kinds[position].1[usize::from(is_success)].observe(spent.as_secs_f64());
        if body.starts_removal() && is_success {
            metrics::DEBUGGING_MVCC_INDEX_COMPACTION_PAUSE_DURATION_MILLISECONDS
                .observe(milliseconds(spent));
            self.compacting_since.get_or_insert_with(Instant::now);
        }
    }

    /// Records one step of a compaction.
    pub(super) fn removed(&mut self, spent: Duration, has_more: bool) {
        // A compaction that was resumed after a restart is not measured.
        let Some(since) = self.compacting_since else {
            return;
        };
        metrics::DEBUGGING_MVCC_DB_COMPACTION_PAUSE_DURATION_MILLISECONDS
            .observe(milliseconds(spent));
        if has_more {
            return;
        }
        self.compacting_since = None;
        metrics::DEBUGGING_MVCC_DB_COMPACTION_TOTAL_DURATION_MILLISECONDS
            .observe(milliseconds(since.elapsed()));
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        metrics::DEBUGGING_MVCC_DB_COMPACTION_LAST.set(now.cast_signed());
    }
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
