//! Messages and calls between members.
//!
//! This module owns the connections to the peers and the service that the peers call. Each peer has
//! two message queues, called *lanes*, and each lane has its own connection. While that lasts, the
//! lane's messages arrive in order, though some may be lost. No message arrives twice, from another
//! cluster or at the wrong member. Sending never blocks: queues are bounded, and raft is told when
//! messages are dropped.
//!
//! A member speaks gRPC to peers that run stele, and etcd's HTTP protocol to peers that run etcd.
//! Each new connection detects whether the peer runs stele or etcd. Where HTTP/2 does not pass, a
//! peer that runs stele gets raft's messages in etcd's protocol too, and its calls over HTTP/1.1.
//!
//! | file | owns |
//! |---|---|
//! | `remote` | one peer: its URLs, queues and reachability |
//! | `sending` | the task that sends to one peer |
//! | `dialing` | connecting to a peer and monitoring the connection |
//! | `disconnect` | why a connection failed |
//! | `reverse` | sending over the calls that the peer has opened |
//! | `lane` | outgoing queues and framing |
//! | `delivery` | checking received messages |
//! | `service` | the gRPC service of the peer port |
//! | `handshake` | cluster, member and version checks |
//! | `wire` | the encoding of raft's messages |
//! | `calls` | calls to peers other than raft's messages |
//! | `etcd/` | etcd's protocol, in both directions |
//!
//! Two jobs are done outside this module. `api::rpc` answers the requests that a peer's
//! `calls` sends, and `transfer` moves the data of snapshots.

mod calls;
mod clock_drift;
mod delivery;
mod dialing;
mod disconnect;
mod etcd;
mod handshake;
mod lane;
mod remote;
mod reverse;
mod sending;
mod service;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use raft::eraftpb::{Message, MessageType};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::cluster::consensus::PeerInbox;
use crate::cluster::consensus::{Peer, Transport};
use crate::limits::tasks;
use crate::net::dial::{self, Dialer};
use crate::net::tls::ClientTls;
use crate::net::{Url, listener};
use crate::state::machine::HistoryId;
pub(crate) use calls::Peers;
pub(crate) use calls::{HashPace, HashReply};
pub(super) use etcd::caller_urls;
pub(crate) use etcd::{BodyReader, EtcdLink, PeerInquiry, members_of};
pub(crate) use remote::PeerLink;
use remote::Remote;
pub(crate) use service::{PeerCalls, SnapshotParts, SnapshotReceiver, SnapshotReplies};

/// Limit on peers that have called us but are not in our member list yet. It exceeds the size of
/// a real cluster. Each of them costs a task and two empty queues.
const MAX_UNLISTED: usize = 16;

/// How long queued messages are still sent to a removed peer, so that it learns of its removal.
const LINGER: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub(crate) struct TransportSettings {
    pub cluster_id: u64,
    pub member_id: u64,
    /// This member's advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// Raft's election timeout. It also determines the timeouts for connecting and for pings.
    pub election_timeout: Duration,
    /// The TLS settings for dialing `https` URLs.
    pub tls: Option<ClientTls>,
    /// The source address of outgoing connections. `None` lets the system choose.
    pub local_address: Option<IpAddr>,
}

/// Sends snapshots to other members.
pub(crate) trait SnapshotOutbox: Send {
    /// Sends a `MsgSnapshot` without blocking, and later calls [`PeerInbox::snapshot_sent`].
    fn send(&mut self, message: Message);
}

/// The network implementation of `Transport`.
pub(crate) struct PeerTransport {
    group: Arc<PeerGroup>,
    snapshots: Box<dyn SnapshotOutbox>,
}

/// Local state shared by the connections to all peers.
struct LocalMember {
    settings: TransportSettings,
    dialer: Dialer,
    releases: etcd::PeerReleases,
    inbox: PeerInbox,
    runtime: Handle,
    history_id: RwLock<HistoryId>,
    /// Cancelled when a peer reports that this member was removed.
    removed: CancellationToken,
    /// Cancelled at shutdown.
    closing: CancellationToken,
}

/// This member and its known peers.
struct PeerGroup {
    local: Arc<LocalMember>,
    remotes: RwLock<Remotes>,
}

#[derive(Default)]
struct Remotes {
    known: HashMap<u64, Arc<Remote>>,
    /// The peers in `known` that have contacted us but are not in the member list.
    unlisted: HashSet<u64>,
    /// The members that have been removed.
    removed: HashSet<u64>,
}

impl PeerTransport {
    /// Creates the transport. Its connections run on `runtime`.
    pub(crate) fn new(
        settings: TransportSettings,
        inbox: PeerInbox,
        snapshots: Box<dyn SnapshotOutbox>,
        runtime: Handle,
    ) -> PeerTransport {
        let dialer = Dialer::new(dial::DialSettings {
            tls: settings.tls.clone(),
            local_address: settings.local_address,
            // As in etcd. With TLS, a connection takes up to three round trips.
            connect_limit: settings.election_timeout + Duration::from_secs(1),
            ping_interval: settings.election_timeout / 2,
            // Use the listener's ping timeout, so that both ends of a connection wait equally long.
            ping_timeout: listener::PortSettings::for_peers(settings.election_timeout).ping_timeout,
        });
        let local = LocalMember {
            settings,
            dialer,
            releases: etcd::PeerReleases::default(),
            inbox,
            runtime,
            history_id: RwLock::default(),
            removed: CancellationToken::new(),
            closing: CancellationToken::new(),
        };
        PeerTransport {
            group: Arc::new(PeerGroup {
                local: Arc::new(local),
                remotes: RwLock::default(),
            }),
            snapshots,
        }
    }

    pub(crate) fn peers(&self) -> Peers {
        Peers {
            group: self.group.clone(),
        }
    }
}

impl Transport for PeerTransport {
    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let to = message.to;
            if message.msg_type == MessageType::MsgSnapshot {
                self.snapshots.send(message);
                continue;
            }
            match self.group.remotes.read().known.get(&to) {
                Some(remote) => remote.send(message),
                // The peer was just removed, or is not known yet.
                None => debug!(to, "dropped a raft message to an unknown member"),
            }
        }
    }

    fn set_peers(&mut self, peers: &[Peer], removed: &[u64]) {
        self.group.set_peers(peers, removed);
    }

    fn set_history_id(&mut self, id: HistoryId) {
        *self.group.local.history_id.write() = id;
    }
}

impl PeerGroup {
    fn remote(&self, id: u64) -> Option<Arc<Remote>> {
        self.remotes.read().known.get(&id).cloned()
    }

    fn knows(&self, id: u64) -> bool {
        self.remotes.read().known.contains_key(&id)
    }

    fn is_removed(&self, id: u64) -> bool {
        self.remotes.read().removed.contains(&id)
    }

    fn set_peers(self: &Arc<Self>, peers: &[Peer], removed_ids: &[u64]) {
        let Remotes {
            known,
            unlisted,
            removed,
        } = &mut *self.remotes.write();
        *removed = removed_ids.iter().copied().collect();
        for (id, remote) in known.extract_if(|id, _| removed.contains(id)) {
            unlisted.remove(&id);
            let local_id = self.local.settings.member_id;
            crate::metrics::record_removed_peer(local_id, id);
            let removed_ids = removed_ids.to_vec();
            tasks::spawn_on(&self.local.runtime, async move {
                tokio::time::sleep(LINGER).await;
                remote.close();
                // A transfer that has outlasted an earlier removal has brought a series back.
                for id in removed_ids {
                    crate::metrics::forget_peer(local_id, id);
                }
            });
        }
        for peer in peers {
            if peer.id == self.local.settings.member_id {
                continue;
            }
            unlisted.remove(&peer.id);

            let urls = parse_urls(peer.id, &peer.urls);
            match known.get(&peer.id) {
                Some(remote) => remote.set_urls(urls),
                None => _ = known.insert(peer.id, sending::start(self, peer.id, urls)),
            }
        }
    }

    /// Registers a peer that has called us but is not in the member list, so that raft can respond
    /// to it.
    fn add_unlisted(self: &Arc<Self>, id: u64, urls: &[String]) {
        if urls.is_empty() || self.knows(id) {
            return;
        }
        let mut remotes = self.remotes.write();
        let is_full = remotes.unlisted.len() >= MAX_UNLISTED;
        if is_full || remotes.known.contains_key(&id) || remotes.removed.contains(&id) {
            return;
        }
        debug!(id, "accepted a call from a member that is not known yet");
        let remote = sending::start(self, id, parse_urls(id, urls));
        remotes.known.insert(id, remote);
        remotes.unlisted.insert(id);
    }
}

impl Drop for PeerGroup {
    fn drop(&mut self) {
        self.local.closing.cancel();
    }
}

/// Parses the URLs. Logs and skips invalid ones.
fn parse_urls(id: u64, urls: &[String]) -> Vec<Url> {
    let mut readable = Vec::with_capacity(urls.len());
    for text in urls {
        match text.parse() {
            Ok(url) => readable.push(url),
            Err(error) => warn!(member = format!("{id:x}"), %error, "ignored an invalid peer URL"),
        }
    }
    readable
}
