//! The record of a call: its metrics, its span, and a log line if it was slow.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Instant;

use prometheus::IntCounter;
use tonic::Code;

use super::Method;
use crate::api::rpc::slow_calls::SlowCalls;
use crate::api::rpc::status::{self, Refusal};
use crate::api::rpc::timing::Steps;
use crate::api::traces::{Span, Tracer};
use crate::metrics;

/// Limits the client versions that get a metric label, so that made-up versions cannot exhaust
/// memory. Further versions share the label `other`.
const MAX_VERSIONS: usize = 64;

/// The client versions seen so far, each with one counter for unary calls and one for streams.
static VERSIONS: [OnceLock<(String, [IntCounter; 2])>; MAX_VERSIONS] =
    [const { OnceLock::new() }; MAX_VERSIONS];

/// Dropping an unfinished record counts the call as cancelled by the client.
pub(super) struct CallRecord {
    pub(super) method: &'static Method,
    pub(super) steps: Steps,
    remote: Option<SocketAddr>,
    span: Option<Box<Span>>,
    is_finished: bool,
}

impl CallRecord {
    pub(super) fn start(
        method: &'static Method,
        now: Instant,
        remote: Option<SocketAddr>,
        tally: &mut Tally,
    ) -> CallRecord {
        tally.add(&method.counters().started, 1);
        CallRecord {
            method,
            steps: Steps::begin(now),
            remote,
            span: None,
            is_finished: false,
        }
    }

    pub(super) fn begin_span(&mut self, tracer: Option<&Tracer>, traceparent: Option<&[u8]>) {
        if tracer.is_some() && self.method.is_unary() {
            self.span = Some(Box::new(Span::begin(self.method.path, traceparent)));
        }
    }

    /// Ends the span and logs the call if it was slow. Called when the method returns, so the
    /// duration excludes the time that the client takes to read the response.
    pub(super) fn answered(&mut self, tracer: Option<&Tracer>, slow: &SlowCalls, code: Code) {
        if let (Some(tracer), Some(span)) = (tracer, self.span.take()) {
            tracer.finish(&span, code as i32, self.steps.times());
        }
        let spent = self.steps.spent();
        if spent > slow.threshold && self.method.is_unary() {
            slow.add(self.method.path, self.remote, code, &self.steps);
            let remote = self.remote.map(|address| address.to_string());
            // The wording matches etcd's, because operators search logs for it.
            tracing::warn!(
                "time spent" = ?spent,
                remote = remote.unwrap_or_default(),
                "response type" = self.method.path,
                ?code,
                steps = %self.steps,
                "request stats"
            );
        }
    }

    /// Records the call's outcome in the metrics. Does nothing if it is already recorded.
    pub(super) fn finish(&mut self, code: Code, tally: &mut Tally) {
        if std::mem::replace(&mut self.is_finished, true) {
            return;
        }
        tally.add(&self.method.counters().handled[code as usize], 1);
        if let Some(seconds) = self.method.seconds() {
            seconds.observe(self.steps.began.elapsed().as_secs_f64());
        }
    }
}

impl Drop for CallRecord {
    fn drop(&mut self) {
        self.finish(Code::Cancelled, &mut Tally::default());
    }
}

/// Collects the counter increments of one pass, in which a connection polls all of its ready calls.
/// All threads share the counters, so updating them once per pass instead of once per call reduces
/// contention.
#[derive(Default)]
pub(super) struct Tally {
    counts: Vec<(&'static IntCounter, u64)>,
}

impl Tally {
    pub(super) fn received(&mut self, method: &'static Method, bytes: usize) {
        self.add(&method.counters().received, 1);
        self.add(&metrics::NETWORK_CLIENT_GRPC_RECEIVED_BYTES_TOTAL, bytes);
    }

    pub(super) fn sent(&mut self, method: &'static Method, messages: usize, bytes: usize) {
        self.add(&method.counters().sent, messages);
        self.add(&metrics::NETWORK_CLIENT_GRPC_SENT_BYTES_TOTAL, bytes);
    }

    /// Counts a call under its client's API version (GEN-20).
    pub(super) fn client_version(
        &mut self,
        method: &Method,
        version: Option<&[u8]>,
    ) -> Result<(), Refusal> {
        let version = version.map_or(Ok("unknown"), str::from_utf8);
        let version = version.map_err(|_| status::INVALID_CLIENT_API_VERSION)?;
        let family = &metrics::SERVER_CLIENT_REQUESTS_TOTAL;
        let register =
            |version| ["unary", "stream"].map(|kind| family.with_label_values(&[kind, version]));
        let new = || (version.to_owned(), register(version));
        let mut known = VERSIONS.iter().map(|slot| slot.get_or_init(new));
        let kind = usize::from(!method.is_unary());
        match known.find(|(name, _)| name == version) {
            Some((_, counters)) => self.add(&counters[kind], 1),
            None => register("other")[kind].inc(),
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) {
        for (counter, count) in self.counts.drain(..) {
            counter.inc_by(count);
        }
    }

    fn add(&mut self, counter: &'static IntCounter, count: usize) {
        let mut counts = self.counts.iter_mut();
        match counts.find(|(known, _)| std::ptr::eq(*known, counter)) {
            Some((_, sum)) => *sum += count as u64,
            None => self.counts.push((counter, count as u64)),
        }
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        self.flush();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::rpc::api::METHODS;
    use crate::api::rpc::grpc::Cardinality;

    #[test]
    fn calls_are_counted_by_code_and_a_dropped_one_is_cancelled() {
        let method: &Method = Box::leak(Method::new("/a.B/C", Cardinality::Unary).into());
        let mut tally = Tally::default();
        CallRecord::start(method, Instant::now(), None, &mut tally)
            .finish(Code::NotFound, &mut tally);
        drop(CallRecord::start(method, Instant::now(), None, &mut tally));
        tally.flush();
        assert_eq!(method.counters().started.get(), 2);
        let labels = r#"grpc_method="C",grpc_service="a.B",grpc_type="unary""#;
        for (code, count) in [("NotFound", 1), ("Canceled", 1), ("Unauthenticated", 0)] {
            let line = format!("handled_total{{grpc_code=\"{code}\",{labels}}} {count}\n");
            assert!(metrics::render().contains(&line), "{line}");
        }
    }

    #[test]
    fn the_number_of_client_versions_is_limited() {
        let count = |version: &[u8]| Tally::default().client_version(&METHODS[0].0, Some(version));
        for minor in 0..MAX_VERSIONS + 10 {
            assert_eq!(count(format!("9.{minor}").as_bytes()), Ok(()));
        }
        let other = metrics::SERVER_CLIENT_REQUESTS_TOTAL.with_label_values(&["unary", "other"]);
        assert!(other.get() >= 10);
        assert_eq!(count(b"\xff"), Err(status::INVALID_CLIENT_API_VERSION));
    }
}
