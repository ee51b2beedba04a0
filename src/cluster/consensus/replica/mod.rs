//! Raft and the rules around it, without threads, disk, clock or channels.
//!
//! Events come in through the methods of [`Replica`], and time comes as ticks.
//! [`Replica::feed_raft`] passes the queued input to raft, and [`Replica::take_output`]
//! returns what to send, persist and apply. The drive thread is a loop around these calls.
//!
//! The group's safety depends on these rules for the caller:
//!
//! - The `messages` of a [`ReadyOutput`] may be sent at once. Those in a [`LogWrite`] may be sent
//!   only when that write is durable.
//! - Writes become durable in order, and are reported with [`Replica::persisted`].
//! - Each output's `apply` goes to the state machine, in order. The caller reports the applied
//!   index with [`Replica::tick`], and the result of a membership change with
//!   [`Replica::conf_applied`].
//! - `ReplicaStart::run` must have a new value after each restart.
//!
//! This module adds the following to raft 0.7:
//!
//! - A membership change takes effect only when a commit index that covers it is durable.
//!   Otherwise a member could restart with the old voters, and commit without the new ones.
//! - Messages that raft would drop only because of their timing are held for a while: proposals
//!   during a leadership transfer, reads before the leader's first commit, and a membership change
//!   while another is pending.
//! - A proposal can be bound to one term, and then fails unless this member leads that term. Raft
//!   by itself would forward the proposal to the next leader instead.
//! - A failed candidate retries within one election timeout. The delay depends on its rank among
//!   the voters' ids.
//! - A removed leader repeats its commit index for an election timeout.
//! - Committed entries can be held back while the machine is busy. Heartbeats, votes and appends
//!   go on meanwhile.
//! - A read index request that a peer repeats counts as a new request.
//! - A stale rejection does not lower a follower's progress (raft-rs #557).
//! - A sole voter sends nothing to its learners until its vote is durable. Otherwise it could lead
//!   the same term again after a crash, and replace entries that the learners already have.

mod log_view;
mod members;
mod output;
pub(super) mod raft_logger;
mod reads;
mod step;
#[cfg(test)]
mod tests;
mod transfers;
mod writes;

use std::collections::VecDeque;

use raft::eraftpb::{Entry, EntryType, HardState, Message};
use raft::{RawNode, StateRole};
use rustc_hash::FxHashMap;

use super::snapshot::SnapshotSource;
use crate::formats::entries::proposal_id;
use crate::state::log_id::LogId;
use crate::state::machine::Conf;
use crate::state::machine::members::FIRST_ENTRY;
pub(super) use log_view::LogView;
pub use log_view::{Recovered, StoredLog};
pub use members::conf_state;
use members::{Farewell, PendingConf};
pub use output::{ApplyWork, ReadyOutput, Role};
use reads::{ForwardedReads, ReadRounds};
use transfers::Transfers;
pub use writes::LogWrite;
use writes::{Vote, WriteNumbers};

/// How many times in a row trimming may be postponed for a lagging peer. A trim is due every 32 MB
/// or 32,768 entries.
const MAX_POSTPONED_TRIMS: u32 = 16;

/// A caller that waits for a reply.
pub trait Cancellable {
    fn has_given_up(&self) -> bool;
}

/// The input of [`Replica::new`].
pub struct ReplicaStart<L> {
    pub config: raft::Config,
    pub log: L,
    pub recovered: Recovered,
    pub conf: Conf,
    pub source: Box<dyn SnapshotSource>,
    pub logger: slog::Logger,
    /// Identifies this run of the member. It must be different after each restart.
    pub run: u64,
    /// Ticks after which a read index request is repeated.
    pub read_retry_ticks: u64,
    /// Shortens the wait for the first election.
    pub advance_election: bool,
    /// The number of applied entries that the log keeps for lagging peers. With `None`, it keeps
    /// all entries since the previous flush.
    pub catch_up_entries: Option<u64>,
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

/// What the leader knows of another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The member's log matches the leader's up to this index.
    pub matched: u64,
    /// Whether the member has responded within the last election timeout.
    pub is_recent_active: bool,
}

/// One member's raft node, and the rules described in the [module documentation](self).
pub struct Replica<L: StoredLog, W, R> {
    node: RawNode<LogView<L>>,
    id: u64,
    election_ticks: u64,
    has_pre_vote: bool,
    read_retry_ticks: u64,
    tick: u64,
    /// Commands not yet given to raft. They wait here while there is no leader, because raft would
    /// drop them.
    queued: Vec<Entry>,
    /// Membership changes not yet given to raft. The leader accepts only one at a time.
    queued_confs: VecDeque<Entry>,
    /// Maps a proposal's id to the term in which it was proposed, and to its caller. On a leader, a
    /// caller that has given up stays here until the command is applied or the leadership ends.
    /// Until then it holds its permit, so the command counts toward the limit on commands in
    /// flight.
    waiters: FxHashMap<u64, (u64, W)>,
    /// Commands that only the leader of the given term may append.
    queued_as_leader: Vec<(u64, Entry)>,
    /// Callers to fail, because their command was bound to a term that this member does not lead.
    deposed: Vec<W>,
    reads: ReadRounds<R>,
    /// Messages that raft cannot take yet, each with the tick of its arrival.
    held: VecDeque<(u64, Message)>,
    held_bytes: usize,
    /// The tick of each peer's last message.
    heard: FxHashMap<u64, u64>,
    pending_confs: VecDeque<PendingConf>,
    farewell: Option<Farewell>,
    /// The index of the last entry that was passed on for the machine to apply.
    last_sent_to_apply: u64,
    /// See [`Replica::hold_committed`].
    holds_committed: bool,
    /// No later entry of the log is a membership change.
    last_conf_index: u64,
    forwarded_reads: ForwardedReads,
    /// Messages to send now, even if this member is no longer the leader.
    urgent: Vec<Message>,
    /// A changed hard state that needs no sync of its own. It is persisted with a later write.
    unwritten_hard_state: Option<HardState>,
    writes: WriteNumbers,
    vote: Vote,
    /// The tick since which this member has been waiting for a log write to finish. It is reset
    /// each time a write finishes, and is `None` if no write is pending.
    waiting_since: Option<u64>,
    /// The number of the log write that belongs to the snapshot being installed, if any.
    installing: Option<u64>,
    last_role: Role,
    postponed_trims: u32,
    transfers: Transfers,
    /// The applied index at the last flush of the store.
    last_flushed: u64,
    catch_up_entries: Option<u64>,
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    pub fn new(start: ReplicaStart<L>) -> Result<Replica<L, W, R>, raft::Error> {
        let ReplicaStart { config, conf, .. } = start;
        let id = config.id;
        let vote = Vote::of(&start.recovered.hard_state);
        // The entries from before the start are unknown.
        let last_conf_index = start.recovered.last_index;
        let view = LogView::new(
            start.log,
            start.recovered,
            config.applied,
            conf_state(&conf),
            start.source,
        );
        let mut node = RawNode::new(&config, view, &start.logger)?;
        if start.advance_election && config.pre_vote {
            // Start the first election early, like etcd's `advanceTicks`. Pre-vote keeps this from
            // disrupting an existing leader.
            node.raft.election_elapsed = config.election_tick.saturating_sub(2);
        }
        let last_role = Role {
            leader: 0,
            term: node.raft.term,
            role: StateRole::Follower,
        };
        Ok(Replica {
            node,
            id,
            election_ticks: config.election_tick as u64,
            has_pre_vote: config.pre_vote,
            read_retry_ticks: start.read_retry_ticks.max(1),
            tick: 0,
            queued: Vec::new(),
            queued_confs: VecDeque::new(),
            waiters: FxHashMap::default(),
            queued_as_leader: Vec::new(),
            deposed: Vec::new(),
            reads: ReadRounds::new(id, start.run),
            held: VecDeque::new(),
            held_bytes: 0,
            heard: FxHashMap::default(),
            pending_confs: VecDeque::new(),
            farewell: None,
            last_sent_to_apply: config.applied,
            holds_committed: false,
            last_conf_index,
            forwarded_reads: ForwardedReads::default(),
            urgent: Vec::new(),
            unwritten_hard_state: None,
            writes: WriteNumbers::default(),
            vote,
            waiting_since: None,
            installing: None,
            last_role,
            postponed_trims: 0,
            transfers: Transfers::default(),
            last_flushed: 0,
            catch_up_entries: start.catch_up_entries,
        })
    }

    /// Starts an election at once if this is the only voter. Call this before any other method.
    pub fn campaign_if_alone(&mut self) -> Result<(), raft::Error> {
        if self.is_sole_voter() {
            self.node.campaign()?;
        }
        Ok(())
    }

    pub fn propose(&mut self, proposal: Proposal<W>) {
        let entry = proposal.entry;
        match proposal.leader_term {
            Some(term) => self.queued_as_leader.push((term, entry)),
            None if is_conf_change(&entry) => self.queued_confs.push_back(entry),
            None => self.queued.push(entry),
        }
        let term = self.node.raft.term;
        self.waiters.insert(proposal.id, (term, proposal.waiter));
    }

    /// Queues linearizable reads for the next read index request.
    pub fn read(&mut self, readers: Vec<R>) {
        self.reads.add(readers);
    }

    /// Records that the machine has applied all entries up to `index`.
    pub fn applied(&mut self, index: u64) {
        let log = &self.node.raft.raft_log;
        let unknown = self.pending_confs.front().map(|pending| pending.index - 1);
        let limit = log.committed.min(log.persisted);
        let limit = limit.min(unknown.unwrap_or(u64::MAX));
        let index = index.min(limit);
        // Raft uses its own applied index only to find membership changes that are not in effect
        // yet. Before each election it reads all later entries at once (raft-rs #530). So it may
        // skip the waiting entries that are known to be no such changes.
        let checked = match self.may_hold_conf_change() {
            true => index.max(self.last_sent_to_apply.min(limit)),
            false => limit,
        };
        if checked > log.applied {
            self.node.advance_apply_to(checked);
        }
        let view = self.node.mut_store();
        if index > view.applied_index() {
            view.set_applied(index);
            // If this member joined by replaying etcd's log, it still has the log's first entry.
            // Hide that entry, so that this member, as a leader, always sends joining members a
            // snapshot. A joining etcd cannot replay stele's log, because etcd would apply writes
            // that a quota has refused.
            if view.truncated_index() == 0
                && let Ok(term) = raft::Storage::term(view, FIRST_ENTRY.index)
            {
                view.truncate(LogId {
                    term,
                    ..FIRST_ENTRY
                });
            }
        }
    }

    /// Advances the clock by one tick, and tells raft the applied index. Returns true once per
    /// retry interval while readers are still waiting for a read index.
    pub fn tick(&mut self, applied: u64) -> bool {
        self.tick += 1;
        self.applied(applied);
        self.drop_abandoned_proposals();
        let context = self
            .reads
            .retry(self.tick, self.read_retry_ticks, R::has_given_up);
        let is_read_slow = self.reads.is_stalled(self.read_retry_ticks) || context.is_some();
        if let Some(context) = context {
            self.node.read_index(context);
        }
        // Skip raft's tick if an election would be unsafe. Raft must not read the log during a
        // snapshot install, and a sole voter must not win before its log is durable.
        if self.holds_committed && self.may_hold_conf_change() && !self.is_leader() {
            // An election would read all held entries into memory. Count the tick all the same, so
            // that this member votes for another one when the leader falls silent.
            let raft = &mut self.node.raft;
            raft.election_elapsed = raft.election_timeout().min(raft.election_elapsed + 1);
        } else if self.may_campaign() || self.is_leader() {
            self.node.tick();
            self.hurry_candidate();
        }
        if self.is_installing() {
            self.answer_last_heartbeat();
        }
        self.step_down_if_stalled();
        self.send_farewell();
        self.note_transfers();
        is_read_slow
    }

    /// Trims raft's view of the log after the store was flushed up to `applied`. Returns the last
    /// trimmed entry, or `None` if nothing can be trimmed yet.
    pub fn trim_log(&mut self, applied: u64) -> Option<LogId> {
        // Never trim past raft's own applied index, because raft reads the entries after that index
        // before it starts an election.
        self.applied(applied);
        let applied = applied.min(self.node.raft.raft_log.applied);
        let mut index = applied;
        if !self.is_alone() {
            // Keep some entries that the store already contains, so that a slightly lagging peer
            // can catch up without a snapshot.
            let previous_flush = std::mem::replace(&mut self.last_flushed, applied);
            let wanted = self.catch_up_entries;
            index = wanted.map_or(previous_flush, |entries| applied.saturating_sub(entries));
        }
        if self.postponed_trims < MAX_POSTPONED_TRIMS {
            index = index.min(self.needed_by_peers());
        }
        let needed_by_receivers = self.needed_by_receivers();
        let view = self.node.mut_store();
        self.postponed_trims += u32::from(index <= view.truncated_index());
        let index = index.min(needed_by_receivers);
        if index <= view.truncated_index() {
            return None;
        }
        self.postponed_trims = 0;
        let term = raft::Storage::term(view, index).ok()?;
        view.truncate(LogId { index, term });
        Some(LogId { index, term })
    }

    #[doc(hidden)]
    pub fn trim(&mut self, applied: u64) -> Option<(u64, u64)> {
        self.trim_log(applied).map(Into::into)
    }

    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub fn role(&self) -> Role {
        self.last_role
    }

    /// Whether proposals or readers wait for a reply.
    pub fn has_waiters(&self) -> bool {
        !self.waiters.is_empty() || !self.reads.is_empty()
    }

    /// Whether all writes are durable.
    pub fn is_persisted(&self) -> bool {
        self.writes.are_all_persisted()
    }

    /// Whether a membership change may be among the entries that were not passed on yet.
    fn may_hold_conf_change(&self) -> bool {
        self.last_conf_index > self.last_sent_to_apply
    }

    fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// A member's progress. `None` on a follower, and for an unknown id.
    pub fn progress(&self, member_id: u64) -> Option<Progress> {
        let progress = self.node.raft.prs().get(member_id)?;
        self.is_leader().then(|| Progress {
            matched: progress.matched,
            is_recent_active: member_id == self.id
                || self.has_heard(member_id, self.election_ticks),
        })
    }

    /// The number of peers to which this member sends heartbeats.
    pub fn followers(&self) -> usize {
        match self.is_leader() {
            true => self.node.raft.prs().iter().count() - 1,
            false => 0,
        }
    }

    /// Whether this member has recently heard from a majority (as a leader) or from its leader (as
    /// a follower). True while there is no leader.
    pub fn is_in_contact(&self, within_ticks: u64) -> bool {
        let raft = &self.node.raft;
        if raft.leader_id == 0 {
            return true;
        }
        if raft.leader_id != self.id {
            return self.has_heard(raft.leader_id, within_ticks);
        }
        let voters = raft.prs().conf().voters();
        let ids = voters.ids();
        let heard = ids.iter();
        let heard = heard.filter(|&id| id == self.id || self.has_heard(id, within_ticks));
        heard.count() > ids.len() / 2
    }

    /// The highest index that every responsive peer has, or will have from a snapshot in transit.
    fn needed_by_peers(&self) -> u64 {
        if !self.is_leader() {
            return u64::MAX;
        }
        let all = self.node.raft.prs().iter();
        let others =
            all.filter(|&(&id, _)| id != self.id && self.has_heard(id, 2 * self.election_ticks));
        let needed = others.map(|(_, progress)| progress.matched.max(progress.pending_snapshot));
        needed.min().unwrap_or(u64::MAX)
    }

    /// Entries after the returned index must be kept for the peers that are receiving a snapshot.
    fn needed_by_receivers(&mut self) -> u64 {
        self.note_transfers();
        let progress = self.node.raft.prs();
        let matched = |id| progress.get(id).map(|progress| progress.matched);
        self.transfers
            .needed(self.tick, self.election_ticks, matched)
    }

    /// Records raft's requests for snapshots.
    fn note_transfers(&mut self) {
        let view = self.node.mut_store();
        let applied = view.applied_index();
        for (receiver, offered) in view.take_asked() {
            self.transfers.asked(receiver, offered, applied, self.tick);
        }
    }

    fn drop_abandoned_proposals(&mut self) {
        let waiters = &self.waiters;
        let is_awaited = |entry: &Entry| {
            let id = proposal_id(entry);
            id.and_then(|id| waiters.get(&id))
                .is_some_and(|(_, waiter)| !waiter.has_given_up())
        };
        self.queued.retain(is_awaited);
        self.queued_confs.retain(is_awaited);
        let is_leader = self.is_leader();
        let current_term = self.node.raft.term;
        self.waiters.retain(|_, (term, waiter)| {
            (is_leader && *term == current_term) || !waiter.has_given_up()
        });
    }
}

fn is_conf_change(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}
