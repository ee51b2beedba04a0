//! The names of objects. A listing alone tells which revisions and times can be restored.
//!
//! ```text
//! <time>-<cluster id>-<random>/start
//! <time>-<cluster id>-<random>/heartbeat
//! <time>-<cluster id>-<random>/steps/<index>-<revision>-<time before>-<time after>
//! <time>-<cluster id>-<random>/bases/<index>-<revision>-<time>
//! <time>-<cluster id>-<random>/log/<last index>-<first index>-<revision>-<time>
//! ```

use std::fmt;

use chrono::{DateTime, NaiveDateTime, SecondsFormat, TimeDelta, Utc};

const RUN_TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// Milliseconds since 1970, on the clock of the member that wrote the object.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Time(pub(crate) i64);

impl Time {
    pub(crate) fn now() -> Time {
        Time(Utc::now().timestamp_millis())
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match DateTime::from_timestamp_millis(self.0) {
            Some(time) => f.write_str(&time.to_rfc3339_opts(SecondsFormat::Millis, true)),
            None => write!(f, "{} ms after 1970", self.0),
        }
    }
}

/// The store had this revision after this entry, and had applied the entry by this time.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Moment {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(int64, tag = "2")]
    pub(crate) revision: i64,
    #[prost(int64, tag = "3")]
    pub(crate) time_ms: i64,
}

impl Moment {
    pub(crate) fn time(&self) -> Time {
        Time(self.time_ms)
    }

    /// Whether this is early in a restored cluster's life. One that began empty needs an entry for
    /// each revision. False proves nothing.
    pub(in crate::archive) fn is_of_restored_cluster(&self) -> bool {
        const EARLY_ENTRIES: u64 = 10_000;
        self.revision.unsigned_abs() > self.index && self.index < EARLY_ENTRIES
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.revision, self.time())
    }
}

/// Between two moments, the clock went back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClockStep {
    /// The earlier moment, with the latest time that the clock then reached.
    pub(crate) from: Moment,
    /// The time of the later moment.
    pub(crate) to: Time,
}

impl ClockStep {
    /// A smaller difference is ignored, because two members record the same entry at slightly
    /// different times.
    pub(in crate::archive) const MIN_MS: i64 = 1000;

    pub(in crate::archive) fn between(from: Moment, to: Time) -> Option<ClockStep> {
        (from.time_ms - to.0 > ClockStep::MIN_MS).then_some(ClockStep { from, to })
    }

    pub(in crate::archive) fn parse(object: &str) -> Option<ClockStep> {
        let [index, revision, time_ms, to] = numbers(object, "/steps/")?;
        ClockStep::between(moment(index, revision, time_ms)?, Time(to))
    }
}

/// The folder of one leadership. Names sort in the order in which they were made.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::archive) struct RunName {
    pub(in crate::archive) text: String,
    /// Only a hint. A restored cluster has the same id, and so has one with the same options.
    pub(in crate::archive) cluster_id: u64,
}

impl RunName {
    /// A name that sorts after `newest`, whatever the clock says.
    pub(in crate::archive) fn after(newest: Option<&RunName>, cluster_id: u64) -> RunName {
        let now = Utc::now().naive_utc();
        let last =
            newest.and_then(|run| NaiveDateTime::parse_from_str(run.time(), RUN_TIME_FORMAT).ok());
        let time = last.map_or(now, |last| now.max(last + TimeDelta::seconds(1)));
        let time = time.format(RUN_TIME_FORMAT);
        let random = rand::random::<u64>();
        let text = format!("{time}-{cluster_id:016x}-{random:016x}");
        RunName { text, cluster_id }
    }

    pub(in crate::archive) fn parse(text: &str) -> Option<RunName> {
        let parts: Vec<&str> = text.split('-').collect();
        let [time, cluster_id, random] = parts[..] else {
            return None;
        };
        let is_word =
            |part: &str| part.len() == 16 && part.chars().all(|c| c.is_ascii_alphanumeric());
        let cluster_id = u64::from_str_radix(cluster_id, 16).ok()?;
        if !is_word(time) || !is_word(random) {
            return None;
        }
        Some(RunName {
            text: text.to_owned(),
            cluster_id,
        })
    }

    /// The first eight digits of the random part, by which people name a line.
    pub(in crate::archive) fn short(&self) -> &str {
        &self.text[self.text.len() - 16..][..8]
    }

    pub(in crate::archive) fn time(&self) -> &str {
        &self.text[..16]
    }

    pub(in crate::archive) fn heartbeat(&self) -> String {
        format!("{}/heartbeat", self.text)
    }

    pub(in crate::archive) fn step(&self, ClockStep { from, to }: &ClockStep) -> String {
        let Moment {
            index,
            revision,
            time_ms,
        } = from;
        format!(
            "{}/steps/{index:020}-{revision}-{time_ms}-{}",
            self.text, to.0
        )
    }

    pub(in crate::archive) fn bases(&self) -> String {
        format!("{}/bases", self.text)
    }

    pub(in crate::archive) fn start(&self) -> String {
        format!("{}/start", self.text)
    }

    pub(in crate::archive) fn base(&self, base: Moment) -> String {
        let Moment {
            index,
            revision,
            time_ms,
        } = base;
        format!("{}/bases/{index:020}-{revision}-{time_ms}", self.text)
    }

    pub(in crate::archive) fn segment(&self, segment: &SegmentName) -> String {
        let SegmentName { first, end, .. } = segment;
        let prefix = self.segments_from(end.index);
        format!("{prefix}-{first}-{}-{}", end.revision, end.time_ms)
    }

    pub(in crate::archive) fn log(&self) -> String {
        format!("{}/log", self.text)
    }

    /// The names of the segments that end at or after `index` sort after this text.
    pub(in crate::archive) fn segments_from(&self, index: u64) -> String {
        format!("{}/{index:020}", self.log())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::archive) struct BaseName {
    pub(in crate::archive) moment: Moment,
    /// The object's size, from the listing.
    pub(in crate::archive) bytes: u64,
}

impl BaseName {
    pub(in crate::archive) fn parse(object: &str, bytes: u64) -> Option<BaseName> {
        let [index, revision, time_ms] = numbers(object, "/bases/")?;
        let moment = moment(index, revision, time_ms)?;
        Some(BaseName { moment, bytes })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::archive) struct SegmentName {
    pub(in crate::archive) first: u64,
    /// The last entry, with the revision and the time of the newest [`Moment`] up to that entry.
    pub(in crate::archive) end: Moment,
    /// The object's size, from the listing.
    pub(in crate::archive) bytes: u64,
}

impl SegmentName {
    pub(in crate::archive) fn parse(object: &str, bytes: u64) -> Option<SegmentName> {
        let [last, first, revision, time_ms] = numbers(object, "/log/")?;
        let end = moment(last, revision, time_ms)?;
        let first = u64::try_from(first)
            .ok()
            .filter(|first| (1..=end.index).contains(first))?;
        Some(SegmentName { first, end, bytes })
    }
}

/// Parses the `N` numbers, separated by dashes, that follow `infix` in an object's name.
fn numbers<const N: usize>(object: &str, infix: &str) -> Option<[i64; N]> {
    let (_, suffix) = object.split_once(infix)?;
    let numbers: Option<Vec<i64>> = suffix.split('-').map(|part| part.parse().ok()).collect();
    numbers?.try_into().ok()
}

fn moment(index: i64, revision: i64, time_ms: i64) -> Option<Moment> {
    Some(Moment {
        index: index.try_into().ok()?,
        revision,
        time_ms,
    })
}
