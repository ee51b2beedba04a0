//! The gRPC edge: one file per service, and what they share.
//!
//! A service method is a plain function from a [`Call`], a message and whose it is,
//! to an answer: it validates, asks whether the caller may (`authorizer`), calls
//! and wraps. It knows the wire's messages and nothing of HTTP, rocksdb, raft or
//! threads. All methods stand in one list, `api`. What every request may look like
//! is in `validate`, how errors read in `status`, what headers say in `header`, and
//! what surrounds each call (metrics, metadata, deadlines) in `admission`.
//! [`services`] puts all of them together; who listens is left to `http`.

mod admission;
mod api;
mod audit;
mod auth;
mod authorizer;
mod blocking;
mod caller;
mod cluster;
mod contenders;
mod election;
mod guarded_read;
mod hashing;
pub mod header;
mod health;
mod kv;
mod late;
mod lease;
mod lease_time;
mod lock;
mod maintenance;
mod metered;
mod pages;
mod peer_calls;
mod pieces;
mod quota;
mod reader;
mod room;
mod snapshot;
pub mod status;
mod steps;
#[cfg(test)]
mod tests;
mod timing;
pub mod validate;
mod watch;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::auth::{Passwords, Tokens};
use crate::consensus::{Consensus, Peers};
use crate::lease::Lessor;
use crate::logging::AuditLog;
use crate::machine::Published;
use crate::mvcc::Store;
use crate::storage::Engine;
use crate::traces::TraceSettings;
use crate::watch::Hub;
pub use admission::Services;
use admission::{Leadership, Observer, Routes};
use api::Api;
use audit::Auditor;
use auth::AuthService;
pub use authorizer::{Authorizer, Principal};
pub use caller::{Call, Caller};
use cluster::{ClusterService, Membership, MembershipSettings};
use contenders::Contenders;
use election::ElectionService;
pub use guarded_read::{ReadRefusal, ReadRequest, guarded_read};
use hashing::Hashing;
use header::HeaderSource;
use health::HealthService;
use kv::{KvLimits, KvService};
use lease::LeaseService;
use lease_time::LeaseTimes;
use lock::LockService;
use maintenance::{Defragmentation, MaintenanceService};
pub use peer_calls::PeerService;
use quota::Quota;
use reader::Reader;
use room::Room;
pub use room::max_readers;
use snapshot::Snapshots;
use watch::{WatchService, WatchSettings};
use watches::Watches;
pub use watches::end_denied;

/// The version of etcd whose behaviour this server shows. Clients parse it and
/// decide by it what they may ask for (CLI-5, CLI-18).
pub const SERVER_VERSION: &str = "3.7.4";

pub use crate::snapshot::STORAGE_VERSION;

/// A message may be larger than the largest request by so much; the request
/// then gets the server's own refusal instead of the library's (LIM-2).
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// How long a request waits for a leader, besides two election timeouts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct Settings {
    /// LIM-1.
    pub max_request_bytes: usize,
    /// TXN-20.
    pub max_txn_ops: usize,
    /// What answers may take together until their clients have them.
    pub max_inflight_bytes: usize,
    /// `None`: no limit (MNT-12).
    pub quota_bytes: Option<u64>,
    /// Also settles how long a request waits for a leader (GEN-12, GEN-19).
    pub election_timeout: Duration,
    /// WAT-37.
    pub progress_notify_interval: Duration,
    /// CLU-7.
    pub checks_reconfiguration: bool,
    /// CLU-6.
    pub max_learners: u32,
    /// A call that takes longer is logged with its steps.
    pub slow_request: Duration,
    pub traces: Option<TraceSettings>,
}

impl Settings {
    /// GEN-12.
    fn request_timeout(&self) -> Duration {
        REQUEST_TIMEOUT + 2 * self.election_timeout
    }
}

/// What the services work with.
pub struct Handles {
    pub consensus: Consensus,
    pub store: Store,
    pub hub: Arc<Hub>,
    pub lessor: Arc<Lessor>,
    pub engine: Arc<Engine>,
    pub published: Arc<Published>,
    pub tokens: Arc<Tokens>,
    pub passwords: Arc<Passwords>,
    pub peers: Peers,
    pub cluster_id: u64,
    pub member_id: u64,
    pub settings: Settings,
    /// Where long answers are read, as blocking work.
    pub long_reads: Handle,
    /// Where calls are logged, if they are.
    pub audit_log: Option<Arc<AuditLog>>,
    /// The server stops: what would never end by itself ends.
    pub shutdown: CancellationToken,
}

/// All services, ready to be listened for, and what peers may ask of this
/// member. Must be called on the runtime.
pub fn services(handles: Handles) -> (Services, Arc<PeerService>) {
    admission::initialize_metrics();
    let settings = &handles.settings;
    let max_message_bytes = settings
        .max_request_bytes
        .saturating_add(MESSAGE_OVERHEAD_BYTES);
    let leadership = Leadership::follow(handles.consensus.clone(), settings.election_timeout);
    let observer = Observer::new(settings.slow_request, settings.traces.clone());
    let health = HealthService::new(handles.shutdown.clone());
    let authorizer = Arc::new(Authorizer::new(
        handles.published.clone(),
        handles.tokens.clone(),
        handles.consensus.clone(),
    ));
    let auditor = handles.audit_log.clone().map(|log| Auditor {
        log,
        authorizer: authorizer.clone(),
    });
    tokio::spawn(watches::cancel_suspended(Arc::downgrade(&handles.hub)));
    let mut routes = Routes::new(authorizer.clone(), auditor.clone(), max_message_bytes);
    let shared = Shared::new(handles, authorizer, auditor);
    shared.api().route(&mut routes);
    api::route_others(&mut routes, health);
    let services = Services::new(routes, leadership, observer);
    (services, shared.peer_service())
}

/// What several services work with.
struct Shared {
    handles: Handles,
    header: HeaderSource,
    authorizer: Arc<Authorizer>,
    auditor: Option<Auditor>,
    quota: Arc<Quota>,
    times: Arc<LeaseTimes>,
    membership: Arc<Membership>,
    hashing: Hashing,
}

impl Shared {
    fn new(handles: Handles, authorizer: Arc<Authorizer>, auditor: Option<Auditor>) -> Shared {
        let settings = &handles.settings;
        let header = HeaderSource {
            cluster_id: handles.cluster_id,
            member_id: handles.member_id,
            consensus: handles.consensus.clone(),
        };
        let quota = Quota::new(
            settings.quota_bytes,
            handles.member_id,
            handles.store.clone(),
            handles.consensus.clone(),
            handles.published.clone(),
        );
        let times = LeaseTimes::new(
            handles.consensus.clone(),
            handles.lessor.clone(),
            handles.engine.clone(),
            handles.peers.clone(),
            settings.request_timeout(),
        );
        let membership = Membership {
            consensus: handles.consensus.clone(),
            published: handles.published.clone(),
            peers: handles.peers.clone(),
            member_id: handles.member_id,
            settings: MembershipSettings {
                checks_reconfiguration: settings.checks_reconfiguration,
                max_learners: settings.max_learners,
                request_timeout: settings.request_timeout(),
            },
        };
        Shared {
            hashing: Hashing::new(handles.store.clone(), header.clone()),
            quota: Arc::new(quota),
            times: Arc::new(times),
            membership: Arc::new(membership),
            header,
            authorizer,
            auditor,
            handles,
        }
    }

    fn api(&self) -> Api {
        let handles = &self.handles;
        let settings = &handles.settings;
        let room = Room::new(
            settings.max_inflight_bytes,
            settings.request_timeout(),
            handles.long_reads.clone(),
        );
        let kv = Arc::new(KvService {
            consensus: handles.consensus.clone(),
            store: handles.store.clone(),
            reader: Reader {
                store: handles.store.clone(),
                header: self.header.clone(),
                room: Arc::new(room),
            },
            header: self.header.clone(),
            quota: self.quota.clone(),
            authorizer: self.authorizer.clone(),
            limits: KvLimits {
                max_request_bytes: settings.max_request_bytes,
                max_txn_ops: settings.max_txn_ops,
            },
        });
        let watches = Watches {
            hub: handles.hub.clone(),
            authorizer: self.authorizer.clone(),
        };
        let auditor = self.auditor.as_ref();
        let watch = WatchService::new(
            watches.clone(),
            self.header.clone(),
            auditor.and_then(|auditor| auditor.of_method("/etcdserverpb.Watch/Watch")),
            WatchSettings {
                max_request_bytes: settings.max_request_bytes,
                progress_notify_interval: settings.progress_notify_interval,
            },
        );
        let lease = Arc::new(LeaseService {
            consensus: handles.consensus.clone(),
            store: handles.store.clone(),
            engine: handles.engine.clone(),
            lessor: handles.lessor.clone(),
            times: self.times.clone(),
            header: self.header.clone(),
            quota: self.quota.clone(),
            authorizer: self.authorizer.clone(),
            room: kv.reader.room.clone(),
            list_turns: Arc::new(Semaphore::new(max_readers())),
        });
        let contenders = Arc::new(Contenders {
            kv: kv.clone(),
            lease: lease.clone(),
            watches,
            consensus: handles.consensus.clone(),
            shutdown: handles.shutdown.clone(),
        });
        Api {
            kv,
            watch: Arc::new(watch),
            lease,
            cluster: Arc::new(ClusterService {
                membership: self.membership.clone(),
                header: self.header.clone(),
                authorizer: self.authorizer.clone(),
            }),
            maintenance: Arc::new(self.maintenance()),
            auth: Arc::new(AuthService {
                consensus: handles.consensus.clone(),
                store: handles.store.clone(),
                engine: handles.engine.clone(),
                published: handles.published.clone(),
                header: self.header.clone(),
                authorizer: self.authorizer.clone(),
                passwords: handles.passwords.clone(),
                tokens: handles.tokens.clone(),
            }),
            lock: Arc::new(LockService {
                contenders: contenders.clone(),
            }),
            election: Arc::new(ElectionService { contenders }),
        }
    }

    fn maintenance(&self) -> MaintenanceService {
        let handles = &self.handles;
        let quota_bytes = quota::shown(handles.settings.quota_bytes);
        crate::metrics::SERVER_QUOTA_BACKEND_BYTES.set(quota_bytes);
        MaintenanceService {
            consensus: handles.consensus.clone(),
            store: handles.store.clone(),
            published: handles.published.clone(),
            header: self.header.clone(),
            authorizer: self.authorizer.clone(),
            hashing: self.hashing.clone(),
            snapshots: Snapshots::new(handles.store.clone(), handles.shutdown.clone()),
            defragmentation: Defragmentation::new(handles.engine.clone()),
            quota_bytes,
        }
    }

    fn peer_service(self) -> Arc<PeerService> {
        Arc::new(PeerService {
            times: self.times,
            membership: self.membership,
            hashing: self.hashing,
            published: self.handles.published,
            header: self.header,
        })
    }
}
