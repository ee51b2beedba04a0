//! Starts serving the client ports. The member first publishes its name and URLs, which needs a
//! quorum, and optionally compares its data with the other members.

mod announce;
pub(super) mod publish;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch as value;
use tokio_util::sync::CancellationToken;
use tracing::error;

use super::root_user;
use crate::api::rpc;
use crate::api::web;
use crate::api::web::Gateway;
use crate::cluster::chores::check_hash;
use crate::cluster::consensus::Consensus;
use crate::config::Config;
use crate::net::listener::{self, Listener, PortServices};
use crate::net::{self, GrpcChannel, GrpcServer};
use crate::state::auth::{PasswordError, Passwords, Tokens};
use crate::state::machine::Published;

/// How long the initial corruption check waits for other members. It can be short, because a quorum
/// is already reachable by then.
const FIRST_CHECK_LIMIT: Duration = Duration::from_secs(2);

/// The client ports, bound but not served yet.
pub(super) struct Clients {
    /// Set if the initial corruption check is enabled.
    pub(super) check_first: Option<check_hash::Subject>,
    pub(super) unfit: CancellationToken,
    pub(super) tokens: Arc<Tokens>,
    pub(super) client: Vec<Listener>,
    pub(super) client_http: Vec<Listener>,
    pub(super) services: ClientPortServices,
    pub(super) shutdown: CancellationToken,
}

pub(super) struct ClientPortServices {
    client: PortServices<rpc::GrpcServices>,
    /// This is `None` if plain HTTP shares the ports of gRPC.
    client_http: Option<PortServices<net::Router>>,
}

/// Builds the services of the client ports. gRPC and plain HTTP share a port or have one each.
pub(super) fn services(
    config: &Config,
    grpc: rpc::GrpcServices,
    probes: web::RouteState,
    shares_port: bool,
) -> ClientPortServices {
    let access = Arc::new(config.access.clone());
    let channel = GrpcChannel::new(grpc.clone());
    let gateway = Gateway::new(channel.clone(), config.max_request_bytes)
        .with_turns(rpc::max_turns(config.memory.total_bytes));
    let console = config.console.map(|mode| web::Console {
        mode,
        gateway: gateway.clone(),
    });
    let gateway = config.has_gateway.then_some(gateway);
    let routes = web::router(probes, access.clone(), gateway, console);

    let server = config.http2_server;
    let separate =
        (!shares_port).then(|| PortServices::from_router(routes.clone()).served_by(server));
    let routes = shares_port.then_some(routes);
    ClientPortServices {
        client: PortServices::with_grpc_web(grpc, channel, access, routes).served_by(server),
        client_http: separate,
    }
}

impl GrpcServer for rpc::GrpcServices {
    type Service = rpc::GrpcConnection;

    fn connect(&self, client: Arc<net::ClientInfo>) -> rpc::GrpcConnection {
        rpc::GrpcServices::connect(self, client)
    }
}

impl Clients {
    /// Publishes this member's name and URLs to the cluster, waits for `settling`, and then serves
    /// clients until shutdown.
    pub(super) async fn serve(
        self,
        config: Config,
        consensus: Consensus,
        published: Arc<Published>,
        member_id: u64,
        settling: impl Future<Output = ()>,
        ready: value::Sender<bool>,
    ) {
        let member = publish::own_member(&config, member_id);
        let preparing = async {
            let outcome = publish::at_start(&consensus, &member, &published).await;
            if outcome.is_err() {
                return false;
            }
            settling.await;
            self.prepare(&config, &consensus, &published).await
        };
        if self.shutdown.run_until_cancelled(preparing).await != Some(true) {
            return;
        }

        self.tokens.forget_replayed();
        // The ports are listening already, so a client that reacts to these lines is served.
        announce::serving(&self.client, &self.client_http);
        ready.send_replace(true);

        let ClientPortServices {
            client: services,
            client_http: http_services,
        } = self.services;
        let tls = config.tls;
        let connections = config.connections;
        let shutdown = self.shutdown;
        let clients = listener::serve(
            self.client,
            services,
            tls.clone(),
            connections.clone(),
            shutdown.clone(),
        );
        let http = async {
            if let Some(services) = http_services {
                listener::serve(self.client_http, services, tls, connections, shutdown).await;
            }
        };
        tokio::select! {
            ((), ()) = async { tokio::join!(clients, http) } => {}
            never = publish::after_upgrades(&consensus, &member, &published) => match never {},
        }
    }

    /// Runs the initial corruption check and creates the user root, if the options ask for that.
    /// Returns false on failure.
    async fn prepare(&self, config: &Config, consensus: &Consensus, published: &Published) -> bool {
        if let Some(subject) = &self.check_first
            && let Err(error) = check_hash::check_first(subject, FIRST_CHECK_LIMIT).await
        {
            error!(%error, "the initial corruption check failed; not serving clients");
            self.unfit.cancel();
            return false;
        }
        let Some(password) = &config.auth.root_password else {
            return true;
        };
        let passwords = Passwords::new(config.auth.bcrypt_cost);
        match root_user::ensure(consensus, published, &passwords, &password.0).await {
            Ok(()) => true,
            Err(PasswordError::Stopped) => false,
            Err(error) => {
                error!(%error, "cannot create the user root; not serving clients");
                self.unfit.cancel();
                false
            }
        }
    }
}
