//! The gateway over a WebSocket, which lets a browser send while it reads. Each WebSocket message
//! from the client holds a JSON request, and each response is sent as one WebSocket message.
//!
//! Browsers cannot set headers on a WebSocket, so a client may send its auth token in the list of
//! sub-protocols, as `Bearer, <token>`.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use axum::body::Body;
use axum::extract::ws::{
    CloseCode, CloseFrame, Message, Utf8Bytes, WebSocket, WebSocketUpgrade, close_code,
};
use axum::extract::{FromRequestParts as _, Request};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tracing::debug;

use super::Gateway;
use super::methods::GatewayMethod;
use crate::net::UpgradedSocket;
use crate::net::drain::{ConnectionGuard, DRAIN_LIMIT};

/// The capacity of the queue from the socket to the call. More than one slot saves wake-ups.
const QUEUED_REQUESTS: usize = 4;

/// The size of the header and mask in a client's ping or pong frame.
const CONTROL_HEADER_BYTES: usize = 6;

const BEARER: &str = "Bearer";

/// Accepts the WebSocket and makes one call on it.
pub(super) async fn upgrade(
    gateway: Gateway,
    method: &'static GatewayMethod,
    request: Request,
) -> Response {
    let (max_message_bytes, stall_limit) = (gateway.max_text_bytes, gateway.stall_limit);
    let (mut head, _) = request.into_parts();
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut head, &()).await {
        Ok(upgrade) => upgrade,
        Err(rejection) => return rejection.into_response(),
    };
    let Some(guard) = head.extensions.remove::<ConnectionGuard>() else {
        return StatusCode::UPGRADE_REQUIRED.into_response();
    };
    let Some(upgraded) = head.extensions.remove::<UpgradedSocket>() else {
        return StatusCode::UPGRADE_REQUIRED.into_response();
    };
    guard.bytes_read.store(0, Relaxed);
    if let Some(token) = token(&head.headers) {
        head.headers.insert(header::AUTHORIZATION, token);
    }
    let max_requests = if method.is_client_streaming {
        usize::MAX
    } else {
        1
    };
    let (requests, queue) = mpsc::channel(QUEUED_REQUESTS);
    let mut body = ReceiverStream::new(queue).take(max_requests).peekable();
    let respond = async move {
        // Delay the call and its timers until the first message, which may come much later.
        Pin::new(&mut body).peek().await;
        let body = Body::from_stream(body.map(Ok::<_, Infallible>));
        let response = gateway.call(method, Request::from_parts(head, body)).await;
        upgraded.limit_sending(response)
    };
    upgrade
        .protocols([BEARER])
        .max_message_size(max_message_bytes)
        .max_frame_size(max_message_bytes)
        .on_failed_upgrade(|error| debug!(%error, "a WebSocket upgrade failed"))
        .on_upgrade(move |socket| async move {
            let (mut outgoing, mut incoming) = socket.split();
            let code = tokio::select! {
                code = receive(&mut incoming, requests, &guard.bytes_read, stall_limit) => code,
                code = async { send(&mut outgoing, respond.await).await } => code,
                () = guard.stopping() => close_code::AWAY,
            };
            // The connection is dropped next, whether or not the client replies.
            let _ = tokio::time::timeout(DRAIN_LIMIT, close(outgoing, incoming, code)).await;
        })
}

/// Forwards the client's messages until the client closes the socket, or stalls in the middle of a
/// message for `stall_limit`.
///
/// The WebSocket library hides incomplete messages, so we detect them with `pending_bytes`: the
/// bytes read since the last complete message. This count misses any bytes that arrived in the same
/// read as that message, which is at most one read buffer.
async fn receive(
    incoming: &mut SplitStream<WebSocket>,
    requests: mpsc::Sender<Bytes>,
    pending_bytes: &AtomicUsize,
    stall_limit: Duration,
) -> CloseCode {
    loop {
        let before = pending_bytes.load(Relaxed);
        let next = tokio::time::timeout(stall_limit, incoming.next()).await;
        let pending = pending_bytes.load(Relaxed);
        match next {
            Err(_) if pending > 0 && pending == before => return close_code::POLICY,
            Err(_) => {}
            // Pings and pongs may arrive inside a fragmented message, but are not part of it.
            Ok(Some(Ok(Message::Ping(data) | Message::Pong(data)))) => {
                let rest = pending.saturating_sub(CONTROL_HEADER_BYTES + data.len());
                pending_bytes.store(rest, Relaxed);
            }
            Ok(Some(Ok(Message::Close(_))) | None) => return close_code::NORMAL,
            Ok(Some(Ok(message))) => {
                pending_bytes.store(0, Relaxed);
                // The message is dropped if the call has stopped reading requests.
                _ = requests.send(message.into_data()).await;
            }
            Ok(Some(Err(error))) => {
                debug!(%error, "a WebSocket connection failed");
                return close_code::PROTOCOL;
            }
        }
    }
}

async fn send(outgoing: &mut SplitSink<WebSocket, Message>, response: Response) -> CloseCode {
    let mut lines = response.into_body().into_data_stream();
    while let Some(Ok(line)) = lines.next().await {
        let Ok(text) = Utf8Bytes::try_from(line.slice_ref(line.trim_ascii_end())) else {
            return close_code::ERROR;
        };
        // The newline of a long line arrives as a chunk of its own. Trimming leaves that chunk
        // empty, so skip it.
        if !text.is_empty() && outgoing.send(Message::Text(text)).await.is_err() {
            return close_code::AWAY;
        }
    }
    close_code::NORMAL
}

/// Sends a close frame and waits for the client's. If we dropped the connection while the client is
/// still sending, the client could lose our last messages.
async fn close(
    mut outgoing: SplitSink<WebSocket, Message>,
    mut incoming: SplitStream<WebSocket>,
    code: CloseCode,
) {
    let reason = Utf8Bytes::default();
    let close = Message::Close(Some(CloseFrame { code, reason }));
    if outgoing.send(close).await.is_ok() {
        while let Some(Ok(_)) = incoming.next().await {}
    }
}

/// Converts the list of sub-protocols to a value for `Authorization`.
fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let token = protocols.strip_prefix(BEARER)?.trim_start();
    let token = token.strip_prefix(',')?.trim();
    HeaderValue::try_from(format!("{BEARER} {token}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_follows_the_bearer_protocol() {
        let name = || header::SEC_WEBSOCKET_PROTOCOL;
        let of = |list: &str| token(&HeaderMap::from_iter([(name(), list.parse().unwrap())]));
        for protocols in ["Bearer, a.1", "Bearer,a.1", "Bearer , a.1 "] {
            assert_eq!(of(protocols).unwrap(), "Bearer a.1", "{protocols}");
        }
        assert_eq!(of("Bearer"), None);
        assert_eq!(of("graphql, a.1"), None);
    }
}
