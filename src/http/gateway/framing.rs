//! Messages between the gateway and the services: each is a flag byte, a length
//! (4 bytes, big-endian) and that many bytes. Nothing is compressed here.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::{Buf as _, Bytes, BytesMut};
use http::HeaderMap;
use http_body::Body as _;

use super::failure::Failure;

/// A flag, then the length of the message.
pub(super) const PREFIX_BYTES: usize = 5;

/// After copying this much of a long answer, its task lets others run.
const TURN_BYTES: usize = 256 << 10;

/// Fills in the prefix of a message that follows [`PREFIX_BYTES`] zeros.
pub(super) fn seal(mut framed: Vec<u8>) -> Bytes {
    // A request's JSON is bounded far below the four gigabytes that fit.
    let len = (framed.len() - PREFIX_BYTES) as u32;
    framed[1..PREFIX_BYTES].copy_from_slice(&len.to_be_bytes());
    framed.into()
}

/// The messages of an answer, and how it ends.
pub(super) struct Messages {
    /// Gone when the call has ended.
    body: Option<Body>,
    /// What has come and was not given yet.
    pending: BytesMut,
}

impl Messages {
    pub(super) fn new(body: Body) -> Messages {
        Messages {
            body: Some(body),
            pending: BytesMut::new(),
        }
    }

    /// The next message; none when the call has ended well.
    pub(super) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Failure>>> {
        let turn_end = self.pending.len() + TURN_BYTES;
        loop {
            if let Some(message) = self.take_whole() {
                return Poll::Ready(Some(Ok(message)));
            }
            if self.pending.len() > turn_end {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let Some(body) = &mut self.body else {
                return Poll::Ready(None);
            };
            let frame = match ready!(Pin::new(body).poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => {
                    self.body = None;
                    return Poll::Ready(Some(Err(Failure::internal(error.to_string()))));
                }
                None => return Poll::Ready(self.end(&HeaderMap::new())),
            };
            match frame.into_data() {
                Ok(data) if self.pending.is_empty() => self.pending = data.into(),
                Ok(data) => self.pending.extend_from_slice(&data),
                Err(frame) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    return Poll::Ready(self.end(&trailers));
                }
            }
        }
    }

    pub(super) async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    fn take_whole(&mut self) -> Option<Bytes> {
        let prefix = self.pending.first_chunk::<PREFIX_BYTES>()?;
        let [_, length @ ..] = *prefix;
        let len = u32::from_be_bytes(length) as usize;
        if self.pending.len() - PREFIX_BYTES < len {
            // Growing step by step would copy a long answer several times.
            self.pending
                .reserve(PREFIX_BYTES + len - self.pending.len());
            return None;
        }
        self.pending.advance(PREFIX_BYTES);
        Some(self.pending.split_to(len).freeze())
    }

    fn end(&mut self, trailers: &HeaderMap) -> Option<Result<Bytes, Failure>> {
        self.body = None;
        match Failure::read(trailers) {
            Some(Ok(())) => None,
            Some(Err(failure)) => Some(Err(failure)),
            None => Some(Err(Failure::internal("the call ended without a status"))),
        }
    }
}
