//! What is sampled, and what a collector gets.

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
fn clients_decide_for_their_traces() {
    let (none, _queue) = tracer(0);
    let (all, _queue) = tracer(MILLION);
    let sampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".as_bytes();
    let unsampled = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00".as_bytes();
    let span = none.begin(PATH, Some(sampled)).unwrap();
    assert_eq!(span.context.trace_id[..3], [0x0a, 0xf7, 0x65]);
    assert_eq!(span.context.parent_id[7], 0x31);
    assert_eq!(span.name, "etcdserverpb.KV/Range");
    assert!(all.begin(PATH, Some(unsampled)).is_none());
    assert!(none.begin(PATH, None).is_none());
    assert!(all.begin(PATH, None).is_some());
}

#[test]
fn what_is_no_context_is_passed_over() {
    for text in [
        "",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331",
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more",
        "ff-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "00-00000000000000000000000000000000-b7ad6b7169203331-01",
        "00-0AF7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    ] {
        assert_eq!(Context::parse(text), None, "{text:?}");
    }
    let later = "01-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01-more";
    assert!(Context::parse(later).is_some());
}

#[test]
fn the_number_of_a_trace_says_whether_it_is_sampled() {
    let mut trace_id = [0; 16];
    trace_id[8] = 0x40;
    assert!(is_sampled(trace_id, MILLION));
    assert!(is_sampled(trace_id, 250_001));
    assert!(!is_sampled(trace_id, 250_000));
    assert!(!is_sampled([0; 16], 0));
}

#[test]
fn a_collector_that_is_slow_costs_spans_and_no_time() {
    let (tracer, _queue) = tracer(MILLION);
    for _ in 0..3 {
        let span = tracer.begin(PATH, None).unwrap();
        tracer.finish(span, 0, [("read", Duration::from_millis(1))]);
    }
    assert_eq!(tracer.dropped.load(Ordering::Relaxed), 2);
}

/// A collector that takes one batch and answers as gRPC asks for.
async fn collector() -> (String, mpsc::Receiver<(String, bytes::Bytes)>) {
    use http_body_util::{BodyExt as _, StreamBody};
    use hyper::body::Frame;

    let (taken, requests) = mpsc::channel(1);
    let answer = move |request: axum::extract::Request| {
        let taken = taken.clone();
        async move {
            let path = request.uri().path().to_owned();
            let body = request.into_body().collect().await.unwrap().to_bytes();
            taken.send((path, body)).await.unwrap();
            let empty_message = Frame::data(bytes::Bytes::from_static(&[0; 5]));
            let status = http::HeaderMap::from_iter([(
                http::HeaderName::from_static("grpc-status"),
                http::HeaderValue::from_static("0"),
            )]);
            let frames = [empty_message, Frame::trailers(status)].map(Ok::<_, axum::Error>);
            let body = axum::body::Body::new(StreamBody::new(tokio_stream::iter(frames)));
            ([("content-type", "application/grpc")], body)
        }
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let app = axum::Router::new().fallback(answer);
    tokio::spawn(async move { axum::serve(listener, app).await });
    (address, requests)
}

#[tokio::test]
async fn a_collector_gets_spans_with_their_steps() {
    let (address, mut requests) = collector().await;
    let tracer = Tracer::start(TraceSettings {
        address,
        service_name: "etcd".to_owned(),
        instance_id: "m1".to_owned(),
        sampling_rate: MILLION,
    });
    let span = tracer.begin(PATH, None).unwrap();
    tracer.finish(span, 5, [("read", Duration::from_millis(1))]);
    // The batch need not be waited for when no more can come.
    drop(tracer);
    let (path, body) = requests.recv().await.unwrap();
    assert_eq!(path, otlp::EXPORT);
    let request: otlp::ExportRequest = prost::Message::decode(body.slice(5..)).unwrap();
    let spans = &request.resource_spans[0];
    let attributes = &spans.resource.as_ref().unwrap().attributes;
    assert_eq!(
        attributes[1],
        otlp::KeyValue::text("service.instance.id", "m1")
    );
    let span = &spans.scope_spans[0].spans[0];
    assert_eq!(span.name, "etcdserverpb.KV/Range");
    assert_eq!((span.trace_id.len(), span.span_id.len()), (16, 8));
    assert_eq!(span.events[0].name, "read");
    assert_eq!(span.events[0].time, span.start_time + 1_000_000);
    assert_eq!(span.status, Some(otlp::Status { code: 2 }));
}
