//! Reads the body of a request or a response in parts of a given length.

use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;

use super::SILENCE_LIMIT;

/// Each read fails if the sender is silent for five seconds.
pub(crate) struct BodyReader {
    body: Body,
    /// Bytes that have arrived and have not been returned yet.
    rest: Bytes,
}

impl BodyReader {
    pub(crate) fn new(body: Body) -> BodyReader {
        let rest = Bytes::new();
        BodyReader { body, rest }
    }

    /// The next bytes that have arrived, or `None` at the end of the body.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, Status> {
        let has_more = self.fill().await?;
        Ok(has_more.then(|| std::mem::take(&mut self.rest)))
    }

    /// The rest of the body. Fails if it is longer than `limit_bytes`.
    pub(in crate::cluster::peers) async fn until_end(
        mut self,
        limit_bytes: usize,
    ) -> Result<Bytes, Status> {
        let mut all = BytesMut::new();
        while let Some(chunk) = self.chunk().await? {
            if all.len() + chunk.len() > limit_bytes {
                return Err(Status::out_of_range(format!(
                    "the body exceeds the limit of {limit_bytes} bytes"
                )));
            }
            all.extend_from_slice(&chunk);
        }
        Ok(all.freeze())
    }

    /// The next `len` bytes. Memory is not reserved in advance, because the length comes from the
    /// sender.
    pub(in crate::cluster::peers) async fn exactly(&mut self, len: usize) -> Result<Bytes, Status> {
        let mut start = BytesMut::new();
        while start.len() + self.rest.len() < len {
            start.extend_from_slice(&std::mem::take(&mut self.rest));
            if !self.fill().await? {
                return Err(Status::unavailable("the peer closed the stream"));
            }
        }
        let end = self.rest.split_to(len - start.len());
        if start.is_empty() {
            return Ok(end);
        }
        start.extend_from_slice(&end);
        Ok(start.freeze())
    }

    /// A big-endian number of 8 bytes.
    pub(in crate::cluster::peers) async fn number(&mut self) -> Result<u64, Status> {
        Ok(self.exactly(8).await?.get_u64())
    }

    /// Waits until `rest` is not empty. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.rest.is_empty() {
            let frame = tokio::time::timeout(SILENCE_LIMIT, self.body.frame()).await;
            let silent = |_| {
                Status::unavailable(format!(
                    "timed out: the peer sent nothing for {SILENCE_LIMIT:?}"
                ))
            };
            let Some(frame) = frame.map_err(silent)? else {
                return Ok(false);
            };
            let broken = |status: Status| {
                Status::unavailable(format!("the connection broke: {}", status.message()))
            };
            self.rest = frame.map_err(broken)?.into_data().unwrap_or_default();
        }
        Ok(true)
    }
}
