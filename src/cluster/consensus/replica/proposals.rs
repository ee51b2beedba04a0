//! This member's proposals, from the call until their entries are committed.
//!
//! ```text
//!  add ──> queued ──> raft ──> committed ──> take_waiter
//!           │  ^────────┘ a later term has committed first: queue_lost
//!           ├──> bound to a term that this member does not lead ──> take_deposed
//!           └──> the caller has given up ──> drop_abandoned
//! ```
//!
//! docs/internals/replication.md shows why no command is committed twice.

use std::collections::VecDeque;

use raft::eraftpb::Entry;
use rustc_hash::FxHashMap;

use super::is_conf_change;
use crate::cluster::consensus::ticket::Ticket;
use crate::formats::entries::proposal_id;

/// A caller that waits for a reply.
pub(crate) trait Cancellable {
    fn has_given_up(&self) -> bool;
}

/// A command and its caller.
pub(crate) struct Proposal<W> {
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
/// - At most one attempt of a command can commit. It is queued again only after its last attempt
///   has become unable to commit.
/// - Each queue keeps the order of the calls.
/// - A caller is in `waiters` or in `deposed`, never in both, so it gets at most one reply.
pub(super) struct Proposals<W> {
    /// Commands that raft does not have. They wait here while they would probably be lost.
    commands: Vec<Queued>,
    /// Membership changes not yet given to raft. The leader accepts only one at a time.
    conf_changes: VecDeque<Queued>,
    /// Commands that only the leader of the given term may append.
    bound: Vec<(u64, Queued)>,
    /// The callers, by the id of their proposal.
    waiters: FxHashMap<u64, Waiting<W>>,
    /// Callers to fail, because their command was bound to a term that this member does not lead.
    deposed: Vec<W>,
    /// The term of the last committed entry.
    committed_term: u64,
}

struct Queued {
    id: u64,
    entry: Entry,
}

struct Waiting<W> {
    waiter: W,
    ticket: Ticket,
    /// `None` while the command is queued.
    attempt: Option<Attempt>,
}

struct Attempt {
    /// The term in which raft got the command.
    term: u64,
    /// The command, if it may be proposed again.
    copy: Option<Entry>,
}

impl<W: Cancellable> Proposals<W> {
    pub(super) fn new() -> Proposals<W> {
        Proposals {
            commands: Vec::new(),
            conf_changes: VecDeque::new(),
            bound: Vec::new(),
            waiters: FxHashMap::default(),
            deposed: Vec::new(),
            committed_term: 0,
        }
    }

    pub(super) fn add(&mut self, proposal: Proposal<W>, ticket: Ticket) {
        let Proposal {
            id,
            entry,
            waiter,
            leader_term,
        } = proposal;
        let queued = Queued { id, entry };
        match leader_term {
            Some(term) => self.bound.push((term, queued)),
            None if is_conf_change(&queued.entry) => self.conf_changes.push_back(queued),
            None => self.commands.push(queued),
        }
        self.waiters.insert(
            id,
            Waiting {
                waiter,
                ticket,
                attempt: None,
            },
        );
    }

    /// Whether commands or membership changes wait for a leader.
    pub(super) fn has_queued(&self) -> bool {
        !self.commands.is_empty() || !self.conf_changes.is_empty()
    }

    /// Takes the queued commands. Only the leader of `term` may append them.
    pub(super) fn take_commands(&mut self, term: u64) -> Vec<Entry> {
        let commands = std::mem::take(&mut self.commands).into_iter();
        let begin = |queued: Queued| {
            // A command whose commit would go unnoticed must not be repeated.
            let is_recognised = proposal_id(&queued.entry) == Some(queued.id);
            let copy = is_recognised.then(|| queued.entry.clone());
            self.begin(queued, Attempt { term, copy })
        };
        commands.filter_map(begin).collect()
    }

    pub(super) fn next_conf_change(&mut self, term: u64) -> Option<Entry> {
        loop {
            let queued = self.conf_changes.pop_front()?;
            if let Some(entry) = self.begin(queued, Attempt { term, copy: None }) {
                return Some(entry);
            }
        }
    }

    /// Returns the commands that are bound to `led_term`, the term that this member leads. The
    /// callers of all other bound commands become deposed.
    pub(super) fn take_bound(&mut self, led_term: Option<u64>) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (term, queued) in std::mem::take(&mut self.bound) {
            if led_term == Some(term) {
                entries.extend(self.begin(queued, Attempt { term, copy: None }));
            } else if let Some(waiting) = self.waiters.remove(&queued.id) {
                self.deposed.push(waiting.waiter);
            }
        }
        entries
    }

    /// Records an attempt, and returns the entry for raft. `None` if the caller has withdrawn it.
    fn begin(&mut self, queued: Queued, attempt: Attempt) -> Option<Entry> {
        let waiting = self.waiters.get_mut(&queued.id)?;
        if !waiting.ticket.claim() {
            self.waiters.remove(&queued.id);
            return None;
        }
        waiting.attempt = Some(attempt);
        Some(queued.entry)
    }

    /// Queues the commands again whose attempts are older than `term`. An entry of that term must
    /// be committed, and [`Proposals::take_waiter`] must have seen all entries before it.
    pub(super) fn queue_lost(&mut self, term: u64) {
        if term <= self.committed_term {
            return;
        }
        self.committed_term = term;
        let mut lost = Vec::new();
        for (&id, waiting) in &mut self.waiters {
            if let Some(attempt) = &mut waiting.attempt
                && attempt.term < term
                && !waiting.waiter.has_given_up()
                && let Some(entry) = attempt.copy.take()
            {
                waiting.attempt = None;
                waiting.ticket.release();
                lost.push(Queued { id, entry });
            }
        }
        lost.sort_unstable_by_key(|queued| queued.id);
        self.commands.splice(..0, lost);
    }

    /// Call this when a snapshot replaces the log. It may contain any command that raft has had.
    pub(super) fn never_repeat_attempts(&mut self) {
        let waiters = self.waiters.values_mut();
        for attempt in waiters.filter_map(|waiting| waiting.attempt.as_mut()) {
            attempt.copy = None;
        }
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
        self.waiters.retain(|_, waiting| {
            let attempt = waiting.attempt.as_ref();
            let is_in_log = attempt.is_some_and(|attempt| led_term == Some(attempt.term));
            is_in_log || !waiting.waiter.has_given_up()
        });
        let is_awaited = |queued: &Queued| self.waiters.contains_key(&queued.id);
        self.commands.retain(is_awaited);
        self.conf_changes.retain(is_awaited);
    }
}
