//! One comparison of all members' keys, by their hashes at one revision.
//!
//! This member captures its state, and asks each peer as soon as that peer has applied the same
//! entries. So all members hash at the same time, each from a view of its own, and a compaction
//! during a long hash does not matter.
//!
//! The same entries must also lead to the same revision, and to the same compacted revision. A peer
//! that has a lower one although it has the entries differs from this member. So does a peer that is
//! ahead of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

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
use crate::proto::etcdserverpb::HashKvResponse;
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

/// What a member has at the compared revision. Members with the same data have equal values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content {
    Hash(u32),
    /// It has applied the same entries as the comparing member, but has a lower revision or an
    /// earlier compaction.
    LowerRevision,
    /// It had a higher revision, or a later compaction, than the comparing member had afterwards.
    HigherRevision,
}

pub(crate) struct HashComparison {
    pub(crate) revision: i64,
    own_id: u64,
    /// Includes this member, and lacks the peers that could not be compared.
    contents: BTreeMap<u64, Content>,
    voters: Vec<u64>,
    /// The peers that could not be compared.
    pub(crate) missing: BTreeSet<u64>,
}

impl HashComparison {
    /// The members whose data differs from that of a majority of the voters. `None` if no majority is
    /// known to agree. Learners do not count, because each began as a copy of a voter.
    pub(crate) fn differing_from_majority(&self) -> Option<BTreeSet<u64>> {
        let votes = self.voters.iter().filter_map(|id| self.contents.get(id));
        let votes: Vec<Content> = votes.copied().collect();
        for candidate in &votes {
            let count = votes.iter().filter(|vote| *vote == candidate).count();
            if count > self.voters.len() / 2 {
                return Some(self.differing_from(*candidate));
            }
        }
        None
    }

    /// The members whose data differs from this member's.
    pub(crate) fn differing_from_own(&self) -> BTreeSet<u64> {
        self.differing_from(self.contents[&self.own_id])
    }

    /// All members at the time of the comparison.
    pub(crate) fn members(&self) -> BTreeSet<u64> {
        self.contents.keys().chain(&self.missing).copied().collect()
    }

    fn differing_from(&self, expected: Content) -> BTreeSet<u64> {
        let differing = self.contents.iter().filter(|(_, it)| **it != expected);
        differing.map(|(id, _)| *id).collect()
    }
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
    let mut calls = JoinSet::new();
    let mut asked = BTreeSet::new();
    for id in members.iter().map(|member| member.id) {
        if id != subject.member_id {
            let peers = subject.peers.clone();
            calls.spawn(async move { (id, question.ask(&peers, id).await) });
            asked.insert(id);
        }
    }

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

    let mut contents = BTreeMap::from([(subject.member_id, Content::Hash(own.answer.hash))]);
    for (id, reply) in replies {
        let content = match reply {
            Reply::Hash(response) => content_of(own.answer_in(&response), own.answer, now),
            Reply::Behind => Some(Content::LowerRevision),
            Reply::Compacted if now.compact_revision <= own.at => Some(Content::HigherRevision),
            Reply::Compacted => None,
        };
        match content {
            Some(content) => _ = contents.insert(id, content),
            None => warn_of_failure(id, "a compaction came between the members' hashes"),
        }
    }

    asked.retain(|id| !contents.contains_key(id));
    let voters = members.iter().filter(|member| !member.is_learner);
    Ok(HashComparison {
        revision: own.at,
        own_id: subject.member_id,
        contents,
        voters: voters.map(|member| member.id).collect(),
        missing: asked,
    })
}

/// `None` if the peer's hash is not comparable. `now` has this member's revisions, read after all peers
/// have responded.
fn content_of(peer: Answer, own: Answer, now: Answer) -> Option<Content> {
    let is_comparable = peer.compact_revision == own.compact_revision;
    let is_ahead = peer.revision > now.revision || peer.compact_revision > now.compact_revision;

    // A different hash comes first, because it does not depend on the moment of the response.
    if is_comparable && peer.hash != own.hash {
        return Some(Content::Hash(peer.hash));
    }
    if is_ahead {
        return Some(Content::HigherRevision);
    }
    is_comparable.then_some(Content::Hash(peer.hash))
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
            let reported = peers.applied_index_if_reported(id).await;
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

    /// `members` has one character for each member, whose ids begin at 1. Equal letters are equal
    /// hashes, and upper case is a voter. `?` is a voter that was not compared, and `<` and `>` are
    /// voters with a lower and a higher revision.
    fn comparison(members: &str) -> HashComparison {
        let mut comparison = HashComparison {
            revision: 10,
            own_id: 1,
            contents: BTreeMap::new(),
            voters: Vec::new(),
            missing: BTreeSet::new(),
        };
        for (id, letter) in (1..).zip(members.chars()) {
            if !letter.is_lowercase() {
                comparison.voters.push(id);
            }
            let content = match letter {
                '?' => continue,
                '<' => Content::LowerRevision,
                '>' => Content::HigherRevision,
                _ => Content::Hash(letter.to_ascii_lowercase().into()),
            };
            comparison.contents.insert(id, content);
        }
        comparison
    }

    fn named(members: &str) -> Option<Vec<u64>> {
        let differing = comparison(members).differing_from_majority();
        differing.map(Vec::from_iter)
    }

    #[test]
    fn the_members_outside_the_majority_are_named() {
        assert_eq!(named("AAA"), Some(vec![]));
        assert_eq!(named("AA?"), Some(vec![]));
        assert_eq!(named("ABA"), Some(vec![2]));
        assert_eq!(named("ABB"), Some(vec![1]));
        assert_eq!(named("ABBCB"), Some(vec![1, 4]));
    }

    #[test]
    fn a_wrong_revision_is_blamed_on_the_minority() {
        assert_eq!(named("AA<"), Some(vec![3]));
        assert_eq!(named("A>A"), Some(vec![2]));
        assert_eq!(named("A<<"), Some(vec![1]));
        assert_eq!(named("A>>"), Some(vec![1]));
    }

    #[test]
    fn learners_are_compared_but_make_no_majority() {
        assert_eq!(named("AAAb"), Some(vec![4]));
        assert_eq!(named("ABBaa"), Some(vec![1, 4, 5]));
    }

    #[test]
    fn without_a_majority_no_member_is_named() {
        for members in ["AB", "AB?", "ABC", "AABB", "A??"] {
            assert_eq!(named(members), None, "{members}");
        }
        let differing = comparison("ABBA").differing_from_own();
        assert_eq!(Vec::from_iter(differing), [2, 3]);
    }

    #[test]
    fn another_compacted_revision_says_nothing_unless_it_is_ahead() {
        let answer = |hash, compact_revision, revision| Answer {
            hash,
            compact_revision,
            revision,
        };
        let content = |peer| content_of(peer, answer(7, 5, 10), answer(7, 6, 12));

        assert_eq!(content(answer(7, 5, 12)), Some(Content::Hash(7)));
        assert_eq!(content(answer(8, 5, 13)), Some(Content::Hash(8)));
        assert_eq!(content(answer(8, 4, 10)), None);
        assert_eq!(content(answer(8, 6, 10)), None);
        assert_eq!(content(answer(7, 5, 13)), Some(Content::HigherRevision));
        assert_eq!(content(answer(7, 7, 10)), Some(Content::HigherRevision));
    }
}
