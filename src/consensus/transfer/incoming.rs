//! Receives a snapshot from another member and installs it in the machine.
//!
//! One snapshot is received at a time. Each chunk is verified before it is written, and each file
//! is synced when it is complete. Only then does raft get the `MsgSnapshot`.
//!
//! The call owns the snapshot's directory until the transfer is complete. Then the `data` field of
//! raft's message owns it. So the files are removed both when the call fails and when raft discards
//! the snapshot.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use raft::eraftpb::{Message, MessageType, Snapshot};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use super::receiving::ReceivingState;
use super::{STALL_LIMIT, TransferKey};
use crate::consensus::queues::inbox::PeerInbox;
use crate::consensus::snapshot::SnapshotInstaller;
use crate::consensus::transport::{SnapshotReceiver, SnapshotReplies, wire};
use crate::machine::Machine;
use crate::metrics;
use crate::proto::peer::snapshot_part::Part;
use crate::proto::peer::snapshot_reply::Reply;
use crate::proto::peer::{
    SnapshotAccepted, SnapshotDone, SnapshotHeader, SnapshotPart, SnapshotReply,
};
use crate::storage::StorageError;
use crate::storage::data_dir::FORMAT_VERSION;

/// RocksDB's files are 32 MB or larger, so no real snapshot comes close to this limit.
const MAX_FILES: usize = 1 << 20;

/// Delay between attempts while raft's inbox is full.
const INBOX_RETRY: Duration = Duration::from_millis(100);
const INBOX_RETRIES: usize = 50;

/// Receives and installs snapshots. Cheap to clone.
#[derive(Clone)]
pub struct IncomingStates {
    inner: Arc<IncomingInner>,
}

struct IncomingInner {
    dir: PathBuf,
    inbox: PeerInbox,
    /// Transfers run here, not on the runtime that accepts the calls and carries raft's messages.
    runtime: Handle,
    latest: Mutex<Option<AdmittedCall>>,
}

struct AdmittedCall {
    /// The sender's term.
    term: u64,
    /// Cancelled when the call ends. Cancelling it also aborts the call.
    ended: CancellationToken,
}

/// Why a snapshot was not received.
#[derive(Debug, Error)]
pub(super) enum ReceiveError {
    #[error("{0}")]
    Header(&'static str),
    #[error("file {0} of the state has no plain name")]
    Name(String),
    #[error(
        "the state is in data format {0}, but the receiver reads formats up to {FORMAT_VERSION}; \
         upgrade the receiver to the release of the leader"
    )]
    Format(u32),
    #[error("nothing arrived for {} s", STALL_LIMIT.as_secs())]
    Stalled,
    #[error("another state is being received")]
    Busy,
    #[error("a later leader is sending its state")]
    TakenOver,
    #[error("chunk at {offset} of file {file}: {problem}")]
    Chunk {
        file: u32,
        offset: u64,
        problem: &'static str,
    },
    #[error("the call ended before everything was there")]
    Short,
    #[error("no room on the disk for the state")]
    NoSpace,
    #[error("writing the state: {0}")]
    Write(io::Error),
    #[error("raft has no room for a message")]
    InboxFull,
    #[error("{0}")]
    Call(Status),
}

impl From<io::Error> for ReceiveError {
    fn from(error: io::Error) -> ReceiveError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ReceiveError::NoSpace,
            _ => ReceiveError::Write(error),
        }
    }
}

impl ReceiveError {
    /// The status that the sender gets.
    fn to_status(&self) -> Status {
        let text = self.to_string();
        match self {
            ReceiveError::Header(_) | ReceiveError::Name(_) => Status::invalid_argument(text),
            ReceiveError::Busy | ReceiveError::NoSpace => Status::resource_exhausted(text),
            ReceiveError::TakenOver | ReceiveError::Short | ReceiveError::Stalled => {
                Status::aborted(text)
            }
            ReceiveError::Chunk { .. } => Status::data_loss(text),
            ReceiveError::Write(_) | ReceiveError::Format(_) => Status::failed_precondition(text),
            ReceiveError::InboxFull => Status::unavailable(text),
            ReceiveError::Call(status) => status.clone(),
        }
    }
}

impl IncomingStates {
    pub(super) fn new(dir: PathBuf, inbox: PeerInbox, runtime: Handle) -> IncomingStates {
        IncomingStates {
            inner: Arc::new(IncomingInner {
                dir,
                inbox,
                runtime,
                latest: Mutex::default(),
            }),
        }
    }

    /// Serves a `Snapshot` call from the member `from`.
    pub(super) fn answer<S>(&self, from: u64, parts: S) -> SnapshotReplies
    where
        S: Stream<Item = Result<SnapshotPart, Status>> + Send + Unpin + 'static,
    {
        // There are two replies at most.
        let (replies, receiver) = mpsc::channel(2);
        let incoming = self.clone();
        self.inner.runtime.spawn(async move {
            let last = match incoming.take(from, parts, &replies).await {
                Ok(()) => Ok(reply(Reply::Done(SnapshotDone {}))),
                Err(error) => Err(error.to_status()),
            };
            // If the sender has disconnected, it will retry.
            let _ = replies.send(last).await;
        });
        Box::pin(ReceiverStream::new(receiver))
    }

    async fn take<S>(
        &self,
        from: u64,
        mut parts: S,
        replies: &mpsc::Sender<Result<SnapshotReply, Status>>,
    ) -> Result<(), ReceiveError>
    where
        S: Stream<Item = Result<SnapshotPart, Status>> + Send + Unpin + 'static,
    {
        let label = [format!("{from:x}")];
        let in_flight = metrics::NETWORK_SNAPSHOT_RECEIVE_INFLIGHTS_TOTAL.with_label_values(&label);
        in_flight.inc();
        let began = Instant::now();
        let taken = self.try_take(from, &mut parts, replies).await;
        in_flight.dec();
        let sender = format_args!("{from:x}");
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
                tracing::info!(sender, ?spent, "received the state of a member");
            }
            Err(error) => {
                metrics::NETWORK_SNAPSHOT_RECEIVE_FAILURES
                    .with_label_values(&label)
                    .inc();
                tracing::warn!(sender, %error, "the state of a member was not received");
            }
        }
        taken
    }

    async fn try_take<S>(
        &self,
        from: u64,
        parts: &mut S,
        replies: &mpsc::Sender<Result<SnapshotReply, Status>>,
    ) -> Result<(), ReceiveError>
    where
        S: Stream<Item = Result<SnapshotPart, Status>> + Send + Unpin + 'static,
    {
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
        let parent = self.inner.dir.clone();
        let mut state = blocking(move || Ok(ReceivingState::begin(&parent, header.files)?)).await?;
        // The channel cannot be full: this is the first reply.
        let _ = replies.try_send(Ok(reply(Reply::Accepted(SnapshotAccepted {}))));
        while !state.is_complete() {
            let part = ended.run_until_cancelled(next(parts)).await;
            let chunk = match part.ok_or(ReceiveError::TakenOver)?? {
                Some(Part::Chunk(chunk)) => chunk,
                Some(Part::Header(_)) => return Err(ReceiveError::Header("a second header")),
                None => return Err(ReceiveError::Short),
            };
            state = blocking(move || state.store(&chunk).map(|()| state)).await?;
        }
        let dir = blocking(move || Ok(state.finish()?)).await?;
        message.mut_snapshot().data = Bytes::from_owner(dir);
        self.tell_raft(message).await
    }

    /// Admits a call if no other is running, or aborts the running one if its term is lower. With
    /// equal terms the new call is refused, or two calls could keep aborting each other.
    fn admit(&self, term: u64) -> Result<CancellationToken, ReceiveError> {
        let mut latest = self.inner.latest.lock();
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
            if self.inner.inbox.step(message.clone()).is_ok() {
                return Ok(());
            }
            tokio::time::sleep(INBOX_RETRY).await;
        }
        Err(ReceiveError::InboxFull)
    }
}

#[tonic::async_trait]
impl SnapshotReceiver for IncomingStates {
    async fn receive(
        &self,
        from: u64,
        parts: Streaming<SnapshotPart>,
    ) -> Result<SnapshotReplies, Status> {
        Ok(self.answer(from, parts))
    }
}

impl SnapshotInstaller for IncomingStates {
    fn install(&mut self, machine: &mut Machine, snapshot: &Snapshot) -> Result<(), StorageError> {
        // `try_take` has stored the path here. The transport lets no other snapshot reach raft.
        let dir = Path::new(OsStr::from_bytes(&snapshot.data));
        assert_eq!(dir.parent(), Some(&*self.inner.dir));
        let metadata = snapshot.get_metadata();
        machine.install(dir, (metadata.index, metadata.term))
    }
}

/// Validates the header and returns its `MsgSnapshot`.
fn check(key: TransferKey, header: &SnapshotHeader) -> Result<Message, ReceiveError> {
    if header.data_format > FORMAT_VERSION {
        return Err(ReceiveError::Format(header.data_format));
    }
    let message = header.message.clone();
    let message = message.ok_or(ReceiveError::Header("there is no message of raft"))?;
    let message = wire::from_wire(message)
        .map_err(|_| ReceiveError::Header("the message of raft is none"))?;
    let snapshot = message.get_snapshot();
    if message.get_msg_type() != MessageType::MsgSnapshot || snapshot.get_metadata().index == 0 {
        return Err(ReceiveError::Header(
            "the message of raft is about no state",
        ));
    }
    if message.from != key.from || TransferKey::from_bytes(&snapshot.data) != Some(key) {
        return Err(ReceiveError::Header(
            "the message of raft is about another state",
        ));
    }
    if header.files.is_empty() || header.files.len() > MAX_FILES {
        return Err(ReceiveError::Header("no state has so many files"));
    }
    let mut names: Vec<&str> = header.files.iter().map(|file| &*file.name).collect();
    if let Some(name) = names.iter().find(|name| !is_plain(name)) {
        return Err(ReceiveError::Name(name.escape_default().to_string()));
    }
    names.sort_unstable();
    if names.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(ReceiveError::Header("two files of the state have one name"));
    }
    let mut bytes = header.files.iter().map(|file| file.bytes);
    bytes
        .try_fold(0_u64, u64::checked_add)
        .ok_or(ReceiveError::Header("the sizes of the files make no sense"))?;
    Ok(message)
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
async fn next<S>(parts: &mut S) -> Result<Option<Part>, ReceiveError>
where
    S: Stream<Item = Result<SnapshotPart, Status>> + Unpin,
{
    let part = tokio::time::timeout(STALL_LIMIT, parts.next()).await;
    match part.map_err(|_| ReceiveError::Stalled)? {
        None => Ok(None),
        Some(Err(status)) => Err(ReceiveError::Call(status)),
        Some(Ok(SnapshotPart { part: Some(part) })) => Ok(Some(part)),
        Some(Ok(SnapshotPart { part: None })) => Err(ReceiveError::Header("an empty part")),
    }
}

/// Runs disk I/O on the blocking pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ReceiveError> + Send + 'static,
) -> Result<T, ReceiveError> {
    let done = tokio::task::spawn_blocking(work).await;
    // A panic was reported by the panic hook.
    done.unwrap_or_else(|error| Err(ReceiveError::Write(error.into())))
}
