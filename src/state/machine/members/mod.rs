//! The replicated member list: ids, names, URLs, and which members are learners.
//!
//! Bootstrap and membership changes set the ids and peer URLs. Each member publishes its own name
//! and client URLs when it starts (CLU-14). The list is also raft's configuration
//! ([`Machine::conf`]). The machine accepts or rejects each change before raft applies it, so the
//! list and raft's configuration cannot differ after a crash.
//!
//! A removed id is never reused, because peers would mistake the new member for the removed one.

mod beginning;
pub(super) mod history_id;

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use super::command::{Header, MemberChange, MemberChangeKind as Kind, Publish};
use super::version::{ETCD_FORMAT, Version};
use super::{CommandError, Machine, is_etcd_format, rows};
use crate::proto::etcdserverpb::Member;
use crate::state::log_id::LogId;
use crate::state::mvcc::Writer;
use crate::state::storage::{
    Batch, Column, Engine, Lookup, MetaRows as _, StorageError, decode_meta,
};
use history_id::{Beginning, HistoryId};

/// Each `Member` is stored in `Meta` under this prefix plus its id (big-endian).
pub(super) const PREFIX: &[u8] = b"member/";

/// Each removed member has a row in `Meta` under this prefix plus its id (big-endian).
pub(super) const REMOVED_PREFIX: &[u8] = b"removed/";

/// This row of `Meta` holds a term (big-endian). Membership changes from that term or earlier are
/// ignored. See [`Machine::force_alone`].
pub(super) const FORCED: &[u8] = b"forced";

/// Row of `Meta`: cluster id and member id, both big-endian.
pub(super) const IDENTITY: &[u8] = b"identity";

/// The cluster id and this member's id. Both are fixed at bootstrap, and do not change if the
/// member restarts with different options (CLU-14, CLU-15).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: u64,
    pub member_id: u64,
}

/// Raft's configuration. Both lists are sorted by id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Conf {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
}

/// How an empty data directory is initialised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// A founding member. The initial state is the same on all founders and counts as applied at
    /// index 1, term 1. Members that join later get it as a snapshot.
    NewCluster,
    /// Like `NewCluster`, for a state that a restore has filled.
    Restored(HistoryId),
    /// A member that joins an existing cluster. It stores only enough to reach the leader, which
    /// then sends it a snapshot. An etcd leader may send the whole log instead.
    Joining,
}

/// The entry that counts as applied in a new cluster's first state.
pub const FIRST_ENTRY: LogId = LogId { index: 1, term: 1 };

impl Identity {
    /// The identity stored in `engine`, or `None` before bootstrap.
    pub fn load(engine: &Engine) -> Result<Option<Identity>, StorageError> {
        let Some(row) = engine.get(Column::Meta, IDENTITY)? else {
            return Ok(None);
        };
        let (cluster_id, member_id) = row.split_at(row.len() / 2);
        Ok(Some(Identity {
            cluster_id: rows::number(IDENTITY, cluster_id, "not 16 bytes")?,
            member_id: rows::number(IDENTITY, member_id, "not 16 bytes")?,
        }))
    }

    /// Durably stores this identity and the initial members in an empty `engine`.
    pub fn bootstrap(
        self,
        engine: &Engine,
        members: &[Member],
        start: Start,
    ) -> Result<(), StorageError> {
        let mut batch = Batch::new();
        self.put(&mut batch);
        for member in members {
            batch.put(Column::Meta, &row_key(member.id), &member.encode_to_vec());
        }
        let history_id = match start {
            Start::NewCluster => Some(HistoryId::EMPTY),
            Start::Restored(id) => Some(id),
            Start::Joining => None,
        };
        if let Some(id) = history_id {
            let LogId { index, term } = FIRST_ENTRY;
            crate::state::mvcc::put_applied(&mut batch, index, term);
            let seen_index = Some(index);
            Beginning { id, seen_index }.put(&mut batch);
        }
        engine.write(batch)?;
        engine.flush()
    }

    pub(super) fn put(self, batch: &mut Batch) {
        let ids = [self.cluster_id, self.member_id].map(u64::to_be_bytes);
        batch.put(Column::Meta, IDENTITY, ids.as_flattened());
    }
}

/// Invariant: no id is in both `by_id` and `removed`.
pub(super) struct Members {
    by_id: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    pub(super) forced_term: u64,
}

impl Members {
    pub(super) fn open(state: &impl Lookup) -> Result<Members, StorageError> {
        let mut by_id = BTreeMap::new();
        for (key, value) in state.scan_prefix(Column::Meta, PREFIX)? {
            let member: Member = decode_meta(&key, &value)?;
            by_id.insert(member.id, member);
        }
        let mut removed = BTreeSet::new();
        for (key, _) in state.scan_prefix(Column::Meta, REMOVED_PREFIX)? {
            let id = &key[REMOVED_PREFIX.len()..];
            removed.insert(rows::number(&key, id, "not a member id")?);
        }
        let forced_term = match state.get(Column::Meta, FORCED)? {
            None => 0,
            Some(term) => rows::number(FORCED, &term, "not a term")?,
        };
        Ok(Members {
            by_id,
            removed,
            forced_term,
        })
    }

    pub(super) fn list(&self) -> Vec<Member> {
        self.by_id.values().cloned().collect()
    }

    pub(super) fn has(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(super) fn removed(&self) -> Vec<u64> {
        self.removed.iter().copied().collect()
    }

    pub(super) fn conf(&self) -> Conf {
        let (learners, voters): (Vec<&Member>, Vec<&Member>) =
            self.by_id.values().partition(|member| member.is_learner);
        let ids = |members: Vec<&Member>| members.iter().map(|member| member.id).collect();
        Conf {
            voters: ids(voters),
            learners: ids(learners),
        }
    }

    /// Validates a change and returns the updated member, or `None` if the change removes the
    /// member. The checks run in etcd's order (`membership/cluster.go`).
    fn changed(&self, change: &MemberChange) -> Result<Option<Member>, CommandError> {
        let mut member = change.member.clone().unwrap_or_default();
        match (change.kind(), self.by_id.get(&member.id).cloned()) {
            _ if self.removed.contains(&member.id) => Err(CommandError::MemberNotFound),
            (Kind::Add | Kind::AddLearner, Some(_)) => Err(CommandError::MemberExists),
            (Kind::Add | Kind::AddLearner, None) => {
                self.check_urls(&member)?;
                member.is_learner = change.kind() == Kind::AddLearner;
                if member.is_learner && self.conf().learners.len() >= change.max_learners as usize {
                    return Err(CommandError::TooManyLearners);
                }
                Ok(Some(member))
            }
            (_, None) => Err(CommandError::MemberNotFound),
            (Kind::Promote, Some(mut known)) if known.is_learner => {
                known.is_learner = false;
                Ok(Some(known))
            }
            (Kind::Promote, _) => Err(CommandError::MemberNotLearner),
            (Kind::Remove, _) if self.conf().voters == [member.id] => Err(CommandError::LastVoter),
            (Kind::Remove, _) => Ok(None),
            (Kind::Update, Some(mut known)) => {
                self.check_urls(&member)?;
                known.peer_ur_ls = member.peer_ur_ls;
                Ok(Some(known))
            }
        }
    }

    /// Fails if another member already uses one of the given member's peer URLs.
    fn check_urls(&self, member: &Member) -> Result<(), CommandError> {
        let mut others = self.by_id.values().filter(|other| other.id != member.id);
        let is_used = others.any(|other| {
            let mut urls = other.peer_ur_ls.iter();
            urls.any(|url| member.peer_ur_ls.contains(url))
        });
        if is_used {
            return Err(CommandError::PeerUrlExists);
        }
        Ok(())
    }

    fn put(&mut self, writer: &mut Writer, member: Member) {
        writer.put_meta(&row_key(member.id), &member.encode_to_vec());
        self.by_id.insert(member.id, member);
    }
}

impl Machine {
    /// Stores the name, client URLs and version that a member publishes. The member's other
    /// attributes do not change. Does nothing for an unknown or removed member.
    pub(super) fn publish(&mut self, header: Option<&Header>, request: &Publish) {
        let Some(published) = &request.member else {
            return;
        };
        let Some(known) = self.members.by_id.get(&published.id) else {
            return;
        };
        let member = Member {
            name: published.name.clone(),
            client_ur_ls: published.client_ur_ls.clone(),
            ..known.clone()
        };
        let version = if is_etcd_format(header) {
            self.versions.raise_commands(&mut self.writer, ETCD_FORMAT);
            request.version
        } else {
            // The oldest entries in the first format have no version.
            request.version.or(Some(Version::FIRST))
        };
        match version {
            Some(version) => self.versions.set(&mut self.writer, member.id, version),
            None => self.versions.remove(&mut self.writer, member.id),
        }
        self.members.put(&mut self.writer, member);
        self.members_changed();
    }

    /// Applies a membership change and returns the new member list.
    pub(super) fn change_members(
        &mut self,
        term: u64,
        header: Option<&Header>,
        change: &MemberChange,
    ) -> Result<Vec<Member>, CommandError> {
        if self.applied.index == 0 && is_etcd_format(header) {
            // This member is replaying etcd's log, whose first entries add the founders to an empty
            // list. So drop the members that were stored only for reaching the leader. The log adds
            // them again.
            for id in std::mem::take(&mut self.members.by_id).into_keys() {
                self.writer.delete_meta(&row_key(id));
            }
        }
        if term <= self.members.forced_term {
            return Err(CommandError::LeaderChanged);
        }
        match self.members.changed(change)? {
            Some(member) => self.members.put(&mut self.writer, member),
            None => self.remove_member(change.member.as_ref().map_or(0, |member| member.id)),
        }
        self.members_changed();
        Ok(self.members.list())
    }

    /// Whether a member that runs etcd may apply this command too. The answer depends only on the
    /// entry and the member list. It must not depend on the members' published versions, because a
    /// member loses those when it installs a snapshot from etcd.
    pub(super) fn may_have_etcd(&self, header: Option<&Header>) -> bool {
        header.is_some_and(|header| {
            let mut ids = self.members.by_id.keys();
            header.is_etcd_format && !ids.all(|id| header.stele_members.contains(id))
        })
    }

    /// Implements `--force-new-cluster`: removes all other members, and keeps this member's id and
    /// data, even if that data was found wrong. Membership changes that are still in the log, up to
    /// `last_term`, are ignored from now on, because they could bring back lost members.
    pub fn force_alone(&mut self, member_id: u64, last_term: u64) -> Result<(), StorageError> {
        let others: Vec<u64> = self.members.by_id.keys().copied().collect();
        for id in others.into_iter().filter(|id| *id != member_id) {
            self.remove_member(id);
        }
        let known = self.members.by_id.get(&member_id).cloned();
        let member = Member {
            id: member_id,
            is_learner: false,
            ..known.unwrap_or_default()
        };
        self.members.put(&mut self.writer, member);
        self.members.removed.remove(&member_id);
        self.writer.delete_meta(&removed_key(member_id));
        self.members.forced_term = last_term;
        self.writer.put_meta(FORCED, &last_term.to_be_bytes());
        self.members_changed();
        self.commit_staged()?;
        // Flush, because this change is not in the raft log and cannot be replayed after a crash.
        self.engine.flush()?;
        self.engine.accept_data()
    }

    fn remove_member(&mut self, id: u64) {
        self.members.by_id.remove(&id);
        self.members.removed.insert(id);
        self.writer.delete_meta(&row_key(id));
        self.writer.put_meta(&removed_key(id), b"");
        self.versions.remove(&mut self.writer, id);
    }

    pub(super) fn publish_members(&self) {
        let removed = self.members.removed();
        let versions = self.versions.clone();
        self.published
            .set_members(self.members.list(), removed, versions);
    }

    fn members_changed(&mut self) {
        let members = self.members.by_id.keys().copied();
        self.versions.decide(&mut self.writer, members);
        self.publish_members();
        self.effects.members_changed = true;
    }
}

pub(super) fn row_key(id: u64) -> Vec<u8> {
    [PREFIX, &id.to_be_bytes()[..]].concat()
}

pub(super) fn removed_key(id: u64) -> Vec<u8> {
    [REMOVED_PREFIX, &id.to_be_bytes()[..]].concat()
}
