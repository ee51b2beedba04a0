//! Turns the messages of a call into a JSON response. A stream has one line per message.
//!
//! A message is fetched only when the connection asks for more, so a slow client slows the call.

use std::convert::Infallible;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use http_body_util::BodyExt as _;
use tonic::body::Body as GrpcBody;
use tonic::{Code, Result, Status};

use super::convert;
use super::errors;
use super::methods::GatewayMethod;
use crate::net::response;
use crate::proto::prefix::{self, PREFIX_BYTES};

/// If a line is longer than this, its newline is sent as a separate chunk, as in etcd. This
/// helps behind nginx, which holds back the end of a chunk that exceeds its buffer until
/// more bytes arrive.
const MAX_WHOLE_LINE_BYTES: usize = 2048;

/// The task yields after copying this many bytes of a long message.
const YIELD_BYTES: usize = 256 << 10;

pub(super) async fn from_grpc(
    method: &'static GatewayMethod,
    response: Response<GrpcBody>,
) -> Response {
    let (head, body) = response.into_parts();
    let messages = ResponseReader {
        method,
        body,
        buffer: BytesMut::new(),
        status: Status::from_header_map(&head.headers),
    };
    let mut response = match method.is_server_streaming {
        true => streaming(messages).await.unwrap_or_else(errors::streaming),
        false => unary(messages).await.unwrap_or_else(errors::unary),
    };
    // Move the message's memory reservation to the JSON response.
    *response.extensions_mut() = head.extensions;
    response
}

async fn unary(mut messages: ResponseReader) -> Result<Response> {
    let message = messages.next_json().await?;
    let message = message.ok_or_else(|| Status::internal("the call returned no message"))?;
    // The status follows the message and may be an error.
    messages.next().await?;
    Ok(success(message.into()))
}

/// Waits for the first message, so that a call that fails before that message gets an HTTP error
/// status.
async fn streaming(mut messages: ResponseReader) -> Result<Response> {
    let Some(first) = messages.next_json().await? else {
        // As in etcd, even an empty stream is chunked.
        let chunks = stream::empty::<Result<Bytes, Infallible>>();
        return Ok(Response::new(Body::from_stream(chunks)));
    };
    let rest = stream::try_unfold(messages, |mut messages| async move {
        Ok(messages.next_json().await?.map(|line| (line, messages)))
    });
    let rest = rest.map(|line| line.unwrap_or_else(|status| errors::line(&status).into()));
    // Send each JSON document as one HTTP/1 chunk, because some clients parse chunk by chunk.
    let chunks = stream::iter([first]).chain(rest).flat_map(|mut line| {
        let newline = (line.len() > MAX_WHOLE_LINE_BYTES).then(|| line.split_off(line.len() - 1));
        stream::iter([line].into_iter().chain(newline))
    });
    Ok(success(Body::from_stream(chunks.map(Ok::<_, Infallible>))))
}

fn success(body: Body) -> Response {
    let headers = [("grpc-metadata-content-type", "application/grpc")];
    (headers, response::json(StatusCode::OK, body)).into_response()
}

/// Reassembles response messages, because the services send long ones in pieces.
struct ResponseReader {
    method: &'static GatewayMethod,
    body: GrpcBody,
    buffer: BytesMut,
    status: Option<Status>,
}

impl ResponseReader {
    async fn next_json(&mut self) -> Result<Option<Bytes>> {
        match self.next().await? {
            Some(message) => convert::to_json(self.method, message).await.map(Some),
            None => Ok(None),
        }
    }

    async fn next(&mut self) -> Result<Option<Bytes>> {
        let mut yield_at = YIELD_BYTES;
        loop {
            if let Some((_, len)) = prefix::decode(&self.buffer) {
                let end = PREFIX_BYTES + len;
                if end <= self.buffer.len() {
                    let framed = self.buffer.split_to(end).freeze();
                    return Ok(Some(framed.slice(PREFIX_BYTES..)));
                }
                // Reserve the full size, or the growing buffer would be copied several times.
                self.buffer.reserve(end - self.buffer.len());
            }
            match &self.status {
                Some(status) if status.code() == Code::Ok => return Ok(None),
                Some(status) => return Err(status.clone()),
                None => self.receive().await?,
            }
            if self.buffer.len() > yield_at {
                yield_at = self.buffer.len() + YIELD_BYTES;
                tokio::task::yield_now().await;
            }
        }
    }

    async fn receive(&mut self) -> Result<()> {
        let frame = self.body.frame().await;
        let frame = frame.ok_or_else(|| Status::internal("the call ended without a status"))??;
        match frame.into_data() {
            Ok(data) if self.buffer.is_empty() => self.buffer = data.into(),
            Ok(data) => self.buffer.extend_from_slice(&data),
            Err(last) => self.status = last.trailers_ref().and_then(Status::from_header_map),
        }
        Ok(())
    }
}
