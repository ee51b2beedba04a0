//! Destroys a member's store, the end of its log, or both, and plays the repair.
//!
//! | damage | the real code must | then the simulation |
//! |---|---|---|
//! | the store is lost | start on a peer's checkpoint and the member's own log | |
//! | the log is truncated | refuse to start | replaces the member under a new id |
//! | the directory is wiped | stop the member before it promises anything | does the same |
//!
//! All other faults go on meanwhile. The node's own steps, such as the transfer of a store and
//! `--initial-cluster-state auto`, need real processes: `tests/robustness` covers them.

use raft::eraftpb::{Message, MessageType};
use rand::Rng as _;
use rand::seq::IteratorRandom as _;
use stele::internals::consensus::ConsensusStartError;
use stele::internals::machine::command::MemberChangeKind;
use stele::internals::wal::WalError;

use super::clock::MILLISECOND;
use super::host::{Host, Life};
use super::mixed::is_like_etcd;
use super::troubles::Trouble;
use super::world::{Event, World};

/// A member that has lost promises, until its successor votes. A run has one at a time.
#[derive(Debug, Clone, Copy)]
pub struct Loss {
    host: usize,
    is_wiped: bool,
    successor: u64,
}

impl World {
    pub fn damage(&mut self, at: usize) {
        if self.hosts[at].is_gone || self.loss_of(at).is_some() {
            return;
        }
        if !self.can_lose_a_member() || self.rng.random_ratio(1, 3) {
            return self.replace_store(at);
        }
        // etcd neither tells a wiped member of its past, nor understands that.
        let has_etcd = self
            .hosts
            .iter()
            .any(|host| is_like_etcd(self.seed, host.id));
        let is_wiped = !has_etcd && self.rng.random_ratio(3, 4);
        if !is_wiped && self.hosts[at].life.is_none() {
            return;
        }
        // Without a torn write at the end, each truncation removes part of a complete write.
        self.hosts[at].disk.complete();
        self.crash_for_a_while(at);
        match is_wiped {
            true => self.wipe(at),
            false => self.hosts[at].disk.truncate_log(&mut self.rng),
        }
        self.record_loss(at, is_wiped);
        self.replace_lost_member();
    }

    /// Tells the checks that a member has lost its directory, or the end of its log.
    pub fn record_loss(&mut self, at: usize, is_wiped: bool) {
        let loss = Loss {
            host: at,
            is_wiped,
            successor: self.hosts.len() as u64 + 1,
        };
        self.note(|| format!("member {} suffers {loss:?}", at + 1));
        self.troubles.loss = Some(loss);
    }

    /// Empties the directory of a stopped member, which keeps its options.
    pub fn wipe(&mut self, at: usize) {
        self.hosts[at].wipe();
        self.lose_messages_to(at);
    }

    /// Whether a quorum would remain, and each member durably knows that all others have started.
    fn can_lose_a_member(&self) -> bool {
        let oracle = self.around.oracle.lock();
        let is_informed = |host: &Host| {
            oracle.started.contains(&host.id) && host.known_index >= oracle.last_member_entry
        };
        !self.troubles.has_conf_changes
            && self.troubles.loss.is_none()
            && !self.hosts.iter().any(|host| host.is_adopting)
            && self
                .hosts
                .iter()
                .all(|host| host.is_gone || is_informed(host))
    }

    fn loss_of(&self, at: usize) -> Option<Loss> {
        self.troubles.loss.filter(|loss| loss.host == at)
    }

    /// Takes any peer's store that a repair would accept. It may be older than the member's own.
    fn replace_store(&mut self, at: usize) {
        self.crash_for_a_while(at);
        let id = self.hosts[at].id;
        // A store that is older than the member's last snapshot does not fit. With another member
        // lost, no quorum may be left to bring a peer further, so only the newest store will do.
        let min_index = match self.troubles.loss {
            Some(_) => self.around.oracle.lock().entry,
            None => self.hosts[at].first_log_index(),
        };
        let fits = |peer: &&Life| {
            let machine = peer.stepped.machine();
            let members = machine.published().members();
            let applied_index = machine.last_applied().index;
            let lists_the_member = members.iter().any(|member| member.id == id);
            lists_the_member && applied_index >= min_index.max(1)
        };
        let peers = self.hosts.iter().filter_map(|host| host.life.as_ref());
        let peers = peers.filter(|peer| !peer.is_ahead_of_log());
        let Some(peer) = peers.filter(fits).choose(&mut self.rng) else {
            return;
        };
        let engine = peer.engine.clone();
        let applied = peer.stepped.machine().last_applied();
        self.hosts[at].adopt(&engine);
        self.around.oracle.lock().counts.replaced_stores += 1;
        self.note(|| format!("member {id} gets a peer's store at {applied:?}"));
    }

    /// A log must be refused if it was truncated, and only then.
    pub fn check_start(&mut self, at: usize, started: Result<(), ConsensusStartError>) {
        let is_truncated = self.loss_of(at).is_some_and(|loss| !loss.is_wiped);
        match (started, is_truncated) {
            (Ok(()), false) => {}
            (Ok(()), true) => self.fail(format!("member {} accepts a truncated log", at + 1)),
            // The segments' names do not show that a snapshot has restarted the log. If the store is
            // older than that snapshot, the node fetches another.
            (Err(ConsensusStartError::Log(WalError::MissingEntry { .. })), false)
                if self.hosts[at].is_adopting =>
            {
                self.replace_store(at);
            }
            (Err(error), false) => self.fail(format!("member {} does not start: {error}", at + 1)),
            (Err(error), true) => {
                self.note(|| format!("member {} refuses to start: {error}", at + 1));
                self.around.oracle.lock().counts.refused_logs += 1;
                self.hosts[at].is_gone = true;
            }
        }
    }

    /// Only a wiped member may stop by itself.
    pub fn check_stop(&mut self, at: usize) {
        if !self.hosts[at].is_wiped {
            return self.fail(format!("member {} has stopped by itself", at + 1));
        }
        self.crash_host(at);
        self.around.oracle.lock().counts.stopped_wipes += 1;
        self.hosts[at].is_gone = true;
    }

    /// A member that has lost promises must make no new ones.
    pub fn check_silence(&self, at: usize, message: &Message) {
        use MessageType::{MsgAppendResponse, MsgHeartbeatResponse, MsgRequestVoteResponse};
        let kind = message.msg_type;
        let is_promise = matches!(
            kind,
            MsgAppendResponse | MsgHeartbeatResponse | MsgRequestVoteResponse
        );
        if is_promise && !message.reject && self.loss_of(at).is_some() {
            self.fail(format!("the wiped member {} sends {kind:?}", at + 1));
        }
    }

    /// Takes the next step once the member has stopped: remove it, add a learner, promote that.
    pub fn replace_lost_member(&mut self) {
        let Some(loss) = self.troubles.loss else {
            return;
        };
        self.plan(200 * MILLISECOND, Event::Trouble(Trouble::Replace));
        let Some(at) = self
            .leader_for_change()
            .filter(|_| self.hosts[loss.host].is_gone)
        else {
            return;
        };
        let leader = self.hosts[at].life.as_ref().expect("the leader runs");
        let published = leader.stepped.machine().published();
        let (old, new) = (self.hosts[loss.host].id, loss.successor);
        match published.members().iter().find(|member| member.id == new) {
            None if published.is_removed(old) => {
                self.propose_change(at, MemberChangeKind::AddLearner, new);
            }
            None => self.propose_change(at, MemberChangeKind::Remove, old),
            Some(member) if !member.is_learner => self.troubles.loss = None,
            Some(_) if leader.may_promote(new) => {
                self.propose_change(at, MemberChangeKind::Promote, new);
            }
            Some(_) => {}
        }
    }
}
