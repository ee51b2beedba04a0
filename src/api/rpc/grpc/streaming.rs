//! Responses that are sent over time: streams, and single messages that are long.
//!
//! Such a response is an async block that writes to a [`Pipe`] and may read requests from it. The
//! call polls the block and moves bytes between the pipe and the transport. The call and the block
//! run in the same task, so the pipe has no waker. The pipe must therefore not move to another
//! task.
//!
//! As in etcd, the headers are sent with the first message, so a call that ends before that has only
//! trailers. The exception is [`HEADERS_DELAY`]. Each message also begins a frame, except with
//! [`Streaming::share_frames`].

use std::future::poll_fn;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::{Message, Name};
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep};
use tonic::{Result, Status};

use super::io::CallIo;
use super::message::{MessageReader, encode, prefix};
use super::record::Tally;
use super::{BoxFuture, RawMessage};
use crate::api::rpc::responses::{Reservation, SharedReservation};

/// A task may write this much before it must wait for the transport.
const GATHER_BYTES: usize = 32 << 10;

/// The call yields to other calls after this many requests or writes in one poll.
const ROUNDS_PER_POLL: usize = 32;

/// A stream that has no message after this long sends its headers. tonic's clients wait for them
/// when they open a stream, and may do what causes the first message only then.
const HEADERS_DELAY: Duration = Duration::from_millis(50);

pub(in crate::api::rpc) struct Streaming {
    task: BoxFuture<Result<()>>,
    state: Arc<Mutex<PipeState>>,
    /// The transport takes it over with the headers.
    memory: Option<Arc<SharedReservation>>,
    /// Runs while the stream waits for [`HEADERS_DELAY`].
    headers_timer: Option<Pin<Box<Sleep>>>,
}

/// What the transport needs to begin a response.
pub(super) struct ResponseHead<'a> {
    pub(super) content_type: &'a [u8],
    pub(super) deadline: Option<Instant>,
}

/// The handle through which a method writes a [`Streaming`] response and reads requests.
pub(in crate::api::rpc) struct Pipe {
    state: Arc<Mutex<PipeState>>,
}

#[derive(Default)]
struct PipeState {
    /// The pending output is `chunks`, followed by the small messages in `tail`.
    chunks: Vec<Chunk>,
    tail: Vec<u8>,
    /// The size of `chunks`.
    chunk_bytes: usize,
    /// How many messages begin in the next chunk.
    messages: usize,
    shares_frames: bool,
    /// How many bytes of the current long message are still unwritten. The call's status must wait
    /// until this is zero.
    missing_bytes: usize,
    /// If set, the call ends with this status as soon as `missing_bytes` is zero.
    failure: Option<Status>,
    is_transport_flushed: bool,
    wants_to_write: bool,
    wants_request: bool,
    request: Option<Result<Option<RawMessage>>>,
}

/// Whole messages, or a piece of a long one.
struct Chunk {
    data: Bytes,
    /// How many messages begin in it.
    messages: usize,
}

impl Streaming {
    /// Creates a response that `task` writes. The task's result becomes the call's status.
    pub(in crate::api::rpc) fn new<F>(task: impl FnOnce(Pipe) -> F) -> Streaming
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let state = Arc::<Mutex<PipeState>>::default();
        let task = Box::pin(task(Pipe {
            state: state.clone(),
        }));
        Streaming {
            task,
            state,
            memory: None,
            headers_timer: None,
        }
    }

    /// Sends the messages that another thread produces.
    pub(in crate::api::rpc) fn forward<M: Message + 'static>(
        mut messages: mpsc::Receiver<Result<M>>,
    ) -> Streaming {
        Streaming::new(|pipe| async move {
            while let Some(message) = messages.recv().await {
                pipe.send(&message?).await?;
            }
            Ok(())
        })
    }

    /// Keeps `memory` until the call ends. The call is ended if its client has stalled and the
    /// memory is needed.
    pub(in crate::api::rpc) fn holding(self, memory: Reservation) -> Streaming {
        self.sharing(SharedReservation::new(memory))
    }

    /// Like [`Streaming::holding`], for a task that replaces the reservation with each message.
    pub(in crate::api::rpc) fn sharing(mut self, memory: Arc<SharedReservation>) -> Streaming {
        self.memory = Some(memory);
        self
    }

    /// Lets messages that are ready together share a frame, for tonic's clients. Their library h2
    /// closes a connection that has some thousand small frames unread. Joined watch responses do
    /// not make this needless: they are joined only at high rates, but a busy client may leave
    /// the events of many seconds unread.
    pub(super) fn share_frames(&self) {
        self.state.lock().shares_frames = true;
    }

    #[cfg(test)]
    pub(in crate::api::rpc) fn memory(&self) -> Option<&SharedReservation> {
        self.memory.as_deref()
    }

    pub(super) fn is_inside_message(&self) -> bool {
        self.state.lock().missing_bytes > 0
    }

    /// Ends the call with `status` once the message that is being sent is complete.
    pub(super) fn fail(&self, status: Status) {
        self.state.lock().failure.get_or_insert(status);
    }

    pub(super) fn poll(
        &mut self,
        reader: MessageReader,
        head: &ResponseHead<'_>,
        transport: &mut impl CallIo,
        tally: &mut Tally,
        cx: &mut Context<'_>,
    ) -> Poll<Result<()>> {
        let polled = self.run_task(reader, head, transport, tally, cx);

        if polled.is_ready() || transport.has_begun() {
            self.headers_timer = None;
            return polled;
        }

        let timer = self
            .headers_timer
            .get_or_insert_with(|| Box::pin(sleep(HEADERS_DELAY)));
        if timer.as_mut().poll(cx).is_ready() {
            self.headers_timer = None;
            head.send(self.memory.take(), transport);
        }
        Poll::Pending
    }

    /// Polls the task, and moves messages between its pipe and the transport.
    fn run_task(
        &mut self,
        reader: MessageReader,
        head: &ResponseHead<'_>,
        transport: &mut impl CallIo,
        tally: &mut Tally,
        cx: &mut Context<'_>,
    ) -> Poll<Result<()>> {
        for _ in 0..ROUNDS_PER_POLL {
            self.state.lock().is_transport_flushed = transport.is_flushed();
            let polled = self.task.as_mut().poll(cx);
            let state = &mut *self.state.lock();

            for chunk in state.take_chunks() {
                if !transport.has_begun() {
                    head.send(self.memory.take(), transport);
                }
                tally.sent(reader.method, chunk.messages, chunk.data.len());
                if chunk.messages > 0 && !state.shares_frames {
                    transport.begin_message(chunk.data);
                } else {
                    transport.continue_message(chunk.data);
                }
            }
            if let Some(status) = state.failure.take_if(|_| state.missing_bytes == 0) {
                return Poll::Ready(Err(status));
            }

            let mut can_continue = take(&mut state.wants_to_write) && transport.is_flushed();
            if take(&mut state.wants_request)
                && let Poll::Ready(request) = reader.next(transport, tally)
            {
                state.request = Some(request);
                can_continue = true;
            }
            if polled.is_ready() || !can_continue {
                return polled;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl ResponseHead<'_> {
    fn send(&self, memory: Option<Arc<SharedReservation>>, transport: &mut impl CallIo) {
        transport.begin(&[("content-type", self.content_type)]);
        if let Some(memory) = memory {
            transport.limit_sending(memory, self.deadline);
        }
    }
}

impl Pipe {
    /// The next request, or `None` when the client has closed its side.
    pub(in crate::api::rpc) async fn receive<M: Message + Name + Default + 'static>(
        &self,
    ) -> Result<Option<M>> {
        match self.receive_raw().await? {
            Some(request) => Ok(Some(request.decode().await?.message)),
            None => Ok(None),
        }
    }

    pub(in crate::api::rpc) fn receive_raw(
        &self,
    ) -> impl Future<Output = Result<Option<RawMessage>>> {
        poll_fn(|_| {
            let mut state = self.state.lock();
            state.wants_request = state.request.is_none();
            state.request.take().map_or(Poll::Pending, Poll::Ready)
        })
    }

    /// Sends a small message, then waits until there is room for more.
    pub(in crate::api::rpc) async fn send(&self, message: &impl Message) -> Result<()> {
        self.write_message(|buffer| encode(message, message.encoded_len(), buffer))?;
        self.writable().await;
        Ok(())
    }

    /// Calls the closure `write`, which must append one whole message with its gRPC prefix.
    pub(in crate::api::rpc) fn write_message<T>(&self, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let mut state = self.state.lock();
        let result = write(&mut state.tail);
        state.messages += 1;
        if !state.shares_frames {
            state.close_tail();
        }
        result
    }

    /// Begins a message of `len` bytes. Returns its prefix, which the caller writes first.
    pub(in crate::api::rpc) fn begin_long_message(&self, len: usize) -> Result<Vec<u8>> {
        let prefix = prefix(len)?;
        let mut state = self.state.lock();
        state.close_tail();
        state.messages += 1;
        state.missing_bytes = prefix.len() + len;
        Ok(prefix.into())
    }

    /// Ends the call with `status` once the message that is being sent is complete.
    pub(in crate::api::rpc) fn fail(&self, status: Status) {
        self.state.lock().failure.get_or_insert(status);
    }

    /// Appends the next chunk of a long message, without copying or waiting.
    pub(in crate::api::rpc) fn write(&self, chunk: Bytes) {
        let mut state = self.state.lock();
        state.missing_bytes -= chunk.len();
        state.push(chunk);
    }

    /// Waits until the connection has taken all large writes. It does not wait for room in the
    /// client's windows, because the call's status needs none.
    pub(in crate::api::rpc) fn writable(&self) -> impl Future<Output = ()> {
        poll_fn(|_| {
            let mut state = self.state.lock();
            let pending_bytes = state.chunk_bytes + state.tail.len();
            if state.is_transport_flushed && pending_bytes < GATHER_BYTES {
                return Poll::Ready(());
            }
            state.wants_to_write = true;
            Poll::Pending
        })
    }
}

impl PipeState {
    fn push(&mut self, data: Bytes) {
        if data.is_empty() {
            return;
        }
        self.chunk_bytes += data.len();
        self.chunks.push(Chunk {
            data,
            messages: take(&mut self.messages),
        });
    }

    fn close_tail(&mut self) {
        let tail = take(&mut self.tail);
        self.push(tail.into());
    }

    fn take_chunks(&mut self) -> Vec<Chunk> {
        self.close_tail();
        self.chunk_bytes = 0;
        take(&mut self.chunks)
    }
}

/// Returns the bytes that `task` writes. If `is_writable` is false, the client is stalled.
#[cfg(test)]
pub(in crate::api::rpc) async fn capture(
    is_writable: bool,
    task: impl AsyncFnOnce(&Pipe) -> Result<()>,
) -> Vec<u8> {
    let state = Arc::default();
    let (pipe, mut sent) = (Pipe { state }, Vec::new());
    pipe.state.lock().is_transport_flushed = is_writable;
    let mut task = std::pin::pin!(task(&pipe));
    let running = poll_fn(|cx| {
        let polled = task.as_mut().poll(cx);
        for chunk in pipe.state.lock().take_chunks() {
            sent.extend_from_slice(&chunk.data);
            cx.waker().wake_by_ref();
        }
        polled
    });
    running.await.unwrap();
    sent
}
