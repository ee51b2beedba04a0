//! When a member starts an election. These rules change only the timing, never who may win.
//!
//! - The members of a new cluster ask for pre-votes at their first tick.
//! - A member whose leader has crashed or was removed asks for pre-votes at once. The other voters
//!   ignore the request unless they have seen the same, so one member's mistake deposes no leader.
//! - A member that has voted gives the other voters time to write their votes.
//! - A member retries early if that discards no vote which could still elect it.

use raft::eraftpb::Message;
use raft::{Raft, StateRole, Storage};

use super::{Cancellable, Replica, StoredLog};

/// A member that has voted waits at most this many extra election timeouts. On disks that need
/// more, no write would finish within the request timeout.
const MAX_EXTRA_TIMEOUTS: u64 = 3;

/// The term of a new cluster before its first election.
const BOOTSTRAP_TERM: u64 = 1;

/// What has happened since this member last knew a leader.
#[derive(Default)]
pub(super) struct Election {
    /// In a new cluster, and after the leader's process has gone, all voters campaign at once. Until
    /// this tick, each yields only to a better one.
    contest_ends: u64,
    /// The number of terms in which this member has voted, and the last of them.
    votes: u64,
    voted_term: u64,
    /// Raft's clock is paused until this tick.
    pause_ends: u64,
    /// The last term in which a voter has refused this member.
    refused_term: u64,
}

impl Election {
    /// Shortens the wait for a starting member's first election. Pre-vote keeps this from disrupting
    /// an existing leader.
    pub(super) fn advanced(raft: &mut Raft<impl Storage>) -> Election {
        if raft.term != BOOTSTRAP_TERM {
            // Like etcd's `advanceTicks`: a leader has two ticks to make itself heard.
            raft.election_elapsed = raft.election_timeout().saturating_sub(2);
            return Election::default();
        }

        // The contest takes the place of raft's random delay.
        raft.election_elapsed = raft.randomized_election_timeout() - 1;
        Election {
            contest_ends: raft.election_timeout() as u64,
            ..Election::default()
        }
    }

    /// For how many election timeouts after the leader's failure a new one can be expected.
    pub(super) fn longest_timeouts(&self) -> u64 {
        match self.votes {
            0 => 2,
            _ => 2 + MAX_EXTRA_TIMEOUTS,
        }
    }

    pub(super) fn has_voted_in(&self, term: u64) -> bool {
        self.voted_term == term
    }
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    /// Reports that a peer was removed, or that its connections have closed and its port refuses.
    pub(in crate::cluster::consensus) fn peer_gone(&mut self, id: u64) {
        if !self.has_pre_vote || self.is_leader() || self.node.raft.leader_id != id {
            return;
        }
        self.node.raft.leader_id = 0;
        if self.node.raft.promotable() && self.may_campaign() && !self.must_apply_first() {
            // A request waits for the running sync and for the one after it.
            let sync_ticks = self
                .backlog
                .sync_ticks()
                .max(self.backlog.last_sync_ticks());
            self.election.contest_ends =
                self.tick + self.election_ticks.div_ceil(3) + 2 * sync_ticks;
            // Raft does not campaign while it believes that a membership change is unapplied.
            self.applied(self.node.store().applied_index());
            self.campaign();
        }
    }

    /// Avoids a split vote among members that campaign at once. The longest log goes first, and
    /// then the highest id.
    pub(super) fn step_pre_vote(&mut self, request: Message) {
        let raft = &mut self.node.raft;
        let is_contest = self.tick < self.election.contest_ends
            && raft.state == StateRole::PreCandidate
            && request.term == raft.term + 1;
        if is_contest {
            let log = &raft.raft_log;
            let own = (log.last_term(), log.last_index(), self.id);
            let rival = (request.log_term, request.index, request.from);
            if own > rival {
                // The rival may have ignored the first request, while it still trusted the leader.
                return self.campaign();
            }
            let term = raft.term;
            raft.become_follower(term, 0);
        }
        self.step_raft(request);
    }

    pub(super) fn step_refused_vote(&mut self, response: Message) {
        self.election.refused_term = response.term;
        self.step_raft(response);
    }

    /// Advances raft's clock, unless an election would be unsafe or would spoil a running one.
    pub(super) fn tick_raft(&mut self) {
        if self.is_leader() {
            self.node.tick();
        } else if self.must_apply_first() {
            // Count the tick, so that this member votes for another when the leader falls silent.
            let raft = &mut self.node.raft;
            raft.election_elapsed = raft.election_timeout().min(raft.election_elapsed + 1);
        } else if self.may_campaign() && !self.waits_for_votes() {
            self.node.tick();
            self.shorten_retry_delay();
        }
    }

    /// Whether this member can safely start an election and become the leader now. Raft must not
    /// read the log during a snapshot install, and a sole voter must not win before its log is
    /// durable.
    pub(super) fn may_campaign(&self) -> bool {
        let is_log_durable =
            self.is_persisted() && self.node.raft.raft_log.unstable_entries().is_empty();
        !self.writes.is_installing() && (is_log_durable || !self.is_sole_voter())
    }

    /// Whether this member must apply more entries before it campaigns. An election now would read
    /// all held entries into memory, or overlook a wiped member.
    fn must_apply_first(&self) -> bool {
        let may_hold_conf = self.applying.is_held() && self.applying.may_have_unsent_conf();
        let applied = self.node.store().applied_index();
        may_hold_conf || self.started_peers.is_incomplete(applied)
    }

    fn campaign(&mut self) {
        if let Err(error) = self.node.campaign() {
            tracing::warn!(%error, "cannot start an election");
        }
    }

    /// Counts a new vote, or ends the election if there is a leader. Call this for each `Ready`.
    pub(super) fn record_vote(&mut self) {
        let raft = &self.node.raft;
        let election = &mut self.election;
        if raft.leader_id != 0 {
            *election = Election::default();
        } else if raft.vote != 0
            && !self.writes.is_vote_persisted()
            && raft.term > election.voted_term
        {
            election.voted_term = raft.term;
            election.votes += 1;
        }
    }

    /// Call this when the vote has become durable. The other voters get as long as this member's
    /// sync took, and one more election timeout for each term that has failed. Without pre-vote, a
    /// failed term does not show that the voters were reachable, so it adds nothing.
    pub(super) fn pause_for_votes(&mut self) {
        let Some(failed_terms) = self.election.votes.checked_sub(1) else {
            return;
        };
        let extra_timeouts = if self.has_pre_vote { failed_terms } else { 0 };
        let ticks = self.backlog.last_sync_ticks() + extra_timeouts * self.election_ticks;
        self.election.pause_ends = self.tick + ticks.min(MAX_EXTRA_TIMEOUTS * self.election_ticks);
    }

    fn waits_for_votes(&self) -> bool {
        let is_writing = self.election.votes > 0 && !self.writes.is_vote_persisted();
        is_writing || self.tick <= self.election.pause_ends
    }

    /// Makes a pre-candidate or a refused candidate retry after 0.4 election timeouts, plus 0.2 for
    /// each voter with a lower id. Raft would wait for up to two. This helps after a split vote,
    /// and when the voters ignored a request because they had recently heard from the old leader.
    /// No two delays may be equal, or the same vote would split again and again.
    /// Without pre-vote, each retry would raise the term and reset the other voters' timers.
    fn shorten_retry_delay(&mut self) {
        let raft = &mut self.node.raft;
        let loses_nothing = match raft.state {
            // A retry forgets the pre-votes, but late responses count for the next request too.
            StateRole::PreCandidate => true,
            StateRole::Candidate => self.election.refused_term == raft.term,
            StateRole::Follower | StateRole::Leader => false,
        };
        if !self.has_pre_vote || !loses_nothing {
            return;
        }

        let voters = raft.prs().conf().voters().ids();
        let rank = voters.iter().filter(|voter| *voter < self.id).count();
        let delay_ticks = raft.election_timeout() * (4 + 2 * rank) / 10;

        // Advance raft's timer, so that at most this delay remains.
        let timeout_ticks = raft.randomized_election_timeout();
        let min_elapsed = timeout_ticks.saturating_sub(delay_ticks.max(1));
        raft.election_elapsed = raft.election_elapsed.max(min_elapsed);
    }
}
