//! Gets the hash of this member's keys, and the peers' hashes at the same revision.
//!
//! A hash also depends on the compacted revision, so two hashes are comparable only if their
//! compacted revisions are equal.
//!
//! etcd's hash includes the row that a restore with `--bump-revision` leaves. stele gives its own
//! kind a hash without that row, because a store that release 0.1.0 has imported or restored
//! lacks it. A peer agrees if its hash is ours in either form.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::cluster::peers::Peers;
use crate::limits::tasks;
use crate::proto::etcdserverpb::HashKvResponse;
use crate::state::machine::Published;
use crate::state::mvcc::{Changes, HashKv, ReadError, Store};

/// Timeout for a peer's hash. It is long because the peer reads all its keys.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// The local store and the peers to compare it with.
#[derive(Clone)]
pub(crate) struct Subject {
    pub store: Store,
    pub peers: Peers,
    pub published: Arc<Published>,
    pub member_id: u64,
}

impl Subject {
    pub(super) fn others(&self) -> impl Iterator<Item = u64> {
        let members = self.published.members();
        let ids: Vec<u64> = members.iter().map(|member| member.id).collect();
        ids.into_iter().filter(|id| *id != self.member_id)
    }

    /// Whether a connected peer runs etcd.
    pub(crate) fn is_beside_etcd(&self) -> bool {
        self.others().any(|id| self.peers.etcd_link(id).is_some())
    }
}

/// A member's response to a hash request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Answer {
    pub(super) hash: u32,
    pub(super) compact_revision: i64,
    /// The member's current revision when it began to hash.
    pub(super) revision: i64,
}

/// This member's hash.
#[derive(Debug, Clone, Copy)]
pub(super) struct OwnHash {
    /// The revision that was hashed.
    pub(super) at: i64,
    pub(super) answer: Answer,
    /// The hash without the bump row.
    of_keys: u32,
}

impl OwnHash {
    pub(super) fn new(found: HashKv) -> OwnHash {
        OwnHash {
            at: found.hash_revision,
            answer: Answer {
                hash: found.hash,
                compact_revision: found.compact_revision,
                revision: found.revision,
            },
            of_keys: found.hash,
        }
    }

    /// A peer that agrees gets the hash of `self.answer`.
    pub(super) fn answer_in(&self, response: &HashKvResponse) -> Answer {
        let mut hash = response.hash;
        if hash == self.of_keys {
            hash = self.answer.hash;
        }
        Answer {
            hash,
            compact_revision: response.compact_revision,
            revision: response.header.map_or(0, |header| header.revision),
        }
    }
}

/// Hashes the local store at its current revision.
pub(super) async fn own_hash(store: &Store) -> Result<OwnHash, ReadError> {
    let store = store.clone();
    on_blocking_thread(move || hash_both_forms(store.changes()?)).await
}

pub(super) fn hash_both_forms(changes: Changes) -> Result<OwnHash, ReadError> {
    let mut own = OwnHash::new(changes.hash_kv(0)?);
    if changes.bumped_revision().is_some() {
        own.of_keys = changes.without_bump_row().hash_kv(0)?.hash;
    }
    Ok(own)
}

pub(super) async fn on_blocking_thread<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, ReadError> + Send + 'static,
) -> Result<T, ReadError> {
    // The task panics only if the store panics, and that stops this member anyway.
    let reading = tasks::spawn_blocking(read);
    reading.await.expect("reading the store does not panic")
}

/// Collects the peers' hashes at the revision of `own`. Leaves out peers that fail, for example
/// because they have not reached that revision or have compacted it.
pub(super) async fn ask_others(subject: &Subject, own: OwnHash) -> BTreeMap<u64, Answer> {
    let mut calls = JoinSet::new();
    for id in subject.others() {
        let peers = subject.peers.clone();
        calls.spawn(async move {
            let call = peers.hash_kv(id, own.at);
            (id, tokio::time::timeout(ANSWER_LIMIT, call).await)
        });
    }
    let mut answers = BTreeMap::new();
    for (id, outcome) in calls.join_all().await {
        match outcome {
            Ok(Ok(response)) => _ = answers.insert(id, own.answer_in(&response)),
            Ok(Err(status)) => warn_of_failure(id, status.message()),
            Err(_) => warn_of_timeout(id),
        }
    }
    answers
}

pub(super) fn warn_of_failure(member_id: u64, reason: &str) {
    let member = format!("{member_id:x}");
    tracing::warn!(member, reason, "failed to get a member's hash");
}

pub(super) fn warn_of_timeout(member_id: u64) {
    let member = format!("{member_id:x}");
    tracing::warn!(member, "timed out waiting for a member's hash");
}
