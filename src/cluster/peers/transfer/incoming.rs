//! Receives a snapshot from another member and installs it in the state machine.
//!
//! One snapshot is received at a time. Each chunk is verified before it is written, and each file
//! is synced when it is complete. Raft gets the `MsgSnapshot` only after the files have passed their
//! own checksums too.
//!
//! The sender's call owns the snapshot's directory until the transfer is complete. Then the `data`
//! field of raft's message owns it. So the files are removed both when the call fails and when raft
//! discards the snapshot.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft::eraftpb::{Message, MessageType, Snapshot};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::error::ReceiveError;
use super::receiving::{PartialSnapshot, ReceivedDir, blocking};
use super::{STALL_LIMIT, TransferKey, database};
use crate::cluster::consensus::PeerInbox;
use crate::cluster::consensus::SnapshotInstaller;
use crate::cluster::peers::transport::{
    BodyReader, SnapshotParts, SnapshotReceiver, SnapshotReplies, wire,
};
use crate::limits::tasks;
use crate::metrics;
use crate::proto::peer::snapshot_part::Part;
use crate::proto::peer::snapshot_reply::Reply;
use crate::proto::peer::{
    SnapshotAccepted, SnapshotDone, SnapshotFile, SnapshotHeader, SnapshotPart, SnapshotReply,
};
use crate::state::machine::Machine;
use crate::state::storage::data_dir::FORMAT_VERSION;
use crate::state::storage::{SpaceReserve, StorageError};

/// Limit on the number of files in a snapshot. A store has about one file for every 2 MiB at most, so
/// no real snapshot comes close to it.
const MAX_FILES: usize = 1 << 20;

/// Delay between attempts while raft's inbox is full.
const INBOX_RETRY: Duration = Duration::from_millis(100);
const INBOX_RETRIES: usize = 50;

const NO_SNAPSHOT: &str = "the raft message has no snapshot";

type ReplySender = mpsc::Sender<Result<SnapshotReply, Status>>;

/// Receives and installs snapshots. Cheap to clone.
#[derive(Clone)]
pub(crate) struct IncomingSnapshots {
    dir: PathBuf,
    /// The store's threshold for large values. It is needed to convert a database from etcd.
    large_value_bytes: usize,
    reserve: Arc<SpaceReserve>,
    inbox: PeerInbox,
    /// Transfers run on this runtime, so they do not slow the runtime that carries raft's messages.
    runtime: Handle,
    latest: Arc<Mutex<Option<AdmittedCall>>>,
    /// The index of the last snapshot that did not fit the disk.
    refused_index: Arc<AtomicU64>,
}

struct AdmittedCall {
    /// The sender's term.
    term: u64,
    /// Cancelled when the call ends. Cancelling it also aborts the call.
    ended: CancellationToken,
}

impl IncomingSnapshots {
    pub(super) fn new(
        dir: PathBuf,
        large_value_bytes: usize,
        reserve: Arc<SpaceReserve>,
        inbox: PeerInbox,
        runtime: Handle,
    ) -> IncomingSnapshots {
        IncomingSnapshots {
            dir,
            large_value_bytes,
            reserve,
            inbox,
            runtime,
            latest: Arc::default(),
            refused_index: Arc::default(),
        }
    }

    /// Whether the disk has had no room for a snapshot, and the member has not caught up since.
    pub(crate) fn is_stranded(&self, applied_index: u64) -> bool {
        applied_index < self.refused_index.load(Ordering::Relaxed)
    }

    async fn serve(&self, from: u64, mut parts: SnapshotParts, replies: ReplySender) {
        let taken = recorded(from, self.receive_files(from, &mut parts, &replies)).await;
        drop(parts);
        let last = taken.map(|()| reply(Reply::Done(SnapshotDone {})));
        // If the sender has disconnected, it will retry.
        let _ = replies.send(last.map_err(|error| error.to_status())).await;
    }

    async fn receive_files(
        &self,
        from: u64,
        parts: &mut SnapshotParts,
        replies: &ReplySender,
    ) -> Result<(), ReceiveError> {
        let Some(Part::Header(header)) = next(parts).await? else {
            return Err(ReceiveError::Header(
                "the call does not begin with a header",
            ));
        };
        let key = TransferKey {
            from,
            number: header.transfer_id,
        };
        let mut message = check(key, &header)?;
        let ended = self.admit(message.term)?;
        let _ending = ended.clone().drop_guard();
        let written = self.write_files(header.files, parts, replies, &ended).await;
        let dir = self.note_refusal(&message, written)?;
        message.mut_snapshot().data = Bytes::from_owner(dir);
        self.tell_raft(message).await
    }

    async fn write_files(
        &self,
        files: Vec<SnapshotFile>,
        parts: &mut SnapshotParts,
        replies: &ReplySender,
        ended: &CancellationToken,
    ) -> Result<ReceivedDir, ReceiveError> {
        let bytes = files
            .iter()
            .map(|file| file.bytes)
            .fold(0, u64::saturating_add);
        let reserve = self.reserve.clone();
        let _room = blocking(move || Ok(reserve.claim_if_fitting(bytes))).await?;
        let parent = self.dir.clone();
        let mut state = blocking(move || Ok(PartialSnapshot::begin(&parent, files)?)).await?;
        // The channel cannot be full: this is the first reply.
        let _ = replies.try_send(Ok(reply(Reply::Accepted(SnapshotAccepted {}))));
        while !state.is_complete() {
            let part = ended.run_until_cancelled(next(parts)).await;
            let chunk = match part.ok_or(ReceiveError::TakenOver)?? {
                Some(Part::Chunk(chunk)) => chunk,
                Some(Part::Header(_)) => {
                    return Err(ReceiveError::Header("the call has a second header"));
                }
                None => return Err(ReceiveError::Short),
            };
            state = blocking(move || state.store(&chunk).map(|()| state)).await?;
        }
        blocking(move || state.finish()).await
    }

    fn note_refusal<T>(
        &self,
        message: &Message,
        outcome: Result<T, ReceiveError>,
    ) -> Result<T, ReceiveError> {
        if let Err(ReceiveError::NoSpace) = outcome {
            let index = message.get_snapshot().get_metadata().index;
            self.refused_index.store(index, Ordering::Relaxed);
        }
        outcome
    }

    async fn convert_database(
        &self,
        mut message: Message,
        database: BodyReader,
    ) -> Result<(), ReceiveError> {
        if !is_snapshot(&message) {
            return Err(ReceiveError::Header(NO_SNAPSHOT));
        }
        let ended = self.admit(message.term)?;
        let _ending = ended.clone().drop_guard();
        let receiving = database::receive(
            &self.dir,
            message.get_snapshot().clone(),
            database,
            self.large_value_bytes,
        );
        let dir = ended.run_until_cancelled(receiving).await;
        let dir = self.note_refusal(&message, dir.ok_or(ReceiveError::TakenOver)?)?;
        message.mut_snapshot().data = Bytes::from_owner(dir);
        self.tell_raft(message).await
    }

    /// Admits a call if no other is running. A call with a higher term aborts the running call and
    /// replaces it. A call with an equal term is refused, because two calls could keep aborting
    /// each other.
    fn admit(&self, term: u64) -> Result<CancellationToken, ReceiveError> {
        let mut latest = self.latest.lock();
        if let Some(other) = &*latest {
            if term <= other.term && !other.ended.is_cancelled() {
                return Err(ReceiveError::Busy);
            }
            other.ended.cancel();
        }
        let ended = CancellationToken::new();
        Ok(latest.insert(AdmittedCall { term, ended }).ended.clone())
    }

    async fn tell_raft(&self, message: Message) -> Result<(), ReceiveError> {
        for _ in 0..INBOX_RETRIES {
            if self.inbox.step(message.clone()).is_ok() {
                return Ok(());
            }
            tokio::time::sleep(INBOX_RETRY).await;
        }
        Err(ReceiveError::InboxFull)
    }
}

impl SnapshotReceiver for IncomingSnapshots {
    fn receive(&self, from: u64, parts: SnapshotParts) -> SnapshotReplies {
        // There are two replies at most.
        let (replies, receiver) = mpsc::channel(2);
        let incoming = self.clone();
        let serving = async move { incoming.serve(from, parts, replies).await };
        tasks::spawn_on(&self.runtime, serving);
        Box::pin(ReceiverStream::new(receiver))
    }

    fn receive_database(
        &self,
        message: Message,
        database: BodyReader,
    ) -> BoxFuture<'static, Result<(), Status>> {
        let incoming = self.clone();
        let receiving = tasks::spawn_on(&self.runtime, async move {
            recorded(message.from, incoming.convert_database(message, database)).await
        });
        Box::pin(async move {
            let received = receiving
                .await
                .map_err(|error| Status::internal(error.to_string()))?;
            received.map_err(|error| error.to_status())
        })
    }
}

impl SnapshotInstaller for IncomingSnapshots {
    fn install(&mut self, machine: &mut Machine, snapshot: &Snapshot) -> Result<(), StorageError> {
        // Every snapshot reaches raft through this module, which puts the path of the snapshot's
        // directory in `data`.
        let dir = Path::new(OsStr::from_bytes(&snapshot.data));
        assert_eq!(dir.parent(), Some(&*self.dir));
        machine.install_snapshot(dir, snapshot.get_metadata().into())
    }
}

/// Runs a transfer, and records its outcome in the log and the metrics.
async fn recorded(
    from: u64,
    receiving: impl Future<Output = Result<(), ReceiveError>>,
) -> Result<(), ReceiveError> {
    let label = [format!("{from:x}")];
    let in_flight = metrics::NETWORK_SNAPSHOT_RECEIVE_INFLIGHTS_TOTAL.with_label_values(&label);
    in_flight.inc();
    let began = Instant::now();
    let taken = receiving.await;
    in_flight.dec();
    let sender = tracing::field::display(&label[0]);
    match &taken {
        Ok(()) => {
            let spent = began.elapsed();
            metrics::NETWORK_SNAPSHOT_RECEIVE_SUCCESS
                .with_label_values(&label)
                .inc();
            metrics::NETWORK_SNAPSHOT_RECEIVE_TOTAL_DURATION_SECONDS
                .with_label_values(&label)
                .observe(spent.as_secs_f64());
            metrics::SNAP_DB_SAVE_TOTAL_DURATION_SECONDS.observe(spent.as_secs_f64());
            tracing::info!(sender, ?spent, "received a snapshot");
        }
        Err(error) => {
            metrics::NETWORK_SNAPSHOT_RECEIVE_FAILURES
                .with_label_values(&label)
                .inc();
            tracing::warn!(sender, %error, "failed to receive a snapshot");
        }
    }
    taken
}

/// Validates the header and returns its `MsgSnapshot`.
fn check(key: TransferKey, header: &SnapshotHeader) -> Result<Message, ReceiveError> {
    let message = header.message.clone();
    let message = message.ok_or(ReceiveError::Header("the header has no raft message"))?;
    let message =
        wire::from_wire(message).map_err(|_| ReceiveError::Header("invalid raft message"))?;
    let snapshot = message.get_snapshot();
    require(is_snapshot(&message), NO_SNAPSHOT)?;
    let has_key = message.from == key.from && snapshot.data == key.to_bytes();
    require(has_key, "the raft message belongs to another transfer")?;
    check_files(header)?;
    Ok(message)
}

fn require(holds: bool, problem: &'static str) -> Result<(), ReceiveError> {
    holds.then_some(()).ok_or(ReceiveError::Header(problem))
}

pub(super) fn check_files(header: &SnapshotHeader) -> Result<(), ReceiveError> {
    if header.data_format > FORMAT_VERSION {
        return Err(ReceiveError::Format(header.data_format));
    }
    let has_valid_count = (1..=MAX_FILES).contains(&header.files.len());
    require(has_valid_count, "the snapshot has no files, or too many")?;
    let mut names: Vec<&str> = header.files.iter().map(|file| &*file.name).collect();
    if let Some(name) = names.iter().find(|name| !is_plain(name)) {
        return Err(ReceiveError::Name(name.escape_default().to_string()));
    }
    names.sort_unstable();
    let are_unique = names.windows(2).all(|pair| pair[0] != pair[1]);
    require(are_unique, "the snapshot has a duplicate file name")?;
    let mut bytes = header.files.iter().map(|file| file.bytes);
    let total = bytes.try_fold(0_u64, u64::checked_add);
    require(total.is_some(), "the snapshot's total size overflows")
}

fn is_snapshot(message: &Message) -> bool {
    message.msg_type == MessageType::MsgSnapshot && message.get_snapshot().get_metadata().index > 0
}

/// Whether this is a simple file name, which cannot escape its directory.
fn is_plain(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=255).contains(&name.len()) && !name.starts_with('.') && name.bytes().all(is_allowed)
}

fn reply(reply: Reply) -> SnapshotReply {
    SnapshotReply { reply: Some(reply) }
}

/// The next part; `None` at the end of the call.
async fn next(parts: &mut SnapshotParts) -> Result<Option<Part>, ReceiveError> {
    let part = tokio::time::timeout(STALL_LIMIT, parts.next()).await;
    match part.map_err(|_| ReceiveError::Stalled)? {
        None => Ok(None),
        Some(Err(status)) => Err(ReceiveError::Call(status)),
        Some(Ok(SnapshotPart { part: Some(part) })) => Ok(Some(part)),
        Some(Ok(SnapshotPart { part: None })) => {
            Err(ReceiveError::Header("the call has an empty message"))
        }
    }
}
