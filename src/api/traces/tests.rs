//! Tests of sampling, and of exports to a mock collector.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use bytes::Bytes;
use opentelemetry::trace::{TraceContextExt as _, TraceId};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SamplingDecision, ShouldSample as _, SpanData};
use tokio::sync::mpsc;

use super::*;

const PATH: &str = "/etcdserverpb.KV/Range";

/// Blocks until the test takes the batch.
#[derive(Debug)]
struct WaitingExporter(SyncSender<Vec<SpanData>>);

impl SpanExporter for WaitingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.send(batch).unwrap();
        Ok(())
    }
}

fn settings(sampling_rate: u32) -> TraceSettings {
    TraceSettings {
        address: String::new(),
        service_name: "etcd".to_owned(),
        instance_id: "m1".to_owned(),
        sampling_rate,
    }
}

/// The receiver ends when the SDK's thread has ended.
fn tracer(sampling_rate: u32) -> (Tracer, Receiver<Vec<SpanData>>) {
    let (sender, batches) = sync_channel(0);
    let tracer = Tracer::with_exporter(settings(sampling_rate), WaitingExporter(sender));
    (tracer, batches)
}

fn exported(sampling_rate: u32, traceparent: Option<&str>) -> Option<SpanData> {
    let (tracer, batches) = tracer(sampling_rate);
    tracer.finish(&Span::begin(PATH, traceparent.map(str::as_bytes)), 0, []);
    drop(tracer);
    batches.iter().flatten().next()
}

#[test]
fn a_traceparent_overrides_the_sampling_rate() {
    let sampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let unsampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";
    let span = exported(0, Some(sampled)).unwrap();
    let trace_id = span.span_context.trace_id();
    assert_eq!(trace_id.to_bytes()[..3], [0x0a, 0xf7, 0x65]);
    assert_eq!(span.parent_span_id.to_bytes()[7], 0x31);
    assert_eq!(span.name, "etcdserverpb.KV/Range");
    assert!(exported(MILLION, Some(unsampled)).is_none());
    assert!(exported(0, None).is_none());
    assert!(exported(MILLION, None).is_some());
}

fn is_valid(traceparent: &str) -> bool {
    let span = Span::begin(PATH, Some(traceparent.as_bytes()));
    span.parent.has_active_span()
}

#[test]
fn an_invalid_traceparent_is_ignored() {
    for text in [
        "",
        "0-1-1-1",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-1",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more",
        "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "00-00000000000000000000000000000000-b7ad6b7169203331-01",
        "00-0AF7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    ] {
        assert!(!is_valid(text), "{text:?}");
    }
    let later = "01-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more";
    assert!(is_valid(later));
}

fn is_sampled(trace_id: u128, rate: u32) -> bool {
    let trace_id = TraceId::from(trace_id);
    let result = sampler(rate).should_sample(None, trace_id, "", &SpanKind::Server, &[], &[]);
    result.decision == SamplingDecision::RecordAndSample
}

#[test]
fn the_trace_id_decides_on_sampling() {
    let trace_id = 1 << 62;
    assert!(is_sampled(trace_id, MILLION));
    assert!(is_sampled(trace_id, 250_001));
    assert!(!is_sampled(trace_id, 250_000));
    assert!(!is_sampled(0, 0));
}

#[test]
fn spans_are_dropped_when_the_queue_is_full() {
    let (tracer, batches) = tracer(MILLION);
    for _ in 0..2 * QUEUE_SPANS {
        tracer.finish(&Span::begin(PATH, None), 0, []);
    }
    drop(tracer);

    // The blocked exporter may hold one batch besides the queue.
    let kept = batches.iter().flatten().count();
    let expected = QUEUE_SPANS..=QUEUE_SPANS + BATCH_SPANS;
    assert!(expected.contains(&kept), "{kept}");
}

/// Starts a mock collector that never responds. It sends each request's path and body to a channel.
async fn collector() -> (TraceSettings, mpsc::Receiver<(http::Uri, Bytes)>) {
    let (received, requests) = mpsc::channel(1);
    let app = axum::Router::new().fallback(|uri: http::Uri, body: Bytes| async move {
        received.send((uri, body)).await.unwrap();
        std::future::pending::<()>().await;
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings = TraceSettings {
        address: listener.local_addr().unwrap().to_string(),
        ..settings(MILLION)
    };
    tokio::spawn(async move { axum::serve(listener, app).await });
    (settings, requests)
}

#[tokio::test]
async fn a_silent_collector_fails_the_batch() {
    let (settings, _requests) = collector().await;
    let request = ExportTraceServiceRequest::default();
    let export = export::send(settings.address, None, request, Duration::from_millis(50));
    let outcome = tokio::time::timeout(Duration::from_secs(60), export).await;
    let error = outcome.unwrap().err().unwrap().to_string();
    assert_eq!(error, "the collector did not answer within 50ms");
}

#[tokio::test]
async fn the_batch_after_a_failed_one_connects_again() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let collector = Collector::new(listener.local_addr().unwrap().to_string());
    for _ in 0..2 {
        let hang_up = async { drop(listener.accept().await.unwrap()) };
        let both = async { tokio::join!(collector.export(Vec::new()), hang_up) };
        let outcome = tokio::time::timeout(Duration::from_secs(60), both).await;
        assert!(outcome.unwrap().0.is_err());
    }
}

#[tokio::test]
async fn a_collector_gets_spans_with_their_steps() {
    let (settings, mut requests) = collector().await;
    let tracer = Tracer::start(settings);
    let span = Span::begin(PATH, None);
    tracer.finish(&span, 5, [("read", Duration::from_millis(1))]);
    // This sends the batch at once.
    drop(tracer);

    let (uri, body) = requests.recv().await.unwrap();
    let path = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";
    assert_eq!(uri.path(), path);
    let request: ExportTraceServiceRequest = prost::Message::decode(body.slice(5..)).unwrap();
    let server = &request.resource_spans[0];
    let attributes = &server.resource.as_ref().unwrap().attributes;
    let id = attributes
        .iter()
        .find(|pair| pair.key == "service.instance.id");
    let id = id.unwrap().value.clone().unwrap().value;
    assert_eq!(id, Some(Value::StringValue("m1".to_owned())));
    assert_eq!(attributes.len(), 2);

    let span = &server.scope_spans[0].spans[0];
    assert_eq!(span.name, "etcdserverpb.KV/Range");
    assert_eq!((span.trace_id.len(), span.span_id.len()), (16, 8));
    assert_eq!(span.events[0].name, "read");
    let step_end = span.start_time_unix_nano + 1_000_000;
    assert_eq!(span.events[0].time_unix_nano, step_end);
    assert_eq!(span.status.as_ref().unwrap().code, 2);
}
