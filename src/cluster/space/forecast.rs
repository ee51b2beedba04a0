//! Predicts when the store reaches its limit and when the disk is full, for the log and metrics.
//!
//! Each prediction is a least-squares line through the last hour of samples, which evens out
//! flushes and compactions.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tracing::{Level, info, warn};

use crate::limits::LogLimit;
use crate::metrics;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// A forecast needs half a minute of samples and uses at most an hour. A log line needs ten minutes
/// of samples, so that a short burst of writes does not trigger one.
const MIN_SAMPLES: usize = 4;
const MIN_SAMPLES_TO_LOG: usize = 60;
const MAX_SAMPLES: usize = 360;

const HOUR_SECONDS: f64 = 3600.0;
const WARN_BELOW_HOURS: f64 = 24.0;
const LOG_BELOW_HOURS: f64 = 30.0 * 24.0;

#[derive(Default)]
pub(super) struct Forecast {
    /// The bytes left below the store's limit.
    store_room: Trend,
    disk_free: Trend,
    hourly: LogLimit<3600>,
}

impl Forecast {
    /// Returns the level of the line that it has logged, if any.
    pub(super) fn record(
        &mut self,
        store_room_bytes: u64,
        disk_free_bytes: u64,
        now: Instant,
    ) -> Option<Level> {
        let last = self.store_room.0.back();
        if last.is_some_and(|&(at, _)| now < at + SAMPLE_INTERVAL) {
            return None;
        }
        let until_limit = self.store_room.seconds_left(store_room_bytes, now);
        let until_disk_full = self.disk_free.seconds_left(disk_free_bytes, now);
        metrics::STELE_SPACE_UNTIL_LIMIT_SECONDS.set(until_limit);
        metrics::STELE_SPACE_UNTIL_DISK_FULL_SECONDS.set(until_disk_full);

        if self.store_room.0.len() < MIN_SAMPLES_TO_LOG {
            return None;
        }
        let hours = until_limit.min(until_disk_full) / HOUR_SECONDS;
        let is_urgent = hours < WARN_BELOW_HOURS;
        let level = if is_urgent { Level::WARN } else { Level::INFO };
        if hours >= LOG_BELOW_HOURS || self.hourly.admit(level.as_str(), now).is_none() {
            return None;
        }
        let text = format!(
            "at the current growth, the store reaches its limit {} and the disk is full {}",
            in_words(until_limit),
            in_words(until_disk_full)
        );
        match is_urgent {
            true => warn!(store_room_bytes, disk_free_bytes, "{text}"),
            false => info!(store_room_bytes, disk_free_bytes, "{text}"),
        }
        Some(level)
    }
}

/// Samples of remaining bytes, oldest first.
#[derive(Default)]
struct Trend(VecDeque<(Instant, f64)>);

impl Trend {
    /// Adds a sample and predicts the seconds until no bytes remain. Returns infinity if some bytes
    /// remain and their number is not shrinking.
    fn seconds_left(&mut self, bytes: u64, now: Instant) -> f64 {
        let left = bytes as f64;
        if self.0.len() == MAX_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back((now, left));
        let age = |at: Instant| (now - at).as_secs_f64();
        let mean_age = self.0.iter().map(|&(at, _)| age(at)).sum::<f64>() / self.0.len() as f64;
        let (mut covariance, mut variance) = (0.0, 0.0);
        for &(at, left_then) in &self.0 {
            covariance += (age(at) - mean_age) * (left_then - left);
            variance += (age(at) - mean_age).powi(2);
        }
        match bytes {
            0 => 0.0,
            _ if self.0.len() < MIN_SAMPLES || covariance <= 0.0 => f64::INFINITY,
            _ => (left * variance / covariance).round(),
        }
    }
}

fn in_words(seconds: f64) -> String {
    let hours = seconds / HOUR_SECONDS;
    match hours {
        _ if seconds < 120.0 => "within 2 minutes".to_owned(),
        ..2.0 => format!("in {:.0} minutes", hours * 60.0),
        ..48.0 => format!("in {hours:.0} hours"),
        ..8760.0 => format!("in {:.0} days", hours / 24.0),
        _ => "in over a year".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn predict(samples: u32, left: impl Fn(u32) -> u32) -> String {
        let (mut trend, start) = (Trend::default(), Instant::now());
        let add = |_, n| trend.seconds_left(left(n).into(), start + SAMPLE_INTERVAL * n);
        in_words((0..samples).fold(0.0, add))
    }

    #[test]
    fn the_prediction_follows_the_last_hour() {
        assert_eq!(predict(11, |n| 70 - n), "in 10 minutes");
        assert_eq!(predict(360, |n| 26_000 - n - n % 5 * 50), "in 3 days");
        assert_eq!(predict(1, |_| 0), "within 2 minutes");
        // There is no forecast if there are too few samples, if the store shrinks, or if its
        // growth ended over an hour ago.
        assert_eq!(predict(3, |n| 70 - n), "in over a year");
        assert_eq!(predict(11, |n| 70 + n), "in over a year");
        assert_eq!(predict(400, |n| 70 - n.min(30)), "in over a year");
    }

    #[test]
    fn a_warning_needs_ten_minutes_of_growth_and_repeats_hourly() {
        let (mut forecast, start) = (Forecast::default(), Instant::now());
        let mut lines = Vec::new();
        for second in 0..5000 {
            let level =
                forecast.record(9000 - second, 1 << 30, start + Duration::from_secs(second));
            lines.extend(level.map(|level| (second, level == Level::WARN)));
        }
        assert_eq!(lines, [(590, true), (4190, true)]);
    }
}
