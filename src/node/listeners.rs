//! The listeners of a member. Ports are bound early, so that startup fails at once if one is in
//! use. Each port is served once its services are ready. At shutdown, ports are drained in groups.

#[cfg(test)]
use std::net::SocketAddr;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::api::web;
use crate::config::Config;
use crate::net::listener::{self, BindError, Listener, PortServices};
use crate::net::{GrpcServer, Slots, Url, tls};

/// How long running calls may take to finish when the node stops.
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// The client and metrics ports, which are bound before the store is opened.
pub(super) struct Ports {
    pub(super) client: Vec<Listener>,
    pub(super) client_http: Vec<Listener>,
    pub(super) metrics: Vec<Listener>,
}

impl Ports {
    pub(super) fn bind(config: &Config) -> Result<Ports, BindError> {
        Ok(Ports {
            client: bind(config, &config.listen.client)?,
            client_http: bind(config, &config.listen.client_http)?,
            metrics: bind(config, &config.listen.metrics)?,
        })
    }

    /// The addresses of the client ports, with the port numbers that the kernel chose.
    #[cfg(test)]
    pub(super) fn client_addrs(&self) -> Vec<SocketAddr> {
        let addrs = self.client.iter().filter_map(Listener::local_addr);
        addrs.collect()
    }
}

pub(super) fn bind(config: &Config, urls: &[Url]) -> Result<Vec<Listener>, BindError> {
    Listener::bind_all(urls, &config.listen.sockets)
}

/// Listeners that stop together.
#[derive(Default)]
pub(super) struct Listeners {
    /// The tasks that serve the ports. Each ends once `shutdown` is cancelled and its running calls
    /// have finished.
    pub(super) serving: JoinSet<()>,
    pub(super) shutdown: CancellationToken,
}

impl Listeners {
    /// Serves metrics and health checks. The store need not be open yet.
    pub(super) fn serve_probes(
        &mut self,
        ports: Vec<Listener>,
        probes: web::RouteState,
        config: &Config,
    ) {
        self.serving.spawn(listener::serve(
            with_slots(ports, &Slots::for_probes()),
            PortServices::from_router(web::metrics_router(probes, &config.access.origins))
                .served_by(config.http2_server),
            metrics_tls(config),
            config.connections.clone(),
            self.shutdown.clone(),
        ));
    }

    /// Serves the other members. `ports` must have been bound on `runtime`.
    pub(super) fn serve_peers<G: GrpcServer>(
        &mut self,
        ports: Vec<Listener>,
        services: PortServices<G>,
        config: &Config,
        runtime: &Handle,
    ) {
        let serving = listener::serve(
            with_slots(ports, &Slots::for_peers()),
            services,
            config.peer_tls.listen.clone(),
            listener::PortSettings::for_peers(config.election_timeout),
            self.shutdown.clone(),
        );
        self.serving.spawn_on(serving, runtime);
    }

    /// Waits for running calls. `shutdown` must have been cancelled.
    pub(super) async fn drain(mut self) {
        let drained = async { while self.serving.join_next().await.is_some() {} };
        if tokio::time::timeout(STOP_LIMIT, drained).await.is_err() {
            warn!("shutdown timed out; cancelled the calls that were still running");
            self.serving.shutdown().await;
        }
    }
}

fn with_slots(ports: Vec<Listener>, slots: &Slots) -> Vec<Listener> {
    let ports = ports.into_iter();
    ports.map(|port| port.with_slots(slots.clone())).collect()
}

/// As in etcd, the metrics ports check that a client's address matches its certificate, while the
/// client ports do not (server/embed/etcd.go, `createMetricsListener`).
fn metrics_tls(config: &Config) -> Option<tls::ServerTls> {
    let settings = config.tls.clone()?;
    Some(tls::ServerTls {
        checks_origin: true,
        ..settings
    })
}
