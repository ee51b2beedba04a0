//! The interface through which the drive loop (the loop that runs raft) sends messages to peers.
//!
//! A leader sends at once. Other members send votes and append responses only after the writes
//! that they refer to are durable.

use raft::eraftpb::Message;

use crate::state::machine::HistoryId;
use crate::state::machine::Published;

/// The bytes that a transport queues in each of a peer's queues. It matches the capacity of the
/// receiver's inbox.
pub(crate) const MAX_WAITING_BYTES: usize = 64 << 20;

/// Another member and its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub id: u64,
    /// Its peer URLs, never empty.
    pub urls: Vec<String>,
}

/// All members except the one with this `id`.
pub(super) fn peers_of(published: &Published, id: u64) -> Vec<Peer> {
    let members = published.members();
    let others = members.iter().filter(|member| member.id != id);
    let peers = others.map(|member| Peer {
        id: member.id,
        urls: member.peer_ur_ls.clone(),
    });
    peers.collect()
}

/// Sends messages to peers without blocking. A message may be lost but must not arrive twice,
/// because a duplicate of a forwarded proposal would be applied twice.
pub trait Transport: Send {
    /// A `MsgSnapshot` is sent together with its data; see
    /// [`SnapshotSource`](crate::cluster::consensus::SnapshotSource).
    fn send(&mut self, messages: Vec<Message>);

    /// Sets the other members and the ids of the removed ones. Called at startup and after each
    /// membership change. A peer that is in neither list stays connected, because it may be the
    /// current leader: a member that replays etcd's log goes through old member lists, which may
    /// lack that leader.
    fn set_peers(&mut self, peers: &[Peer], removed: &[u64]);

    /// Says in which history the members of the next [`set_peers`](Self::set_peers) were removed.
    fn set_history_id(&mut self, _: HistoryId) {}
}
