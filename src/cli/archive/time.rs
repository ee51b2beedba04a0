//! Reads the moment of `--time`, and ages, as people type them.

use std::time::Duration;

use chrono::{DateTime, NaiveDateTime, NaiveTime, TimeDelta, TimeZone};

use crate::archive::Time;
use crate::config::parse_duration;

const FORMS: &str = "expected a time such as 2026-12-28T14:30:00Z, \"2026-12-28 14:30\" or 14:30 \
    (both local), or \"10m ago\"";

/// A time without an offset is in the zone of `now`, and one without a date is today.
pub(super) fn parse_time<Zone: TimeZone>(text: &str, now: DateTime<Zone>) -> Result<Time, String> {
    let lower = text.trim().to_lowercase();
    if let Some(ago) = lower.strip_suffix("ago") {
        let ago = parse_age(ago).ok();
        let time = ago.and_then(|ago| now.checked_sub_signed(TimeDelta::from_std(ago).ok()?));
        return Ok(Time(time.ok_or(FORMS)?.timestamp_millis()));
    }

    // Normalize the spellings of UTC, of the decimal point and of the separator after the date.
    let text = lower
        .replace("+0000 utc", "z")
        .replace(" utc", "z")
        .replace(',', ".")
        .replace('t', " ")
        .replace('z', "+00:00");
    for clock in ["%H:%M:%S%.f", "%H:%M"] {
        if let Ok(time) = DateTime::parse_from_str(&text, &format!("%Y-%m-%d {clock} %#z")) {
            return Ok(Time(time.timestamp_millis()));
        }
        let today =
            NaiveTime::parse_from_str(&text, clock).map(|time| now.date_naive().and_time(time));
        let dated = || NaiveDateTime::parse_from_str(&text, &format!("%Y-%m-%d {clock}"));
        if let Ok(local) = today.or_else(|_| dated()) {
            let time = now.timezone().from_local_datetime(&local).single();
            let time =
                time.ok_or("the clocks change at this time; add an offset, such as +01:00")?;
            return Ok(Time(time.timestamp_millis()));
        }
    }
    Err(FORMS.to_owned())
}

/// Refuses a negative duration. It would be read as zero, and so restore the newest state or make a
/// sound archive look too old.
pub(super) fn parse_age(text: &str) -> Result<Duration, String> {
    if text.trim_start().starts_with('-') {
        return Err("an age cannot be negative; use one such as 5m".to_owned());
    }
    parse_duration(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_type_them() {
        let now = DateTime::parse_from_rfc3339("2026-12-28T15:40:00+01:00").unwrap();
        for text in [
            "2026-12-28T14:30:00.000Z",
            "2026-12-28t14:30z",
            "2026-12-28 14:30:00 UTC",
            "2026-12-28 14:30:00 +0000 UTC",
            "2026-12-28T15:30:00,000000000+01:00",
            "2026-12-28T09:30:00-05:00",
            "2026-12-28 16:30:00 +0200",
            "2026-12-28T15:30:00",
            " 2026-12-28 15:30 ",
            "15:30",
            "15:30:00",
            "10m ago",
            "10 minutes ago",
            "9m 60s Ago",
        ] {
            let time = parse_time(text, now).map(|time| time.to_string());
            assert_eq!(time.as_deref(), Ok("2026-12-28T14:30:00.000Z"), "{text}");
        }
        for text in [
            "",
            "ago",
            "10m",
            "2026-12-28",
            "25:00",
            "2026-13-01 10:00",
            "999999y ago",
            "999999w ago",
            "-10m ago",
        ] {
            assert_eq!(parse_time(text, now), Err(FORMS.to_owned()), "{text}");
        }
    }
}
