//! The replicated state machine: entry in, reply and changes out.
//!
//! Owns the one match over all commands and the state they change: the key
//! space ([`mvcc::Writer`]), the lease table, users and roles, alarms and members. It is
//! deterministic: no clock, no randomness, no knowledge of which member runs
//! it; everything of that kind is decided before a command is proposed.
//!
//! Commands are applied one by one and staged; [`Machine::commit`] turns all
//! that is staged, together with the applied index, into one atomic write
//! (invariant 2 of ARCHITECTURE.md). Two kinds of failure are kept apart:
//! a [`CommandError`] is a reply, a [`StorageError`] means that this member
//! must stop.

mod alarms;
mod auth;
pub mod command;
mod contents;
mod install;
mod kv;
pub mod members;
mod published;
mod rights;
pub mod txn;
pub mod version;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use thiserror::Error;

pub use alarms::put_alarm;
pub use command::{Body, Command, CommandError, Deletion, Reply, Request};
use command::{Header, LeaseCheckpoints, LeaseExpiry};
pub use contents::Contents;
pub use install::{Description, describe};
pub use members::Conf;
pub use published::Published;

use crate::auth::{TokenChange, table::Table as AuthTable};
use crate::lease::table::{Checkpoint, GrantedLease, LeaseTime, Table as LeaseTable};
use crate::mvcc::{self, Reads as _, RevisionEvents};
use crate::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, ResponseHeader,
};
use crate::storage::{Engine, StorageError};
use alarms::Alarms;
use members::Members;
use version::{UnknownCommand, Versions};

/// What [`Machine::commit`] made visible, in order.
#[derive(Debug, Default)]
pub struct Effects {
    /// Key changes, one element a revision, for watchers.
    pub events: Vec<RevisionEvents>,
    /// Leases granted and revoked, for the lessor.
    pub leases: Vec<LeaseChange>,
    /// Logins, and tokens that are good no more, for those who know tokens.
    pub tokens: Vec<TokenChange>,
    /// What users may. It is in [`Published`].
    pub permissions_changed: bool,
    /// The members, or something about one of them.
    pub members_changed: bool,
    /// Set if the state was replaced by another member's, before all the changes
    /// listed here.
    pub reloaded: Option<Reloaded>,
    /// The store's revision after these changes.
    pub revision: i64,
    /// Index of the last entry that has made them.
    pub applied_index: u64,
}

/// Describes a state that replaced the former one. Its keys are in the store,
/// its members in [`Published`].
#[derive(Debug, Clone)]
pub struct Reloaded {
    /// Where it ends.
    pub revision: i64,
    /// All leases, in no order.
    pub leases: Vec<LeaseTime>,
}

/// A change of the set of leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseChange {
    Granted(GrantedLease),
    Revoked {
        id: i64,
    },
    /// How long the lease still lasted; 0: as long as granted.
    Checkpointed {
        id: i64,
        remaining_seconds: i64,
        sequence: u64,
    },
}

/// Why this member must not go on, though others may.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ApplyFault {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Unknown(#[from] UnknownCommand),
}

/// How applying one command ended without a reply.
#[derive(Debug)]
enum ApplyError {
    Rejected(CommandError),
    Fatal(StorageError),
}

impl From<CommandError> for ApplyError {
    fn from(error: CommandError) -> Self {
        ApplyError::Rejected(error)
    }
}

impl From<StorageError> for ApplyError {
    fn from(error: StorageError) -> Self {
        ApplyError::Fatal(error)
    }
}

/// Headers of replies carry the revision only.
fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..ResponseHeader::default()
    })
}

/// The state machine. Owned by the apply thread.
pub struct Machine {
    engine: Arc<Engine>,
    writer: mvcc::Writer,
    leases: LeaseTable,
    auth: AuthTable,
    alarms: Alarms,
    members: Members,
    versions: Versions,
    published: Arc<Published>,
    /// Effects of commits since the last [`Machine::commit`] returned.
    effects: Effects,
    /// Index and term of the last entry applied, committed or staged.
    applied: (u64, u64),
}

impl Machine {
    /// Opens the state in `engine`, empty or as the last commit left it.
    pub fn open(engine: Arc<Engine>) -> Result<(Machine, mvcc::Store), StorageError> {
        let (store, writer) = mvcc::Store::open(engine.clone())?;
        let alarms = Alarms::open(&*engine)?;
        let members = Members::open(&*engine)?;
        let versions = Versions::open(&*engine)?;
        versions.show(None);
        let auth = AuthTable::open(&*engine)?;
        let published = Arc::new(Published::new(
            alarms.list(),
            members.list(),
            members.removed(),
            versions.clone(),
            auth.permissions().clone(),
        ));
        let applied = writer.applied();
        let machine = Machine {
            leases: LeaseTable::open(&*engine)?,
            engine,
            writer,
            auth,
            alarms,
            members,
            versions,
            published,
            effects: Effects::default(),
            applied,
        };
        Ok((machine, store))
    }

    /// Index and term of the last entry applied.
    pub fn applied(&self) -> (u64, u64) {
        self.applied
    }

    /// Alarms, members and permissions, readable from any thread.
    pub fn published(&self) -> Arc<Published> {
        self.published.clone()
    }

    /// The leases as of now, in no order.
    pub fn leases(&self) -> impl Iterator<Item = LeaseTime> + '_ {
        self.leases.leases()
    }

    /// The voters and learners as of the entries applied so far, staged ones
    /// included. Empty on a member that joins and has applied nothing yet: it
    /// takes part in no decision before it has the others' state.
    pub fn conf(&self) -> Conf {
        if self.applied.0 == 0 {
            return Conf::default();
        }
        self.members.conf()
    }

    /// Bytes waiting for [`Machine::commit`].
    pub fn staged_bytes(&self) -> usize {
        self.writer.staged_bytes()
    }

    /// Counts an entry that carries no command (a new leader's first entry).
    pub fn skip(&mut self, index: u64, term: u64) {
        self.advance(index, term);
    }

    /// Applies one committed entry. The reply must not be sent before
    /// [`Machine::commit`] has returned.
    ///
    /// # Errors
    /// After the outer one nothing more may be applied: this member's storage has
    /// failed, or a later release has written the entry. The inner one is the
    /// command's answer.
    pub fn apply(
        &mut self,
        index: u64,
        term: u64,
        command: &Command,
    ) -> Result<Result<Reply, CommandError>, ApplyFault> {
        let body = version::read(command)?;
        let outcome = self.dispatch(index, term, command.header.as_ref(), body);
        self.advance(index, term);
        match outcome {
            Ok(reply) => Ok(Ok(reply)),
            Err(ApplyError::Rejected(error)) => Ok(Err(error)),
            Err(ApplyError::Fatal(error)) => Err(error.into()),
        }
    }

    /// Makes everything staged, and the applied index, visible in one write.
    pub fn commit(&mut self) -> Result<Effects, StorageError> {
        self.commit_staged()?;
        self.publish_permissions();
        self.effects.revision = self.writer.revision();
        self.effects.applied_index = self.applied.0;
        Ok(std::mem::take(&mut self.effects))
    }

    /// A bounded slice of work that can wait: the physical part of a
    /// compaction. Returns whether there is more.
    pub fn background_step(&mut self) -> Result<bool, StorageError> {
        /// Deletions looked at in one step: well under a millisecond.
        const ROWS_PER_STEP: usize = 512;
        self.writer.compaction_step(ROWS_PER_STEP)
    }

    /// Every command there is, in one match.
    fn dispatch(
        &mut self,
        index: u64,
        term: u64,
        header: Option<&Header>,
        body: &Body,
    ) -> Result<Reply, ApplyError> {
        self.alarms.admit(body)?;
        self.check_rights(header, body)?;
        Ok(match body {
            Body::Put(request) => Reply::Put(self.put(request)?),
            Body::DeleteRange(request) => Reply::DeleteRange(self.delete_range(request)?),
            Body::Txn(request) => Reply::Txn(self.txn(request)?),
            Body::Compaction(request) => Reply::Compaction(self.compact(request)?),
            Body::LeaseGrant(request) => Reply::LeaseGrant(self.grant(term, request)?),
            Body::LeaseRevoke(request) => Reply::LeaseRevoke(self.revoke(request)?),
            Body::Alarm(request) => Reply::Alarm(self.alarm(request)),
            Body::Publish(request) => {
                self.publish(request);
                Reply::Publish
            }
            Body::MemberChange(change) => Reply::MemberChange(self.change_members(term, change)?),
            Body::LeaseExpiry(expiry) => {
                self.expire(term, expiry)?;
                Reply::LeaseExpiry
            }
            Body::LeaseCheckpoint(checkpoints) => {
                self.checkpoint(term, checkpoints)?;
                Reply::LeaseCheckpoint
            }
            Body::AuthChange(change) => {
                self.change_auth(change)?;
                Reply::AuthChange
            }
            Body::Login(login) => Reply::Login(self.login(index, login)?),
            Body::Downgrade(downgrade) => {
                self.versions
                    .set_downgrade(&mut self.writer, downgrade.target);
                self.publish_members();
                Reply::Downgrade
            }
        })
    }

    fn advance(&mut self, index: u64, term: u64) {
        assert!(
            index > self.applied.0 && term >= self.applied.1,
            "entry {index} of term {term} applied after {:?}",
            self.applied
        );
        self.applied = (index, term);
    }

    /// Commits what the entries so far have staged, keeping the effects for
    /// [`Machine::commit`]. Commands that read old revisions or compact need
    /// the writer clean before they run.
    fn commit_staged(&mut self) -> Result<(), StorageError> {
        let (index, term) = self.applied;
        let events = self.writer.commit(index, term)?;
        self.effects.events.extend(events);
        Ok(())
    }

    fn compact(&mut self, request: &CompactionRequest) -> Result<CompactionResponse, ApplyError> {
        self.commit_staged()?;
        self.writer.compact(request.revision)?;
        Ok(CompactionResponse {
            header: header(self.writer.revision()),
        })
    }

    fn grant(
        &mut self,
        term: u64,
        request: &LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, ApplyError> {
        self.leases
            .grant(&mut self.writer, request.id, request.ttl)?;
        self.effects.leases.push(LeaseChange::Granted(GrantedLease {
            id: request.id,
            ttl_seconds: request.ttl,
            term,
        }));
        Ok(LeaseGrantResponse {
            header: header(self.writer.revision()),
            id: request.id,
            ttl: request.ttl,
            error: String::new(),
        })
    }

    fn revoke(&mut self, request: &LeaseRevokeRequest) -> Result<LeaseRevokeResponse, ApplyError> {
        let revision = self.end_lease(request.id)?;
        Ok(LeaseRevokeResponse {
            header: header(revision),
        })
    }

    /// Revokes the leases that the leader of the entry's own term has seen expire.
    /// Revocations proposed by a former leader have no effect: the new leader has
    /// given the lease more time (etcd issue 15247).
    fn expire(&mut self, term: u64, expiry: &LeaseExpiry) -> Result<(), ApplyError> {
        if expiry.term != term {
            return Err(CommandError::LeaderChanged.into());
        }
        self.end_lease(expiry.id)?;
        Ok(())
    }

    /// As in [`Machine::expire`], only the leader of the entry's own term counts.
    fn checkpoint(&mut self, term: u64, request: &LeaseCheckpoints) -> Result<(), ApplyError> {
        if request.term != term {
            return Err(CommandError::LeaderChanged.into());
        }
        for checkpoint in &request.checkpoints {
            let made = Checkpoint {
                remaining_seconds: checkpoint.remaining_seconds,
                term,
                sequence: request.sequence,
            };
            if self
                .leases
                .checkpoint(&mut self.writer, checkpoint.id, made)
            {
                self.effects.leases.push(LeaseChange::Checkpointed {
                    id: checkpoint.id,
                    remaining_seconds: checkpoint.remaining_seconds,
                    sequence: request.sequence,
                });
            }
        }
        Ok(())
    }

    /// Deletes the lease and its keys, all in one revision (LEA-13), which it
    /// answers.
    fn end_lease(&mut self, id: i64) -> Result<i64, ApplyError> {
        let Some(keys) = self.leases.revoke(&mut self.writer, id) else {
            return Err(CommandError::LeaseNotFound.into());
        };
        let mut staged = self.writer.begin();
        staged.delete_keys(keys)?;
        let revision = staged.revision();
        staged.finish();
        self.effects.leases.push(LeaseChange::Revoked { id });
        Ok(revision)
    }
}
