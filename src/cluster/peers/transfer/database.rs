//! Snapshots to and from members that run etcd. Such a snapshot is etcd's database file.
//!
//! The sender produces the file while it sends it, from a consistent view of the store. The
//! receiver stores the file and converts it into RocksDB's files, which are then installed like any
//! other snapshot. Until the conversion ends, the receiver's disk holds the data in both formats.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use raft::eraftpb::{Message, Snapshot};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::Status;

use super::error::{ReceiveError, SendError};
use super::receiving::{self, ReceivedDir, blocking};
use super::throttle::TransferThrottle;
use super::{ANSWER_LIMIT, CHUNK_BYTES, CHUNKS_AHEAD, STALL_LIMIT, Sent};
use crate::cluster::consensus::replica::conf_state;
use crate::cluster::peers::transport::{BodyReader, EtcdLink, wire};
use crate::formats::snapshot::{PeerSnapshot, PeerSnapshotError, SaveError, load_from_peer};
use crate::limits::tasks;
use crate::state::log_id::LogId;
use crate::state::machine::{Conf, Description};
use crate::state::mvcc::Store;
use crate::state::storage::{Engine, Settings};

/// The cache of the engine that a received database is loaded into. It is small, because loading
/// reads nothing back and the member's own store is open at the same time.
const LOADING_CACHE_BYTES: usize = 32 << 20;

/// Sends the store as it is now, which may be newer than the snapshot in raft's `message`.
pub(super) async fn send(
    link: &EtcdLink,
    mut message: Message,
    store: Store,
    engine: Arc<Engine>,
) -> Result<Sent, SendError> {
    let capture = move || PeerSnapshot::of(store.changes().map_err(PeerSnapshotError::from)?);
    let snapshot = tasks::spawn_blocking(capture).await??;
    let description = snapshot.description();
    let (LogId { index, term }, conf) = (description.applied, description.conf);
    let has_receiver = conf.voters.contains(&message.to) || conf.learners.contains(&message.to);
    if term > message.term || !has_receiver {
        return Err(SendError::Outdated);
    }
    message.mut_snapshot().data = snapshot.v2_store().into();
    let metadata = message.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (index, term);
    metadata.set_conf_state(conf_state(&conf));

    let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
    let mut producing = tasks::spawn_blocking(move || produce(&snapshot, &sender, &engine));
    // Connect only when there is data, because etcd closes a connection that is silent for 5 s.
    let Some(first) = chunks.recv().await else {
        return Err(producing
            .await?
            .err()
            .map_or(SendError::Ended, SendError::from));
    };
    let sending = link.send_snapshot(wire::to_wire(message), until_last(first, chunks));
    let mut sending = std::pin::pin!(sending);
    let bytes = tokio::select! {
        // Check the response first: if the receiver refuses, its response contains the reason.
        biased;
        sent = &mut sending => {
            sent?;
            return Ok(Sent { index, bytes: producing.await?? });
        }
        produced = &mut producing => produced??,
    };
    tokio::select! {
        sent = sending => Ok(sent.map(|()| Sent { index, bytes })?),
        () = sleep(ANSWER_LIMIT) => Err(SendError::Stalled),
    }
}

/// Streams the chunks until an empty chunk marks the end. If the producer stops without that mark,
/// the stream ends with an error. Without that error, etcd would accept the incomplete file as a
/// whole database, because the file is sent without a length or checksum.
fn until_last(
    first: Bytes,
    chunks: mpsc::Receiver<Bytes>,
) -> impl stream::Stream<Item = Result<Bytes, Status>> {
    let rest = stream::unfold(chunks, async |mut chunks| match chunks.recv().await {
        Some(chunk) if chunk.is_empty() => None,
        Some(chunk) => Some((Ok(chunk), chunks)),
        None => Some((Err(Status::aborted("the database is incomplete")), chunks)),
    });
    stream::iter([Ok(first)]).chain(rest)
}

/// Writes the database into `chunks`, and returns its size. Blocks while the channel is full.
fn produce(
    snapshot: &PeerSnapshot,
    chunks: &mpsc::Sender<Bytes>,
    engine: &Engine,
) -> Result<u64, SaveError> {
    let open = |bytes| ChunkWriter {
        chunks,
        engine,
        bytes,
        buffer: Vec::with_capacity(CHUNK_BYTES),
        throttle: TransferThrottle::default(),
        began: Instant::now(),
    };
    let mut writer = snapshot.save(open, || !chunks.is_closed())?;
    writer.flush()?;
    writer.send(Bytes::new())?;
    Ok(writer.bytes)
}

struct ChunkWriter<'a> {
    chunks: &'a mpsc::Sender<Bytes>,
    engine: &'a Engine,
    /// The size of the whole database.
    bytes: u64,
    buffer: Vec<u8>,
    throttle: TransferThrottle,
    /// When the work on the current chunk began.
    began: Instant,
}

impl ChunkWriter<'_> {
    fn send(&self, chunk: Bytes) -> io::Result<()> {
        let sent = Handle::current().block_on(self.chunks.send_timeout(chunk, STALL_LIMIT));
        sent.map_err(|_| io::Error::other("the receiver has stopped reading"))
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == CHUNK_BYTES {
            self.flush()?;
        }
        let len = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
        self.send(chunk.into())?;
        let unflushed_bytes = self.engine.unflushed_bytes();
        std::thread::sleep(self.throttle.pause(self.began.elapsed(), unflushed_bytes));
        self.began = Instant::now();
        Ok(())
    }
}

/// Stores the database file that arrives after raft's `snapshot` message, and converts it. Returns
/// the directory of the new state, which is durable.
pub(super) async fn receive(
    parent: &Path,
    snapshot: Snapshot,
    mut database: BodyReader,
    large_value_bytes: usize,
) -> Result<ReceivedDir, ReceiveError> {
    let parent = parent.to_owned();
    let (download, state, mut file) = blocking(move || {
        let download = ReceivedDir::create(&parent)?;
        let file = receiving::create(&download.path.join("db"))?;
        Ok((download, ReceivedDir::create(&parent)?, file))
    })
    .await?;
    // The file is not synced. After a crash it is deleted, and the transfer starts over.
    let (mut buffer, mut has_more) = (Vec::new(), true);
    while has_more {
        match database.chunk().await.map_err(ReceiveError::Call)? {
            Some(chunk) => buffer.extend_from_slice(&chunk),
            None => has_more = false,
        }
        if buffer.len() >= CHUNK_BYTES || !has_more {
            let chunk = std::mem::take(&mut buffer);
            file = blocking(move || Ok(file.write_all(&chunk).map(|()| file)?)).await?;
        }
    }
    blocking(move || {
        let metadata = snapshot.get_metadata();
        let announced = Description {
            applied: LogId::from(metadata),
            conf: Conf {
                voters: metadata.get_conf_state().voters.clone(),
                learners: metadata.get_conf_state().learners.clone(),
            },
        };
        let settings = Settings {
            block_cache_bytes: LOADING_CACHE_BYTES,
            large_value_bytes,
            ..Settings::default()
        };
        load_from_peer(
            &download.path.join("db"),
            &announced,
            &snapshot.data,
            &state.path,
            &settings,
        )?;
        state.sync()?;
        Ok(state)
    })
    .await
}
