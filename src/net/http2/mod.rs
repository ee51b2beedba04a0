//! Routes the streams of an HTTP/2 connection. gRPC calls bypass the HTTP routes and middleware.
//!
//! As in etcd, every stream of a connection without TLS is a gRPC call. With TLS, the content type
//! decides. gRPC-Web requests and CORS preflights are not treated as gRPC calls even without TLS,
//! because proxies forward them over unencrypted HTTP/2.
//!
//! This file routes for our own server, and [`tonic_stack`] applies the same rule to hyper's.

pub(super) mod hosted;
pub(super) mod tonic_stack;

use std::future::ready;
use std::sync::Arc;
use std::task::Context;

use axum::Router;
use axum::body::Body;
use axum::response::Response;
use futures_util::TryFutureExt as _;
use http::{Request, StatusCode, header};

use super::access::GRPC_WEB;
use super::http1::{MAX_HEADER_LINES, date};
use super::services::{GrpcServer, HttpServices, PortServices};
use super::{ClientInfo, ResponseMemory, limit_log, response};
use crate::net::h2::{self, End, Exchange, Head, RequestBudget, ResponseTimers, Stream};

const GRPC: &[u8] = b"application/grpc";

const TOO_MANY_FIELDS: &str = "the request has more than 4096 header fields";

pub(super) struct Dispatcher<S> {
    grpc: S,
    http: RouterBridge,
}

pub(super) enum RoutedCall<C> {
    Grpc(C),
    Http(Exchange),
}

impl<S> Dispatcher<S> {
    pub(super) fn new(
        services: &PortServices<impl GrpcServer<Service = S>>,
        client: Arc<ClientInfo>,
    ) -> Dispatcher<S> {
        Dispatcher {
            grpc: services.grpc.connect(Arc::clone(&client)),
            http: RouterBridge {
                services: services.http.clone(),
                client,
            },
        }
    }
}

fn is_grpc(client: &ClientInfo, content_type: &[u8], is_preflight: impl FnOnce() -> bool) -> bool {
    if content_type.starts_with(GRPC_WEB) {
        false
    } else if client.is_tls {
        // Like etcd, accept `application/grpc` anywhere in the content type.
        content_type.windows(GRPC.len()).any(|part| part == GRPC)
    } else {
        !is_preflight()
    }
}

impl<S: h2::Service> h2::Service for Dispatcher<S> {
    type Call = RoutedCall<S::Call>;

    fn open(&mut self, head: &Head, stream: &mut Stream<'_>) -> Self::Call {
        let content_type = head.get("content-type").unwrap_or_default();
        let is_preflight = || {
            head.method() == b"OPTIONS" && head.get(header::ACCESS_CONTROL_REQUEST_METHOD).is_some()
        };
        if is_grpc(&self.http.client, content_type, is_preflight) {
            RoutedCall::Grpc(self.grpc.open(head, stream))
        } else {
            RoutedCall::Http(self.http.open(head, stream))
        }
    }

    fn poll(&mut self, call: &mut Self::Call, stream: &mut Stream<'_>, cx: &mut Context<'_>) {
        match call {
            RoutedCall::Grpc(call) => self.grpc.poll(call, stream, cx),
            RoutedCall::Http(call) => self.http.poll(call, stream, cx),
        }
    }

    fn close(&mut self, call: Self::Call, end: End) {
        if let RoutedCall::Grpc(call) = call {
            self.grpc.close(call, end);
        }
    }

    fn end_pass(&mut self) {
        self.grpc.end_pass();
    }

    fn report_limit(&mut self, reason: &'static str) {
        limit_log::ended_call(&self.http.client, reason);
    }

    fn request_budget(&self) -> Option<Arc<RequestBudget>> {
        self.grpc.request_budget()
    }
}

pub(crate) struct RouterBridge {
    services: HttpServices,
    client: Arc<ClientInfo>,
}

/// Lets the peer port serve tonic's services through an axum router.
impl GrpcServer for Router {
    type Service = RouterBridge;

    fn connect(&self, client: Arc<ClientInfo>) -> RouterBridge {
        RouterBridge {
            services: HttpServices::new(self.clone()),
            client,
        }
    }
}

impl h2::Service for RouterBridge {
    type Call = Exchange;

    fn open(&mut self, head: &Head, _: &mut Stream<'_>) -> Exchange {
        // A `HeaderMap` panics if it grows too large, and the services add fields of their own.
        if head.fields().count() > MAX_HEADER_LINES {
            limit_log::ended_call(&self.client, TOO_MANY_FIELDS);
            return refuse(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, TOO_MANY_FIELDS);
        }
        let (stall_limit, is_tls) = (self.services.stall_limit, self.client.is_tls);
        let complete = move |mut response: Response| {
            if let Some(ResponseMemory { memory, deadline }) = response.extensions_mut().remove() {
                response.extensions_mut().insert(memory);
                response.extensions_mut().insert(ResponseTimers {
                    stall_limit,
                    deadline,
                });
            }
            // Over HTTP/2, etcd sends the `Date` header only on TLS connections.
            if is_tls {
                response.headers_mut().insert(header::DATE, date());
            }
            response
        };
        match head.to_request() {
            Ok(request) => Exchange::start(request, |request| {
                let request = request.map(Body::new);
                self.services.call(request, &self.client).map_ok(complete)
            }),
            Err(error) => refuse(StatusCode::BAD_REQUEST, &error.to_string()),
        }
    }

    fn poll(&mut self, call: &mut Exchange, stream: &mut Stream<'_>, cx: &mut Context<'_>) {
        call.poll(stream, cx);
    }
}

fn refuse(status: StatusCode, text: &str) -> Exchange {
    let refusal = response::error(status, text);
    Exchange::start(Request::new(()), |_| ready(Ok(refusal)))
}
