//! Sends traces of calls to an OpenTelemetry collector (`--enable-distributed-tracing`).
//!
//! A sampled call becomes one span, with an event for each phase of the call. If the client sends a
//! `traceparent` header, that header says whether to sample. Otherwise sampling depends on the
//! trace id, as in OpenTelemetry's libraries. Spans wait in a bounded queue for the [`export`]
//! task. If the collector is too slow, new spans are dropped and counted.
//!
//! If tracing is disabled, there is no [`Tracer`] and no overhead per call.

mod export;
mod otlp;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::mpsc;

pub(crate) use otlp::Span;
use otlp::{Attribute, SpanEvent};

use crate::limits::tasks;

/// The default queue size of OpenTelemetry's SDKs: a few seconds of spans at usual sampling rates.
const QUEUE_SPANS: usize = 2048;

/// The denominator of the sampling rate.
pub(crate) const MILLION: u32 = 1_000_000;

/// Where to send traces, and how many.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceSettings {
    /// `host:port` of the collector.
    pub address: String,
    pub service_name: String,
    /// Distinguishes members that have the same service name. May be empty.
    pub instance_id: String,
    /// How many calls per million are traced. It applies to calls without a `traceparent` header.
    pub sampling_rate: u32,
}

/// Creates spans. Cheap to clone. The exporter stops when the last clone is dropped.
#[derive(Debug, Clone)]
pub(crate) struct Tracer {
    sampling_rate: u32,
    spans: mpsc::Sender<Span>,
    dropped: Arc<AtomicU64>,
}

impl Tracer {
    /// Starts the exporter. Must be called on the runtime.
    pub(crate) fn start(settings: TraceSettings) -> Tracer {
        let (spans, queue) = mpsc::channel(QUEUE_SPANS);
        let dropped = Arc::new(AtomicU64::new(0));
        let sampling_rate = settings.sampling_rate;
        tasks::spawn(export::run(settings, queue, Arc::clone(&dropped)));
        Tracer {
            sampling_rate,
            spans,
            dropped,
        }
    }

    /// Begins the span of a call to `/package.Service/Method`, if the call is sampled.
    pub(crate) fn begin(&self, path: &str, traceparent: Option<&[u8]>) -> Option<Span> {
        let (trace_id, parent_id, is_sampled) = match traceparent.and_then(parse_traceparent) {
            Some((trace_id, parent_id, is_sampled)) => (trace_id, Some(parent_id), is_sampled),
            None => {
                let trace_id = rand::random();
                (trace_id, None, is_sampled(trace_id, self.sampling_rate))
            }
        };
        is_sampled.then(|| Span {
            trace_id: trace_id.to_be_bytes().into(),
            span_id: rand::random::<[u8; 8]>().into(),
            parent_span_id: parent_id.into_iter().flat_map(u64::to_be_bytes).collect(),
            name: path.trim_start_matches('/').to_owned(),
            kind: otlp::KIND_SERVER,
            start_time: unix_nanos(),
            ..Span::default()
        })
    }

    /// Ends a span with a gRPC code and queues it for export. The steps are the phases of the call.
    /// Each has a name and an end time, counted from the start of the call.
    pub(crate) fn finish(
        &self,
        mut span: Span,
        code: i32,
        steps: impl IntoIterator<Item = (&'static str, Duration)>,
    ) {
        span.end_time = unix_nanos();
        let (service, method) = span.name.split_once('/').unwrap_or((&span.name, ""));
        span.attributes = vec![
            Attribute::text("rpc.system", "grpc"),
            Attribute::text("rpc.service", service),
            Attribute::text("rpc.method", method),
            Attribute::number("rpc.grpc.status_code", code.into()),
        ];
        for (name, after) in steps {
            let (name, time) = (name.to_owned(), span.start_time + after.as_nanos() as u64);
            span.events.push(SpanEvent { time, name });
        }
        span.status = (code != 0).then_some(otlp::STATUS_ERROR);
        if self.spans.try_send(span).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn unix_nanos() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64
}

/// OpenTelemetry's ratio sampler: compares 63 bits of the id with a threshold.
fn is_sampled(trace_id: u128, rate: u32) -> bool {
    let bound = (1_u128 << 63) * u128::from(rate) / u128::from(MILLION);
    u128::from(trace_id as u64 >> 1) < bound
}

/// Parses `00-<trace>-<parent>-<flags>` (W3C Trace Context). Returns the trace id, the id of the
/// client's span, and whether the client samples the trace.
fn parse_traceparent(header: &[u8]) -> Option<(u128, u64, bool)> {
    let mut parts = str::from_utf8(header).ok()?.split('-');
    let version = parts.next()?;
    let mut hex = |digits: usize| {
        let part = parts.next().filter(|part| part.len() == digits)?;
        let is_lowercase = part.bytes().all(|c| matches!(c, b'0'..=b'9' | b'a'..=b'f'));
        u128::from_str_radix(part, 16).ok().filter(|_| is_lowercase)
    };
    let (trace_id, parent_id, flags) = (hex(32)?, hex(16)? as u64, hex(2)?);
    // Later versions may have more fields.
    let is_whole = version != "00" || parts.next().is_none();
    let is_valid = version != "ff" && trace_id != 0 && parent_id != 0;
    (is_whole && is_valid).then_some((trace_id, parent_id, flags & 1 == 1))
}

#[cfg(test)]
mod tests;
