//! Writes to the raft log, and which of them are durable.

use raft::eraftpb::{Entry, HardState, Message};

/// The data that raft needs to persist in one atomic write.
pub struct LogWrite {
    /// The number of the `Ready` that produced this write.
    pub number: u64,
    /// The index and term of a snapshot that replaces all earlier entries. The snapshot
    /// must be installed before this write begins.
    pub snapshot: Option<(u64, u64)>,
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
    /// Messages to send once this write is durable.
    pub messages: Vec<Message>,
}

impl LogWrite {
    /// Combines this write and the following one into a single write with the same effect.
    pub fn merge(mut self, mut next: LogWrite) -> LogWrite {
        if next.snapshot.is_some() {
            self.snapshot = next.snapshot;
            self.entries.clear();
        }
        self.number = next.number;
        self.entries.append(&mut next.entries);
        self.hard_state = next.hard_state.or(self.hard_state);
        self.messages.append(&mut next.messages);
        self
    }
}

/// A member's term, and the candidate that it has voted for in that term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Vote {
    term: u64,
    /// 0 if the member has not voted.
    candidate: u64,
}

impl Vote {
    pub(super) fn of(hard_state: &HardState) -> Vote {
        Vote {
            term: hard_state.term,
            candidate: hard_state.vote,
        }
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
/// `persisted <= issued <= ready`, and `vote <= issued`.
#[derive(Default)]
pub(super) struct WriteNumbers {
    /// The last `Ready` taken from raft.
    pub(super) ready: u64,
    /// The last write that was handed out to be persisted.
    pub(super) issued: u64,
    /// The last write that is durable.
    pub(super) persisted: u64,
    /// The write that contains the current term and vote.
    pub(super) vote: u64,
}

impl WriteNumbers {
    pub(super) fn are_all_persisted(&self) -> bool {
        self.persisted == self.issued
    }

    pub(super) fn is_vote_persisted(&self) -> bool {
        self.persisted >= self.vote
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
