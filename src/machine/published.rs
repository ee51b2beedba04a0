//! The parts of the machine's state that other threads can read: alarms, members, versions and
//! permissions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};

use super::command::Body;
use super::version::{Version, Versions, known_since};
use crate::auth::Permissions;
use crate::proto::etcdserverpb::{AlarmMember, Member};

/// The apply thread replaces each field atomically. Readers need no lock.
#[derive(Debug, Default)]
pub struct Published {
    alarms: ArcSwap<Vec<AlarmMember>>,
    members: ArcSwap<Vec<Member>>,
    /// The sorted ids of removed members.
    removed: ArcSwap<Vec<u64>>,
    permissions: ArcSwap<Permissions>,
    versions: ArcSwap<Versions>,
    is_stele_only: AtomicBool,
}

impl Published {
    /// The active alarms, sorted by member and type.
    pub fn alarms(&self) -> Arc<Vec<AlarmMember>> {
        self.alarms.load_full()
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

    /// Whether entries are written in etcd's format. False only while a member runs an earlier
    /// release of stele.
    pub fn uses_etcd_format(&self) -> bool {
        self.versions.load().uses_etcd_format()
    }

    /// Whether every member is known to run stele. A member that has not started yet may run etcd.
    pub fn is_stele_only(&self) -> bool {
        self.is_stele_only.load(Ordering::Acquire)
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
        if self.uses_etcd_format() {
            return !matches!(body, Body::QuotaSet(_)) || self.is_stele_only();
        }
        let knows = |version: Option<Version>| {
            known_since(body) <= version.unwrap_or(Version::FIRST).commands
        };
        if knows(self.cluster_version()) {
            return true;
        }
        let members = self.members();
        !members.is_empty()
            && members
                .iter()
                .all(|member| knows(self.version_of(member.id)))
    }

    pub(super) fn set_permissions(&self, permissions: Arc<Permissions>) {
        self.permissions.store(permissions);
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
