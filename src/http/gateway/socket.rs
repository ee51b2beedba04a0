//! The gateway over a WebSocket, for pages that want to send after they have
//! begun to read: each message from the client is one value of the request's
//! body, each line of the answer one message to it.
//!
//! Pages cannot set headers there, so the token may be in the list of
//! sub-protocols, as `Bearer, <token>`.

use std::convert::Infallible;
use std::pin::pin;

use axum::body::Body;
use axum::extract::ws::{CloseFrame, Message, Utf8Bytes, WebSocket, WebSocketUpgrade, close_code};
use axum::extract::{FromRequestParts as _, Request};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use http_body_util::BodyExt as _;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tracing::debug;

use super::Gateway;
use super::failure::Failure;
use super::methods::Method;
use crate::http::connection::Place;
use crate::http::listener::DRAIN_LIMIT;

/// Messages, and lines of the answer, that wait for the other side. One would
/// do; with a few more neither has to wait for each.
const WAITING: usize = 4;

/// The sub-protocol whose neighbour is the token.
const BEARER: &str = "Bearer";

pub(super) async fn answer(
    gateway: Gateway,
    method: &'static Method,
    request: Request,
) -> Response {
    let (mut head, _) = request.into_parts();
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut head, &()).await {
        Ok(upgrade) => upgrade,
        Err(rejection) => return rejection.into_response(),
    };
    let Some(place) = head.extensions.remove::<Place>() else {
        return StatusCode::UPGRADE_REQUIRED.into_response();
    };
    if let Some(token) = token(&head.headers) {
        head.headers.insert(header::AUTHORIZATION, token);
    }
    let max_bytes = gateway.max_text_bytes;
    upgrade
        .protocols([BEARER])
        .max_message_size(max_bytes)
        .max_frame_size(max_bytes)
        .on_failed_upgrade(|error| debug!(%error, "a WebSocket did not come about"))
        .on_upgrade(move |mut socket| async move {
            let reason = tokio::select! {
                reason = serve(&mut socket, gateway, method, head) => reason,
                () = place.ended() => close_code::AWAY,
            };
            // If the client does not answer in time, the connection is dropped.
            let _ = tokio::time::timeout(DRAIN_LIMIT, close(socket, reason)).await;
        })
}

/// Closes the socket, and waits until the client has done the same. If the
/// connection were dropped while the client still sends, it could lose the last
/// lines.
async fn close(mut socket: WebSocket, reason: u16) {
    let close = Message::Close(Some(CloseFrame {
        code: reason,
        reason: Utf8Bytes::default(),
    }));
    if socket.send(close).await.is_ok() {
        while let Some(Ok(_)) = socket.recv().await {}
    }
}

/// The value of `Authorization` that the list of sub-protocols stands for.
fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    let token = protocols.strip_prefix(BEARER)?.trim_start();
    let token = token.strip_prefix(',')?.trim();
    HeaderValue::try_from(format!("{BEARER} {token}")).ok()
}

/// Makes one call, from the first message to the last line. Answers why the
/// socket is closed.
async fn serve(
    socket: &mut WebSocket,
    gateway: Gateway,
    method: &'static Method,
    head: http::request::Parts,
) -> u16 {
    let (values, body) = mpsc::channel::<Bytes>(WAITING);
    let body = ReceiverStream::new(body).map(Ok::<_, Infallible>);
    let request = Request::from_parts(head, Body::from_stream(body));
    let (lines, mut answers) = mpsc::channel::<Bytes>(WAITING);
    let mut answering = pin!(answer_into(gateway, method, request, lines));
    let mut is_answered = false;
    // Gone once the call takes no more.
    let mut values = Some(values);
    loop {
        let has_room = values.as_ref().is_none_or(|values| values.capacity() > 0);
        tokio::select! {
            () = &mut answering, if !is_answered => is_answered = true,
            line = answers.recv() => match line.map(text) {
                None => return close_code::NORMAL,
                Some(None) => return close_code::ERROR,
                Some(Some(line)) => {
                    if socket.send(line).await.is_err() {
                        return close_code::AWAY;
                    }
                }
            },
            message = socket.recv(), if has_room => {
                let value = match message {
                    Some(Ok(Message::Text(text))) => Bytes::from(text),
                    Some(Ok(Message::Binary(bytes))) => bytes,
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                    Some(Ok(Message::Close(_))) | None => return close_code::NORMAL,
                    Some(Err(error)) => {
                        debug!(%error, "a WebSocket broke");
                        return close_code::PROTOCOL;
                    }
                };
                // There is room; if the call has ended, nobody takes it.
                let is_taken = values.as_ref().is_some_and(|values| values.try_send(value).is_ok());
                if !is_taken || !method.takes_stream {
                    values = None;
                }
            }
            () = room(&mut values), if !has_room => {}
        }
    }
}

/// Waits until there is room for another value.
async fn room(values: &mut Option<mpsc::Sender<Bytes>>) {
    let is_closed = match values {
        Some(values) => values.reserve().await.is_err(),
        None => false,
    };
    if is_closed {
        *values = None;
    }
}

/// Makes the call and hands on its answer, line by line.
async fn answer_into(
    gateway: Gateway,
    method: &'static Method,
    request: Request,
    lines: mpsc::Sender<Bytes>,
) {
    let answer = gateway.call(method, request).await;
    let mut body = answer.unwrap_or_else(Failure::into_response).into_body();
    while let Some(Ok(frame)) = body.frame().await {
        // The newline of a long line comes in a frame of its own.
        if let Ok(line) = frame.into_data()
            && line != "\n"
            && lines.send(line).await.is_err()
        {
            return;
        }
    }
}

/// A line as a message; none if it is no text, which JSON always is.
fn text(line: Bytes) -> Option<Message> {
    let end = line.strip_suffix(b"\n").map_or(line.len(), <[u8]>::len);
    let text = Utf8Bytes::try_from(line.slice(..end)).ok()?;
    Some(Message::Text(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_beside_its_name() {
        let of = |protocols: &'static str| {
            let header = (
                header::SEC_WEBSOCKET_PROTOCOL,
                HeaderValue::from_static(protocols),
            );
            token(&HeaderMap::from_iter([header]))
        };
        for protocols in ["Bearer, a.1", "Bearer,a.1", "Bearer , a.1 "] {
            assert_eq!(of(protocols).unwrap(), "Bearer a.1", "{protocols}");
        }
        assert_eq!(of("Bearer"), None);
        assert_eq!(of("graphql, a.1"), None);
    }
}
