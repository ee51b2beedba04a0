//! Methods of earlier releases, which forward to their successors.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::cluster::consensus::replica::{Cancellable, ReadyOutput, Replica, StoredLog};
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::cluster::peers::Peers;
use crate::config::{ConfigError, Discovery, Initial};
use crate::logging::AuditClass;
use crate::net::Url;
use crate::proto::command::MemberChange;
use crate::proto::etcdserverpb::Member;
use crate::state::lease::table::{GrantedLease, LeaseChange};
use crate::state::lease::{Lessor, Remaining, Renewal};
use crate::state::machine::command::Origin;
use crate::state::machine::{Body, Command, Machine};
use crate::state::mvcc::Writer;
use crate::state::storage::data_dir::DirContent;
use crate::state::storage::{DataDir, Engine, EngineStats, NewDataDir, RewriteScope, StorageError};

#[doc(hidden)]
impl AuditClass {
    pub const NAMES: [(&str, AuditClass); 4] = [
        ("read", AuditClass::Read),
        ("write", AuditClass::Write),
        ("auth", AuditClass::Auth),
        ("admin", AuditClass::Admin),
    ];
}

#[doc(hidden)]
impl Command {
    pub fn changes_data_only(&self) -> bool {
        self.body.as_ref().is_some_and(Body::changes_data_only)
    }
}

#[doc(hidden)]
impl ConfigError {
    pub fn is_usage(&self) -> bool {
        matches!(self, ConfigError::Usage(_))
    }
}

#[doc(hidden)]
impl Consensus {
    pub async fn change_membership(
        &self,
        change: MemberChange,
    ) -> Result<Vec<Member>, ProposeError> {
        self.propose(Origin::Member, change).await
    }
}

#[doc(hidden)]
impl DataDir {
    pub fn raft_dir(&self) -> PathBuf {
        self.wal_dir(None)
    }
}

#[doc(hidden)]
impl Engine {
    /// [`Engine::rewrite`] for all files, which logs a failure instead of returning it.
    pub fn compact_all(&self) {
        if let Err(error) = self.rewrite(RewriteScope::All, u64::MAX) {
            tracing::warn!(%error, "not all files of the store were rewritten");
        }
    }

    pub fn figures(&self) -> EngineStats {
        self.stats()
    }

    pub fn install(&self, dir: &Path) -> Result<(), StorageError> {
        self.switch(self.open_next(dir)?)
    }
}

#[doc(hidden)]
impl Initial {
    pub fn discovery(&self) -> Option<&Discovery> {
        self.discovery.as_ref()
    }

    pub fn peer_urls(&self) -> &[Url] {
        &self.peer_urls
    }

    pub fn with_found(&self, cluster: String) -> Initial {
        let mut initial = self.clone();
        initial.set_discovered(cluster);
        initial
    }
}

#[doc(hidden)]
impl Lessor {
    pub fn granted(&self, lease: GrantedLease) {
        self.granted_at(lease, Instant::now());
    }

    pub fn granted_at(&self, lease: GrantedLease, now: Instant) {
        self.apply(&LeaseChange::Granted(lease), now);
    }

    pub fn revoked(&self, id: i64) {
        self.apply(&LeaseChange::Revoked { id }, Instant::now());
    }

    pub fn checkpointed(&self, id: i64, remaining_seconds: i64, sequence: u64) {
        let change = LeaseChange::Checkpointed {
            id,
            remaining_seconds,
            sequence,
        };
        self.apply(&change, Instant::now());
    }

    pub fn renew_at(&self, id: i64, now: Instant) -> Renewal {
        self.renew(id, now)
    }

    pub fn renew_all(&self, term: u64, ids: &[i64], now: Instant) -> Option<Vec<Renewal>> {
        self.renew_in_term(term, ids, || now)
    }

    pub fn cleared(&self, term: u64, ids: impl IntoIterator<Item = i64>, now: Instant) {
        self.record_cleared(term, ids, || now);
    }

    pub fn remaining_at(&self, id: i64, now: Instant) -> Option<Remaining> {
        self.remaining(id, now)
    }
}

#[doc(hidden)]
impl Machine {
    pub fn applied(&self) -> (u64, u64) {
        self.last_applied().into()
    }

    pub fn install(&mut self, dir: &Path, applied: (u64, u64)) -> Result<(), StorageError> {
        self.install_snapshot(dir, applied.into())
    }

    pub fn background_step(&mut self) -> Result<bool, StorageError> {
        self.compaction_step()
    }
}

#[doc(hidden)]
impl NewDataDir {
    /// A directory that cannot be read counts as unfinished.
    pub fn is_finished(path: &Path) -> bool {
        matches!(DirContent::of(path), Ok(DirContent::Stele))
    }
}

#[doc(hidden)]
impl Peers {
    pub fn is_connected(&self, id: u64) -> Option<Duration> {
        self.connected_for(id)
    }
}

#[doc(hidden)]
impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    pub fn trim(&mut self, applied: u64) -> Option<(u64, u64)> {
        self.trim_log(applied).map(Into::into)
    }

    pub fn is_saved(&self) -> bool {
        self.is_persisted()
    }

    pub fn take(&mut self) -> Option<ReadyOutput<W, R>> {
        self.take_output()
    }
}

#[doc(hidden)]
impl Writer {
    pub fn applied(&self) -> (u64, u64) {
        self.last_applied().into()
    }
}
