//! The sending side of a transfer. It chooses the format by what the receiver runs:
//!
//! | receiver | raft is offered | sent by |
//! |---|---|---|
//! | stele | a checkpoint from `cache`, once one is ready | `files` |
//! | etcd | the applied state, at once | `database` |
//!
//! Either way `attempts` runs the transfer and tells raft the outcome.

use std::sync::{Arc, OnceLock};

use raft::eraftpb::{Message, Snapshot, SnapshotMetadata};
use tokio::runtime::Handle;
use tonic::Code;
use tonic::body::Body;

use super::attempts::Attempts;
use super::cache::CheckpointCache;
use super::error::SendError;
use super::{Sent, SnapshotCalls, TransferKey, TransferSettings, database, files, lending};
use crate::cluster::consensus::{PeerInbox, SnapshotSource};
use crate::cluster::peers::transport::{Peers, SnapshotOutbox};
use crate::state::mvcc::Store;
use crate::state::storage::Engine;

/// Sends snapshots to other members. Cheap to clone.
#[derive(Clone)]
pub(crate) struct OutgoingSnapshots {
    engine: Arc<Engine>,
    store: Store,
    checkpoints: Arc<CheckpointCache>,
    attempts: Arc<Attempts>,
    /// Empty until [`OutgoingSnapshots::connect`].
    calls: Arc<OnceLock<Box<dyn SnapshotCalls>>>,
}

impl OutgoingSnapshots {
    pub(super) fn new(
        settings: TransferSettings,
        engine: Arc<Engine>,
        store: Store,
        inbox: PeerInbox,
        runtime: Handle,
    ) -> OutgoingSnapshots {
        let attempts = Attempts::new(settings.member_id, inbox, runtime.clone());
        let dir = settings.outgoing_dir;
        OutgoingSnapshots {
            checkpoints: CheckpointCache::new(dir, engine.clone(), attempts.clone(), runtime),
            engine,
            store,
            attempts,
            calls: Arc::default(),
        }
    }

    /// Supplies the connections to the peers. This is a separate step because the transport, which
    /// owns the connections, can only be created after this sender.
    pub(crate) fn connect(&self, peers: Peers) {
        self.call_by(Box::new(peers));
    }

    pub(super) fn call_by(&self, calls: Box<dyn SnapshotCalls>) {
        // If the connections are already set, keep them.
        let _ = self.calls.set(calls);
    }

    /// Aborts all transfers. Call this before closing the store.
    pub(crate) fn close(&self) {
        self.attempts.close();
    }

    async fn deliver(self, message: Message, key: TransferKey) -> Result<Sent, SendError> {
        let calls = self.calls.get().ok_or(SendError::NotConnected)?;
        if let Some(link) = calls.etcd_link(message.to) {
            return database::send(&link, message, self.store, self.engine).await;
        }
        let checkpoint = self.checkpoints.find(message.get_snapshot());
        let checkpoint = checkpoint.ok_or(SendError::Gone)?;
        let sent = files::send(&**calls, message, key, checkpoint, &self.engine).await;
        if let Err(SendError::Call(status)) = &sent {
            match status.code() {
                Code::DataLoss => {
                    self.checkpoints.discard();
                    self.engine.suspect();
                }
                // The snapshot does not fit. Its files would keep a deletion from freeing space
                // here, and the next snapshot from being smaller.
                Code::ResourceExhausted => self.checkpoints.discard(),
                _ => {}
            }
        }
        sent
    }

    /// The present state, for the member `to` whose own is damaged.
    pub(crate) async fn lend(&self, to: u64) -> Result<Body, String> {
        let checkpoint = self.checkpoints.make_uncached().await?;
        let (body, sending) = lending::send(Arc::new(checkpoint), self.engine.clone());
        self.attempts.start_unreported(to, sending);
        Ok(body)
    }
}

impl SnapshotSource for OutgoingSnapshots {
    fn offer(&self, to: u64, current: &SnapshotMetadata, truncated: u64) -> Option<Snapshot> {
        if self.engine.damage().is_some() {
            return None;
        }
        let etcd_link = self.calls.get().and_then(|calls| calls.etcd_link(to));
        if etcd_link.is_none() {
            return self.checkpoints.offer(to, truncated);
        }
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(current.clone());
        Some(snapshot)
    }
}

impl SnapshotOutbox for OutgoingSnapshots {
    /// Starts sending a `MsgSnapshot` with its data. The outcome reaches raft through the inbox.
    fn send(&mut self, message: Message) {
        self.attempts
            .start(message.to, |key| self.clone().deliver(message, key));
    }
}
