//! Bodies of answers in slices, so that calls of one connection take turns.
//!
//! The HTTP/2 library gives each stream as much of the connection's window as it
//! asks for, in the order of asking. A large body given whole asks for all of it,
//! and an event of a watch waits until every large answer before it is sent. A
//! [`Sliced`] body asks for a few frames at a time; the connection's setting
//! `max_send_buf_size` limits how much of it is queued at once.
//!
//! So it is known here when a client has taken an answer, which then gives back its
//! [`Share`] of the memory for large ones. If the client stops reading, a timer
//! releases the share ([`expiry`]).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::expiry;

/// What an answer sends before the others of its connection have their turn. The library
/// makes frames of it; to ask it for each of them would take a fifth more time.
const SLICE_BYTES: usize = 64 << 10;

/// How long a client may take for one slice of an answer that has a share.
const STALL_LIMIT: Duration = Duration::from_secs(60);

/// What hyper queues of one answer at most: 16 slices, over HTTP/1.
const QUEUED_BYTES: usize = 16 * SLICE_BYTES;

/// Memory that was set aside for an answer, until the last clone is dropped. Given as an
/// extension of a response, it lasts until the client has taken that.
#[derive(Debug, Clone)]
pub struct Share {
    /// For what was read, which is gone once the answer is encoded.
    source: Option<Arc<OwnedSemaphorePermit>>,
    _answer: Arc<OwnedSemaphorePermit>,
    stall_limit: Duration,
    deadline: Option<Instant>,
}

impl Share {
    pub fn new(source: Option<OwnedSemaphorePermit>, answer: OwnedSemaphorePermit) -> Share {
        Share {
            source: source.map(Arc::new),
            _answer: Arc::new(answer),
            stall_limit: STALL_LIMIT,
            deadline: None,
        }
    }

    /// The answer is dropped if it still waits for its client at `deadline`.
    pub fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = Some(deadline);
    }

    /// Starts the client's time for the next slice.
    fn start_timer(&self) {
        let stalled = Instant::now() + self.stall_limit;
        expiry::set(Some(
            self.deadline
                .map_or(stalled, |deadline| deadline.min(stalled)),
        ));
    }
}

/// A body whose data come in pieces of at most [`SLICE_BYTES`], unless it is to
/// stay whole.
pub(super) struct Sliced<B> {
    body: B,
    slice_bytes: usize,
    /// What is left of a larger piece.
    rest: Bytes,
    share: Option<Share>,
}

impl<B> Sliced<B> {
    pub(super) fn new(body: B) -> Sliced<B> {
        Sliced {
            body,
            slice_bytes: SLICE_BYTES,
            rest: Bytes::new(),
            share: None,
        }
    }

    /// In the pieces it comes in.
    pub(super) fn whole(body: B) -> Sliced<B> {
        let mut sliced = Sliced::new(body);
        sliced.slice_bytes = usize::MAX;
        sliced
    }

    /// In slices whatever the connection speaks: what it was given at once, it would
    /// keep until the client has all of it.
    pub(super) fn with_share(body: B, share: Share) -> Sliced<B> {
        share.start_timer();
        let mut sliced = Sliced::new(body);
        sliced.share = Some(share);
        sliced
    }

    fn stop_timer(&self) {
        if self.share.is_some() {
            expiry::set(None);
        }
    }
}

/// A connection of HTTP/1 goes on with the next request.
impl<B> Drop for Sliced<B> {
    fn drop(&mut self) {
        self.stop_timer();
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Sliced<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if let Some(share) = &self.share {
            share.start_timer();
        }
        if self.rest.is_empty() {
            let frame = match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => frame,
                other => {
                    // The client is not to blame for this wait.
                    self.stop_timer();
                    return other;
                }
            };
            if let Some(share) = &mut self.share {
                share.source = None;
            }
            match frame.into_data() {
                Ok(data) if data.len() > self.slice_bytes => self.rest = data,
                Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        let len = self.rest.len().min(self.slice_bytes);
        let mut slice = self.rest.split_to(len);
        if self.share.is_some() && self.rest.len() < QUEUED_BYTES && self.body.is_end_stream() {
            // The last slices may stay in hyper's queue after the share and its timer
            // are gone. Copied, they do not keep the whole answer in memory.
            slice = Bytes::copy_from_slice(&slice);
        }
        Poll::Ready(Some(Ok(Frame::data(slice))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.len() as u64;
        let body = self.body.size_hint();
        let mut hint = SizeHint::new();
        if let Some(upper) = body.upper().and_then(|upper| upper.checked_add(rest)) {
            hint.set_upper(upper);
        }
        hint.set_lower(body.lower().saturating_add(rest));
        hint
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn a_body_stays_the_same_and_comes_in_slices() {
        for len in [0, 1, SLICE_BYTES, SLICE_BYTES + 1, 5 * SLICE_BYTES] {
            let bytes: Bytes = (0..len).map(|n| (n % 251) as u8).collect();
            let trailers = http::HeaderMap::from_iter([(
                http::HeaderName::from_static("grpc-status"),
                http::HeaderValue::from_static("0"),
            )]);
            let with = trailers.clone();
            let whole = Full::new(bytes.clone()).with_trailers(async move { Some(Ok(with)) });
            let mut body = Sliced::new(Box::pin(whole));
            let mut seen = Vec::new();
            let mut ended_with = None;
            while let Some(frame) = body.frame().await {
                match frame.unwrap().into_data() {
                    Ok(slice) => {
                        assert!(slice.len() <= SLICE_BYTES);
                        assert!(ended_with.is_none());
                        seen.extend_from_slice(&slice);
                    }
                    Err(frame) => ended_with = frame.into_trailers().ok(),
                }
            }
            assert!(seen == bytes, "{len} bytes");
            assert_eq!(ended_with, Some(trailers));
        }
    }

    /// A body with a share of three units, whose client may not pause at all.
    fn impatient(data: Bytes, room: &Arc<Semaphore>) -> Sliced<Full<Bytes>> {
        let [source, answer] = [2, 1].map(|units| {
            let units = Arc::clone(room).try_acquire_many_owned(units);
            units.unwrap()
        });
        let mut share = Share::new(Some(source), answer);
        share.stall_limit = Duration::ZERO;
        Sliced::with_share(Full::new(data), share)
    }

    #[tokio::test]
    async fn a_client_that_stops_reading_loses_its_share() {
        let room = Arc::new(Semaphore::new(3));
        let sending = expiry::until_expired(async {
            let mut body = impatient(vec![1; 2 * SLICE_BYTES].into(), &room);
            body.frame().await.unwrap().unwrap();
            assert_eq!(room.available_permits(), 2);
            tokio::time::sleep(Duration::from_secs(60)).await;
        });
        assert_eq!(sending.await, None);
        assert_eq!(room.available_permits(), 3);
    }

    #[tokio::test]
    async fn a_sent_answer_leaves_no_timer_and_no_memory() {
        let room = Arc::new(Semaphore::new(3));
        let data = Bytes::from(vec![1; 2 * SLICE_BYTES]);
        let sending = expiry::until_expired(async {
            let mut body = impatient(data.clone(), &room);
            let queued = [body.frame().await, body.frame().await];
            drop(body);
            tokio::time::sleep(Duration::from_millis(20)).await;
            queued
        });
        let _queued = sending.await.unwrap();
        assert!(data.is_unique());
        assert_eq!(room.available_permits(), 3);
    }

    #[tokio::test]
    async fn what_is_left_counts() {
        let len = 3 * SLICE_BYTES + 7;
        let mut body = Sliced::new(Full::new(Bytes::from(vec![1; len])));
        assert_eq!(body.size_hint().exact(), Some(len as u64));
        let mut left = len;
        while let Some(frame) = body.frame().await {
            left -= frame.unwrap().into_data().unwrap().len();
            assert_eq!(body.size_hint().exact(), Some(left as u64));
            assert_eq!(body.is_end_stream(), left == 0);
        }
        assert_eq!(left, 0);
    }
}
