//! Stops a member whose log was wiped or truncated.
//!
//! A member with a wiped directory computes its old id again, and cannot tell that from a first
//! start. But its peers can: it has published its client URLs, which needs an entry of a leader.
//! They mark each request to such a member, in a field that raft and etcd ignore in requests. So a
//! wiped member learns of its loss from the first request, before it can vote or acknowledge.

use raft::eraftpb::{Message, MessageType};
use thiserror::Error;

use super::{Cancellable, Replica, StoredLog};
use crate::proto::etcdserverpb::Member;
use crate::state::machine::members::FIRST_ENTRY;

/// The `reject_hint` of a request to a member that has started before.
const HAS_STARTED: u64 = 1;

/// How much of its log this member has lost, as a peer's message has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(in crate::cluster::consensus) enum LogLoss {
    #[error(
        "member {0:x} has already been bootstrapped, but its data is not here; check that its \
         volume is mounted; if the data is gone, empty the data directory and any --wal-dir, and \
         then start with --initial-cluster-state auto, or run `etcdctl member remove {0:x}` and \
         add the member again"
    )]
    Wiped(u64),
    #[error("this member has acknowledged entry {acknowledged}, but its raft log ends at {last}")]
    Shortened { acknowledged: u64, last: u64 },
}

/// Tracks which peers have started before, and whether a peer has shown this member a log loss.
#[derive(Default)]
pub(super) struct StartedPeers {
    /// The members that have published their client URLs.
    started: Vec<u64>,
    has_unstarted_peer: bool,
    /// The commit index at this member's start. Until it is applied, `started` may be incomplete.
    replay_end: u64,
    log_loss: Option<LogLoss>,
}

impl StartedPeers {
    pub(super) fn new(replay_end: u64) -> StartedPeers {
        StartedPeers {
            replay_end,
            ..StartedPeers::default()
        }
    }

    /// Marks an outgoing request if its receiver has started before.
    pub(super) fn mark_if_started(&self, message: &mut Message) {
        if is_request(message) && self.started.contains(&message.to) {
            message.reject_hint = HAS_STARTED;
        }
    }

    /// Whether an election now might ask a wiped member for its vote in an unmarked request.
    pub(super) fn is_incomplete(&self, applied: u64) -> bool {
        self.has_unstarted_peer && applied < self.replay_end
    }
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    /// Call this whenever the member list changes.
    pub(in crate::cluster::consensus) fn record_members(&mut self, members: &[Member]) {
        let peers = members.iter().filter(|member| member.id != self.id);
        let started = peers.clone().filter(|peer| !peer.client_ur_ls.is_empty());
        self.started_peers.started = started.map(|peer| peer.id).collect();
        self.started_peers.has_unstarted_peer = self.started_peers.started.len() < peers.count();
    }

    /// If set, this member takes no more messages, and must stop.
    pub(in crate::cluster::consensus) fn log_loss(&self) -> Option<LogLoss> {
        self.started_peers.log_loss
    }

    /// Records a log loss if the message shows one. Returns whether any message has shown one.
    pub(super) fn detect_log_loss(&mut self, message: &Message) -> bool {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        // A heartbeat commits only what its receiver has acknowledged.
        let acknowledged = message.commit;
        let is_short = message.msg_type == MessageType::MsgHeartbeat
            && message.term >= raft.term
            && acknowledged > last;
        let has_started = is_request(message) && message.reject_hint == HAS_STARTED;

        if (is_short || has_started) && raft.raft_log.last_term() <= FIRST_ENTRY.term {
            self.started_peers.log_loss = Some(LogLoss::Wiped(self.id));
        } else if is_short {
            self.started_peers.log_loss = Some(LogLoss::Shortened { acknowledged, last });
        }
        self.started_peers.log_loss.is_some()
    }
}

fn is_request(message: &Message) -> bool {
    use MessageType::{MsgAppend, MsgHeartbeat, MsgRequestPreVote, MsgRequestVote, MsgSnapshot};
    matches!(
        message.msg_type,
        MsgRequestPreVote | MsgRequestVote | MsgHeartbeat | MsgAppend | MsgSnapshot
    )
}
