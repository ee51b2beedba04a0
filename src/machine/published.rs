//! The parts of the machine's state that other threads can read: alarms, members, versions and
//! permissions.

use std::sync::Arc;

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

    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.load().binary_search(&id).is_ok()
    }

    /// The permissions as of the last commit. To hold them for a long time, clone the `Arc` and
    /// drop the guard.
    pub fn permissions(&self) -> Guard<Arc<Permissions>> {
        self.permissions.load()
    }

    /// The version that all members support. `None` until a member has published its version.
    pub fn cluster_version(&self) -> Option<Version> {
        self.versions.load().cluster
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
    }
}
