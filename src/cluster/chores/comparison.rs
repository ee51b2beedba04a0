//! One comparison of all members' keys, by their hashes at one revision.
//!
//! This member captures its state, and asks each peer as soon as that peer has applied the same
//! entries. So all members hash at the same time, each from a view of its own, and a compaction
//! during a long hash does not matter.
//!
//! The same entries must also lead to the same revision, and to the same compacted revision. A peer
//! that has a lower one although it has the entries differs from this member. So does a peer that is
//! ahead of the cluster.
//!
//! Peers that differ from this member need not agree with each other. If they are enough for a
//! majority, they are compared again among themselves, at a revision of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use thiserror::Error;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::hashes::{
    ANSWER_LIMIT, Answer, OwnHash, Subject, hash_both_forms, on_blocking_thread, warn_of_failure,
    warn_of_timeout,
};
use crate::cluster::consensus::Consensus;
use crate::cluster::peers::{HashPace, HashReply, Peers};
use crate::cluster::space::{BackgroundHashError, hash_in_background};
use crate::proto::etcdserverpb::{HashKvResponse, Member};
use crate::state::mvcc::{ReadError, applied_in};

/// A peer that needs longer than this to apply the entries is left out.
const LAG_LIMIT: Duration = Duration::from_secs(10);

/// A compaction between this member's view and a peer's spoils the comparison, so this is short.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A peer that restarts between two calls loses applied entries for a moment, and etcd does not report
/// its entries at all. So a peer with a lower revision is asked this often.
const ATTEMPTS: u32 = 3;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);

/// Beyond [`ANSWER_LIMIT`], a peer gets this many times as long as this member's hash has taken. Its
/// disk may be slower, or its cache cold.
const SLOWEST_PEER_FACTOR: u32 = 10;

const SPOILED: &str = "a compaction came between the members' hashes";

/// Why no member was compared.
#[derive(Debug, Error)]
pub(crate) enum ComparisonError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Hash(#[from] BackgroundHashError),
    #[error("{0}")]
    NoQuorum(String),
}

pub(crate) struct HashComparison {
    pub(crate) revision: i64,
    /// This member, and the peers that have the same data.
    like_own: BTreeSet<u64>,
    unlike_own: BTreeSet<u64>,
    /// See [`HashComparison::majority`].
    majority: Option<BTreeSet<u64>>,
    /// The peers that could not be compared.
    pub(crate) missing: BTreeSet<u64>,
}

impl HashComparison {
    /// The members that are shown to have the same data, if they include a majority of the voters.
    pub(crate) fn majority(&self) -> Option<&BTreeSet<u64>> {
        self.majority.as_ref()
    }

    /// The members that were compared, and are not in the majority. `None` if there is no majority.
    pub(crate) fn differing_from_majority(&self) -> Option<BTreeSet<u64>> {
        Some(&(&self.like_own | &self.unlike_own) - self.majority()?)
    }

    /// The members whose data differs from this member's.
    pub(crate) fn differing_from_own(&self) -> BTreeSet<u64> {
        self.unlike_own.clone()
    }

    /// All members at the time of the comparison.
    pub(crate) fn members(&self) -> BTreeSet<u64> {
        &(&self.like_own | &self.unlike_own) | &self.missing
    }
}

/// Learners do not count, because each began as a copy of a voter.
pub(crate) fn is_majority(ids: &BTreeSet<u64>, members: &[Member]) -> bool {
    let voters = Vec::from_iter(members.iter().filter(|member| !member.is_learner));
    let included = voters.iter().filter(|voter| ids.contains(&voter.id));
    included.count() > voters.len() / 2
}

/// Compares all members, and logs the peers that give no hash. [`HashPace::Background`] is only for
/// peers that run stele.
pub(crate) async fn compare(
    consensus: &Consensus,
    subject: &Subject,
    pace: HashPace,
) -> Result<HashComparison, ComparisonError> {
    let store = subject.store.clone();
    let (changes, applied) = on_blocking_thread(move || {
        let changes = store.changes()?;
        let applied = applied_in(changes.snapshot())?;
        Ok((changes, applied))
    })
    .await?;

    let question = Question {
        applied_index: applied.index,
        revision: changes.revision(),
        compacted_revision: changes.compacted_revision(),
        pace,
    };
    let members = subject.published.members();
    let mut asked = BTreeSet::from_iter(members.iter().map(|member| member.id));
    asked.remove(&subject.member_id);
    let calls = question.ask_all(&subject.peers, &asked);

    let began = Instant::now();
    let own = match pace {
        HashPace::Full => on_blocking_thread(move || hash_both_forms(changes)).await?,
        HashPace::Background => OwnHash::new(hash_in_background(&subject.store, changes, 0).await?),
    };
    let patience = ANSWER_LIMIT + SLOWEST_PEER_FACTOR * began.elapsed();
    let replies = collect(calls, asked.clone(), patience).await;

    // The read barrier brings this member up to date with all healthy peers.
    let barrier = consensus.read_barrier().await;
    barrier.map_err(|error| ComparisonError::NoQuorum(error.to_string()))?;
    let now = Answer {
        compact_revision: subject.store.compacted_revision(),
        revision: subject.store.revision(),
        ..own.answer
    };

    let mut like_own = BTreeSet::from([subject.member_id]);
    let mut unlike_own = BTreeSet::new();
    for (id, reply) in replies {
        let agrees = match reply {
            Reply::Hash(response) => agrees(own.answer_in(&response), own.answer, now),
            Reply::Behind => Some(false),
            Reply::Compacted if now.compact_revision <= own.at => Some(false),
            Reply::Compacted => None,
        };
        match agrees {
            Some(true) => _ = like_own.insert(id),
            Some(false) => _ = unlike_own.insert(id),
            None => warn_of_failure(id, SPOILED),
        }
    }

    let majority = if is_majority(&like_own, &members) {
        Some(like_own.clone())
    } else {
        majority_among(&subject.peers, unlike_own.clone(), &members, pace, patience).await
    };
    Ok(HashComparison {
        revision: own.at,
        missing: &(&asked - &like_own) - &unlike_own,
        like_own,
        unlike_own,
        majority,
    })
}

/// Whether a peer has this member's data. `None` if its hash is not comparable. `now` has this
/// member's revisions, read after all peers have responded.
fn agrees(peer: Answer, own: Answer, now: Answer) -> Option<bool> {
    let is_ahead = peer.revision > now.revision || peer.compact_revision > now.compact_revision;
    if is_ahead {
        return Some(false);
    }
    let is_comparable = peer.compact_revision == own.compact_revision;
    is_comparable.then_some(peer.hash == own.hash)
}

/// Finds a majority that agrees among the peers in `candidates`.
///
/// Each round asks for the hashes at the highest revision of any candidate. At a lower one, a peer that
/// lacks later writes would agree with a peer that has them. The peers that do not reach the revision
/// are the candidates of the next round.
async fn majority_among(
    peers: &Peers,
    mut candidates: BTreeSet<u64>,
    members: &[Member],
    pace: HashPace,
    patience: Duration,
) -> Option<BTreeSet<u64>> {
    while is_majority(&candidates, members) {
        let asking = candidates
            .iter()
            .map(|id| Question::of_peer(peers, *id, pace));
        let questions = timeout(patience, join_all(asking)).await.ok()?;
        let questions = questions.into_iter().flatten();
        let question = questions.max_by_key(|it| (it.revision, it.compacted_revision))?;
        let calls = question.ask_all(peers, &candidates);

        let mut groups = BTreeMap::<_, BTreeSet<u64>>::new();
        let mut behind = BTreeSet::new();
        for (id, reply) in collect(calls, candidates.clone(), patience).await {
            match reply {
                Reply::Hash(response) => {
                    let data = (response.hash, response.compact_revision);
                    groups.entry(data).or_default().insert(id);
                }
                Reply::Behind => _ = behind.insert(id),
                Reply::Compacted => warn_of_failure(id, SPOILED),
            }
        }

        let majority = groups.into_values().find(|ids| is_majority(ids, members));
        if majority.is_some() || behind == candidates {
            return majority;
        }
        candidates = behind;
    }
    None
}

/// Waits for the calls to the peers in `pending`, and logs those that fail.
async fn collect(
    mut calls: JoinSet<(u64, Result<Reply, String>)>,
    mut pending: BTreeSet<u64>,
    patience: Duration,
) -> BTreeMap<u64, Reply> {
    let deadline = Instant::now() + patience;
    let mut replies = BTreeMap::new();
    while let Ok(Some(Ok((id, outcome)))) = timeout_at(deadline, calls.join_next()).await {
        pending.remove(&id);
        match outcome {
            Ok(reply) => _ = replies.insert(id, reply),
            Err(reason) => warn_of_failure(id, &reason),
        }
    }
    pending.into_iter().for_each(warn_of_timeout);
    replies
}

enum Reply {
    Hash(HashKvResponse),
    /// The peer has applied the entries, and lacks the revision or the compaction.
    Behind,
    /// The peer has compacted beyond the revision.
    Compacted,
}

#[derive(Clone, Copy)]
struct Question {
    applied_index: u64,
    revision: i64,
    compacted_revision: i64,
    pace: HashPace,
}

impl Question {
    /// Asks for the present state of a peer, instead of this member's. `None` if it does not reply.
    async fn of_peer(peers: &Peers, id: u64, pace: HashPace) -> Option<Question> {
        // A negative revision hashes nothing, and the response still has the peer's revisions.
        let Ok(HashReply::Hash(response)) = peers.ask_hash(id, -1, pace).await else {
            return None;
        };
        // This comes second, so that it covers the entries behind those revisions.
        let applied_index = peers.applied_index(id).await.ok()?;
        Some(Question {
            applied_index: applied_index.unwrap_or_default(),
            revision: response.header?.revision,
            compacted_revision: response.compact_revision,
            pace,
        })
    }

    fn ask_all(self, peers: &Peers, ids: &BTreeSet<u64>) -> JoinSet<(u64, Result<Reply, String>)> {
        let mut calls = JoinSet::new();
        for &id in ids {
            let peers = peers.clone();
            calls.spawn(async move { (id, self.ask(&peers, id).await) });
        }
        calls
    }

    async fn ask(self, peers: &Peers, id: u64) -> Result<Reply, String> {
        let mut has_entries = false;
        for _ in 0..ATTEMPTS {
            let waiting = timeout(LAG_LIMIT, self.wait_for_entries(peers, id)).await;
            has_entries = waiting.map_err(|_| "the member lags behind")??;

            let reply = peers.ask_hash(id, self.revision, self.pace).await;
            match reply.map_err(|status| status.message().to_owned())? {
                HashReply::Hash(response) if has_entries && self.lacks_compaction(&response) => {}
                HashReply::Hash(response) => return Ok(Reply::Hash(response)),
                HashReply::FutureRevision => {}
                HashReply::Compacted if has_entries => return Ok(Reply::Compacted),
                // etcd 3.5 also refuses the compacted revision itself.
                HashReply::Compacted => return Err("the revision is compacted".to_owned()),
            }
            sleep(ATTEMPT_PAUSE).await;
        }
        if !has_entries {
            return Err("the member has not reached the revision".to_owned());
        }
        Ok(Reply::Behind)
    }

    /// A compaction to revision 0 is the same as none.
    fn lacks_compaction(self, response: &HashKvResponse) -> bool {
        response.compact_revision.max(0) < self.compacted_revision
    }

    /// Returns false for a peer that does not report its applied index.
    async fn wait_for_entries(self, peers: &Peers, id: u64) -> Result<bool, String> {
        loop {
            let reported = peers.applied_index(id).await;
            match reported.map_err(|status| status.message().to_owned())? {
                None => return Ok(false),
                Some(index) if index >= self.applied_index => return Ok(true),
                Some(_) => sleep(LAG_POLL_INTERVAL).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learners_make_no_majority() {
        let member = |id| Member {
            id,
            is_learner: id > 4,
            ..Member::default()
        };
        let members = Vec::from_iter((1..=6).map(member));
        assert!(is_majority(&[1, 2, 3].into(), &members));
        assert!(!is_majority(&[1, 2, 5, 6].into(), &members));
        assert!(is_majority(&[1, 2].into(), &members[..3]));
    }

    #[test]
    fn another_compacted_revision_says_nothing_unless_it_is_ahead() {
        let answer = |hash, compact_revision, revision| Answer {
            hash,
            compact_revision,
            revision,
        };
        let agrees = |peer| agrees(peer, answer(7, 5, 10), answer(7, 6, 12));

        assert_eq!(agrees(answer(7, 5, 12)), Some(true));
        assert_eq!(agrees(answer(8, 5, 12)), Some(false));
        assert_eq!(agrees(answer(8, 4, 10)), None);
        assert_eq!(agrees(answer(8, 6, 10)), None);
        assert_eq!(agrees(answer(7, 5, 13)), Some(false));
        assert_eq!(agrees(answer(7, 7, 10)), Some(false));
    }
}
