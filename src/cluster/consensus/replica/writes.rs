//! Writes to the raft log, and which of them are durable.

use crate::state::log_id::LogId;
use raft::Ready;
use raft::eraftpb::{Entry, HardState, Message, MessageType};

/// The data that raft needs to persist in one atomic write.
pub(crate) struct LogWrite {
    /// The number of the `Ready` that produced this write.
    pub number: u64,
    /// The index and term of a snapshot that replaces all earlier entries. The snapshot
    /// must be installed before this write begins.
    pub snapshot: Option<LogId>,
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
    /// Messages to send once this write is durable.
    pub messages: Vec<Message>,
}

impl LogWrite {
    /// Combines this write and the following one into a single write with the same effect.
    pub(crate) fn merge(mut self, mut next: LogWrite) -> LogWrite {
        if next.snapshot.is_some() {
            self.snapshot = next.snapshot;
            self.entries.clear();
        }
        self.number = next.number;
        self.entries.append(&mut next.entries);
        self.hard_state = next.hard_state.or(self.hard_state);
        for message in next.messages {
            // After a slow sync, thousands of acknowledgements would overflow the leader's queue.
            self.messages
                .pop_if(|earlier| acknowledges_as_much(&message, earlier));
            self.messages.push(message);
        }
        self
    }
}

fn acknowledges_as_much(later: &Message, earlier: &Message) -> bool {
    let is_acknowledgement =
        |message: &Message| message.msg_type == MessageType::MsgAppendResponse && !message.reject;
    is_acknowledgement(later)
        && is_acknowledgement(earlier)
        && later.to == earlier.to
        && later.term == earlier.term
        && later.index >= earlier.index
}

/// A member's term, and the candidate that it has voted for in that term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Vote {
    term: u64,
    /// 0 if the member has not voted.
    candidate: u64,
}

impl Vote {
    fn of(hard_state: &HardState) -> Vote {
        Vote {
            term: hard_state.term,
            candidate: hard_state.vote,
        }
    }

    /// A term never falls, and a member votes at most once in each term.
    fn may_become(self, next: Vote) -> bool {
        let keeps_vote = self.candidate == 0 || self.candidate == next.candidate;
        next.term > self.term || (next.term == self.term && keeps_vote)
    }
}

/// How far the log is behind raft. Raft numbers each `Ready`, and only some of them need
/// a write:
///
/// ```text
/// Ready     1    2    3    4    5    6    7
/// LogWrite  x         x    x         x
///                     ^    ^         ^    ^
///             persisted    vote  issued   ready
/// ```
///
/// Invariants:
///
/// - `persisted <= issued <= ready`, and none of them falls.
/// - `vote_write <= issued`, except while a `Ready` is being taken.
/// - The term and the commit index never fall, and a vote does not change within its term.
/// - No write replaces a committed entry.
/// - No `Ready` is taken while a snapshot is being installed.
pub(super) struct Writes {
    /// The last `Ready` taken from raft.
    ready: u64,
    /// The last write that was handed out to be persisted.
    issued: u64,
    /// The last write that is durable.
    persisted: u64,
    /// The term and the vote as of `ready`.
    vote: Vote,
    /// The write that contains `vote`.
    vote_write: u64,
    /// The commit index as of `ready`.
    committed: u64,
    /// A changed hard state that needs no sync of its own. It is persisted with a later write.
    unwritten_hard_state: Option<HardState>,
    /// The write that belongs to the snapshot being installed, if any.
    installing: Option<u64>,
}

impl Writes {
    /// `hard_state` is the one with which raft starts.
    pub(super) fn new(hard_state: &HardState) -> Writes {
        Writes {
            ready: 0,
            issued: 0,
            persisted: 0,
            vote: Vote::of(hard_state),
            vote_write: 0,
            committed: hard_state.commit,
            unwritten_hard_state: None,
            installing: None,
        }
    }

    /// Records the next `Ready`. The calls that follow refer to it.
    pub(super) fn begin(&mut self, ready: &Ready) {
        debug_assert!(ready.number() > self.ready && !self.is_installing());
        debug_assert!(self.vote_write <= self.issued, "a new vote is written");
        if let Some(first) = ready.entries().first() {
            let index = first.index;
            let committed = self.committed;
            assert!(
                index > committed,
                "entry {index} would replace entries that are committed up to {committed}"
            );
        }

        self.ready = ready.number();
        if let Some(hard_state) = ready.hs() {
            debug_assert!(hard_state.commit >= self.committed);
            self.committed = hard_state.commit;
            self.unwritten_hard_state = Some(hard_state.clone());
            let vote = Vote::of(hard_state);
            if vote != self.vote {
                assert!(
                    self.vote.may_become(vote),
                    "{vote:?} must not follow {:?}",
                    self.vote
                );
                self.vote = vote;
                self.vote_write = self.ready;
            }
        }
        if !ready.snapshot().is_empty() {
            self.installing = Some(self.ready);
        }
    }

    pub(super) fn has_unwritten_hard_state(&self) -> bool {
        self.unwritten_hard_state.is_some()
    }

    /// Makes the next synced write contain the hard state, even if that has not changed.
    pub(super) fn repeat_hard_state(&mut self) {
        self.unwritten_hard_state = Some(HardState {
            term: self.vote.term,
            vote: self.vote.candidate,
            commit: self.committed,
            ..HardState::default()
        });
    }

    /// Takes the hard state for a write that is synced.
    pub(super) fn take_hard_state(&mut self) -> Option<HardState> {
        self.unwritten_hard_state.take()
    }

    /// Records that the write of the last `Ready` is handed out.
    pub(super) fn issue(&mut self) {
        debug_assert!(self.ready > self.issued, "a `Ready` has at most one write");
        self.issued = self.ready;
    }

    /// Records that the write with this number is durable, along with all earlier writes.
    pub(super) fn finish(&mut self, number: u64) {
        let persisted = self.persisted;
        let issued = self.issued;
        assert!(
            (persisted..=issued).contains(&number),
            "write {number} is reported as durable, but {persisted} is durable and {issued} is \
             the last"
        );
        self.persisted = number;
    }

    /// Ends the install of a snapshot if its write is durable. Returns whether it has ended now.
    pub(super) fn finish_install(&mut self) -> bool {
        let finished = self.installing.take_if(|write| *write <= self.persisted);
        finished.is_some()
    }

    pub(super) fn issued(&self) -> u64 {
        self.issued
    }

    pub(super) fn persisted(&self) -> u64 {
        self.persisted
    }

    pub(super) fn are_all_persisted(&self) -> bool {
        self.persisted == self.issued
    }

    pub(super) fn is_vote_persisted(&self) -> bool {
        self.persisted >= self.vote_write
    }

    pub(super) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// The last `Ready` that raft may treat as durable.
    pub(super) fn durable_ready(&self) -> u64 {
        if self.are_all_persisted() {
            self.ready
        } else {
            self.persisted
        }
    }
}
