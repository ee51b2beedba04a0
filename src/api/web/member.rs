//! The information about this member that the HTTP endpoints report.

use std::sync::{Arc, OnceLock};

pub(crate) use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::proto::etcdserverpb::{AlarmType, Member};

/// Queries about this member. `node` implements this trait, so that `web` depends on neither the
/// store nor the state machine.
pub(crate) trait MemberProbe: Send + Sync + 'static {
    fn status(&self) -> MemberStatus;

    /// The active alarms, in any order. An alarm of an unknown type is [`AlarmType::None`].
    fn alarms(&self) -> Vec<AlarmType>;

    /// Reads one key locally, without a barrier. It may wait for the disk. The error text appears
    /// in the probe's response.
    fn read_local(&self) -> Result<(), String>;

    /// Waits for a read barrier, then reads one key.
    fn read_linearizable(&self) -> BoxFuture<'_, Result<(), String>>;

    /// The cluster's id, and its members sorted by id. Only the peer port reports them.
    fn members(&self) -> (u64, Vec<Member>);

    fn is_auth_enabled(&self) -> bool;

    /// The cluster version, such as `3.7.0`, or `None` until it is decided.
    fn cluster_version(&self) -> Option<String>;

    /// Called before each scrape to update the sampled gauges: sizes, revisions and counts. It
    /// may block.
    fn refresh_metrics(&self);
}

/// The member's raft status, for health checks and `/debug/vars`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    pub member_id: u64,
    /// 0 when no leader is known.
    pub leader: u64,
    pub term: u64,
    pub committed_index: u64,
    pub applied_index: u64,
    pub is_learner: bool,
}

/// The state that all routes share. Cheap to clone.
///
/// The state has no member at first, because the metrics ports open before the store does. Probes
/// fail with 503 until [`RouteState::serve`] is called.
#[derive(Clone)]
pub(crate) struct RouteState {
    /// The served API version, such as `3.7.3`. Clients parse each part as an integer.
    pub(super) server_version: &'static str,
    /// etcd's storage version, such as `3.7.0`.
    pub(super) storage_version: &'static str,
    member: Arc<OnceLock<Arc<dyn MemberProbe>>>,
    damage: Arc<OnceLock<DamageProbe>>,
    /// Cancelled once the start waits for other members. A restart would not help it then.
    pub(crate) waiting: CancellationToken,
    /// The names of the flags whose values `/debug/vars` hides.
    pub(crate) secret_flags: Arc<[&'static str]>,
}

/// Tells what is wrong with the member's files.
type DamageProbe = Box<dyn Fn() -> Option<String> + Send + Sync>;

impl RouteState {
    pub(crate) fn new(server_version: &'static str, storage_version: &'static str) -> RouteState {
        RouteState {
            server_version,
            storage_version,
            member: Arc::default(),
            damage: Arc::default(),
            waiting: CancellationToken::new(),
            secret_flags: Arc::default(),
        }
    }

    /// Connects the routes to `member`. Later calls are ignored.
    pub(crate) fn serve(&self, member: Arc<dyn MemberProbe>) {
        let _ = self.member.set(member);
    }

    /// Later calls are ignored.
    pub(crate) fn report_damage(&self, probe: DamageProbe) {
        let _ = self.damage.set(probe);
    }

    pub(super) fn damage(&self) -> Option<String> {
        self.damage.get()?()
    }

    pub(super) fn member(&self) -> Option<&Arc<dyn MemberProbe>> {
        self.member.get()
    }
}
