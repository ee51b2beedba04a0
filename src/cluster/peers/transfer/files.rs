//! Sends a checkpoint's files to a member that runs stele, in one `Snapshot` call.

use std::sync::Arc;
use std::time::Duration;

use raft::eraftpb::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt as _;
use tonic::Status;

use super::checkpoint::StateCheckpoint;
use super::error::SendError;
use super::throttle::TransferThrottle;
use super::{CHUNK_BYTES, CHUNKS_AHEAD, STALL_LIMIT, Sent, SnapshotCalls, TransferKey};
use crate::cluster::peers::transport::{SnapshotReplies, wire};
use crate::limits::tasks;
use crate::proto::peer::snapshot_part::Part;
use crate::proto::peer::snapshot_reply::Reply;
use crate::proto::peer::{
    SnapshotChunk, SnapshotFile, SnapshotHeader, SnapshotPart, SnapshotReply,
};
use crate::state::storage::Engine;
use crate::state::storage::data_dir::FORMAT_VERSION;

/// The receiver reads all files once more before it answers.
const SLOW_READ_BYTES_PER_SECOND: u64 = 20 << 20;

/// Sends raft's `message` and the `checkpoint` that it describes. Returns when the receiver has
/// made the files durable. The transfer slows down while `engine` is being written to.
pub(super) async fn send(
    calls: &dyn SnapshotCalls,
    message: Message,
    key: TransferKey,
    checkpoint: Arc<StateCheckpoint>,
    engine: &Engine,
) -> Result<Sent, SendError> {
    let to = message.to;
    let (sender, parts) = mpsc::channel(CHUNKS_AHEAD);
    // The channel is still empty, so this cannot fail.
    let _ = sender.try_send(header(message, key, &checkpoint));
    let mut replies = timeout(STALL_LIMIT, calls.snapshot(to, parts))
        .await
        .map_err(|_| SendError::Stalled)??;
    let Reply::Accepted(_) = next(&mut replies, STALL_LIMIT).await? else {
        return Err(SendError::Ended);
    };
    let last = tokio::select! {
        // Check the reply first: if the receiver aborts, its reply contains the reason.
        biased;
        reply = replies.next() => unpack(reply)?,
        sent = send_chunks(&checkpoint, engine, sender) => {
            sent?;
            let verifying = Duration::from_secs(checkpoint.bytes() / SLOW_READ_BYTES_PER_SECOND);
            next(&mut replies, calls.done_limit(to) + verifying).await?
        }
    };
    match last {
        Reply::Done(_) => Ok(Sent {
            index: checkpoint.index(),
            bytes: checkpoint.bytes(),
        }),
        Reply::Accepted(_) => Err(SendError::Ended),
    }
}

fn header(mut message: Message, key: TransferKey, checkpoint: &StateCheckpoint) -> SnapshotPart {
    message.mut_snapshot().data = key.to_bytes().into();
    let header = SnapshotHeader {
        transfer_id: key.number,
        message: Some(wire::to_wire(message)),
        files: checkpoint.files.clone(),
        data_format: FORMAT_VERSION,
    };
    SnapshotPart {
        part: Some(Part::Header(header)),
    }
}

pub(super) async fn send_chunks(
    checkpoint: &Arc<StateCheckpoint>,
    engine: &Engine,
    sender: mpsc::Sender<SnapshotPart>,
) -> Result<(), SendError> {
    let mut throttle = TransferThrottle::default();
    for (file, SnapshotFile { bytes, .. }) in checkpoint.files.iter().enumerate() {
        for offset in (0..*bytes).step_by(CHUNK_BYTES) {
            let len = (bytes - offset).min(CHUNK_BYTES as u64) as usize;
            let began = Instant::now();
            let part = read(checkpoint.clone(), file, offset, len).await;
            let part = part.inspect_err(|_| engine.suspect())?;
            if engine.wrong_data().is_some() {
                return Err(SendError::WrongData);
            }
            let sent = timeout(STALL_LIMIT, sender.send(part)).await;
            if sent.map_err(|_| SendError::Stalled)?.is_err() {
                // The call has ended. Wait for `send` to get the reason and drop this future.
                sleep(STALL_LIMIT).await;
                return Err(SendError::Stalled);
            }
            let pause = throttle.pause(began.elapsed(), engine.unflushed_bytes());
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
    }
    Ok(())
}

async fn read(
    checkpoint: Arc<StateCheckpoint>,
    file: usize,
    offset: u64,
    len: usize,
) -> Result<SnapshotPart, SendError> {
    let reading = tasks::spawn_blocking(move || {
        let data = checkpoint.read(file, offset, len)?;
        Ok(SnapshotChunk {
            file: u32::try_from(file).expect("a snapshot has fewer than 2^32 files"),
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

async fn next(replies: &mut SnapshotReplies, limit: Duration) -> Result<Reply, SendError> {
    let reply = timeout(limit, replies.next()).await;
    unpack(reply.map_err(|_| SendError::Stalled)?)
}

fn unpack(reply: Option<Result<SnapshotReply, Status>>) -> Result<Reply, SendError> {
    let reply = reply.transpose()?.and_then(|reply| reply.reply);
    reply.ok_or(SendError::Ended)
}
