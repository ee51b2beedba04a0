//! Transfers raft snapshots between members. A snapshot is a copy of a member's whole state.
//!
//! [`OutgoingSnapshots`] sends snapshots and [`IncomingSnapshots`] receives them, over one gRPC
//! call each. Raft decides which member needs one (`MsgSnapshot`) and is told the outcome, but
//! never sees the data.
//!
//! ```text
//!  sender                                     receiver
//!  raft asks: make a checkpoint
//!  raft emits MsgSnapshot   -- header -->     create incoming/<random>/
//!                           <-- accepted --
//!                           -- chunks -->     check CRC32C, write, sync
//!  tell raft the outcome    <-- done --       verify, give MsgSnapshot to raft
//!                                             apply thread: Machine::install
//! ```
//!
//! The diagram shows two members that run stele, which exchange RocksDB's files, even where
//! only HTTP/1.1 passes. If the other member runs etcd, the snapshot is etcd's database file
//! instead, in one POST (`database`).
//!
//! Guarantees:
//!
//! - The `MsgSnapshot` describes exactly the data that was sent. It reaches the receiver's raft
//!   only after that data is complete, verified and durable.
//! - A transfer's memory does not grow with the snapshot. The sender holds a few chunks, and a
//!   receiver whose disk lags holds a few HTTP/2 windows of 16 MiB.
//! - A transfer slows down while clients write.
//! - If a call fails, raft asks again and the transfer starts over, as in etcd.
//! - Raft is always told the outcome of its latest `MsgSnapshot` to a member.
//!
//! Transfers do not survive a restart: the directories of incoming and outgoing snapshots are
//! removed at startup.

mod attempts;
mod cache;
mod checkpoint;
mod database;
mod error;
mod files;
mod incoming;
pub(crate) mod lending;
mod outgoing;
mod receiving;
#[cfg(test)]
mod tests;
mod throttle;

use std::future::ready;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{TryStreamExt as _, stream};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::transport::{EtcdLink, Peers, SnapshotReplies};
use crate::cluster::consensus::PeerInbox;
use crate::proto::peer::snapshot_reply::Reply;
use crate::proto::peer::{SnapshotAccepted, SnapshotPart, SnapshotReply};
use crate::state::mvcc::Store;
use crate::state::storage::{Engine, remove_dir};

pub(crate) use incoming::IncomingSnapshots;
pub(crate) use outgoing::OutgoingSnapshots;

/// File bytes per message: small enough to buffer a few, large enough to make overhead negligible.
const CHUNK_BYTES: usize = 256 << 10;

/// The number of chunks that a sender prepares ahead of the connection.
const CHUNKS_AHEAD: usize = 4;

/// A call without progress for this long counts as broken, at both ends. The limit is longer than
/// the receiver's disk needs to sync a file.
const STALL_LIMIT: Duration = Duration::from_secs(20);

/// How long the answer to a POST may take after its last byte. A proxy may pass the body on only
/// then, and etcd syncs the whole file first.
const ANSWER_LIMIT: Duration = Duration::from_secs(300);

#[derive(Debug, Clone)]
pub(crate) struct TransferSettings {
    /// This directory and `incoming_dir` must be on the same file system as the state, because
    /// transfers use hard links and renames.
    pub outgoing_dir: PathBuf,
    pub incoming_dir: PathBuf,
    pub member_id: u64,
}

/// Identifies a transfer on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TransferKey {
    from: u64,
    number: u64,
}

impl TransferKey {
    /// Encodes the key for the `data` field of raft's snapshot.
    fn to_bytes(self) -> Vec<u8> {
        [self.from.to_be_bytes(), self.number.to_be_bytes()].concat()
    }
}

/// A snapshot that its receiver has confirmed.
struct Sent {
    /// The index of its last entry.
    index: u64,
    bytes: u64,
}

type Calling = Pin<Box<dyn Future<Output = Result<SnapshotReplies, Status>> + Send>>;

/// Opens `Snapshot` calls. Tests implement it without a network.
trait SnapshotCalls: Send + Sync + 'static {
    /// Calls `Snapshot` on the given member. A slow connection applies backpressure to `parts`.
    fn snapshot(&self, to: u64, parts: mpsc::Receiver<SnapshotPart>) -> Calling;

    /// The connection to a member, if it runs etcd.
    fn etcd_link(&self, _to: u64) -> Option<Arc<EtcdLink>> {
        None
    }

    /// How long the member may take to reply after the last part was sent.
    fn done_limit(&self, _to: u64) -> Duration {
        STALL_LIMIT
    }
}

impl SnapshotCalls for Peers {
    fn snapshot(&self, to: u64, parts: mpsc::Receiver<SnapshotPart>) -> Calling {
        if let Some(mut client) = self.tunnel_client(to) {
            // Over HTTP/1.1 the replies come after the last part, so do not wait for `Accepted`.
            let call = async move {
                let replies = client.snapshot(ReceiverStream::new(parts)).await;
                replies.map(Response::into_inner)
            };
            let accepted = SnapshotReply {
                reply: Some(Reply::Accepted(SnapshotAccepted {})),
            };
            let later = stream::once(call).try_flatten();
            let later = later.try_filter(move |reply| ready(*reply != accepted));
            let replies = stream::iter([Ok(accepted)]).chain(later);
            return Box::pin(ready(Ok(Box::pin(replies) as SnapshotReplies)));
        }
        let peers = self.clone();
        Box::pin(async move {
            let mut client = peers.snapshot_client(to).await?;
            let replies = client.snapshot(ReceiverStream::new(parts)).await?;
            Ok(Box::pin(replies.into_inner()) as SnapshotReplies)
        })
    }

    fn etcd_link(&self, to: u64) -> Option<Arc<EtcdLink>> {
        Peers::etcd_link(self, to)
    }

    fn done_limit(&self, to: u64) -> Duration {
        self.tunnel_client(to).map_or(STALL_LIMIT, |_| ANSWER_LIMIT)
    }
}

/// Creates a member's sender and receiver, and removes the leftovers of an earlier process.
/// Transfers run on `runtime`. Call `connect` on the sender before the first transfer.
pub(crate) fn open(
    settings: TransferSettings,
    engine: Arc<Engine>,
    store: Store,
    inbox: PeerInbox,
    runtime: Handle,
) -> io::Result<(OutgoingSnapshots, IncomingSnapshots)> {
    for dir in [&settings.outgoing_dir, &settings.incoming_dir] {
        remove_dir(dir)?;
    }
    let incoming_dir = settings.incoming_dir.clone();
    let incoming = IncomingSnapshots::new(
        incoming_dir,
        engine.large_value_bytes(),
        engine.reserve().clone(),
        inbox.clone(),
        runtime.clone(),
    );
    let outgoing = OutgoingSnapshots::new(settings, engine, store, inbox, runtime);
    Ok((outgoing, incoming))
}
