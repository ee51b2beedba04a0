//! Tests of sampling, and of exports to a mock collector.

use bytes::Bytes;

use super::*;

fn tracer(sampling_rate: u32) -> (Tracer, mpsc::Receiver<Span>) {
    let (spans, queue) = mpsc::channel(1);
    let tracer = Tracer {
        sampling_rate,
        spans,
        dropped: Arc::default(),
    };
    (tracer, queue)
}

const PATH: &str = "/etcdserverpb.KV/Range";

#[test]
fn a_traceparent_overrides_the_sampling_rate() {
    let (none, _queue) = tracer(0);
    let (all, _queue) = tracer(MILLION);
    let sampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".as_bytes();
    let unsampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00".as_bytes();
    let span = none.begin(PATH, Some(sampled)).unwrap();
    assert_eq!(span.trace_id[..3], [0x0a, 0xf7, 0x65]);
    assert_eq!(span.parent_span_id[7], 0x31);
    assert_eq!(span.name, "etcdserverpb.KV/Range");
    assert!(all.begin(PATH, Some(unsampled)).is_none());
    assert!(none.begin(PATH, None).is_none());
    assert!(all.begin(PATH, None).is_some());
}

#[test]
fn an_invalid_traceparent_is_ignored() {
    for text in [
        "",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more",
        "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "00-00000000000000000000000000000000-b7ad6b7169203331-01",
        "00-0AF7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    ] {
        assert_eq!(parse_traceparent(text.as_bytes()), None, "{text:?}");
    }
    let later = "01-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more";
    assert!(parse_traceparent(later.as_bytes()).is_some());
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
    let (tracer, _queue) = tracer(MILLION);
    for _ in 0..3 {
        let span = tracer.begin(PATH, None).unwrap();
        tracer.finish(span, 0, [("read", Duration::from_millis(1))]);
    }
    assert_eq!(tracer.dropped.load(Ordering::Relaxed), 2);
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
        service_name: "etcd".to_owned(),
        instance_id: "m1".to_owned(),
        sampling_rate: MILLION,
    };
    tokio::spawn(async move { axum::serve(listener, app).await });
    (settings, requests)
}

#[tokio::test]
async fn a_silent_collector_fails_the_batch() {
    let ((settings, _requests), mut link) = (collector().await, None);
    let export = export::export(&settings, &mut link, Vec::new(), Duration::from_millis(50));
    let outcome = tokio::time::timeout(Duration::from_secs(60), export).await;
    let error = outcome.unwrap().unwrap_err().to_string();
    assert_eq!(error, "the collector did not answer within 50ms");
    assert!(link.is_none(), "the next batch connects again");
}

#[tokio::test]
async fn a_collector_gets_spans_with_their_steps() {
    let (settings, mut requests) = collector().await;
    let tracer = Tracer::start(settings);
    let span = tracer.begin(PATH, None).unwrap();
    tracer.finish(span, 5, [("read", Duration::from_millis(1))]);
    // This closes the queue, so the batch is sent at once.
    drop(tracer);
    let (uri, body) = requests.recv().await.unwrap();
    assert_eq!(uri.path(), otlp::EXPORT);
    let request: otlp::ExportRequest = prost::Message::decode(body.slice(5..)).unwrap();
    let attributes = request.resource_spans.resource.attributes;
    assert_eq!(attributes[1], Attribute::text("service.instance.id", "m1"));
    let span = &request.resource_spans.scope_spans.spans[0];
    assert_eq!(span.name, "etcdserverpb.KV/Range");
    assert_eq!((span.trace_id.len(), span.span_id.len()), (16, 8));
    assert_eq!(span.events[0].name, "read");
    assert_eq!(span.events[0].time, span.start_time + 1_000_000);
    assert_eq!(span.status.as_ref().unwrap().code, 2);
}
