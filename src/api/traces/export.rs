//! Sends the SDK's batches of spans to the collector. Connects when the first batch is ready, and
//! reconnects after a failure.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use http::HeaderMap;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tonic::body::Body;
use tracing::warn;

use crate::limits::{LogLimit, tasks};
use crate::net::Url;
use crate::net::dial::{self, Dialer, Link};

/// Timeout for sending a batch. New spans wait in the queue meanwhile.
const EXPORT_LIMIT: Duration = Duration::from_secs(10);

/// Export errors need no specific type, because they are only logged.
type ExportError = Box<dyn Error + Send + Sync>;

pub(super) struct Collector {
    address: String,
    resource: ResourceAttributesWithSchema,
    /// The connection of the last batch, if that was accepted.
    link: Mutex<Option<Link<Body>>>,
    /// The SDK exports from its own thread, which has no runtime.
    runtime: Handle,
    /// A collector may be down for days.
    warning: LogLimit<60>,
}

impl Collector {
    /// Must be called on the runtime.
    pub(super) fn new(address: String) -> Collector {
        Collector {
            address,
            resource: ResourceAttributesWithSchema::default(),
            link: Mutex::default(),
            runtime: Handle::current(),
            warning: LogLimit::new(),
        }
    }
}

impl SpanExporter for Collector {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let resource_spans = group_spans_by_resource_and_scope(batch, &self.resource);
        let request = ExportTraceServiceRequest { resource_spans };
        let link = self.link.lock().take();
        let sending = send(self.address.clone(), link, request, EXPORT_LIMIT);

        match tasks::spawn_on(&self.runtime, sending).await {
            Ok(Ok(link)) => {
                *self.link.lock() = Some(link);
                Ok(())
            }
            Ok(Err(error)) => {
                if self.warning.is_due() {
                    warn!(%error, "failed to export traces");
                }
                Err(OTelSdkError::InternalFailure(error.to_string()))
            }
            // The runtime has stopped, or the panic hook has logged the cause.
            Err(_) => Err(OTelSdkError::AlreadyShutdown),
        }
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.resource = resource.into();
    }
}

impl fmt::Debug for Collector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// Sends one batch, and returns the connection for the next one.
pub(super) async fn send(
    address: String,
    link: Option<Link<Body>>,
    request: ExportTraceServiceRequest,
    limit: Duration,
) -> Result<Link<Body>, ExportError> {
    let link = match link {
        Some(link) => link,
        None => connect(&address).await?,
    };
    let mut request = tonic::Request::new(request);
    // This only sets a header for the collector. `timeout` enforces the limit on our side.
    request.set_timeout(limit);
    timeout(limit, TraceServiceClient::new(link.clone()).export(request))
        .await
        .map_err(|_| format!("the collector did not answer within {limit:?}"))?
        .map_err(|status| format!("the collector returned an error: {status}"))?;
    Ok(link)
}

async fn connect(address: &str) -> Result<Link<Body>, ExportError> {
    let dialer = Dialer::new(dial::DialSettings {
        tls: None,
        local_address: None,
        connect_limit: EXPORT_LIMIT,
        ping_interval: EXPORT_LIMIT,
        ping_timeout: EXPORT_LIMIT,
    });
    let url: Url = format!("http://{address}").parse()?;
    let (link, connection) = dialer.dial(&url, HeaderMap::new()).await?;
    // The task ends when the link is dropped. The next export reports any connection error.
    tasks::spawn(connection);
    Ok(link)
}
