//! What other threads may read of the machine without asking it: the alarms,
//! the members and their versions, and the permissions, as of the last command
//! that changed them.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};

use super::command::Body;
use super::version::{Version, Versions, known_since};
use crate::auth::Permissions;
use crate::proto::etcdserverpb::{AlarmMember, Member};

/// Swapped whole by the apply thread, read without locks by rpc and http.
#[derive(Debug, Default)]
pub struct Published {
    alarms: ArcSwap<Vec<AlarmMember>>,
    members: ArcSwap<Vec<Member>>,
    /// Ids of those that have been members, ascending.
    removed: ArcSwap<Vec<u64>>,
    permissions: ArcSwap<Permissions>,
    versions: ArcSwap<Versions>,
}

impl Published {
    pub(super) fn new(
        alarms: Vec<AlarmMember>,
        members: Vec<Member>,
        removed: Vec<u64>,
        versions: Versions,
        permissions: Arc<Permissions>,
    ) -> Published {
        Published {
            alarms: ArcSwap::from_pointee(alarms),
            members: ArcSwap::from_pointee(members),
            removed: ArcSwap::from_pointee(removed),
            permissions: ArcSwap::new(permissions),
            versions: ArcSwap::from_pointee(versions),
        }
    }

    /// The alarms that are up, ordered by member, then type.
    pub fn alarms(&self) -> Arc<Vec<AlarmMember>> {
        self.alarms.load_full()
    }

    /// The members, ordered by id (CLU-2).
    pub fn members(&self) -> Arc<Vec<Member>> {
        self.members.load_full()
    }

    /// Whether a member of this id has been removed.
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.load().binary_search(&id).is_ok()
    }

    /// What users may, as of the last commit. Not to be held for long; a clone of
    /// the `Arc` may be.
    pub fn permissions(&self) -> Guard<Arc<Permissions>> {
        self.permissions.load()
    }

    /// What all members understand; `None` before the first one has started.
    pub fn cluster_version(&self) -> Option<Version> {
        self.versions.load().cluster()
    }

    /// What a member has made known of its release.
    pub fn version_of(&self, member_id: u64) -> Option<Version> {
        self.versions.load().of_member(member_id)
    }

    /// The target version, while a downgrade is enabled.
    pub fn downgrade(&self) -> Option<Version> {
        self.versions.load().downgrade()
    }

    /// Whether every member knows this command.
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
