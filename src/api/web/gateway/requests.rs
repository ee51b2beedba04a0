//! Turns the JSON values of a request body into the messages of a call.
//!
//! The body is read only when the call asks for its next message.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::Full;
use tokio::sync::Semaphore;
use tonic::body::Body as GrpcBody;
use tonic::{Result, Status};
use tracing::debug;

use super::json::ValueSplitter;
use super::methods::GatewayMethod;
use super::{Gateway, convert};
use crate::api::mistakes::MistakeLog;
use crate::limits::warn_of_large_request;

/// The task yields after this many messages, because one chunk may hold thousands.
const YIELD_MESSAGES: usize = 64;

/// Returns the body of the call, or an error if the first message is invalid.
pub(super) async fn to_grpc(
    method: &'static GatewayMethod,
    body: Body,
    client: Option<SocketAddr>,
    gateway: &Gateway,
) -> Result<GrpcBody> {
    let mut reader = RequestReader {
        method,
        body: body.into_data_stream().fuse(),
        values: ValueSplitter::default(),
        max_text_bytes: gateway.max_text_bytes,
        stall_limit: gateway.stall_limit,
        permits: Arc::clone(&gateway.parsing_permits),
        client,
        mistakes: Arc::clone(&gateway.mistakes),
    };
    if !method.is_client_streaming {
        let text = reader.next_value().await?.unwrap_or_default();
        let message = reader.parse(text).await?;
        // As in etcd, the rest of the body is read and ignored.
        while reader.next_chunk().await?.is_some() {}
        return Ok(GrpcBody::new(Full::new(message)));
    }
    let first = reader.next_message().await?;
    let rest = stream::unfold((reader, 1_usize), |(mut reader, count)| async move {
        if count.is_multiple_of(YIELD_MESSAGES) {
            tokio::task::yield_now().await;
        }
        // As in etcd, an invalid message ends the request stream but not the call.
        let log = |status| debug!(%status, "closed a request stream after an invalid request");
        let message = reader.next_message().await.map_err(log).ok()??;
        Some((message, (reader, count + 1)))
    });
    let messages = stream::iter(first).chain(rest).map(Ok::<_, Infallible>);
    Ok(GrpcBody::new(Body::from_stream(messages.fuse())))
}

struct RequestReader {
    method: &'static GatewayMethod,
    body: stream::Fuse<BodyDataStream>,
    values: ValueSplitter,
    max_text_bytes: usize,
    stall_limit: Duration,
    permits: Arc<Semaphore>,
    /// `None` on a Unix socket.
    client: Option<SocketAddr>,
    mistakes: Arc<MistakeLog>,
}

impl RequestReader {
    async fn next_message(&mut self) -> Result<Option<Bytes>> {
        match self.next_value().await? {
            Some(text) => self.parse(text).await.map(Some),
            None => Ok(None),
        }
    }

    async fn parse(&mut self, text: Bytes) -> Result<Bytes> {
        let (message, mistakes) = convert::from_json(self.method, text, &self.permits).await?;
        for mistake in mistakes {
            self.mistakes.warn(self.client, &mistake, None);
        }
        Ok(message)
    }

    /// Returns the next JSON value. An incomplete last value is returned for the parser to reject.
    async fn next_value(&mut self) -> Result<Option<Bytes>> {
        loop {
            let value = self.values.next();
            let len = value.as_ref().map_or(self.values.len(), Bytes::len);
            if len > self.max_text_bytes {
                let max = self.max_text_bytes;
                warn_of_large_request(len, max);
                let text = format!("grpc: received message larger than max ({len} vs. {max})");
                return Err(Status::resource_exhausted(text));
            }
            if value.is_some() {
                return Ok(value);
            }
            match self.next_chunk().await? {
                Some(chunk) => self.values.push(&chunk),
                None => return Ok((len > 0).then(|| self.values.rest())),
            }
        }
    }

    /// Reads a chunk of the body. Fails if the client pauses for longer than `stall_limit`, except
    /// between the messages of a stream.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        let chunk = if self.method.is_client_streaming && self.values.len() == 0 {
            // Frees the buffer of earlier messages.
            self.values = ValueSplitter::default();
            self.body.next().await
        } else {
            let limit = self.stall_limit;
            let text = || format!("the request body paused for more than {limit:?}");
            let chunk = tokio::time::timeout(limit, self.body.next()).await;
            chunk.map_err(|_| Status::deadline_exceeded(text()))?
        };
        chunk
            .transpose()
            .map_err(|error| Status::invalid_argument(error.to_string()))
    }
}
