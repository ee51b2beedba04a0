//! Asks the peers whether this member may enter their cluster, by an import, by joining or as a
//! founder.
//!
//! It may not if a peer runs etcd 3.4 or earlier ([`crate::state::machine::release`]). An
//! import is also refused if the member was removed, or if its converted keys differ from the
//! peers' keys. The caller asks before it changes the data directory, so etcd can still use it
//! after a refusal.
//!
//! A peer that does not answer never prevents a start, because stopping all members first is a
//! valid way to move.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use thiserror::Error;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{info, warn};

use super::{StartError, settings};
use crate::cluster::peers::PeerInquiry;
use crate::config::Config;
use crate::formats::import::ImportError;
use crate::proto::etcdserverpb::{HashKvResponse, Member, RangeRequest};
use crate::state::machine::members::Identity;
use crate::state::machine::release::{Compatibility, LOWEST_SAFE, Release};
use crate::state::mvcc::{ReadError, Store};
use crate::state::storage::StorageError;

/// How long each request may delay the start. A running peer answers within milliseconds, and has
/// had the time of the conversion to compute its hash.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Why this member may not enter the cluster.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum AdmissionError {
    #[error(
        "the peer at {url} runs etcd {release}, which crashes if stele is in its cluster; stop \
         etcd on all members before you start stele on their data directories, or first upgrade \
         etcd to {} or later",
        LOWEST_SAFE[0]
    )]
    Harmful { url: String, release: Release },
    #[error(
        "at revision {revision} its keys have the hash {own}, but those of the peer at {url} have \
         {theirs}, and no peer agrees with it; start etcd here again and run `stele check move`, \
         which shows whose data differs"
    )]
    OtherHash {
        url: String,
        revision: i64,
        own: u32,
        theirs: u32,
    },
}

/// What a peer has answered.
pub(super) struct PeerReport {
    url: String,
    release: String,
    pub(super) cluster_id: u64,
    pub(super) members: Vec<Member>,
}

/// Asks the peers, with this member's options for connections to them.
pub(super) struct Admission {
    inquiry: PeerInquiry,
}

impl Admission {
    pub(super) fn new(config: &Config) -> Admission {
        Admission {
            inquiry: settings::inquiry(config),
        }
    }

    /// Asks all `urls` at once. Returns the answers, and why the others are missing.
    pub(super) async fn ask(
        &self,
        urls: impl IntoIterator<Item = String>,
        limit: Duration,
    ) -> (Vec<PeerReport>, Vec<String>) {
        let ask_one = async |url: String| -> Result<PeerReport, String> {
            PeerInquiry::look_up(&url).await?;
            let members = self.inquiry.members(&url);
            let release = self.inquiry.release(&url);
            let answer = timeout(limit, async { tokio::try_join!(members, release) }).await;
            let ((cluster_id, members), release) =
                answer.map_err(|_| format!("{url} does not answer"))??;
            Ok(PeerReport {
                url,
                release,
                cluster_id,
                members,
            })
        };

        let mut reports = Vec::new();
        let mut failures = Vec::new();
        for answer in join_all(urls.into_iter().map(ask_one)).await {
            match answer {
                Ok(report) => reports.push(report),
                Err(failure) => failures.push(failure),
            }
        }
        (reports, failures)
    }

    /// Returns the answers of the peers in this cluster, and logs the other `urls`.
    pub(super) async fn ask_cluster(
        &self,
        cluster_id: u64,
        urls: impl IntoIterator<Item = String>,
    ) -> Vec<PeerReport> {
        let (mut peers, mut failures) = self.ask(urls, REPLY_TIMEOUT).await;
        let foreign = peers.extract_if(.., |peer| peer.cluster_id != cluster_id);
        failures.extend(foreign.map(|peer| format!("{} is in another cluster", peer.url)));
        for reason in failures {
            info!(reason, "a peer was not checked");
        }
        peers
    }

    /// Fails if stele would crash a peer. The transport warns of the other old releases.
    pub(super) fn check_releases(&self, peers: &[PeerReport]) -> Result<(), AdmissionError> {
        for PeerReport { url, release, .. } in peers {
            let Some(release) = Release::parse(release) else {
                warn!(url, release, "the peer's release is unknown");
                continue;
            };
            if release.compatibility(false) == Compatibility::Harmed {
                let url = url.clone();
                return Err(AdmissionError::Harmful { url, release });
            }
        }
        Ok(())
    }

    /// The checks before an import's conversion. `members` are those in etcd's files. Returns one
    /// URL of each voter that has answered.
    pub(super) async fn check_cluster(
        &self,
        own: Identity,
        members: &[Member],
    ) -> Result<Vec<String>, StartError> {
        let urls_in = |members: &[Member]| -> BTreeSet<String> {
            let others = members.iter().filter(|member| member.id != own.member_id);
            others
                .flat_map(|member| member.peer_ur_ls.clone())
                .collect()
        };
        let known = urls_in(members);
        let mut peers = self.ask_cluster(own.cluster_id, known.clone()).await;
        // Members may have joined since etcd stopped here.
        let listed: BTreeSet<_> = peers
            .iter()
            .flat_map(|peer| urls_in(&peer.members))
            .collect();
        peers.extend(self.ask_cluster(own.cluster_id, &listed - &known).await);

        if self.is_removed(own, &peers).await {
            return Err(ImportError::Removed(own.member_id).into());
        }
        self.check_releases(&peers)?;

        let voters = peers.iter().filter_map(|peer| {
            let mut members = peer.members.iter();
            let itself = members.find(|member| member.peer_ur_ls.contains(&peer.url))?;
            (!itself.is_learner).then(|| (itself.id, peer.url.clone()))
        });
        let url_by_id: BTreeMap<_, _> = voters.collect();
        Ok(url_by_id.into_values().collect())
    }

    /// Whether no peer lists this member, and one knows of its removal. A peer that lags may just
    /// not have heard of this member yet.
    async fn is_removed(&self, own: Identity, peers: &[PeerReport]) -> bool {
        let mut listed = peers.iter().flat_map(|peer| &peer.members);
        if listed.any(|member| member.id == own.member_id) {
            return false;
        }
        let ask = |peer| timeout(REPLY_TIMEOUT, self.inquiry.has_removed(peer, own));
        let answers = join_all(peers.iter().map(|peer| peer.url.as_str()).map(ask)).await;
        let is_removed = answers.contains(&Ok(Ok(true)));
        if !is_removed && !peers.is_empty() {
            warn!(
                ?answers,
                "no peer lists this member, but none confirms its removal"
            );
        }
        is_removed
    }

    /// Starts tasks that ask the peers at `urls` for their hashes. `revisions` are the revision and
    /// the compacted revision of etcd's database.
    pub(super) fn ask_hashes(&self, urls: Vec<String>, revisions: (i64, i64)) -> PeerHashes {
        let mut asking = JoinSet::new();
        for url in urls {
            let inquiry = self.inquiry.clone();
            asking.spawn(async move {
                let ask = |revision| inquiry.hash_kv(&url, revision);
                let hash = comparable_hash(revisions, ask).await;
                (url, hash)
            });
        }
        PeerHashes { revisions, asking }
    }
}

/// Gets a member's hash at `revision` through `ask`, to compare it with the hash of a database that
/// is at `revision` and was compacted to `compacted_revision`.
///
/// If the two are equal, etcd refuses that revision or returns the hash from before the compaction.
/// Its latest hash is then the only comparable one, as long as nothing has been written.
///
/// # Errors
/// Fails if `ask` fails, or if the member has no comparable hash.
pub(crate) async fn comparable_hash<Asking: Future<Output = Result<HashKvResponse, String>>>(
    (revision, compacted_revision): (i64, i64),
    ask: impl FnOnce(i64) -> Asking,
) -> Result<u32, String> {
    let wants_latest = revision == compacted_revision;
    let answer = ask(if wants_latest { 0 } else { revision }).await?;
    if answer.compact_revision != compacted_revision {
        return Err("it has compacted to another revision".to_owned());
    }
    if wants_latest && answer.header.is_none_or(|at| at.revision != revision) {
        return Err(format!("it cannot hash the compacted revision {revision}"));
    }
    Ok(answer.hash)
}

/// The hashes that the peers are computing.
pub(super) struct PeerHashes {
    revisions: (i64, i64),
    asking: JoinSet<(String, Result<u32, String>)>,
}

impl PeerHashes {
    /// The hash of the converted state, unless the import has applied a later compaction.
    pub(super) fn own_hash(&self, store: &Store) -> Result<Option<u32>, StorageError> {
        let (revision, compacted_revision) = self.revisions;
        // A peer that has compacted at `revision` answers with the hash that it computed then. If
        // no key was live, that hash includes other tombstones than a fresh one.
        let all_keys = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            revision,
            count_only: true,
            ..RangeRequest::default()
        };
        let is_empty = store.range(&all_keys).is_ok_and(|found| found.count == 0);
        let is_comparable = compacted_revision < 0 || !is_empty;
        match store.hash_kv(revision) {
            Ok(own) if own.compact_revision == compacted_revision && is_comparable => {
                Ok(Some(own.hash))
            }
            Err(ReadError::Storage(error)) => Err(error),
            Ok(_) | Err(ReadError::Compacted | ReadError::FutureRevision) => {
                info!("the keys were not compared with the peers', because of a compaction");
                Ok(None)
            }
        }
    }

    /// Fails if a peer has another hash and no peer has the same. One damaged peer must not keep
    /// out a member that agrees with the others.
    pub(super) async fn compare(mut self, own: u32) -> Result<(), AdmissionError> {
        const SKIPPED: &str = "the keys were not compared with a peer's keys";
        let (revision, _) = self.revisions;
        let deadline = Instant::now() + REPLY_TIMEOUT;
        let mut is_confirmed = false;
        let mut differing = Vec::new();
        while let Ok(Some(asked)) = timeout_at(deadline, self.asking.join_next()).await {
            match asked {
                Ok((_, Ok(hash))) if hash == own => is_confirmed = true,
                Ok((url, Ok(hash))) => differing.push((url, hash)),
                Ok((url, Err(reason))) => info!(url, reason, "{SKIPPED}"),
                Err(reason) => info!(%reason, "{SKIPPED}"),
            }
        }
        if !self.asking.is_empty() {
            info!(reason = "its hash has not arrived in time", "{SKIPPED}");
        }

        if is_confirmed {
            info!(revision, "the imported keys are the same as a peer's");
            for (url, _) in differing {
                warn!(
                    url,
                    revision, "the peer's keys differ from the other members' keys"
                );
            }
            return Ok(());
        }
        match differing.pop() {
            Some((url, theirs)) => Err(AdmissionError::OtherHash {
                url,
                revision,
                own,
                theirs,
            }),
            None => Ok(()),
        }
    }
}
