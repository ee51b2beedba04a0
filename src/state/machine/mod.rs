//! The replicated state machine. It turns log entries into replies and state changes.
//!
//! The state consists of the key space ([`mvcc::Writer`]), leases, users and roles, alarms and
//! members. The machine is deterministic: it uses no clock and no randomness, and does not know
//! which member runs it. Any decision that needs such input is made by the proposer.
//!
//! Applied commands are *staged*. [`Machine::commit`] writes all staged changes and the applied
//! index in one atomic batch (invariant 2 of ARCHITECTURE.md). There are two kinds of failure: a
//! [`CommandError`] is a reply, and a [`StorageError`] stops this member.

mod alarms;
mod auth;
pub(crate) mod command;
mod contents;
mod etcd_auth;
mod imported;
mod install;
mod kv;
pub(crate) mod members;
pub(crate) mod prefetch;
mod published;
mod quotas;
pub(crate) mod release;
pub(crate) mod reply;
mod rights;
mod rows;
pub(crate) mod txn;
pub(crate) mod version;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use thiserror::Error;

pub(crate) use alarms::put_alarm;
use command::{ApplyError, Header, LeaseCheckpoints, LeaseExpiry};
pub use command::{Body, Command, CommandError, Request};
pub(crate) use command::{Deletion, Reply};
pub use contents::Contents;
pub(crate) use imported::ImportedCluster;
pub(crate) use imported::forget_cluster;
pub(crate) use install::{Description, describe};
pub(crate) use install::{adopt, is_just_installed};
pub use members::Conf;
pub(crate) use members::history_id::HistoryId;
pub(crate) use published::EtcdAuth;
pub use published::Published;

use crate::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeResponse, ResponseHeader,
};
use crate::state::auth::TokenChange;
use crate::state::auth::table::AuthTable;
pub use crate::state::lease::table::LeaseChange;
use crate::state::lease::table::{Checkpoint, GrantedLease, LeaseTable, LeaseTime};
use crate::state::log_id::LogId;
use crate::state::mvcc::{self, Reads as _, RevisionEvents};
use crate::state::storage::{Engine, StorageError};
use alarms::Alarms;
use members::Members;
use members::history_id::Beginning;
use reply::{Audience, CommandReport, CommittedView};
use version::{UnknownCommand, Versions};

/// The changes that [`Machine::commit`] made visible, in order.
#[derive(Debug, Default)]
pub struct Effects {
    /// Events for the watch hub, one element per revision.
    pub events: Vec<RevisionEvents>,
    /// Leases granted and revoked, for the lessor.
    pub leases: Vec<LeaseChange>,
    /// Issued and revoked tokens.
    pub tokens: Vec<TokenChange>,
    /// Whether the permissions changed. The new ones are in [`Published`].
    pub permissions_changed: bool,
    /// Whether the member list or any member's attributes changed.
    pub members_changed: bool,
    /// Set if a snapshot was installed. The install happened before the other changes listed here.
    pub reloaded: Option<Reloaded>,
    /// The store's revision after these changes.
    pub revision: i64,
    /// Index of the last entry in this commit.
    pub applied_index: u64,
}

/// Describes an installed snapshot. Its keys are in the store, and its members in [`Published`].
#[derive(Debug, Clone)]
pub struct Reloaded {
    /// The snapshot's latest revision.
    pub revision: i64,
    /// All leases, in arbitrary order.
    pub leases: Vec<LeaseTime>,
}

/// A local failure that stops this member.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ApplyFault {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Unknown(#[from] UnknownCommand),
}

/// Builds a reply header, which carries only the revision.
fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..ResponseHeader::default()
    })
}

/// For a read of a state that the machine has just committed.
fn storage_error(error: mvcc::ReadError) -> StorageError {
    match error {
        mvcc::ReadError::Storage(error) => error,
        other => unreachable!("the machine has checked the revision: {other}"),
    }
}

fn is_etcd_format(header: Option<&Header>) -> bool {
    header.is_some_and(|header| header.is_etcd_format)
}

/// The state machine. Owned by the apply thread.
pub struct Machine {
    engine: Arc<Engine>,
    writer: mvcc::Writer,
    /// Only for the views of replies. Commands read through `writer`.
    store: mvcc::Store,
    leases: LeaseTable,
    auth: AuthTable,
    alarms: Alarms,
    members: Members,
    versions: Versions,
    beginning: Beginning,
    published: Arc<Published>,
    /// The effects accumulated since [`Machine::commit`] last returned.
    effects: Effects,
    /// The last applied entry, even if its changes are still staged.
    applied: LogId,
    /// On the last command.
    report: CommandReport,
    /// Set if a reply needs a view of the staged changes, once they are committed.
    reply_view: Option<CommittedView>,
}

impl Machine {
    /// Opens the last committed state in `engine`. The engine may be empty.
    pub fn open(engine: Arc<Engine>) -> Result<(Machine, mvcc::Store), StorageError> {
        let (store, writer) = mvcc::Store::open(engine.clone())?;
        let machine = Machine {
            alarms: Alarms::open(&*engine)?,
            members: Members::open(&*engine)?,
            versions: Versions::open(&*engine)?,
            beginning: Beginning::open(&*engine)?,
            auth: AuthTable::open(&*engine)?,
            leases: LeaseTable::open(&*engine)?,
            applied: writer.last_applied(),
            published: Arc::default(),
            effects: Effects::default(),
            report: CommandReport::default(),
            reply_view: None,
            store: store.clone(),
            engine,
            writer,
        };
        machine.versions.show(None);
        machine.published.set_history_id(machine.beginning.id);
        machine.published.set_alarms(machine.alarms.list());
        let permissions = machine.auth.permissions().clone();
        machine.published.set_permissions(permissions);
        machine.publish_members();
        Ok((machine, store))
    }

    /// The last applied entry, even if its changes are still staged.
    pub fn last_applied(&self) -> LogId {
        self.applied
    }

    /// The store's revision, including staged changes.
    pub(crate) fn revision(&self) -> i64 {
        self.writer.revision()
    }

    /// Alarms, members and permissions, readable from any thread.
    pub fn published(&self) -> Arc<Published> {
        self.published.clone()
    }

    /// The current leases, in arbitrary order.
    pub fn leases(&self) -> impl Iterator<Item = LeaseTime> + '_ {
        self.leases.leases()
    }

    /// The voters and learners, including staged changes. Empty on a joining member until it has
    /// received a snapshot or the log, so that it cannot start an election before then.
    pub fn conf(&self) -> Conf {
        if self.applied.index == 0 {
            return Conf::default();
        }
        self.members.conf()
    }

    /// Bytes waiting for [`Machine::commit`].
    pub fn staged_bytes(&self) -> usize {
        self.writer.staged_bytes()
    }

    /// Advances the applied index past an entry without a command, such as the empty entry that a
    /// new leader appends.
    pub fn skip(&mut self, index: u64, term: u64) {
        assert!(
            index > self.applied.index && term >= self.applied.term,
            "entry {index} of term {term} applied after {}",
            self.applied
        );
        self.applied = LogId { index, term };
    }

    /// Applies one committed entry. The reply must not be sent before
    /// [`Machine::commit`] has returned.
    ///
    /// # Errors
    /// The inner error is the command's reply. The outer error is fatal: storage has failed, or the
    /// entry comes from a newer release. Nothing may be applied after it.
    pub fn apply(
        &mut self,
        index: u64,
        term: u64,
        command: &Command,
    ) -> Result<Result<Reply, CommandError>, ApplyFault> {
        let mut outcome = self.apply_for(Audience::Client, index, term, command)?;
        let report = std::mem::take(&mut self.report);
        if let Ok(reply) = &mut outcome
            && report.reads.is_some()
        {
            self.commit_staged()?;
            report.complete(reply).map_err(storage_error)?;
        }
        Ok(outcome)
    }

    /// Like [`Machine::apply`], but reads only what the change of the state needs, and what fits
    /// the [reply]'s budget. [`Machine::report`] has the reads that complete the reply.
    pub(crate) fn apply_for(
        &mut self,
        audience: Audience,
        index: u64,
        term: u64,
        command: &Command,
    ) -> Result<Result<Reply, CommandError>, ApplyFault> {
        self.report = CommandReport::default();
        let body = version::read(command)?;
        if let Some(header) = &command.header {
            self.note_etcd_auth(header, body);
        }
        let outcome = self.dispatch(audience, index, term, command.header.as_ref(), body);
        self.skip(index, term);
        match outcome {
            Ok(reply) => Ok(Ok(reply)),
            Err(ApplyError::Rejected(error)) => Ok(Err(error)),
            Err(ApplyError::Storage(error)) => Err(error.into()),
        }
    }

    /// Reports on `command`, which must be the last one that was applied.
    pub(crate) fn report(&mut self, command: Command) -> Option<Box<CommandReport>> {
        std::mem::take(&mut self.report).about(command)
    }

    /// Writes all staged changes and the applied index in one batch, which makes them visible.
    pub fn commit(&mut self) -> Result<Effects, StorageError> {
        self.commit_staged()?;
        self.publish_permissions();
        self.publish_alarms();
        self.published.set_leases(&self.leases);
        self.effects.revision = self.writer.revision();
        self.effects.applied_index = self.applied.index;
        Ok(std::mem::take(&mut self.effects))
    }

    /// Does a bounded step of physical compaction. Returns whether work remains.
    pub fn compaction_step(&mut self) -> Result<bool, StorageError> {
        /// Keeps a step well under a millisecond.
        const ROWS_PER_STEP: usize = 512;
        self.writer.compaction_step(ROWS_PER_STEP)
    }

    /// Does a bounded step of merging the history index.
    pub fn merge_step(&mut self) -> Result<(), StorageError> {
        /// Keeps a step well under a millisecond.
        const KEYS_PER_STEP: usize = 2048;
        self.writer.merge_step(KEYS_PER_STEP)
    }

    /// Whether [`Machine::merge_step`] has work.
    pub fn can_merge(&self) -> bool {
        self.writer.can_merge()
    }

    /// See [`mvcc::Writer::prepare_flush`].
    pub fn prepare_flush(&mut self) -> Result<(), StorageError> {
        self.writer.prepare_flush()
    }

    /// See [`mvcc::Writer::prepare_close`].
    pub fn prepare_close(&mut self) -> Result<(), StorageError> {
        self.writer.prepare_close()
    }

    /// Checks alarms and permissions, then runs the command.
    fn dispatch(
        &mut self,
        audience: Audience,
        index: u64,
        term: u64,
        header: Option<&Header>,
        body: &Body,
    ) -> Result<Reply, ApplyError> {
        self.alarms.admit(body)?;
        self.check_rights(header, body)?;
        match body {
            Body::Put(request) => self.put(audience, request).map(Reply::Put),
            Body::DeleteRange(request) => Ok(Reply::DeleteRange(Deletion {
                response: self.delete_range(audience, request)?,
                previous: None,
            })),
            Body::Txn(request) => self.txn(audience, request).map(Reply::Txn),
            Body::Compaction(request) => self.compact(request).map(Reply::Compaction),
            Body::LeaseGrant(request) => self.grant(term, request).map(Reply::LeaseGrant),
            Body::LeaseRevoke(request) => self.revoke(request.id).map(Reply::LeaseRevoke),
            Body::LeaseExpiry(expiry) => self.expire(term, expiry).map(Reply::Done),
            Body::LeaseCheckpoint(request) => self.checkpoint(term, request).map(Reply::Done),
            Body::Alarm(request) => Ok(Reply::Alarm(self.alarm(request))),
            Body::MemberChange(change) => Ok(Reply::MemberChange(
                self.change_members(term, header, change)?,
            )),
            Body::AuthChange(change) => self.change_auth(header, change).map(Reply::Done),
            Body::Login(login) => self.login(index, header, login).map(Reply::Login),
            Body::QuotaSet(quota) => self.set_quota(header, quota).map(Reply::Done),
            Body::QuotaRemove(quota) => Ok(Reply::Done(self.writer.remove_quota(&quota.prefix)?)),
            Body::Publish(request) => {
                self.publish(header, request);
                Ok(Reply::Done(()))
            }
            Body::ClusterVersion(version) => {
                self.versions.set_cluster(&mut self.writer, *version)?;
                self.publish_members();
                Ok(Reply::Done(()))
            }
            Body::Downgrade(downgrade) => {
                self.versions
                    .set_downgrade(&mut self.writer, downgrade.target);
                self.publish_members();
                Ok(Reply::Done(()))
            }
        }
    }

    /// Writes the staged changes and keeps their effects for [`Machine::commit`]. Compactions call
    /// this first, because they cannot see staged changes.
    fn commit_staged(&mut self) -> Result<(), StorageError> {
        let LogId { index, term } = self.applied;
        let events = self.writer.commit(index, term)?;
        self.leases.attachments().mark_committed();
        self.effects.events.extend(events);
        if let Some(reply_view) = self.reply_view.take() {
            let view = self.store.view_with_history().map_err(storage_error)?;
            reply_view.get_or_init(|| view);
        }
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

    /// Revokes an expired lease. The command is refused if its entry's term differs from the term
    /// in which the lease was found expired. A new leader extends all leases, so the lease may be
    /// alive again (etcd issue 15247).
    fn expire(&mut self, term: u64, expiry: &LeaseExpiry) -> Result<(), ApplyError> {
        if expiry.term != term {
            return Err(CommandError::LeaderChanged.into());
        }
        self.revoke(expiry.id).map(drop)
    }

    /// Stores lease checkpoints. As in [`Machine::expire`], the command is refused if its entry's
    /// term differs from the term in which it was proposed.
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

    /// Deletes a lease and all its keys in one revision (LEA-13).
    fn revoke(&mut self, id: i64) -> Result<LeaseRevokeResponse, ApplyError> {
        let Some(keys) = self.leases.revoke(&mut self.writer, id) else {
            return Err(CommandError::LeaseNotFound.into());
        };
        let mut staged = self.writer.begin();
        staged.delete_keys(keys)?;
        let header = header(staged.revision());
        staged.finish();
        self.effects.leases.push(LeaseChange::Revoked { id });
        Ok(LeaseRevokeResponse { header })
    }
}
