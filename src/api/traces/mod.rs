//! Sends traces of calls to an OpenTelemetry collector (`--enable-distributed-tracing`).
//!
//! A sampled call becomes one span, with an event for each phase of the call. If the client sends a
//! `traceparent` header, that header says whether to sample. Otherwise the trace id decides.
//! OpenTelemetry's SDK samples and queues the spans, and its thread passes them to [`export`]. If the
//! collector is too slow, new spans are dropped.
//!
//! The SDK takes its defaults from `OTEL_*` variables, so every such setting is given here. If
//! tracing is disabled, there is no [`Tracer`], no thread and no overhead per call.

mod export;

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{Span as _, SpanBuilder, SpanKind, Status, TracerProvider as _};
use opentelemetry::{Context, InstrumentationScope, KeyValue};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider, SpanExporter,
    SpanLimits,
};

use export::Collector;

/// The defaults of OpenTelemetry's SDKs. The queue holds a few seconds of spans at usual sampling rates.
const QUEUE_SPANS: usize = 2048;
const BATCH_SPANS: usize = 512;
const BATCH_DELAY: Duration = Duration::from_secs(5);

/// The lengths of a `traceparent`'s version, trace id, parent id and flags.
const FIELD_BYTES: [usize; 4] = [2, 32, 16, 2];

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

/// A running call. It becomes the SDK's span only when it is answered, because the SDK would also
/// export a span that is dropped.
pub(crate) struct Span {
    /// `package.Service/Method`.
    name: &'static str,
    parent: Context,
    began: SystemTime,
}

/// Creates one server's spans. When it is dropped, the SDK's thread sends the queued spans and ends.
pub(crate) struct Tracer {
    provider: SdkTracerProvider,
    spans: SdkTracer,
}

impl Tracer {
    /// Starts the exporter. Must be called on the runtime.
    pub(crate) fn start(settings: TraceSettings) -> Tracer {
        let collector = Collector::new(settings.address.clone());
        Tracer::with_exporter(settings, collector)
    }

    fn with_exporter(settings: TraceSettings, exporter: impl SpanExporter + 'static) -> Tracer {
        let mut resource = Resource::builder_empty().with_service_name(settings.service_name);
        if !settings.instance_id.is_empty() {
            let id = KeyValue::new("service.instance.id", settings.instance_id);
            resource = resource.with_attribute(id);
        }

        let batches = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUE_SPANS)
            .with_max_export_batch_size(BATCH_SPANS)
            .with_scheduled_delay(BATCH_DELAY);
        let provider = SdkTracerProvider::builder()
            .with_span_processor(BatchSpanProcessor::new(exporter, batches.build()))
            .with_sampler(sampler(settings.sampling_rate))
            .with_span_limits(SpanLimits::default())
            .with_resource(resource.build())
            .build();

        let scope = InstrumentationScope::builder("stele").with_version(env!("CARGO_PKG_VERSION"));
        let spans = provider.tracer_with_scope(scope.build());
        Tracer { provider, spans }
    }

    /// Ends a span with a gRPC code, and queues it if it is sampled. The steps are the phases of the
    /// call. Each has a name and an end time, counted from the start of the call.
    pub(crate) fn finish(
        &self,
        call: &Span,
        code: i32,
        steps: impl IntoIterator<Item = (&'static str, Duration)>,
    ) {
        let mut span = SpanBuilder::from_name(call.name)
            .with_kind(SpanKind::Server)
            .with_start_time(call.began)
            .start_with_context(&self.spans, &call.parent);
        if !span.is_recording() {
            return;
        }

        let (service, method) = call.name.split_once('/').unwrap_or((call.name, ""));
        span.set_attributes([
            KeyValue::new("rpc.system", "grpc"),
            KeyValue::new("rpc.service", service),
            KeyValue::new("rpc.method", method),
            KeyValue::new("rpc.grpc.status_code", i64::from(code)),
        ]);
        for (name, after) in steps {
            span.add_event_with_timestamp(name, call.began + after, Vec::new());
        }
        if code != 0 {
            span.set_status(Status::error(""));
        }
        span.end();
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // The provider's own `drop` would block the runtime for five seconds while the collector is
        // silent. The error only says that we have not waited.
        let _ = self.provider.shutdown_with_timeout(Duration::ZERO);
    }
}

impl Span {
    /// Begins a call to `/package.Service/Method`. An invalid `traceparent` is ignored.
    pub(crate) fn begin(path: &'static str, traceparent: Option<&[u8]>) -> Span {
        let mut headers = HashMap::new();
        // The SDK does not check the lengths of the fields.
        let has_whole_fields = |value: &&[u8]| {
            let lengths = value.split(|byte| *byte == b'-').map(<[u8]>::len);
            lengths.take(FIELD_BYTES.len()).eq(FIELD_BYTES)
        };
        if let Some(value) = traceparent.filter(has_whole_fields) {
            let value = String::from_utf8_lossy(value).into_owned();
            headers.insert("traceparent".to_owned(), value);
        }
        Span {
            name: path.trim_start_matches('/'),
            parent: TraceContextPropagator::new().extract_with_context(&Context::new(), &headers),
            began: SystemTime::now(),
        }
    }
}

fn sampler(rate: u32) -> Sampler {
    let ratio = f64::from(rate) / f64::from(MILLION);
    Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(ratio)))
}

#[cfg(test)]
mod tests;
