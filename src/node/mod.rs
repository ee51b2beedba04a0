//! The composition root: opens all components, wires them together, and starts and stops them.
//!
//! Only this module knows all components. Each component gets the handles and settings that it
//! needs, never the whole node. This module also connects commits to watchers and leases, so that
//! the lower layers need not know about them.
//!
//! At startup, a node locks the data directory, checks the certificates and serves the metrics
//! ports. Next it opens the state, binds the peer port and starts consensus. It serves clients once
//! it has published its name and URLs through the raft log, which needs a majority.
//!
//! At shutdown, a node hands over leadership, stops accepting clients, ends watch streams and lets
//! running calls finish. Those calls still need the peers, so the peer port closes after them.
//! Finally the node applies the remaining committed entries and flushes the state.

mod admission;
mod archiving;
mod auto;
mod chores;
mod clients;
mod discovery;
mod divergence;
mod listeners;
mod live_copy;
mod opening;
pub(crate) mod priority;
mod probe;
mod repair;
mod root_user;
mod running_member;
mod settings;
mod side_runtime;
#[cfg(test)]
#[path = "repair/tests/simulation/mod.rs"]
mod simulation;
mod size_metrics;
#[cfg(test)]
mod tests;

use std::io;
#[cfg(test)]
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use thiserror::Error;
use tokio::sync::watch as value;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

/// The version of etcd that this server reports.
pub use crate::api::rpc::SERVER_VERSION;
use crate::api::rpc::{self, STORAGE_VERSION};
use crate::api::web;
use crate::cluster::consensus::{self, Consensus, DriveRuntime, ProposeError};
use crate::cluster::peers::Peers;
use crate::cluster::peers::transfer::OutgoingSnapshots;
use crate::config::{Config, ConfigError};
use crate::formats::import::ImportError;
use crate::limits::tasks;
use crate::logging::AuditLog;
use crate::net::GrpcChannel;
use crate::net::listener::{BindError, PortServices};
use crate::net::tls::{SelfMadeError, TlsError};
use crate::state::auth::JwtError;
use crate::state::machine::Published;
use crate::state::mvcc::Store;
use crate::state::storage::data_dir::{DataDir, DirContent, LockedDir};
use crate::state::storage::{Engine, Hold, OpenError, StorageError};
use crate::state::watch::Hub;
pub(crate) use admission::{AdmissionError, comparable_hash};
use archiving::Archiving;
use chores::Chores;
use clients::Clients;
pub(crate) use discovery::DiscoveryError;
use listeners::{Listeners, Ports, bind};
pub(crate) use opening::NotStarted;
pub(crate) use opening::first_run::doubt_of_snapshot;
pub(crate) use repair::restart::StartMode;
use running_member::RunningMember;
use side_runtime::SideRuntime;

/// Why a node did not start.
#[derive(Debug, Error)]
pub(crate) enum StartError {
    /// The options are invalid, or do not fit the data or the cluster.
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("refusing to enter the cluster; no data was changed: {0}")]
    Admission(#[from] AdmissionError),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    SelfMade(#[from] SelfMadeError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("cannot import etcd's data: {0}")]
    Import(#[from] ImportError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Consensus(#[from] consensus::ConsensusStartError),
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    /// The signing keys configured in `--auth-token` cannot be used.
    #[error(transparent)]
    Token(#[from] JwtError),
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
         the given URLs"
    )]
    NoCluster,
    #[error(
        "this member has stopped because {reason}; if the other members' data is right, remove it \
         from the cluster, delete its data and add it again; to keep its data, delete {} and see \
         docs/operate/quorum-lost.md",
        file.display()
    )]
    Diverged { file: PathBuf, reason: String },
    #[error("cannot start threads: {0}")]
    Threads(#[source] io::Error),
    #[error("cannot prepare for snapshot transfers: {0}")]
    Transfer(#[source] io::Error),
    #[error("cannot open the audit log {}: {source}", path.display())]
    AuditLog { path: PathBuf, source: io::Error },
    #[error("cannot publish this member to the cluster: {0}")]
    Publish(#[source] ProposeError),
    #[error("opening the store was interrupted: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
}

/// Why a node must stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// A write, a sync, a background task or a startup check has failed.
    Failed,
    /// This member was removed from the cluster (CLU-8).
    Removed,
}

/// A running server.
pub(crate) struct Node {
    member_id: u64,
    consensus: Consensus,
    threads: consensus::Threads,
    peers: Peers,
    outgoing: OutgoingSnapshots,
    published: Arc<Published>,
    store: Store,
    /// Gets a value when a peer's store has been fetched, and the node should restart on it.
    fetched: value::Receiver<Option<Hold>>,
    hub: Arc<Hub>,
    has_eager_progress: bool,
    stopping: CancellationToken,
    #[cfg(test)]
    client_addrs: Vec<SocketAddr>,
    /// The clients' services, for a program that serves them on a port of its own.
    pub(crate) grpc: Arc<GrpcChannel>,
    /// Becomes true once clients are served.
    is_ready: value::Receiver<bool>,
    /// Cancelled if this member must not serve: its data differs from its peers' data, or the root
    /// user cannot be created.
    unfit: CancellationToken,
    chores: Chores,
    archiving: Option<Archiving>,
    /// The listeners of the client and metrics ports.
    listeners: Listeners,
    peer_listeners: Listeners,
    engine: Arc<Engine>,
    long_reads: SideRuntime,
    /// Holds the lock on the directory; released last.
    data_dir: Arc<DataDir>,
}

impl Node {
    /// Opens the data directory and starts the node. Returns once the node serves clients, which
    /// requires a majority of the members to be running.
    ///
    /// # Errors
    /// Fails if [`Node::open`] or [`Node::ready`] fails.
    pub(crate) async fn start(config: Config) -> Result<Node, StartError> {
        let node = Node::open(config).await?;
        node.ready().await?;
        Ok(node)
    }

    /// Opens the data directory and starts consensus. The node does not serve clients yet when this
    /// returns; wait for that with [`Node::ready`].
    ///
    /// # Errors
    /// When a port, a certificate or the data directory cannot be used, or
    /// when the options do not fit the data or the cluster.
    pub(crate) async fn open(config: Config) -> Result<Node, StartError> {
        let opening = Node::open_for(config, StartMode::Embedded, CancellationToken::new());
        opening.await.map_err(|reason| match reason {
            NotStarted::Failed(error) => error,
            NotStarted::Removed => unreachable!("an embedded node does not replace itself"),
        })
    }

    /// Like [`Node::open`], but `mode` says whether the node may repair itself by a restart.
    /// Cancelling `waiting` tells the caller that the start now depends on peers or on the archive.
    pub(crate) async fn open_for(
        config: Config,
        mode: StartMode,
        waiting: CancellationToken,
    ) -> Result<Node, NotStarted> {
        repair::records::register_counters();

        // Detect bad certificates, bad keys and busy ports before any data is converted. Lock the
        // directory before binding, because Unix sockets may be in it.
        let data_dir = lock_directory(&config).await?;
        let audit_log = open_audit_log(&config)?;
        let bucket = archiving::open_bucket(&config)?;
        let ports = Ports::bind(&config)?;
        if data_dir.content() == DirContent::Etcd {
            // Only test the peer port before the import. It is bound for raft below.
            drop(bind(&config, &config.listen.peer)?);
        }
        #[cfg(test)]
        let client_addrs = ports.client_addrs();

        // Serve metrics and health checks first, because opening the data can take long.
        let mut listeners = Listeners::default();
        let mut peer_listeners = Listeners::default();
        let mut probes = web::RouteState::new(SERVER_VERSION, STORAGE_VERSION);
        probes.waiting = waiting.clone();
        probes.secret_flags = crate::config::secret_flags().into();
        listeners.serve_probes(ports.metrics, probes.clone(), &config);

        // Open the data. This may first repair it, or create or join a cluster.
        let opened = opening::open(&config, data_dir, &mode, &waiting)
            .boxed()
            .await?;

        // Bind the peer port only after `opening::open`, in which the members of a new cluster
        // query each other. If our port were bound but not served yet, their queries would hang
        // instead of failing. With `auto`, `opening` may serve the port itself until it returns.
        let drive_runtime = DriveRuntime::new().map_err(StartError::Threads)?;
        let peer_runtime = drive_runtime.handle().clone();
        let peer_ports = {
            let _runtime_context = peer_runtime.enter();
            bind(&config, &config.listen.peer)?
        };

        // Start raft.
        let member = RunningMember::start(&config, opened, drive_runtime).await?;
        let data = member.data(&config);
        probes.report_damage(Box::new(move || data.damage()));
        probes.serve(Arc::new(member.probe()));

        // Build the services, and serve the peers.
        let long_reads =
            SideRuntime::for_long_reads(config.memory.total_bytes).map_err(StartError::Threads)?;
        let archiving = Archiving::start(&config, bucket, &member).map_err(StartError::Threads)?;
        let archive_age = archiving
            .as_ref()
            .map(|archiving| archiving.archiver.shown_age());
        let handles = member.handles(
            &config,
            long_reads.handle(),
            audit_log,
            archive_age,
            listeners.shutdown.clone(),
        );
        if config.redirects_when_behind {
            handles.consensus.redirect_when_behind();
        }
        let stopping = handles.stopping.clone();
        let (grpc, peer_service) = rpc::services(handles);
        let (peer_grpc, etcd_protocol) = member
            .peers
            .routes(peer_service.clone(), member.incoming.clone());
        let for_peers = PortServices::new(
            web::peer_grpc_router(peer_grpc),
            web::peer_router(
                probes.clone(),
                &config.access.origins,
                member.responder(&config).into_service(etcd_protocol),
            ),
        );
        peer_listeners.serve_peers(peer_ports, for_peers, &config, &peer_runtime);

        // Start the background tasks.
        let unfit = CancellationToken::new();
        let (ready, is_ready) = value::channel(false);
        let (on_fetched, fetched) = value::channel(None);
        // Switching to a fetched store needs a restart, which an embedded node cannot do.
        let on_fetched = mode.owns_process().then_some(on_fetched);
        let chores = Chores::start(
            &config,
            &member,
            peer_service,
            unfit.clone(),
            &is_ready,
            on_fetched,
        );

        // A task serves the clients once the member has published itself and, with `auto`, votes.
        let http_shares_port = ports.client_http.is_empty();
        let clients = Clients {
            check_first: config
                .cluster
                .checks_corruption_first
                .then(|| member.subject()),
            unfit: unfit.clone(),
            tokens: member.tokens.clone(),
            services: clients::services(&config, grpc.clone(), probes, http_shares_port),
            client: ports.client,
            client_http: ports.client_http,
            shutdown: listeners.shutdown.clone(),
        };
        let member_id = member.identity.member_id;
        let has_eager_progress = config.has_eager_progress;
        let settling = auto::settling::settle(
            config.clone(),
            member.data(&config),
            member.peers.clone(),
            member.store.clone(),
        );
        let serving = clients.serve(
            config,
            member.consensus.clone(),
            member.published.clone(),
            member_id,
            settling,
            ready,
        );
        listeners.serving.spawn(serving);

        Ok(Node {
            member_id,
            consensus: member.consensus,
            threads: member.threads,
            peers: member.peers,
            outgoing: member.outgoing,
            published: member.published,
            store: member.store,
            fetched,
            hub: member.hub,
            stopping,
            has_eager_progress,
            #[cfg(test)]
            client_addrs,
            grpc: Arc::new(GrpcChannel::new(grpc)),
            is_ready,
            unfit,
            chores,
            archiving,
            listeners,
            peer_listeners,
            engine: member.engine,
            long_reads,
            data_dir: member.data_dir,
        })
    }

    /// Resolves when clients are served.
    ///
    /// # Errors
    /// Fails if this member fails or is removed before it serves clients.
    pub(crate) async fn ready(&self) -> Result<(), StartError> {
        let mut is_ready = self.is_ready.clone();
        tokio::select! {
            ready = is_ready.wait_for(|is_ready| *is_ready) => {
                ready.map(drop).map_err(|_| StartError::Publish(ProposeError::Stopped))
            }
            _ = self.wait() => Err(StartError::Publish(ProposeError::Stopped)),
        }
    }

    /// The addresses that serve clients. If port 0 was configured, they have the actual port.
    #[cfg(test)]
    pub(crate) fn client_addrs(&self) -> &[SocketAddr] {
        &self.client_addrs
    }

    /// Resolves when this node has failed or was removed. The caller should then stop it.
    pub(crate) async fn wait(&self) -> Ending {
        let removed = async {
            tokio::select! {
                () = self.consensus.removed() => {}
                () = self.peers.removed() => {}
            }
        };
        let failed = async {
            tokio::select! {
                () = self.consensus.failed() => {}
                () = self.unfit.cancelled() => {}
                () = self.chores.broken.cancelled() => {}
                () = self.hub.broken() => error!("the thread for slow watchers has stopped"),
            }
        };
        let stay = || tokio::time::sleep(REMOVED_STAY);
        ending(failed, removed, stay).await
    }

    /// Hands over leadership, finishes the accepted requests and closes the store.
    pub(crate) async fn stop(self) {
        self.stopping.cancel();
        if let Some(archiving) = &self.archiving {
            archiving.begin_stop();
        }
        self.hand_over().await;
        let Node {
            threads,
            peers,
            outgoing,
            hub,
            has_eager_progress,
            chores,
            archiving,
            listeners,
            peer_listeners,
            engine,
            long_reads,
            data_dir,
            fetched,
            store,
            grpc,
            ..
        } = self;
        drop(grpc);
        listeners.shutdown.cancel();
        if has_eager_progress {
            hub.close_with_progress();
        } else {
            hub.close();
        }

        // Drain client requests before closing the peer connections, which the requests need.
        listeners.drain().await;
        chores.stop().await;
        if let Some(archiving) = archiving {
            archiving.stop().await;
        }

        // End snapshot transfers, because they keep the store open.
        outgoing.close();
        peers.close();
        peer_listeners.shutdown.cancel();
        peer_listeners.drain().await;

        drop(long_reads);
        drop(store);
        let closing = move || {
            threads.stop();
            // Stopping the threads has flushed the state, so the engine can close.
            engine.close();
        };
        if let Err(error) = tasks::spawn_blocking(closing).await {
            error!(%error, "the raft log and the store did not close cleanly");
        }
        drop(fetched);
        drop(data_dir);
    }

    /// Transfers leadership, so that the peers need not wait for an election timeout. The new
    /// leader is the best successor that is connected.
    async fn hand_over(&self) {
        if !self.consensus.status().is_leader || self.consensus.has_failed() {
            return;
        }
        let successors = match self.consensus.successors().await {
            Ok(successors) => successors,
            Err(error) => return warn!(%error, "leadership transfer failed"),
        };
        let is_connected = |id: &u64| self.peers.connected_for(*id).is_some();
        let Some(to) = successors.into_iter().find(is_connected) else {
            return;
        };
        let transfer = self.consensus.transfer_leadership(to);
        let to = format!("{to:x}");
        match tokio::time::timeout(HAND_OVER_LIMIT, transfer).await {
            Ok(Ok(())) => info!(to, "transferred leadership"),
            Ok(Err(error)) => warn!(to, %error, "leadership transfer failed"),
            Err(_) => warn!(to, "leadership transfer timed out"),
        }
    }
}

/// Waits until the node fails or is removed. A removed node keeps running until `stay()` resolves.
async fn ending<S: Future<Output = ()>>(
    failed: impl Future<Output = ()>,
    removed: impl Future<Output = ()>,
    stay: impl FnOnce() -> S,
) -> Ending {
    let mut failed = std::pin::pin!(failed);
    tokio::select! {
        () = &mut failed => return Ending::Failed,
        () = removed => {}
    }
    tokio::select! {
        () = failed => Ending::Failed,
        () = stay() => Ending::Removed,
    }
}

/// How long a member keeps running after it learns of its removal, as in etcd's `stopWithDelay`.
/// The peers may need its last messages to learn that the removal is committed. Until they learn
/// that, they count it as a voter. If it stopped at once, the other member of a two-member cluster
/// could never reach a quorum again.
const REMOVED_STAY: Duration = Duration::from_secs(1);

/// The timeout for handing over leadership at shutdown. A healthy cluster needs milliseconds.
/// Waiting longer gains little, because the peers can elect a leader by themselves.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(3);

/// Opens the audit log, if enabled. An error fails the start, so that no call goes unaudited.
fn open_audit_log(config: &Config) -> Result<Option<Arc<AuditLog>>, StartError> {
    let Some(settings) = config.audit.clone() else {
        return Ok(None);
    };
    let path = settings.path.clone();
    match AuditLog::open(settings) {
        Ok(log) => Ok(Some(Arc::new(log))),
        Err(source) => Err(StartError::AuditLog { path, source }),
    }
}

/// Locks the data directory, and checks the certificates, some of which may be in it.
async fn lock_directory(config: &Config) -> Result<LockedDir, StartError> {
    let config = config.clone();
    let opening = move || -> Result<LockedDir, StartError> {
        let data_dir = opening::directory::lock(&config)?;
        check_key_files(&config)?;
        Ok(data_dir)
    };
    tasks::spawn_blocking(opening).await?
}

/// Reads all certificates and the keys of `--auth-token` once.
///
/// # Errors
/// Fails if a server with these options could not use one of the files.
pub(crate) fn check_key_files(config: &Config) -> Result<(), StartError> {
    for settings in [&config.tls, &config.peer_tls.listen].into_iter().flatten() {
        settings.check()?;
    }
    if let Some(dial) = config.peer_tls.dial_in_use() {
        dial.check()?;
    }
    settings::tokens(config)?;
    Ok(())
}
