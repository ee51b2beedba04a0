//! This member's proposals, from the call until their entries are committed.
//!
//! ```text
//!  add ──> queued ──> raft ──> committed ──> take_waiter
//!             ├──> bound to a term that this member does not lead ──> take_deposed
//!             └──> the caller has given up ──> drop_abandoned
//! ```

use std::collections::VecDeque;

use raft::eraftpb::Entry;
use rustc_hash::FxHashMap;

use super::is_conf_change;
use crate::formats::entries::proposal_id;

/// A caller that waits for a reply.
pub trait Cancellable {
    fn has_given_up(&self) -> bool;
}

/// A command and its caller.
pub struct Proposal<W> {
    /// Unique among the proposals of all members.
    pub id: u64,
    /// The encoded command, from which [`proposal_id`] reads `id`. Raft does not act on the entry
    /// of a membership change, because the machine may still refuse the change. Raft gets the
    /// machine's resulting member list instead.
    pub entry: Entry,
    /// If set, the entry is appended only if this member leads that term, and is never forwarded.
    pub leader_term: Option<u64>,
    pub waiter: W,
}

/// Invariants:
///
/// - An entry is in one queue, and leaves it once. Nothing is proposed a second time.
/// - Each queue keeps the order of the calls.
/// - A caller is in `waiters` or in `deposed`, never in both, so it gets at most one reply.
pub(super) struct Proposals<W> {
    /// Commands not yet given to raft. They wait here while there is no leader, because raft would
    /// drop them.
    commands: Vec<Entry>,
    /// Membership changes not yet given to raft. The leader accepts only one at a time.
    conf_changes: VecDeque<Entry>,
    bound: Vec<BoundEntry>,
    /// The callers, by the id of their proposal.
    waiters: FxHashMap<u64, Waiting<W>>,
    /// Callers to fail, because their command was bound to a term that this member does not lead.
    deposed: Vec<W>,
}

/// A command that only the leader of `term` may append.
struct BoundEntry {
    term: u64,
    entry: Entry,
}

struct Waiting<W> {
    /// The term in which the command was proposed.
    term: u64,
    waiter: W,
}

impl<W: Cancellable> Proposals<W> {
    pub(super) fn new() -> Proposals<W> {
        Proposals {
            commands: Vec::new(),
            conf_changes: VecDeque::new(),
            bound: Vec::new(),
            waiters: FxHashMap::default(),
            deposed: Vec::new(),
        }
    }

    /// Queues a proposal. `term` is raft's current term.
    pub(super) fn add(&mut self, proposal: Proposal<W>, term: u64) {
        let Proposal { entry, waiter, .. } = proposal;
        match proposal.leader_term {
            Some(term) => self.bound.push(BoundEntry { term, entry }),
            None if is_conf_change(&entry) => self.conf_changes.push_back(entry),
            None => self.commands.push(entry),
        }
        self.waiters.insert(proposal.id, Waiting { term, waiter });
    }

    /// Whether commands or membership changes wait for a leader.
    pub(super) fn has_queued(&self) -> bool {
        !self.commands.is_empty() || !self.conf_changes.is_empty()
    }

    pub(super) fn take_commands(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.commands)
    }

    pub(super) fn next_conf_change(&mut self) -> Option<Entry> {
        self.conf_changes.pop_front()
    }

    /// Returns the commands that are bound to `led_term`, the term that this member leads. The
    /// callers of all other bound commands become deposed.
    pub(super) fn take_bound(&mut self, led_term: Option<u64>) -> Vec<Entry> {
        let mut entries = Vec::new();
        for BoundEntry { term, entry } in std::mem::take(&mut self.bound) {
            if led_term == Some(term) {
                entries.push(entry);
            } else if let Some(waiter) = self.take_waiter(&entry) {
                self.deposed.push(waiter);
            }
        }
        entries
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// The caller that proposed `entry` on this member, if it is still known.
    pub(super) fn take_waiter(&mut self, entry: &Entry) -> Option<W> {
        // Reading the id costs time, and a follower often has no callers.
        if self.waiters.is_empty() {
            return None;
        }
        let waiting = self.waiters.remove(&proposal_id(entry)?)?;
        Some(waiting.waiter)
    }

    pub(super) fn has_deposed(&self) -> bool {
        !self.deposed.is_empty()
    }

    pub(super) fn take_deposed(&mut self) -> Vec<W> {
        std::mem::take(&mut self.deposed)
    }

    /// Drops the callers that have given up, and their commands that wait for a leader.
    ///
    /// A caller that proposed in `led_term`, the term that this member leads, stays until its
    /// command is committed or the leadership ends. Until then it holds its permit, so the command
    /// counts toward the limit on commands in flight.
    pub(super) fn drop_abandoned(&mut self, led_term: Option<u64>) {
        let waiters = &self.waiters;
        let is_awaited = |entry: &Entry| {
            let waiting = proposal_id(entry).and_then(|id| waiters.get(&id));
            waiting.is_some_and(|waiting| !waiting.waiter.has_given_up())
        };
        self.commands.retain(is_awaited);
        self.conf_changes.retain(is_awaited);
        self.waiters
            .retain(|_, waiting| led_term == Some(waiting.term) || !waiting.waiter.has_given_up());
    }
}
