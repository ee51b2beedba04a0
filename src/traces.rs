//! Traces of calls for a collector that speaks OpenTelemetry's protocol (OTLP over
//! gRPC, `--enable-distributed-tracing`).
//!
//! A sampled call becomes one span, with its steps as events. The client decides on
//! sampling if it sends a `traceparent`. Otherwise the trace id decides, as in
//! OpenTelemetry's libraries. Spans wait in a bounded queue for the [`export`] task. If the
//! collector is too slow, new spans are dropped and counted.
//!
//! Without the option there is no [`Tracer`], and a call costs nothing more.

mod export;
mod otlp;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::mpsc;

/// As many as OpenTelemetry's own libraries keep: some seconds of a busy member at
/// the usual rates.
const QUEUE_SPANS: usize = 2048;

/// The denominator of the sampling rate.
pub const MILLION: u32 = 1_000_000;

/// Where to send traces, and how many.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceSettings {
    /// `host:port` of the collector.
    pub address: String,
    pub service_name: String,
    /// Tells members with one service name apart; may be empty.
    pub instance_id: String,
    /// Out of a million calls whose clients have not decided.
    pub sampling_rate: u32,
}

/// Begins spans. Cheap to clone; the exporter ends with the last clone.
#[derive(Debug, Clone)]
pub struct Tracer {
    sampling_rate: u32,
    spans: mpsc::Sender<Span>,
    dropped: Arc<AtomicU64>,
}

/// The trace that a call belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Context {
    trace_id: [u8; 16],
    /// The id of the client's span.
    parent_id: [u8; 8],
    is_sampled: bool,
}

/// A call that is traced.
#[derive(Debug)]
pub struct Span {
    context: Context,
    name: String,
    began: Duration,
    ended: Duration,
    /// The number of the gRPC code.
    code: i32,
    /// Each step with the time from the start of the call to its end.
    steps: Vec<(&'static str, Duration)>,
}

impl Tracer {
    /// Starts the exporter. Must be called on the runtime.
    pub fn start(settings: TraceSettings) -> Tracer {
        let (spans, queue) = mpsc::channel(QUEUE_SPANS);
        let dropped = Arc::new(AtomicU64::new(0));
        let sampling_rate = settings.sampling_rate;
        tokio::spawn(export::run(settings, queue, Arc::clone(&dropped)));
        Tracer {
            sampling_rate,
            spans,
            dropped,
        }
    }

    /// The span of a call to `/package.Service/Method`, if it is to be traced.
    pub fn begin(&self, path: &str, traceparent: Option<&[u8]>) -> Option<Span> {
        let parent = traceparent.and_then(|value| str::from_utf8(value).ok());
        let context = parent.and_then(Context::parse).unwrap_or_else(|| {
            let trace_id: [u8; 16] = rand::random();
            Context {
                trace_id,
                parent_id: [0; 8],
                is_sampled: is_sampled(trace_id, self.sampling_rate),
            }
        });
        context.is_sampled.then(|| Span {
            context,
            name: path.trim_start_matches('/').to_owned(),
            began: now(),
            ended: Duration::ZERO,
            code: 0,
            steps: Vec::new(),
        })
    }

    /// Ends a span with a gRPC code and queues it for export.
    pub fn finish(
        &self,
        mut span: Span,
        code: i32,
        steps: impl IntoIterator<Item = (&'static str, Duration)>,
    ) {
        span.ended = now();
        span.code = code;
        span.steps.extend(steps);
        if self.spans.try_send(span).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Unix time, so that spans from different machines can be compared.
fn now() -> Duration {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default()
}

/// OpenTelemetry's ratio sampler: compares 63 bits of the id with a threshold.
fn is_sampled(trace_id: [u8; 16], rate: u32) -> bool {
    let half: [u8; 8] = std::array::from_fn(|position| trace_id[8 + position]);
    let bound = (1_u128 << 63) * u128::from(rate) / u128::from(MILLION);
    u128::from(u64::from_be_bytes(half) >> 1) < bound
}

impl Context {
    /// Reads `00-<trace>-<parent>-<flags>`, in hexadecimal (W3C Trace Context).
    fn parse(text: &str) -> Option<Context> {
        let mut parts = text.split('-');
        let version = parts.next()?;
        let trace_id: [u8; 16] = bytes(parts.next()?)?;
        let parent_id: [u8; 8] = bytes(parts.next()?)?;
        let [flags]: [u8; 1] = bytes(parts.next()?)?;
        // Later versions may have more fields.
        let is_whole = version != "00" || parts.next().is_none();
        let is_valid = version != "ff" && trace_id != [0; 16] && parent_id != [0; 8];
        (is_whole && is_valid).then_some(Context {
            trace_id,
            parent_id,
            is_sampled: flags & 1 == 1,
        })
    }
}

/// Exactly `N` bytes in lowercase hexadecimal digits.
fn bytes<const N: usize>(text: &str) -> Option<[u8; N]> {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if text.len() != 2 * N || !text.bytes().all(is_digit) {
        return None;
    }
    let mut found = [0; N];
    for (position, byte) in found.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * position..2 * position + 2], 16).ok()?;
    }
    Some(found)
}

#[cfg(test)]
mod tests;
