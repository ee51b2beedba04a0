//! Times calls and their steps, for traces, the slow-request log and the duration histograms.
//!
//! The clock is read once per poll, and all measurements share that reading. Code that does slow
//! work within a poll calls [`read_clock`] afterwards to refresh the reading.

use std::cell::RefCell;
use std::fmt;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use prometheus::Histogram;

use crate::metrics;

/// Only this many steps of a call are recorded.
const MAX_STEPS: usize = 6;

thread_local! {
    /// The steps of the call that this thread is polling.
    static CURRENT: RefCell<Option<Steps>> = const { RefCell::new(None) };
}

#[derive(Clone, Copy)]
pub(super) enum CallStep {
    LeaderConfirmed,
    Read,
    WaitedForTurn,
    Applied,
    Removed,
}

impl CallStep {
    /// Records the end of this step in the current call, if there is one.
    pub(super) fn done(self) {
        with_current(|steps| {
            let nanos = steps.spent().as_nanos() as u64;
            if let Some(free) = steps.done.iter_mut().find(|step| step.is_none()) {
                *free = Some((self, nanos));
            }
        });
    }

    fn name(self) -> &'static str {
        match self {
            CallStep::LeaderConfirmed => "leader confirmed",
            CallStep::Read => "read",
            CallStep::WaitedForTurn => "waited for its turn",
            CallStep::Applied => "ordered and applied",
            CallStep::Removed => "removed",
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Steps {
    pub(super) began: Instant,
    /// The last reading of the clock.
    now: Instant,
    /// The finished steps, each with its end time in nanoseconds since `began`.
    done: [Option<(CallStep, u64)>; MAX_STEPS],
}

impl Steps {
    pub(super) fn begin(now: Instant) -> Steps {
        Steps {
            began: now,
            now,
            done: [None; MAX_STEPS],
        }
    }

    /// Runs `poll`, and records in `self` each step that finishes during it.
    pub(super) fn during<T>(&mut self, now: Instant, poll: impl FnOnce() -> T) -> T {
        self.now = self.now.max(now);
        CURRENT.set(Some(*self));
        let result = poll();
        *self = CURRENT.take().expect("calls do not nest");
        result
    }

    pub(super) fn spent(&self) -> Duration {
        self.now - self.began
    }

    /// Yields each step's name and the time from the start of the call to the end of that step.
    pub(super) fn times(&self) -> impl Iterator<Item = (&'static str, Duration)> {
        let done = self.done.into_iter().flatten();
        done.map(|(step, nanos)| (step.name(), Duration::from_nanos(nanos)))
    }
}

/// Lists each step with its own duration, as in `leader confirmed 12ms, read 300ms`.
impl fmt::Display for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut separator, mut before) = ("", Duration::ZERO);
        for (step, end) in self.times() {
            write!(f, "{separator}{step} {}ms", (end - before).as_millis())?;
            (separator, before) = (", ", end);
        }
        Ok(())
    }
}

pub(super) fn read_clock() {
    with_current(|steps| steps.now = Instant::now());
}

fn now() -> Instant {
    with_current(|steps| steps.now).unwrap_or_else(Instant::now)
}

fn with_current<T>(visit: impl FnOnce(&mut Steps) -> T) -> Option<T> {
    CURRENT.with_borrow_mut(|steps| steps.as_mut().map(visit))
}

macro_rules! request_kinds {
    ($($kind:ident)*) => {
        /// The label `type` of `etcd_server_request_duration_seconds`.
        #[derive(Clone, Copy)]
        pub(super) enum RequestKind { $($kind),* }

        const KINDS: &[&str] = &[$(stringify!($kind)),*];
    };
}

request_kinds!(Range ReadonlyTxn Put DeleteRange Txn Compaction LeaseGrant LeaseRevoke Alarm);

/// The histograms of failed and of successful calls.
type Outcomes = [Histogram; 2];

static REQUESTS: LazyLock<Vec<Outcomes>> = LazyLock::new(|| {
    let family = &metrics::SERVER_REQUEST_DURATION_SECONDS;
    let outcomes = |&kind| ["false", "true"].map(|ok| family.with_label_values(&[kind, ok]));
    KINDS.iter().map(outcomes).collect()
});

/// The number of finished requests of all kinds, and their total time in seconds.
pub(super) fn request_totals() -> (u64, f64) {
    let histograms = || REQUESTS.iter().flatten();
    let count = histograms().map(Histogram::get_sample_count).sum();
    (count, histograms().map(Histogram::get_sample_sum).sum())
}

static RANGES: LazyLock<Outcomes> = LazyLock::new(|| {
    ["false", "true"].map(|ok| metrics::SERVER_RANGE_DURATION_SECONDS.with_label_values(&[ok]))
});

/// Measures the time until the timer is dropped. Records a failure unless [`Timer::succeed`] ran.
pub(super) struct Timer {
    outcomes: &'static Outcomes,
    started_at: Instant,
    is_success: bool,
}

impl Timer {
    /// Measures a valid request until it has a response.
    pub(super) fn request(kind: RequestKind) -> Timer {
        Timer::start(&REQUESTS[kind as usize])
    }

    /// Measures the part of a Range call that reads the store.
    pub(super) fn range() -> Timer {
        metrics::MVCC_RANGE_TOTAL.inc();
        Timer::start(&RANGES)
    }

    pub(super) fn succeed(mut self) {
        self.is_success = true;
    }

    fn start(outcomes: &'static Outcomes) -> Timer {
        Timer {
            outcomes,
            started_at: now(),
            is_success: false,
        }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        let seconds = (now() - self.started_at).as_secs_f64();
        self.outcomes[usize::from(self.is_success)].observe(seconds);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_shows_only_its_own_steps_with_their_durations() {
        let began = Instant::now();
        let at = |millis| began + Duration::from_millis(millis);
        let (mut steps, mut other) = (Steps::begin(began), Steps::begin(began));
        steps.during(at(12), || CallStep::LeaderConfirmed.done());
        CallStep::Removed.done();
        other.during(at(20), || (0..100).for_each(|_| CallStep::Applied.done()));
        steps.during(at(312), || CallStep::Read.done());
        assert_eq!(steps.to_string(), "leader confirmed 12ms, read 300ms");
        assert_eq!(other.times().count(), MAX_STEPS);
    }
}
