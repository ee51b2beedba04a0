//! The gRPC API: the services, and the parts that they share.
//!
//! A method is an async function from a `Call` to a response. It knows the API's messages, but
//! not HTTP, RocksDB or raft. `services` builds all services.
//!
//! ```text
//! grpc/        the protocol around each call: metadata, framing, deadlines, metrics
//! api          connects each method to its permission and its function
//! services/    the methods
//! access/      identifies callers, checks permissions, writes the audit log
//! validate     rules for requests that need no state
//! responses/   chooses the thread for a read, and sends long responses within a memory budget
//! faults/      injects faults for tests of clients, if the options ask for it
//! leader_loss  ends lasting calls that require a leader
//! status       the table from errors to gRPC statuses
//! ```

mod access;
mod api;
mod byte_budget;
pub(crate) mod faults;
mod grpc;
mod header;
mod leader_loss;
mod quota;
mod responses;
mod services;
mod slow_calls;
pub(crate) mod status;
#[cfg(test)]
mod tests;
mod timing;
pub(crate) mod validate;

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tonic_reflection::server::Builder;

use crate::api::traces::{TraceSettings, Tracer};
use crate::cluster::consensus::Consensus;
use crate::cluster::peers::Peers;
use crate::cluster::space::StoreLimit;
use crate::limits::tasks;
use crate::logging::AuditLog;
use crate::state::auth::{Passwords, Tokens};
use crate::state::lease::Lessor;
use crate::state::machine::Published;
use crate::state::mvcc::Store;
use crate::state::storage::Engine;
use crate::state::watch::Hub;
pub(crate) use access::end_denied;
use access::{Auditor, Watches};
pub use access::{Authorizer, Caller, ReadRefusal, guarded_read};
use api::Api;
use faults::{FaultSettings, Faults};
pub(crate) use grpc::{GrpcConnection, GrpcServices};
use header::HeaderSource;
pub(crate) use responses::max_turns;
use responses::{KvReader, MemoryBudget, ReplyBudget};
pub(crate) use services::LocalPeerCalls;
use services::{
    AuthService, ClusterService, ConsoleService, Contenders, ContentionRecorder, ContentionService,
    EventBudgets, Hashing, HealthService, KeepAliveService, KvService, LeaseIds, LeaseService,
    LeaseTimes, MaintenanceService, ReflectionService, Snapshots, SpaceService, WatchService,
};
pub use services::{renew_as_leader, renew_in_order};
use slow_calls::SlowCalls;

/// The etcd version that we report. Clients enable features based on it (CLI-5, CLI-18).
pub const SERVER_VERSION: &str = "3.7.5";

pub(crate) use crate::formats::snapshot::STORAGE_VERSION;

/// gRPC's size limit exceeds the request limit by this much, so that a slightly oversized request
/// gets etcd's error instead of gRPC's (LIM-2).
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

#[derive(Debug, Clone)]
pub(crate) struct RpcSettings {
    /// `--max-request-bytes` (LIM-1).
    pub max_request_bytes: usize,
    /// `--max-txn-ops` (TXN-20).
    pub max_txn_ops: usize,
    /// The memory budget for large responses.
    pub max_inflight_bytes: usize,
    /// The most memory that one response may hold.
    pub max_response_bytes: usize,
    /// How often idle watchers get a progress notification (WAT-37).
    pub progress_notify_interval: Duration,
    /// `--strict-reconfig-check` (CLU-7).
    pub checks_reconfiguration: bool,
    /// `--max-learners` (CLU-6).
    pub max_learners: u32,
    /// A call that takes longer than this is logged, with the duration of each step.
    pub slow_request: Duration,
    pub traces: Option<TraceSettings>,
    /// The member's memory limit.
    pub memory_bytes: Option<usize>,
    pub faults: Option<FaultSettings>,
    /// `--stele-eager-progress`.
    pub has_eager_progress: bool,
    /// `--stele-report-health`.
    pub reports_health: bool,
}

/// The parts of a node that the services use.
pub(crate) struct Handles {
    pub consensus: Consensus,
    pub store: Store,
    pub limit: Arc<StoreLimit>,
    pub hub: Arc<Hub>,
    pub lessor: Arc<Lessor>,
    pub engine: Arc<Engine>,
    pub published: Arc<Published>,
    pub tokens: Arc<Tokens>,
    pub passwords: Arc<Passwords>,
    pub peers: Peers,
    pub cluster_id: u64,
    pub member_id: u64,
    pub settings: RpcSettings,
    /// The runtime whose blocking pool runs long reads.
    pub long_reads: Handle,
    pub audit_log: Option<Arc<AuditLog>>,
    /// Ends open streams and waiting calls when the server stops.
    pub shutdown: CancellationToken,
    /// Cancelled when a stop begins. A leader hands over between this and `shutdown`.
    pub stopping: CancellationToken,
    /// `None` without an archive.
    pub archive_age: Option<watch::Receiver<Duration>>,
}

/// Builds the services for clients and for peers. Must be called on the runtime.
pub(crate) fn services(handles: Handles) -> (GrpcServices, Arc<LocalPeerCalls>) {
    for (method, _) in api::METHODS.iter() {
        if handles.settings.faults.is_some() || !method.path.starts_with("/stele.faults.") {
            // Registers the metrics, so that they appear before the first call.
            method.counters();
            method.seconds();
        }
    }
    tasks::spawn(access::cancel_suspended(Arc::downgrade(&handles.hub)));
    let memory_bytes = handles.settings.memory_bytes;
    let max_tasks = max_turns(memory_bytes);
    let api = Arc::new(handles.api(max_tasks));
    let for_peers = LocalPeerCalls {
        times: api.lease.times.clone(),
        cluster: api.cluster.clone(),
        hashing: api.maintenance.hashing.clone(),
    };
    let services = GrpcServices::new(api, max_tasks, memory_bytes);
    (services, Arc::new(for_peers))
}

impl Handles {
    /// `max_tasks` is how many long tasks of one kind may run at once.
    fn api(&self, max_tasks: usize) -> Api {
        let settings = &self.settings;
        let max_message_bytes = settings
            .max_request_bytes
            .saturating_add(MESSAGE_OVERHEAD_BYTES);
        let auditor = self.audit_log.clone().map(|log| Auditor {
            log,
            authorizer: self.authorizer(),
        });
        let memory = MemoryBudget::new(
            settings.max_inflight_bytes,
            max_tasks,
            self.consensus.request_timeout(),
        );
        let memory = Arc::new(memory);
        let kv = Arc::new(self.kv(memory.clone()));
        let lease = Arc::new(self.lease(memory, max_tasks));
        let has_faults = settings.faults.is_some();
        let faults = settings
            .faults
            .clone()
            .map_or_else(Faults::default, |faults| {
                Faults::start(faults, kv.clone(), lease.clone(), self.shutdown.clone())
            });
        let contenders = Arc::new(Contenders {
            kv,
            lease,
            watches: Watches {
                hub: self.hub.clone(),
                authorizer: self.authorizer(),
            },
            consensus: self.consensus.clone(),
            faults: faults.clone(),
            shutdown: self.shutdown.clone(),
        });
        let cluster = Arc::new(ClusterService {
            consensus: self.consensus.clone(),
            published: self.published.clone(),
            peers: self.peers.clone(),
            header: self.header(),
            authorizer: self.authorizer(),
            settings: settings.clone(),
        });
        Api {
            kv: contenders.kv.clone(),
            watch: Arc::new(WatchService {
                watches: contenders.watches.clone(),
                header: self.header(),
                budgets: EventBudgets::new(settings.max_inflight_bytes),
                auditor: auditor.clone(),
                faults: faults.clone(),
                fragment_bytes: max_message_bytes,
                progress_interval: settings.progress_notify_interval,
                has_eager_progress: settings.has_eager_progress,
                eager_streams: Default::default(),
                future_warning: Default::default(),
            }),
            lease: contenders.lease.clone(),
            keep_alive: KeepAliveService {
                lease: contenders.lease.clone(),
                faults: faults.clone(),
                shutdown: self.shutdown.clone(),
            },
            console: ConsoleService {
                kv: contenders.kv.clone(),
                lease: contenders.lease.clone(),
                cluster: cluster.clone(),
                permits: Arc::new(Semaphore::new(max_tasks)),
                slow_calls: SlowCalls::new(settings.slow_request),
                has_faults,
                archive_age: self.archive_age.clone(),
            },
            cluster,
            maintenance: self.maintenance(),
            auth: AuthService {
                consensus: self.consensus.clone(),
                engine: self.engine.clone(),
                header: self.header(),
                authorizer: self.authorizer(),
                passwords: self.passwords.clone(),
                tokens: self.tokens.clone(),
            },
            contention: ContentionService {
                recorder: contenders.kv.contention.clone(),
                header: self.header(),
                authorizer: self.authorizer(),
            },
            contenders,
            space: SpaceService {
                consensus: self.consensus.clone(),
                store: self.store.clone(),
                header: self.header(),
                authorizer: self.authorizer(),
                permits: Arc::new(Semaphore::new(max_tasks)),
                samples: Default::default(),
                limit: self.limit.clone(),
                published: self.published.clone(),
            },
            health: HealthService {
                reports_health: settings.reports_health,
                consensus: self.consensus.clone(),
                faults: faults.clone(),
                stopping: self.stopping.clone(),
                shutdown: self.shutdown.clone(),
            },
            reflection: ReflectionService::new(Builder::build_v1, has_faults),
            alpha_reflection: ReflectionService::new(Builder::build_v1alpha, has_faults),
            faults,
            consensus: self.consensus.clone(),
            authorizer: self.authorizer(),
            auditor,
            tracer: settings.traces.clone().map(Tracer::start),
            max_message_bytes,
        }
    }

    fn kv(&self, memory: Arc<MemoryBudget>) -> KvService {
        KvService {
            consensus: self.consensus.clone(),
            reader: KvReader {
                store: self.store.clone(),
                header: self.header(),
                memory,
                reply_memory: ReplyBudget::beside(self.settings.max_inflight_bytes),
                max_response_bytes: self.settings.max_response_bytes,
                long_reads: self.long_reads.clone(),
                disk_permits: Arc::new(Semaphore::new(responses::MAX_DISK_READS)),
            },
            published: self.published.clone(),
            limit: self.limit.clone(),
            authorizer: self.authorizer(),
            contention: Arc::new(ContentionRecorder::new()),
            write_limiter: Default::default(),
            max_request_bytes: self.settings.max_request_bytes,
            max_txn_ops: self.settings.max_txn_ops,
            txn_ops_warning: Default::default(),
            mistakes: Default::default(),
        }
    }

    fn lease(&self, memory: Arc<MemoryBudget>, max_tasks: usize) -> LeaseService {
        LeaseService {
            consensus: self.consensus.clone(),
            engine: self.engine.clone(),
            lessor: self.lessor.clone(),
            times: Arc::new(LeaseTimes {
                consensus: self.consensus.clone(),
                lessor: self.lessor.clone(),
                engine: self.engine.clone(),
                published: self.published.clone(),
                peers: self.peers.clone(),
                request_timeout: self.consensus.request_timeout(),
                key_permits: Arc::new(Semaphore::new(max_tasks)),
            }),
            ids: LeaseIds::new(self.member_id),
            header: self.header(),
            limit: self.limit.clone(),
            authorizer: self.authorizer(),
            memory,
            list_permits: Arc::new(Semaphore::new(max_tasks)),
        }
    }

    fn maintenance(&self) -> MaintenanceService {
        let quota_bytes = quota::shown(self.limit.quota_bytes);
        crate::metrics::SERVER_QUOTA_BACKEND_BYTES.set(quota_bytes);
        MaintenanceService {
            consensus: self.consensus.clone(),
            store: self.store.clone(),
            published: self.published.clone(),
            header: self.header(),
            authorizer: self.authorizer(),
            hashing: Hashing {
                store: self.store.clone(),
                header: self.header(),
                permits: Arc::new(Semaphore::new(1)),
            },
            snapshots: Snapshots::new(self.store.clone(), self.shutdown.clone()),
            defragmenting: Arc::default(),
            limit: self.limit.clone(),
        }
    }

    fn header(&self) -> HeaderSource {
        HeaderSource {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            consensus: self.consensus.clone(),
            store: self.store.clone(),
        }
    }

    fn authorizer(&self) -> Arc<Authorizer> {
        let (published, tokens) = (self.published.clone(), self.tokens.clone());
        Arc::new(Authorizer::new(published, tokens, self.consensus.clone()))
    }
}
