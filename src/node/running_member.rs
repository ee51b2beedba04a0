//! Wires up the core of a member: consensus, the peer transport, snapshot transfers, and the
//! consumers of commits (watch hub, lessor and tokens).
//!
//! Each service gets only the handles that it needs: [`RunningMember::handles`] for gRPC,
//! [`RunningMember::probe`] for health checks, and [`RunningMember::subject`] for corruption checks.
//! The parent module starts the listeners and chores.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::auto::admitting::Admitter;
use super::opening::loading::Opened;
use super::probe::Probe;
use super::repair::MemberData;
use super::repair::answering::PeerResponder;
use super::{StartError, settings};
use crate::api::rpc;
use crate::cluster::chores::check_hash;
use crate::cluster::consensus::{self, Consensus, DriveRuntime, Links, MemberParts};
use crate::cluster::peers::transfer::{self, IncomingSnapshots, OutgoingSnapshots};
use crate::cluster::peers::{PeerTransport, Peers};
use crate::cluster::space::StoreLimit;
use crate::config::Config;
use crate::limits::tasks;
use crate::logging::AuditLog;
use crate::state::auth::{Passwords, Tokens};
use crate::state::lease::Lessor;
use crate::state::machine::members::Identity;
use crate::state::machine::{Effects, HistoryId, Published};
use crate::state::mvcc::Store;
use crate::state::storage::Engine;
use crate::state::storage::data_dir::{DataDir, DirLocation};
use crate::state::watch::Hub;

/// A member that runs raft but does not serve requests yet.
pub(super) struct RunningMember {
    pub(super) identity: Identity,
    pub(super) data_dir: Arc<DataDir>,
    pub(super) location: DirLocation,
    is_outnumbered: Arc<AtomicBool>,
    pub(super) engine: Arc<Engine>,
    pub(super) store: Store,
    pub(super) limit: Arc<StoreLimit>,
    pub(super) published: Arc<Published>,
    /// Notified when the member list or the history id has changed. It has one waiter.
    pub(super) cluster_changed: Arc<Notify>,
    pub(super) hub: Arc<Hub>,
    pub(super) lessor: Arc<Lessor>,
    pub(super) tokens: Arc<Tokens>,
    pub(super) consensus: Consensus,
    pub(super) threads: consensus::Threads,
    pub(super) peers: Peers,
    pub(super) outgoing: OutgoingSnapshots,
    pub(super) incoming: Arc<IncomingSnapshots>,
}

impl RunningMember {
    /// Starts consensus on the opened state and begins to dial the peers. Both run on `runtime`.
    ///
    /// # Errors
    /// Fails if raft cannot start, or the transfer directories cannot be prepared.
    pub(super) async fn start(
        config: &Config,
        opened: Opened,
        runtime: DriveRuntime,
    ) -> Result<RunningMember, StartError> {
        let Opened {
            data_dir,
            engine,
            identity,
            machine,
            store,
            log,
        } = opened;
        let location = data_dir.location(config.wal_dir.as_deref())?;
        let published = machine.published();
        let hub = Hub::start(Arc::new(store.clone()), settings::watch(config));
        let lessor = Lessor::new(machine.leases(), config.election_timeout, Instant::now());
        let lessor = Arc::new(lessor.with_heartbeat(config.heartbeat));

        let tokens = Arc::new(Tokens::new(settings::tokens(config)?));
        let cluster_changed = Arc::new(Notify::new());
        let mut listeners = CommitListeners {
            published: published.clone(),
            history_id: published.history_id(),
            cluster_changed: cluster_changed.clone(),
            hub: hub.clone(),
            lessor: lessor.clone(),
            tokens: tokens.clone(),
        };

        let (inbox, events) = consensus::inbox();
        let opening = tasks::spawn_blocking({
            let settings = settings::transfer(&data_dir, identity);
            let engine = engine.clone();
            let store = store.clone();
            let inbox = inbox.clone();
            move || transfer::open(settings, engine, store, inbox, Handle::current())
        });
        let (outgoing, incoming) = opening.await?.map_err(StartError::Transfer)?;

        let filling = tasks::spawn_blocking({
            let disks = settings::disks(config, &data_dir);
            let log_reserve = data_dir.reserves().separate_log.clone();
            let engine = engine.clone();
            move || disks.fill_reserves(&engine, log_reserve)
        });
        filling.await?;

        let transport = PeerTransport::new(
            settings::transport(config, identity),
            inbox,
            Box::new(outgoing.clone()),
            runtime.handle().clone(),
        );
        let peers = transport.peers();
        outgoing.connect(peers.clone());

        let links = Links {
            transport: Box::new(transport),
            source: Box::new(outgoing.clone()),
            installer: Box::new(incoming.clone()),
        };
        let raft = settings::consensus(config, &data_dir, identity);
        let parts = MemberParts {
            machine,
            engine: engine.clone(),
            turns: settings::turns(config, identity),
            log,
            events,
            links,
            on_effects: Box::new(move |effects| listeners.notify(effects)),
            // An id from the clock or the member id could collide, because clocks can go back and
            // member ids can be close together.
            first_id: rand::random(),
        };
        let (consensus, threads) = consensus::start(runtime, &raft, parts)?;

        let limit = StoreLimit::new(
            config.quota_bytes,
            identity.member_id,
            data_dir.alarm_file(),
            store.clone(),
            consensus.clone(),
            published.clone(),
        );
        Ok(RunningMember {
            limit,
            location,
            is_outnumbered: Arc::default(),
            identity,
            data_dir,
            engine,
            store,
            published,
            cluster_changed,
            hub,
            lessor,
            tokens,
            consensus,
            threads,
            peers,
            outgoing,
            incoming: Arc::new(incoming),
        })
    }

    /// The handles for the gRPC services. `shutdown` ends their long-running calls.
    pub(super) fn handles(
        &self,
        config: &Config,
        long_reads: &Handle,
        audit_log: Option<Arc<AuditLog>>,
        archive_age: Option<tokio::sync::watch::Receiver<std::time::Duration>>,
        shutdown: CancellationToken,
    ) -> rpc::Handles {
        rpc::Handles {
            consensus: self.consensus.clone(),
            store: self.store.clone(),
            hub: self.hub.clone(),
            limit: self.limit.clone(),
            lessor: self.lessor.clone(),
            engine: self.engine.clone(),
            published: self.published.clone(),
            tokens: self.tokens.clone(),
            passwords: Arc::new(Passwords::new(config.auth.bcrypt_cost)),
            peers: self.peers.clone(),
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            settings: settings::rpc(config),
            long_reads: long_reads.clone(),
            audit_log,
            archive_age,
            stopping: shutdown.child_token(),
            shutdown,
        }
    }

    /// The handles for health checks and metrics.
    pub(super) fn probe(&self) -> Probe {
        Probe {
            consensus: self.consensus.clone(),
            store: self.store.clone(),
            published: self.published.clone(),
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
        }
    }

    /// The handles for finding and repairing damage.
    pub(super) fn data(&self, config: &Config) -> MemberData {
        MemberData {
            identity: self.identity,
            consensus: self.consensus.clone(),
            published: self.published.clone(),
            engine: self.engine.clone(),
            log: self.threads.log(),
            markers: self.data_dir.markers(),
            inquiry: settings::inquiry(config),
            is_outnumbered: self.is_outnumbered.clone(),
            incoming: self.incoming.clone(),
        }
    }

    pub(super) fn responder(&self, config: &Config) -> PeerResponder {
        PeerResponder {
            member: self.data(config),
            outgoing: self.outgoing.clone(),
            peers: self.peers.clone(),
            limit: self.limit.clone(),
            admitter: Admitter::new(config, self.peers.clone()),
        }
    }

    /// The handles for corruption checks.
    pub(super) fn subject(&self) -> check_hash::Subject {
        check_hash::Subject {
            store: self.store.clone(),
            peers: self.peers.clone(),
            published: self.published.clone(),
            member_id: self.identity.member_id,
        }
    }
}

/// The components that are notified of each commit before its replies are sent.
struct CommitListeners {
    published: Arc<Published>,
    /// The history id at the last commit.
    history_id: HistoryId,
    cluster_changed: Arc<Notify>,
    hub: Arc<Hub>,
    lessor: Arc<Lessor>,
    tokens: Arc<Tokens>,
}

impl CommitListeners {
    fn notify(&mut self, effects: &Effects) {
        // First suspend watchers that have lost their permission. Otherwise they could read events
        // from a newly installed snapshot.
        if effects.permissions_changed {
            rpc::end_denied(&self.hub, &self.published.permissions());
        }
        if let Some(reloaded) = &effects.reloaded {
            let leases = reloaded.leases.iter().copied();
            self.lessor.reset(leases, Instant::now());
            self.hub.replaced(reloaded.revision);
        }
        for change in &effects.leases {
            self.lessor.apply(change, Instant::now());
        }
        self.tokens.follow(&effects.tokens, effects.applied_index);
        self.hub.publish(&effects.events);

        let history_id = self.published.history_id();
        if effects.members_changed || history_id != self.history_id {
            self.history_id = history_id;
            self.cluster_changed.notify_one();
        }
    }
}
