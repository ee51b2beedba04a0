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
//! - The entries of a peer's append are consecutive. The transport refuses other appends.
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
//! - A command that was lost with its leader is proposed again, and a read is repeated.
//! - Elections start earlier when the leader's process is gone, and later on slow disks.
//! - A leader resigns if it is not part of a sound majority, and the other voters may be one. It also
//!   resigns if it applies too slowly, and the others keep up.
//! - Messages that promise nothing do not wait for the disk. Nor do committed entries, if the caller
//!   allows that (`early_apply`).
//! - Some messages that tell nothing new are left out (`shortcuts`).
//! - A removed leader repeats its commit index for an election timeout. Its followers elect a
//!   successor at once.
//! - Committed entries can be held back while the machine is busy. Heartbeats, votes and appends
//!   go on meanwhile.
//! - A read index request that a peer repeats counts as a new request.
//! - A stale rejection does not lower a follower's progress (raft-rs #557).
//! - A sole voter sends nothing to its learners until its vote is durable. Otherwise it could lead
//!   the same term again after a crash, and replace entries that the learners already have.
//!
//! `step` gives raft its input, `output` takes raft's output, and `members` changes the members and
//! the leader. The state between two calls is in small types that keep their own invariants:
//!
//! | file | state |
//! |---|---|
//! | `proposals` | this member's commands and their callers |
//! | `reads` | readers that wait for a read index |
//! | `held` | messages of peers that raft cannot take yet |
//! | `writes` | which log writes are durable; the term and the vote |
//! | `backlog` | the size and the age of the unfinished writes |
//! | `elections` | what has happened since the leader was lost |
//! | `resigning` | which voters respond to the leader, and whose disks are late |
//! | `applying/lag` | for how long committed entries wait for the machine |
//! | `log_loss` | whether this member has lost its log or the end of it |
//! | `serving_state` | whether this member can serve its clients |
//! | `applying` | which entries the machine has got; membership changes that are not in effect |
//! | `log_view` | the log as raft sees it |
//! | `followers` | the appends that each has not acknowledged; which applied entries they still need |

mod applying;
mod backlog;
mod early_apply;
mod elections;
mod followers;
mod held;
mod log_loss;
mod log_view;
mod members;
mod output;
mod proposals;
pub(super) mod raft_logger;
mod reads;
mod resigning;
mod serving_state;
mod shortcuts;
mod step;
#[cfg(test)]
mod tests;
mod writes;

use raft::eraftpb::{Entry, EntryType, Message};
use raft::{RawNode, StateRole};
use rustc_hash::FxHashMap;

use super::snapshot::SnapshotSource;
use super::ticket::Ticket;
use crate::state::log_id::LogId;
use crate::state::machine::Conf;
use crate::state::machine::members::FIRST_ENTRY;
use applying::Applying;
use applying::lag::ApplyLag;
use backlog::Backlog;
use elections::Election;
use followers::in_flight::Windows;
use followers::transfers::Transfers;
use followers::trimming::Trimming;
use held::HeldMessages;
pub(super) use log_loss::LogLoss;
use log_loss::StartedPeers;
pub(super) use log_view::LogView;
pub(crate) use log_view::{Recovered, StoredLog};
use members::Farewell;
pub use members::conf_state;
pub(crate) use output::{ApplyWork, ReadyOutput, Role};
use proposals::Proposals;
pub(crate) use proposals::{Cancellable, Proposal};
use reads::{ForwardedReads, ReadRounds};
use resigning::Resigning;
pub(crate) use serving_state::ServingState;
use serving_state::{Contact, LogLag, StuckTimer};
pub(crate) use writes::LogWrite;
use writes::Writes;

/// The input of [`Replica::new`].
pub(crate) struct ReplicaStart<L> {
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

/// One member's raft node, and the rules described in the [module documentation](self).
///
/// Invariant: `trimmed <= applied <= sent to the machine <= committed <= last`.
pub(crate) struct Replica<L: StoredLog, W, R> {
    node: RawNode<LogView<L>>,
    id: u64,
    election_ticks: u64,
    has_pre_vote: bool,
    has_early_apply: bool,
    /// A follower drops appends while its unfinished writes take more memory than this.
    max_append_backlog_bytes: usize,
    tick: u64,
    election: Election,
    resigning: Resigning,
    contact: Contact,
    stuck_timer: StuckTimer,
    apply_lag: ApplyLag,
    log_lag: LogLag,
    started_peers: StartedPeers,

    // Input that waits for raft.
    proposals: Proposals<W>,
    reads: ReadRounds<R>,
    forwarded_reads: ForwardedReads,
    held: HeldMessages,

    // Raft's output, until the disk and the machine have dealt with it.
    writes: Writes,
    backlog: Backlog,
    applying: Applying,
    /// Messages to send now, even if this member is no longer the leader.
    urgent: Vec<Message>,
    /// A heartbeat response that waits for the next tick.
    late_response: Option<Message>,
    farewell: Option<Farewell>,
    /// The last leader whose removal this member has applied. Its messages are ignored.
    removed_leader: Option<u64>,
    last_role: Role,

    // What the peers need.
    /// The tick of each peer's last message.
    last_message_ticks: FxHashMap<u64, u64>,
    windows: Windows,
    transfers: Transfers,
    trimming: Trimming,
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    pub(crate) fn new(start: ReplicaStart<L>) -> Result<Replica<L, W, R>, raft::Error> {
        let ReplicaStart { config, conf, .. } = start;
        let id = config.id;
        let writes = Writes::new(&start.recovered.hard_state);
        let started_peers = StartedPeers::new(start.recovered.hard_state.commit);
        let applying = Applying::new(config.applied, start.recovered.last_index);
        let view = LogView::new(
            start.log,
            start.recovered,
            config.applied,
            conf_state(&conf),
            start.source,
        );

        let mut node = RawNode::new(&config, view, &start.logger)?;
        let election = if start.advance_election && config.pre_vote {
            Election::advanced(&mut node.raft)
        } else {
            Election::default()
        };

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
            has_early_apply: false,
            max_append_backlog_bytes: early_apply::MAX_UNSYNCED_BYTES,
            tick: 0,
            election,
            resigning: Resigning::default(),
            contact: Contact::default(),
            stuck_timer: StuckTimer::default(),
            apply_lag: ApplyLag::default(),
            log_lag: LogLag::default(),
            started_peers,
            proposals: Proposals::new(),
            reads: ReadRounds::new(id, start.run, start.read_retry_ticks),
            forwarded_reads: ForwardedReads::default(),
            held: HeldMessages::default(),
            writes,
            backlog: Backlog::default(),
            applying,
            urgent: Vec::new(),
            late_response: None,
            farewell: None,
            removed_leader: None,
            last_role,
            last_message_ticks: FxHashMap::default(),
            windows: Windows::default(),
            transfers: Transfers::default(),
            trimming: Trimming::new(start.catch_up_entries),
        })
    }

    /// Starts an election at once if this is the only voter. Call this before any other method.
    pub(crate) fn campaign_if_alone(&mut self) -> Result<(), raft::Error> {
        if self.is_sole_voter() {
            self.node.campaign()?;
        }
        Ok(())
    }

    /// Lowers the memory that the leader's entries may take while they wait for this member's disk.
    pub(super) fn limit_append_backlog(&mut self, bytes: usize) {
        self.max_append_backlog_bytes = self.max_append_backlog_bytes.min(bytes);
    }

    /// With `ticket`, the caller may withdraw the command.
    pub(super) fn propose(&mut self, proposal: Proposal<W>, ticket: Ticket) {
        self.proposals.add(proposal, ticket);
    }

    /// Queues linearizable reads for the next read index request.
    pub(crate) fn read(&mut self, readers: Vec<R>) {
        self.reads.add(readers);
    }

    /// Whether readers wait for the end of an earlier round, although another round could begin.
    pub(super) fn has_delayed_readers(&self) -> bool {
        self.reads.can_overlap() && self.can_request_read_index()
    }

    /// The number of the last read index request.
    pub(super) fn last_read_request(&self) -> u64 {
        self.reads.last_request()
    }

    /// Records that the machine has applied all entries up to `index`.
    pub(crate) fn applied(&mut self, index: u64) {
        let log = &self.node.raft.raft_log;
        let mut limit = log.committed.min(log.persisted);
        if let Some(conf_index) = self.applying.first_pending_conf() {
            limit = limit.min(conf_index - 1);
        }
        let index = index.min(limit);

        // Raft uses its own applied index only to find membership changes that are not in effect
        // yet. Before each election it reads all later entries at once (raft-rs #530). So it may
        // skip the waiting entries that are known not to be such changes.
        let checked = if self.applying.may_have_unsent_conf() {
            index.max(self.applying.sent().min(limit))
        } else {
            limit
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
    pub(crate) fn tick(&mut self, applied: u64) -> bool {
        self.tick += 1;
        self.applied(applied);
        self.proposals.drop_abandoned(self.led_term());

        let context = self.reads.retry(self.tick, R::has_given_up);
        let is_read_slow = self.reads.is_stalled() || context.is_some();
        if let Some(context) = context {
            self.request_read_index(context);
        }

        self.backlog.tick();
        self.tick_stuck_timer();
        self.tick_lags(applied);
        self.tick_raft();
        self.tick_contact();
        if let Some(response) = self.late_response.take() {
            self.urgent.push(response);
        }
        self.tick_resigning();
        self.send_farewell();
        self.record_snapshot_requests();
        self.check_indexes();
        is_read_slow
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub(crate) fn role(&self) -> Role {
        self.last_role
    }

    /// Whether proposals or readers wait for a reply.
    pub(crate) fn has_waiters(&self) -> bool {
        self.proposals.has_waiters() || !self.reads.is_empty()
    }

    /// Whether all writes are durable.
    pub(crate) fn is_persisted(&self) -> bool {
        self.writes.are_all_persisted()
    }

    /// Whether ticks have no effect until the next event: this member leads no peer, serves, and has
    /// applied its whole log.
    pub(in crate::cluster::consensus) fn needs_no_ticks(&self) -> bool {
        self.node.store().applied_index() == self.node.raft.raft_log.last_index()
            && self.is_leader()
            && self.is_alone()
            && self.is_persisted()
            && !self.has_waiters()
            && self.apply_lag.keeps_up()
            && self.serving_state() == ServingState::default()
    }

    /// Asserts the order of the log's indexes, in builds with debug assertions.
    fn check_indexes(&self) {
        let view = self.node.store();
        let log = &self.node.raft.raft_log;
        let indexes = || {
            [
                view.truncated_index(),
                view.applied_index(),
                self.applying.sent(),
                log.committed,
                log.last_index(),
            ]
        };
        debug_assert!(
            indexes().is_sorted(),
            "trimmed <= applied <= sent <= committed <= last does not hold for {:?}",
            indexes()
        );
    }

    /// The current term, if this member leads it.
    fn led_term(&self) -> Option<u64> {
        self.is_leader().then_some(self.node.raft.term)
    }

    /// The index up to which a member's log matches this leader's. `None` on a follower, and for an
    /// unknown id.
    pub(crate) fn matched(&self, member_id: u64) -> Option<u64> {
        let progress = self.node.raft.prs().get(member_id)?;
        self.is_leader().then_some(progress.matched)
    }

    /// The number of peers to which this member sends heartbeats.
    pub(crate) fn followers(&self) -> usize {
        if self.is_leader() {
            self.node.raft.prs().iter().count() - 1
        } else {
            0
        }
    }

    /// Whether this member has recently heard from a majority (as a leader) or from its leader (as
    /// a follower). True while there is no leader.
    pub(crate) fn is_in_contact(&self, within_ticks: u64) -> bool {
        let raft = &self.node.raft;
        if raft.leader_id == 0 {
            return true;
        }
        if raft.leader_id != self.id {
            return self.has_heard(raft.leader_id, within_ticks);
        }

        let voters = raft.prs().conf().voters().ids();
        let in_contact = voters
            .iter()
            .filter(|&id| id == self.id || self.has_heard(id, within_ticks));
        in_contact.count() > voters.len() / 2
    }
}

fn is_conf_change(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}
