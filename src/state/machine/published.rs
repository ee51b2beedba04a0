//! The parts of the machine's state that other threads can read: alarms, members, versions,
//! permissions and the keys of leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};

use super::command::Body;
use super::members::history_id::HistoryId;
use super::version::{Version, Versions, is_known_to_etcd, known_since};
use crate::proto::etcdserverpb::{AlarmMember, AlarmType, Member};
use crate::state::auth::Permissions;
use crate::state::lease::attachments::Attachments;
use crate::state::lease::table::LeaseTable;

/// The apply thread replaces each field atomically. Readers need no lock, except inside `attachments`.
#[derive(Debug, Default)]
pub struct Published {
    alarms: ArcSwap<Vec<AlarmMember>>,
    members: ArcSwap<Vec<Member>>,
    /// The sorted ids of removed members.
    removed: ArcSwap<Vec<u64>>,
    permissions: ArcSwap<Permissions>,
    versions: ArcSwap<Versions>,
    is_stele_only: AtomicBool,
    etcd_auths: ArcSwap<EtcdAuths>,
    history_id: AtomicU64,
    leased_keys: AtomicU64,
    attachments: ArcSwap<Attachments>,
}

/// What the entries of one etcd member have shown; see `etcd_auth.rs`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EtcdAuth {
    /// By how much the auth revision in its latest entry exceeded this member's.
    pub revisions_ahead: u64,
    /// Whether it has issued a simple token. Otherwise it may use JWTs. It then copies the revision
    /// from the token, which can be higher if it was issued before the cluster was restored.
    pub has_simple_tokens: bool,
}

/// The key is the lowest 16 bits of the member's id. etcd begins each proposal's id with them.
type EtcdAuths = BTreeMap<u16, EtcdAuth>;

impl Published {
    /// The active alarms, sorted by member and type.
    pub fn alarms(&self) -> Arc<Vec<AlarmMember>> {
        self.alarms.load_full()
    }

    /// Whether any member has the alarm CORRUPT.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.has_alarm(AlarmType::Corrupt)
    }

    pub(crate) fn has_alarm(&self, kind: AlarmType) -> bool {
        self.alarms.load().iter().any(|alarm| alarm.alarm() == kind)
    }

    /// The number of keys that have a lease, as of the last commit.
    pub(crate) fn leased_keys(&self) -> u64 {
        self.leased_keys.load(Ordering::Relaxed)
    }

    /// How many keys a lease has, including staged changes.
    pub(crate) fn keys_of_lease(&self, id: i64) -> usize {
        let attachments = self.attachments.load();
        attachments.read().keys(id).map_or(0, BTreeSet::len)
    }

    /// An installed snapshot replaces the result, so use it for one call only.
    pub(crate) fn attachments(&self) -> Arc<Attachments> {
        self.attachments.load_full()
    }

    pub(super) fn set_leases(&self, leases: &LeaseTable) {
        self.leased_keys
            .store(leases.key_count() as u64, Ordering::Relaxed);
        // Only a start or an installed snapshot brings another table.
        if !Arc::ptr_eq(&self.attachments.load(), leases.attachments()) {
            self.attachments.store(Arc::clone(leases.attachments()));
        }
    }

    pub fn history_id(&self) -> HistoryId {
        self.history_id.load(Ordering::Relaxed).into()
    }

    pub(super) fn set_history_id(&self, id: HistoryId) {
        self.history_id.store(id.into(), Ordering::Relaxed);
    }

    /// The members, ordered by id (CLU-2).
    pub fn members(&self) -> Arc<Vec<Member>> {
        self.members.load_full()
    }

    /// The ids of the removed members, sorted.
    pub fn removed(&self) -> Arc<Vec<u64>> {
        self.removed.load_full()
    }

    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.load().binary_search(&id).is_ok()
    }

    /// The permissions as of the last commit. To hold them for a long time, clone the `Arc` and
    /// drop the guard.
    pub fn permissions(&self) -> Guard<Arc<Permissions>> {
        self.permissions.load()
    }

    /// The cluster version to report. `None` until a member has published its version. The version
    /// is undecided while one of the cluster's initial members has not started, because that member
    /// might run etcd. During that time, this member reports its own version.
    pub fn cluster_version(&self) -> Option<Version> {
        self.versions.load().cluster.map(Version::or_own)
    }

    /// The cluster version, once the members have agreed on one.
    pub fn decided_version(&self) -> Option<Version> {
        self.versions.load().decided()
    }

    /// Whether every member is known to run stele. A member that has not started yet may run etcd.
    pub fn is_stele_only(&self) -> bool {
        self.is_stele_only.load(Ordering::Acquire)
    }

    /// Whether a member is known to run etcd: it has published client URLs, but no version.
    pub fn has_etcd(&self) -> bool {
        let runs_etcd = |member: &Member| {
            !member.client_ur_ls.is_empty() && self.version_of(member.id).is_none()
        };
        !self.is_stele_only() && self.members().iter().any(runs_etcd)
    }

    /// What the entries of a member that runs etcd have shown of its auth state.
    pub fn etcd_auth(&self, member_id: u64) -> EtcdAuth {
        let known = self.etcd_auths.load();
        known.get(&(member_id as u16)).copied().unwrap_or_default()
    }

    /// The ids of all members, if every one of them is known to run stele.
    pub fn stele_members(&self) -> Option<Vec<u64>> {
        let known = |member: &Member| self.version_of(member.id).map(|_| member.id);
        self.members().iter().map(known).collect()
    }

    /// The version that a member has published.
    pub fn version_of(&self, member_id: u64) -> Option<Version> {
        self.versions.load().of_member(member_id)
    }

    /// The target version, while a downgrade is enabled.
    pub fn downgrade(&self) -> Option<Version> {
        self.versions.load().downgrade
    }

    /// Whether every member supports this command.
    pub fn may_propose(&self, body: &Body) -> bool {
        let versions = self.versions.load();
        let supports = |member: &Member| match versions.of_member(member.id) {
            Some(version) => known_since(body) <= version.commands,
            // This member may run etcd.
            None => is_known_to_etcd(body),
        };
        self.members.load().iter().all(supports)
    }

    pub(super) fn set_permissions(&self, permissions: Arc<Permissions>) {
        self.permissions.store(permissions);
    }

    pub(super) fn set_etcd_auth(&self, member_id: u64, auth: EtcdAuth) {
        let mut known = EtcdAuths::clone(&self.etcd_auths.load());
        known.insert(member_id as u16, auth);
        self.etcd_auths.store(Arc::new(known));
    }

    pub(super) fn clear_etcd_auths(&self) {
        self.etcd_auths.store(Arc::default());
    }

    pub(super) fn set_alarms(&self, alarms: Vec<AlarmMember>) {
        self.alarms.store(Arc::new(alarms));
    }

    pub(super) fn set_members(&self, members: Vec<Member>, removed: Vec<u64>, versions: Versions) {
        self.versions.store(Arc::new(versions));
        self.members.store(Arc::new(members));
        self.removed.store(Arc::new(removed));
        self.is_stele_only
            .store(self.stele_members().is_some(), Ordering::Release);
    }
}
