//! Creates checkpoints of the state and sends them as snapshots.
//!
//! Raft's request for a snapshot must not block, but a checkpoint needs a flush. So the first
//! request starts a checkpoint in the background and returns nothing, and raft asks again at the
//! next heartbeat. A recent checkpoint is reused for all followers. A follower that runs etcd needs
//! no checkpoint, and is offered a snapshot at once.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use raft::eraftpb::{Message, Snapshot, SnapshotMetadata};

use tokio::runtime::Handle;
use tokio::sync::mpsc;

use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::checkpoint::StateCheckpoint;
use super::database;
use super::error::SendError;
use super::throttle::TransferThrottle;
use super::{CHUNK_BYTES, STALL_LIMIT, Sent, SnapshotCalls, TransferKey, TransferSettings};
use crate::cluster::consensus::PeerInbox;
use crate::cluster::consensus::SnapshotSource;
use crate::cluster::peers::transport::{Peers, SnapshotOutbox, SnapshotReplies, wire};
use crate::metrics;
use crate::proto::peer::snapshot_part::Part;
use crate::proto::peer::snapshot_reply::Reply;
use crate::proto::peer::{
    SnapshotChunk, SnapshotFile, SnapshotHeader, SnapshotPart, SnapshotReply,
};
use crate::state::mvcc::Store;
use crate::state::storage::Engine;
use crate::state::storage::data_dir::FORMAT_VERSION;

/// A checkpoint younger than this is reused, if the log still has the entries that follow it.
const FRESH: Duration = Duration::from_secs(60);

/// A checkpoint is removed once raft has not asked for a snapshot for this long.
const KEEP_UNUSED: Duration = Duration::from_secs(30);

/// Limit on checkpoints on disk: one that is still being sent, and a fresh one. A checkpoint uses
/// disk space, because it keeps the files that RocksDB has since compacted away.
const MAX_CHECKPOINTS: usize = 2;

/// Backoff after a failed checkpoint. Without it, raft would trigger ten attempts a second.
const MAKE_RETRY: Duration = Duration::from_secs(10);

/// Number of chunks that are read ahead of the connection.
const CHUNKS_AHEAD: usize = 4;

/// A failed transfer is reported after this delay, because raft retries as soon as it is told.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Sends snapshots to other members. Cheap to clone.
#[derive(Clone)]
pub struct OutgoingSnapshots {
    inner: Arc<OutgoingInner>,
}

struct OutgoingInner {
    settings: TransferSettings,
    engine: Arc<Engine>,
    store: Store,
    inbox: PeerInbox,
    runtime: Handle,
    /// Each checkpoint on disk holds a clone, so the reference count shows how many there are.
    checkpoints: Arc<()>,
    state: Mutex<OutgoingState>,
    calls: OnceLock<Box<dyn SnapshotCalls>>,
    closing: CancellationToken,
}

#[derive(Default)]
struct OutgoingState {
    is_making: bool,
    latest: Option<Arc<StateCheckpoint>>,
    asked_at: Option<Instant>,
    failed_at: Option<Instant>,
    /// Maps each receiver to the id of its latest running transfer.
    sending: HashMap<u64, u64>,
    last_number: u64,
}

impl OutgoingState {
    /// Returns a new key to identify a transfer. It is based on the time, so that no key is reused
    /// after a restart. A receiver that runs an earlier release would see a reused key, and try to
    /// resume the old transfer.
    fn next_key(&mut self, from: u64) -> TransferKey {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
        let millis = since_epoch.map_or(0, |time| time.as_millis() as u64);
        self.last_number = millis.max(self.last_number + 1);
        TransferKey {
            from,
            number: self.last_number,
        }
    }
}

impl OutgoingSnapshots {
    pub(super) fn new(
        settings: TransferSettings,
        engine: Arc<Engine>,
        store: Store,
        inbox: PeerInbox,
        runtime: Handle,
    ) -> OutgoingSnapshots {
        OutgoingSnapshots {
            inner: Arc::new(OutgoingInner {
                settings,
                engine,
                store,
                inbox,
                runtime,
                checkpoints: Arc::default(),
                state: Mutex::default(),
                calls: OnceLock::new(),
                closing: CancellationToken::new(),
            }),
        }
    }

    /// Supplies the connections to the peers. This is a separate step because the transport, which
    /// owns the connections, can only be created after this sender.
    pub fn connect(&self, peers: Peers) {
        self.call_by(Box::new(peers));
    }

    pub(super) fn call_by(&self, calls: Box<dyn SnapshotCalls>) {
        // If the connections are already set, keep them.
        let _ = self.inner.calls.set(calls);
    }

    /// Aborts all transfers. Call this before closing the store.
    pub fn close(&self) {
        self.inner.closing.cancel();
    }

    async fn deliver(&self, message: Message, key: TransferKey) {
        let to = message.to;
        let label = [format!("{to:x}")];
        let in_flight = metrics::NETWORK_SNAPSHOT_SEND_INFLIGHTS_TOTAL.with_label_values(&label);
        in_flight.inc();
        let began = Instant::now();
        let outgoing = self.clone();
        // Use a separate task, so that the outcome is reported even after a panic.
        let sending = tokio::spawn(async move {
            tokio::select! {
                sent = outgoing.try_deliver(message, key) => sent,
                () = outgoing.inner.closing.cancelled() => Err(SendError::Closing),
            }
        });
        let sent = sending.await.unwrap_or_else(|panic| Err(panic.into()));
        in_flight.dec();
        let receiver = &label[0];
        match &sent {
            Ok(Sent { index, bytes }) => {
                metrics::NETWORK_SNAPSHOT_SEND_SUCCESS
                    .with_label_values(&label)
                    .inc();
                metrics::NETWORK_SNAPSHOT_SEND_TOTAL_DURATION_SECONDS
                    .with_label_values(&label)
                    .observe(began.elapsed().as_secs_f64());
                let spent = began.elapsed();
                tracing::info!(receiver, index, bytes, ?spent, "sent the state to a member");
            }
            Err(error) => {
                metrics::NETWORK_SNAPSHOT_SEND_FAILURES
                    .with_label_values(&label)
                    .inc();
                tracing::warn!(receiver, %error, "the state was not sent to a member");
                let pause = sleep(RETRY_INTERVAL);
                self.inner.closing.run_until_cancelled(pause).await;
            }
        }
        // Report the outcome only if this is the latest transfer to the peer, because raft cannot
        // tell which transfer a report is about.
        let mut state = self.inner.state.lock();
        if state.sending.get(&to) == Some(&key.number) {
            state.sending.remove(&to);
            self.inner.inbox.snapshot_sent(to, sent.is_ok());
        }
    }

    async fn try_deliver(&self, mut message: Message, key: TransferKey) -> Result<Sent, SendError> {
        let calls = self.inner.calls.get().ok_or(SendError::NotConnected)?;
        if let Some(link) = calls.etcd_link(message.to) {
            let (store, engine) = (self.inner.store.clone(), self.inner.engine.clone());
            return database::send(&link, message, store, engine).await;
        }
        let checkpoint = self.checkpoint_of(&message).ok_or(SendError::Gone)?;
        let transfer = Transfer {
            checkpoint: checkpoint.clone(),
            engine: &self.inner.engine,
            to: message.to,
        };
        message.mut_snapshot().data = key.to_bytes().into();
        let header = SnapshotHeader {
            transfer_id: key.number,
            message: Some(wire::to_wire(message)),
            files: checkpoint.files.clone(),
            data_format: FORMAT_VERSION,
        };
        transfer.run(header, &**calls).await?;
        Ok(Sent {
            index: checkpoint.index(),
            bytes: checkpoint.bytes(),
        })
    }

    /// The checkpoint that a `MsgSnapshot` refers to.
    fn checkpoint_of(&self, message: &Message) -> Option<Arc<StateCheckpoint>> {
        let key = TransferKey::from_bytes(&message.get_snapshot().data)?;
        let latest = self.inner.state.lock().latest.clone();
        latest.filter(|latest| latest.key == key)
    }

    /// Creates a checkpoint on the blocking pool, and drops it once it is unused.
    fn start_making(&self, state: &mut OutgoingState) {
        state.is_making = true;
        let key = state.next_key(self.inner.settings.member_id);
        let outgoing = self.clone();
        self.inner.runtime.spawn(async move {
            let inner = outgoing.inner.clone();
            let making = tokio::task::spawn_blocking(move || {
                let parent = &inner.settings.outgoing_dir;
                StateCheckpoint::make(&inner.engine, parent, key, &inner.checkpoints)
            });
            // If the task panicked, the panic hook has already reported it.
            let made = making.await.ok().and_then(|made| {
                made.inspect_err(
                    |error| tracing::error!(%error, "no checkpoint of the state was made"),
                )
                .ok()
            });
            outgoing.made(made);
            let inner = Arc::downgrade(&outgoing.inner);
            // A strong reference would keep the store open during the sleep.
            drop(outgoing);
            loop {
                sleep(KEEP_UNUSED / 4).await;
                let Some(inner) = inner.upgrade() else { return };
                if !(OutgoingSnapshots { inner }).is_wanted(key) {
                    return;
                }
            }
        });
    }

    fn made(&self, made: Option<StateCheckpoint>) {
        let mut state = self.inner.state.lock();
        state.is_making = false;
        match made {
            Some(checkpoint) => state.latest = Some(Arc::new(checkpoint)),
            None => state.failed_at = Some(Instant::now()),
        }
    }

    /// Whether the checkpoint is still the latest and is in use. Drops it if it is unused.
    fn is_wanted(&self, key: TransferKey) -> bool {
        let mut state = self.inner.state.lock();
        if state.latest.as_ref().is_none_or(|latest| latest.key != key) {
            return false;
        }
        let is_asked_for = state.asked_at.is_some_and(|at| at.elapsed() < KEEP_UNUSED);
        if !is_asked_for && state.sending.is_empty() {
            state.latest = None;
        }
        state.latest.is_some()
    }
}

impl SnapshotOutbox for OutgoingSnapshots {
    /// Starts sending a `MsgSnapshot` with its data. The outcome reaches raft through the inbox.
    fn send(&mut self, message: Message) {
        let mut state = self.inner.state.lock();
        let key = state.next_key(self.inner.settings.member_id);
        state.sending.insert(message.to, key.number);
        let outgoing = self.clone();
        let runtime = &self.inner.runtime;
        runtime.spawn(async move { outgoing.deliver(message, key).await });
    }
}

impl SnapshotSource for OutgoingSnapshots {
    fn offer(&self, to: u64, current: &SnapshotMetadata, truncated: u64) -> Option<Snapshot> {
        if self
            .inner
            .calls
            .get()
            .is_some_and(|calls| calls.etcd_link(to).is_some())
        {
            let mut snapshot = Snapshot::default();
            snapshot.set_metadata(current.clone());
            return Some(snapshot);
        }
        let mut state = self.inner.state.lock();
        state.asked_at = Some(Instant::now());
        if let Some(latest) = &state.latest {
            let is_fresh = latest.made_at.elapsed() < FRESH;
            // Raft ignores a snapshot whose membership does not include the receiver.
            if is_fresh && latest.index() >= truncated && latest.is_of_member(to) {
                return Some(latest.snapshot());
            }
            let old = state.latest.take();
            // Dropping a checkpoint removes files, which must not block the drive thread.
            self.inner.runtime.spawn_blocking(move || drop(old));
        }
        let is_full = Arc::strong_count(&self.inner.checkpoints) > MAX_CHECKPOINTS;
        let has_failed = state.failed_at.is_some_and(|at| at.elapsed() < MAKE_RETRY);
        if !state.is_making && !is_full && !has_failed {
            self.start_making(&mut state);
        }
        None
    }
}

/// The transfer of one checkpoint to one receiver.
struct Transfer<'a> {
    checkpoint: Arc<StateCheckpoint>,
    engine: &'a Engine,
    to: u64,
}

impl Transfer<'_> {
    async fn run(
        &self,
        header: SnapshotHeader,
        calls: &dyn SnapshotCalls,
    ) -> Result<(), SendError> {
        let (sender, parts) = mpsc::channel(CHUNKS_AHEAD);
        let header = SnapshotPart {
            part: Some(Part::Header(header)),
        };
        // The channel is still empty, so this cannot fail.
        let _ = sender.try_send(header);
        let mut replies = timeout(STALL_LIMIT, calls.snapshot(self.to, parts))
            .await
            .map_err(|_| SendError::Stalled)??;
        let Reply::Accepted(_) = next(&mut replies, STALL_LIMIT).await? else {
            return Err(SendError::Ended);
        };
        let last = tokio::select! {
            // Check the reply first: if the receiver aborts, its reply contains the reason.
            biased;
            reply = replies.next() => unpack(reply)?,
            sent = self.send_chunks(sender) => {
                sent?;
                next(&mut replies, calls.done_limit(self.to)).await?
            }
        };
        match last {
            Reply::Done(_) => Ok(()),
            Reply::Accepted(_) => Err(SendError::Ended),
        }
    }

    async fn send_chunks(&self, sender: mpsc::Sender<SnapshotPart>) -> Result<(), SendError> {
        let mut throttle = TransferThrottle::default();
        for (file, SnapshotFile { bytes, .. }) in self.checkpoint.files.iter().enumerate() {
            for offset in (0..*bytes).step_by(CHUNK_BYTES) {
                let len = (bytes - offset).min(CHUNK_BYTES as u64) as usize;
                let began = Instant::now();
                let part = self.read(file, offset, len).await?;
                let sent = timeout(STALL_LIMIT, sender.send(part)).await;
                if sent.map_err(|_| SendError::Stalled)?.is_err() {
                    // The call has ended. Wait for `run` to get the reason and drop this future.
                    sleep(STALL_LIMIT).await;
                    return Err(SendError::Stalled);
                }
                let pause = throttle.pause(began.elapsed(), self.engine.unflushed_bytes());
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
        }
        Ok(())
    }

    async fn read(&self, file: usize, offset: u64, len: usize) -> Result<SnapshotPart, SendError> {
        let checkpoint = self.checkpoint.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let data = checkpoint.read(file, offset, len)?;
            Ok(SnapshotChunk {
                file: u32::try_from(file).expect("a state has fewer files"),
                offset,
                crc32c: crc32c::crc32c(&data),
                data: data.into(),
            })
        });
        let chunk = reading.await.unwrap_or_else(|error| Err(error.into()));
        Ok(SnapshotPart {
            part: Some(Part::Chunk(chunk.map_err(SendError::Read)?)),
        })
    }
}

async fn next(replies: &mut SnapshotReplies, limit: Duration) -> Result<Reply, SendError> {
    let reply = timeout(limit, replies.next()).await;
    unpack(reply.map_err(|_| SendError::Stalled)?)
}

fn unpack(reply: Option<Result<SnapshotReply, Status>>) -> Result<Reply, SendError> {
    let reply = reply.transpose()?.and_then(|reply| reply.reply);
    reply.ok_or(SendError::Ended)
}
