//! Both directions of a call that may have many messages: values of a body
//! become messages as they come, messages become lines as they are fetched.
//!
//! Nothing is read ahead: if the client reads slowly, the call behind it waits,
//! and its own queue is bounded. At most one message waits here.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Body as _, Frame};
use tracing::debug;

use super::convert;
use super::failure::Failure;
use super::framing::Messages;
use super::json::Values;
use super::methods::Method;
use crate::http::BoxFuture;

/// The newline of a longer line is a chunk of its own, as in etcd. nginx holds back
/// the end of a chunk that exceeds its buffer until more bytes arrive.
const MAX_WHOLE_LINE_BYTES: usize = 2048;

/// A message on its way from or to JSON.
type Conversion = BoxFuture<'static, Result<Bytes, Failure>>;

/// The messages in a request's body, framed for gRPC.
pub(super) struct Requests {
    method: &'static Method,
    /// Gone when it has ended.
    body: Option<Body>,
    values: Values,
    reading: Option<Conversion>,
    /// What one value may come to.
    max_text_bytes: usize,
}

impl Requests {
    pub(super) fn new(method: &'static Method, body: Body, max_text_bytes: usize) -> Requests {
        Requests {
            method,
            body: Some(body),
            values: Values::default(),
            reading: None,
            max_text_bytes,
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        loop {
            if let Some(reading) = &mut self.reading {
                let message = ready!(reading.as_mut().poll(cx));
                self.reading = None;
                return Poll::Ready(Some(message));
            }
            let value = self.values.next();
            let bytes = value.as_ref().map_or(self.values.len(), Bytes::len);
            if bytes > self.max_text_bytes {
                self.body = None;
                self.values = Values::default();
                let failure = Failure::too_large(bytes, self.max_text_bytes);
                return Poll::Ready(Some(Err(failure)));
            }
            if let Some(value) = value {
                self.start_reading(value);
                continue;
            }
            let Some(body) = &mut self.body else {
                return Poll::Ready(None);
            };
            match ready!(Pin::new(body).poll_frame(cx)) {
                Some(Ok(frame)) => {
                    if let Ok(text) = frame.into_data() {
                        self.values.push(&text);
                    }
                }
                Some(Err(error)) => {
                    self.body = None;
                    return Poll::Ready(Some(Err(Failure::invalid(error.to_string()))));
                }
                None => {
                    self.body = None;
                    let cut = self.values.rest();
                    if !cut.is_empty() {
                        self.start_reading(cut);
                    }
                }
            }
        }
    }

    pub(super) async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await
    }

    /// The message of a call that takes one. The rest of the body is read and
    /// ignored.
    pub(super) async fn only(mut self) -> Result<Bytes, Failure> {
        let message = match self.next().await {
            Some(message) => message?,
            None => convert::request(self.method, Bytes::new()).await?,
        };
        while let Some(body) = &mut self.body {
            let frame = std::future::poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await;
            if !matches!(frame, Some(Ok(_))) {
                self.body = None;
            }
        }
        Ok(message)
    }

    fn start_reading(&mut self, text: Bytes) {
        self.reading = Some(Box::pin(convert::request(self.method, text)));
    }

    /// The body of a call, which begins with a message that was read already.
    pub(super) fn into_body(self, first: Option<Bytes>) -> Body {
        Body::new(Sending {
            first,
            requests: Some(self),
        })
    }
}

/// What the client sends on a call.
struct Sending {
    first: Option<Bytes>,
    /// Gone after the last one.
    requests: Option<Requests>,
}

impl http_body::Body for Sending {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        let Some(requests) = &mut self.requests else {
            return Poll::Ready(None);
        };
        match ready!(requests.poll_next(cx)) {
            Some(Ok(message)) => Poll::Ready(Some(Ok(Frame::data(message)))),
            Some(Err(failure)) => {
                // The call goes on with what it has, as at etcd: the answers to
                // what came before are on their way.
                debug!(?failure, "a stream of requests ends with one that is none");
                self.requests = None;
                Poll::Ready(None)
            }
            None => {
                self.requests = None;
                Poll::Ready(None)
            }
        }
    }
}

/// The answers of a call, a line each. Every document is one frame, so that it is
/// one chunk of HTTP/1: there are clients that parse chunks.
pub(super) struct Lines {
    method: &'static Method,
    writing: Option<Conversion>,
    owes_newline: bool,
    /// Gone when the call has ended.
    messages: Option<Messages>,
}

impl Lines {
    /// Begins with a message that was fetched already.
    pub(super) fn new(method: &'static Method, first: Bytes, messages: Messages) -> Lines {
        Lines {
            method,
            writing: Some(line(method, first)),
            owes_newline: false,
            messages: Some(messages),
        }
    }

    fn poll_line(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Failure>>> {
        loop {
            if let Some(writing) = &mut self.writing {
                let line = ready!(writing.as_mut().poll(cx));
                self.writing = None;
                return Poll::Ready(Some(line));
            }
            let Some(messages) = &mut self.messages else {
                return Poll::Ready(None);
            };
            match ready!(messages.poll_next(cx)?) {
                Some(message) => self.writing = Some(line(self.method, message)),
                None => self.messages = None,
            }
        }
    }
}

fn line(method: &'static Method, message: Bytes) -> Conversion {
    Box::pin(convert::answer(method, message, r#"{"result":"#, "}\n"))
}

impl http_body::Body for Lines {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if std::mem::take(&mut self.owes_newline) {
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"\n")))));
        }
        let chunk = match ready!(self.poll_line(cx)) {
            None => return Poll::Ready(None),
            Some(Ok(line)) if line.len() > MAX_WHOLE_LINE_BYTES => {
                self.owes_newline = true;
                line.slice(..line.len() - 1)
            }
            Some(Ok(line)) => line,
            Some(Err(failure)) => {
                self.messages = None;
                failure.line().into()
            }
        };
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }
}
