//! The task of a connection: it moves bytes between the socket and the [`Session`], and
//! keeps the one timer that all calls and limits share.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, Sleep};
use tracing::info;

use super::frame::{self, Violation};
use super::limits::{Limits, STALL_LIMIT, TIME_SLICE, TLS_RECORD_BYTES};
use super::service::Service;
use super::session::Session;

/// While the socket has more data, the input buffer grows by at least this much, up to
/// `MAX_INPUT_BYTES`.
const MIN_READ_BYTES: usize = 1 << 10;
const MAX_INPUT_BYTES: usize = 128 << 10;

/// A connection that was idle for this long frees its buffers.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// How long a client may take to confirm GOAWAY, and also how long it may take to close its side of
/// the socket. grpc-go has the same limit for closing.
const PARTING_LIMIT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("HTTP/2 protocol error by the client: {0}")]
    Violation(#[from] Violation),
    #[error("the client did not answer a ping")]
    PingTimeout,
    /// Only HTTP/1 ends a connection for this. HTTP/2 resets the stream.
    #[error("the client read nothing for {STALL_LIMIT:?}")]
    Stalled,
    #[error("calls were still running when the server stopped")]
    DrainTimeout,
}

/// Serves a connection until the client closes it, or until `stop` resolves and the open calls have
/// finished. `already_read` holds the bytes that the caller has already read from the socket.
///
/// # Errors
/// If the connection ended in any other way.
pub async fn serve<S: Service>(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    already_read: &[u8],
    service: S,
    limits: Limits,
    stop: impl Future<Output = ()>,
) -> Result<(), ConnectionError> {
    let now = Instant::now();
    let mut task = ConnectionTask {
        socket,
        session: Session::new(service, limits, now),
        input: already_read.to_vec(),
        is_input_closed: false,
        needs_flush: false,
        records: 0,
        max_records: limits.max_records,
        timer: Box::pin(tokio::time::sleep_until(now + IDLE_AFTER)),
        last_sign_of_life: now,
        is_write_blocked: false,
        last_traffic: Some(now),
        ping_sent: None,
        stopped: None,
    };
    let mut stop = pin!(stop);
    let result = loop {
        let slice = poll_fn(|cx| {
            if task.stopped.is_none() && stop.as_mut().poll(cx).is_ready() {
                task.stopped = Some(Instant::now());
                task.session.begin_drain();
            }
            task.poll_slice(cx)
        });
        // Turn off Tokio's cooperative budget. It allows a task only 128 operations per poll, and
        // all calls of the connection run in this one task.
        match tokio::task::unconstrained(slice).await {
            Ok(SliceEnd::OutOfTime) => tokio::task::yield_now().await,
            Ok(SliceEnd::Closed) => break Ok(()),
            // At shutdown, an idle client may close as soon as it sees the first GOAWAY.
            Err(ConnectionError::Io(_))
                if task.stopped.is_some() && task.session.calls.count() == 0 =>
            {
                return Ok(());
            }
            Err(error @ ConnectionError::Violation(_)) => break Err(error),
            Err(error) => return Err(error),
        }
    };
    let last_bytes = task.session.output().to_vec();
    drop(task.session);
    // Ignore the result: the socket is closed next in any case.
    let _ = tokio::time::timeout(PARTING_LIMIT, part(task.socket, &last_bytes)).await;
    result
}

/// Shuts down our side and waits until the client closes too. Closing a socket with unread input
/// resets the connection, and the client would lose responses that it has not read yet.
async fn part(mut socket: impl AsyncRead + AsyncWrite + Unpin, last: &[u8]) -> io::Result<()> {
    socket.write_all(last).await?;
    socket.shutdown().await?;
    let limit = MAX_INPUT_BYTES as u64;
    let mut rest = socket.take(limit);
    if tokio::io::copy(&mut rest, &mut tokio::io::sink()).await? == limit {
        // The client keeps sending. Stop reading to save CPU time, but keep the socket open until
        // `PARTING_LIMIT`, so that the client can still read its responses.
        std::future::pending::<()>().await;
    }
    Ok(())
}

struct ConnectionTask<T, S: Service> {
    socket: T,
    session: Session<S>,
    input: Vec<u8>,
    is_input_closed: bool,
    /// TLS may hold written bytes until a flush.
    needs_flush: bool,
    /// How many TLS records the writes so far have needed.
    records: u64,
    max_records: u64,
    timer: Pin<Box<Sleep>>,
    last_sign_of_life: Instant,
    is_write_blocked: bool,
    /// The time of the last read or write. `None` once the idle buffers are freed.
    last_traffic: Option<Instant>,
    ping_sent: Option<Instant>,
    stopped: Option<Instant>,
}

enum SliceEnd {
    OutOfTime,
    Closed,
}

impl<T: AsyncRead + AsyncWrite + Unpin, S: Service> ConnectionTask<T, S> {
    /// Runs passes (read, poll the calls, write) until there is nothing to do or the time slice is
    /// over.
    fn poll_slice(&mut self, cx: &mut Context<'_>) -> Poll<Result<SliceEnd, ConnectionError>> {
        let mut now = Instant::now();
        let until = now + TIME_SLICE;
        while now < until {
            let awaits_input =
                self.session.takes_input(now) && self.poll_read(cx, now)?.is_pending();
            let used = self.session.pass(&self.input, Instant::now)?;
            self.input.drain(..used);
            if self.timer.deadline() <= now || self.stopped.is_some() {
                self.on_timer(now)?;
            }
            let is_written = self.poll_write(cx, now)?.is_ready();
            let has_work = self.session.has_work(&self.input);
            if (self.is_input_closed && !has_work) || (is_written && self.session.is_drained()) {
                return Poll::Ready(Ok(SliceEnd::Closed));
            }
            if !has_work
                && (awaits_input || !self.session.takes_input(Instant::now()))
                && self.poll_timer(cx, now).is_pending()
                && self.session.calls.wakes.may_sleep(cx.waker())
            {
                return Poll::Pending;
            }
            now = Instant::now();
        }
        Poll::Ready(Ok(SliceEnd::OutOfTime))
    }

    /// Reads until the socket has no data (returns `Pending`) or the buffer is full (`Ready`).
    fn poll_read(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<io::Result<()>> {
        while !self.is_input_closed && self.input.len() < MAX_INPUT_BYTES {
            self.input.reserve(MIN_READ_BYTES);
            let len = ready!(pin!(self.socket.read_buf(&mut self.input)).poll(cx))?;
            self.is_input_closed = len == 0;
            self.last_traffic = Some(now);
            self.record_sign_of_life(now);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<io::Result<()>> {
        while !self.session.output().is_empty() {
            let written = Pin::new(&mut self.socket).poll_write(cx, self.session.output());
            // On a slow link, a ping waits for seconds behind the data that is already queued.
            if self.is_write_blocked && written.is_ready() {
                self.record_sign_of_life(now);
            }
            self.is_write_blocked = written.is_pending();

            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                len => {
                    self.session.advance_output(len);
                    self.records += len.div_ceil(TLS_RECORD_BYTES) as u64;
                }
            }
            if self.records >= self.max_records {
                // Each connection gets here once, after millions of writes.
                info!("asked a client to reconnect, because TLS 1.2 cannot renew its keys");
                self.max_records = u64::MAX;
                self.session.begin_drain();
            }
            self.needs_flush = true;
            self.last_traffic = Some(now);
        }
        if self.needs_flush {
            ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
            self.needs_flush = false;
        }
        Poll::Ready(Ok(()))
    }

    /// The client has sent data, or has taken some from a full socket.
    fn record_sign_of_life(&mut self, now: Instant) {
        self.last_sign_of_life = now;
        self.ping_sent = None;
    }

    /// The times at which the connection itself must act.
    fn timers(&self) -> [Option<(Instant, TimerKind)>; 4] {
        let limits = &self.session.limits;
        let after = |start: Option<Instant>, wait, kind| Some((start?.checked_add(wait)?, kind));
        let ping = match self.ping_sent {
            None => limits
                .ping_interval
                .and_then(|wait| after(Some(self.last_sign_of_life), wait, TimerKind::Ping)),
            sent => after(sent, limits.ping_timeout, TimerKind::PingTimeout),
        };
        [
            ping,
            after(self.last_traffic, IDLE_AFTER, TimerKind::Idle),
            after(
                self.stopped.filter(|_| self.session.takes_calls()),
                PARTING_LIMIT,
                TimerKind::GoAwayUnconfirmed,
            ),
            after(self.stopped, limits.drain_limit, TimerKind::DrainTimeout),
        ]
    }

    fn on_timer(&mut self, now: Instant) -> Result<(), ConnectionError> {
        for (time, kind) in self.timers().into_iter().flatten() {
            match kind {
                _ if time > now => {}
                TimerKind::Ping => {
                    self.ping_sent = Some(now);
                    self.session.calls.output.frame(frame::PING, 0, 0, &[0; 8]);
                }
                TimerKind::Idle => {
                    self.last_traffic = None;
                    self.input.shrink_to(MIN_READ_BYTES);
                    self.session.shrink();
                }
                TimerKind::GoAwayUnconfirmed => self.session.refuse_new_calls(),
                TimerKind::PingTimeout => return Err(ConnectionError::PingTimeout),
                TimerKind::DrainTimeout => return Err(ConnectionError::DrainTimeout),
            }
        }
        Ok(())
    }

    /// Polls the timer. To save work, a running timer is reset only if it must fire earlier.
    fn poll_timer(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<()> {
        let timers = self.timers().into_iter().flatten().map(|timer| timer.0);
        let Some(next) = timers.chain(self.session.next_timer()).min() else {
            return Poll::Pending;
        };
        if next < self.timer.deadline() || self.timer.deadline() <= now {
            self.timer.as_mut().reset(next);
        }
        self.timer.as_mut().poll(cx)
    }
}

enum TimerKind {
    Ping,
    PingTimeout,
    Idle,
    GoAwayUnconfirmed,
    DrainTimeout,
}
