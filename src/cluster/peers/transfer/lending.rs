//! Transfers a checkpoint that a damaged member has asked for, as the body of an HTTP response.
//!
//! The body has the header and the chunks of a `Snapshot` call, each after its length (8 bytes).

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use super::checkpoint::StateCheckpoint;
use super::error::{ReceiveError, SendError};
use super::files::send_chunks;
use super::incoming::check_files;
use super::receiving::{PartialSnapshot, ReceivedDir, blocking};
use super::{CHUNKS_AHEAD, Sent};
use crate::cluster::peers::requests::PeerRequest;
use crate::cluster::peers::transport::{BodyReader, PeerInquiry};
use crate::proto::peer::snapshot_part::Part;
use crate::proto::peer::{SnapshotHeader, SnapshotPart};
use crate::state::machine::members::Identity;
use crate::state::storage::Engine;
use crate::state::storage::data_dir::FORMAT_VERSION;

/// Enough for a header with a million files.
const MAX_PART_BYTES: u64 = 32 << 20;

/// Returns the response body, and the future that writes the checkpoint to it.
pub(super) fn send(
    checkpoint: Arc<StateCheckpoint>,
    engine: Arc<Engine>,
) -> (Body, impl Future<Output = Result<Sent, SendError>>) {
    let part = Some(Part::Header(SnapshotHeader {
        files: checkpoint.files.clone(),
        data_format: FORMAT_VERSION,
        ..SnapshotHeader::default()
    }));
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    let parts = tokio_stream::once(SnapshotPart { part }).chain(ReceiverStream::new(chunks));
    let frames = parts.map(|part| {
        let mut bytes = (part.encoded_len() as u64).to_be_bytes().to_vec();
        bytes.reserve(part.encoded_len());
        part.encode_raw(&mut bytes);
        Ok::<_, Status>(Frame::data(Bytes::from(bytes)))
    });

    let sending = async move {
        tokio::select! {
            biased;
            sent = send_chunks(&checkpoint, &engine, sender.clone()) => sent?,
            () = sender.closed() => return Err(SendError::Ended),
        }
        Ok(Sent {
            index: checkpoint.index(),
            bytes: checkpoint.bytes(),
        })
    };
    (Body::new(StreamBody::new(frames)), sending)
}

/// Fetches the store of the peer at `url` into a new folder below `parent`, and verifies it. If it
/// has arrived damaged, this asks the peer to verify its own files.
pub(crate) async fn fetch(
    inquiry: &PeerInquiry,
    url: &str,
    own: Identity,
    parent: PathBuf,
) -> Result<ReceivedDir, String> {
    let request = PeerRequest::FetchStore {
        cluster_id: own.cluster_id,
        member_id: own.member_id,
    };
    let body = inquiry.ask(url, &request).await?;

    let received = receive(body, parent).await;
    if matches!(received, Err(ReceiveError::Unsound(_)))
        && let Err(error) = inquiry.ask(url, &PeerRequest::VerifyStore).await
    {
        tracing::warn!(
            error,
            "cannot tell a peer that its state has arrived damaged"
        );
    }
    received.map_err(|error| format!("{url}: {error}"))
}

async fn receive(mut body: BodyReader, parent: PathBuf) -> Result<ReceivedDir, ReceiveError> {
    let Some(Part::Header(header)) = next_part(&mut body).await? else {
        return Err(ReceiveError::Header(
            "the state does not begin with a header",
        ));
    };
    check_files(&header)?;

    let mut state = blocking(move || Ok(PartialSnapshot::begin(&parent, header.files)?)).await?;
    while !state.is_complete() {
        let Some(Part::Chunk(chunk)) = next_part(&mut body).await? else {
            return Err(ReceiveError::Short);
        };
        state = blocking(move || state.store(&chunk).map(|()| state)).await?;
    }
    blocking(move || state.finish()).await
}

async fn next_part(body: &mut BodyReader) -> Result<Option<Part>, ReceiveError> {
    let invalid = ReceiveError::Header("the state has an invalid part");
    let len = body.number().await.map_err(ReceiveError::Call)?;
    if len > MAX_PART_BYTES {
        return Err(invalid);
    }

    let bytes = body
        .exactly(len as usize)
        .await
        .map_err(ReceiveError::Call)?;
    SnapshotPart::decode(bytes)
        .map(|message| message.part)
        .or(Err(invalid))
}
