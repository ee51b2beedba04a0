//! Sends spans to the collector in batches. Connects when the first batch is ready, and reconnects
//! after a failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::HeaderMap;
use http::uri::PathAndQuery;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::body::Body;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;
use tracing::warn;

use super::{Span, TraceSettings, otlp};
use crate::http::dial::{self, DialError, Dialer, Link};
use crate::http::{Url, UrlError};

/// As in OpenTelemetry's SDKs, a batch is sent when it is full or its first span has waited for
/// `BATCH_DELAY`.
const BATCH_SPANS: usize = 512;
const BATCH_DELAY: Duration = Duration::from_secs(5);

/// Timeout for sending a batch. New spans wait in the queue meanwhile.
const EXPORT_LIMIT: Duration = Duration::from_secs(10);

/// Minimum time between two logged failures, because a collector may be down for days.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Error)]
enum ExportError {
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("the collector refuses: {0}")]
    Refused(#[from] tonic::Status),
    #[error("the collector did not answer within {0:?}")]
    Silent(Duration),
}

/// Exports spans until all senders of the queue are dropped.
pub(super) async fn run(
    settings: TraceSettings,
    mut queue: mpsc::Receiver<Span>,
    dropped: Arc<AtomicU64>,
) {
    let mut collector = Collector {
        link: None,
        settings,
    };
    let mut reported_at: Option<Instant> = None;
    while let Some(batch) = next_batch(&mut queue).await {
        let count = batch.len() as u64;
        let Err(error) = collector.export(batch, EXPORT_LIMIT).await else {
            continue;
        };
        dropped.fetch_add(count, Ordering::Relaxed);
        if reported_at.is_none_or(|at| at.elapsed() > REPORT_INTERVAL) {
            reported_at = Some(Instant::now());
            let dropped = dropped.load(Ordering::Relaxed);
            warn!(%error, dropped, "traces cannot be exported");
        }
    }
}

/// None when the queue is closed and empty.
async fn next_batch(queue: &mut mpsc::Receiver<Span>) -> Option<Vec<Span>> {
    let mut batch = vec![queue.recv().await?];
    let due = Instant::now() + BATCH_DELAY;
    while batch.len() < BATCH_SPANS {
        match timeout_at(due, queue.recv()).await {
            Ok(Some(span)) => batch.push(span),
            Ok(None) | Err(_) => break,
        }
    }
    Some(batch)
}

struct Collector {
    settings: TraceSettings,
    /// The connection, kept only if the last export succeeded.
    link: Option<Link<Body>>,
}

impl Collector {
    async fn export(&mut self, batch: Vec<Span>, limit: Duration) -> Result<(), ExportError> {
        let link = match self.link.take() {
            Some(link) => link,
            None => self.connect().await?,
        };
        let mut client = Grpc::new(link.clone());
        let mut request = tonic::Request::new(request(&self.settings, &batch));
        // This only sets a header for the collector. `timeout` enforces the limit on our side.
        request.set_timeout(limit);
        let codec = ProstCodec::<otlp::ExportRequest, otlp::ExportResponse>::default();
        let path = PathAndQuery::from_static(otlp::EXPORT);
        let answer = timeout(limit, client.unary(request, path, codec)).await;
        answer.map_err(|_| ExportError::Silent(limit))??;
        self.link = Some(link);
        Ok(())
    }

    async fn connect(&self) -> Result<Link<Body>, ExportError> {
        let dialer = Dialer::new(dial::DialSettings {
            tls: None,
            local_address: None,
            connect_limit: EXPORT_LIMIT,
            ping_interval: EXPORT_LIMIT,
            ping_timeout: EXPORT_LIMIT,
        });
        let url: Url = format!("http://{}", self.settings.address).parse()?;
        let (link, connection) = dialer.dial(&url, HeaderMap::new()).await?;
        // The task ends when the link is dropped. The next export reports any connection error.
        tokio::spawn(async move { drop(connection.await) });
        Ok(link)
    }
}

fn request(settings: &TraceSettings, batch: &[Span]) -> otlp::ExportRequest {
    let mut attributes = vec![otlp::KeyValue::text("service.name", &settings.service_name)];
    if !settings.instance_id.is_empty() {
        let id = otlp::KeyValue::text("service.instance.id", &settings.instance_id);
        attributes.push(id);
    }
    let scope = otlp::Scope {
        name: "stele".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    otlp::ExportRequest {
        resource_spans: vec![otlp::ResourceSpans {
            resource: Some(otlp::Resource { attributes }),
            scope_spans: vec![otlp::ScopeSpans {
                scope: Some(scope),
                spans: batch.iter().map(span).collect(),
            }],
        }],
    }
}

fn span(span: &Span) -> otlp::Span {
    let (service, method) = span.name.split_once('/').unwrap_or((&span.name, ""));
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let event = |(name, after): &(&'static str, Duration)| otlp::Event {
        time: nanos(span.began + *after),
        name: (*name).to_owned(),
    };
    let span_id: [u8; 8] = rand::random();
    otlp::Span {
        trace_id: span.context.trace_id.to_vec(),
        span_id: span_id.to_vec(),
        parent_span_id: match span.context.parent_id {
            [0, 0, 0, 0, 0, 0, 0, 0] => Vec::new(),
            id => id.to_vec(),
        },
        name: span.name.clone(),
        kind: otlp::KIND_SERVER,
        start_time: nanos(span.began),
        end_time: nanos(span.ended),
        attributes: vec![
            otlp::KeyValue::text("rpc.system", "grpc"),
            otlp::KeyValue::text("rpc.service", service),
            otlp::KeyValue::text("rpc.method", method),
            otlp::KeyValue::number("rpc.grpc.status_code", span.code.into()),
        ],
        events: span.steps.iter().map(event).collect(),
        status: (span.code != 0).then_some(otlp::Status {
            code: otlp::STATUS_ERROR,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_collector_fails_the_batch() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = TraceSettings {
            address: listener.local_addr().unwrap().to_string(),
            service_name: "etcd".to_owned(),
            instance_id: String::new(),
            sampling_rate: 0,
        };
        let silent = axum::Router::new().fallback(std::future::pending::<()>);
        tokio::spawn(async move { axum::serve(listener, silent).await });
        let mut collector = Collector {
            settings,
            link: None,
        };
        let export = collector.export(Vec::new(), Duration::from_millis(50));
        let outcome = timeout(Duration::from_secs(60), export).await;
        assert!(
            matches!(outcome, Ok(Err(ExportError::Silent(_)))),
            "{outcome:?}"
        );
        assert!(collector.link.is_none(), "the next batch connects again");
    }
}
