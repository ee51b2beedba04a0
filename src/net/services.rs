//! The services of a port: gRPC, gRPC-Web and plain HTTP.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::routing::future::RouteFuture;
use axum::{BoxError, Router};
use tokio_stream::StreamExt as _;
use tonic_web::GrpcWebLayer;
use tower::util::BoxCloneSyncService;
use tower::{Layer as _, Service as _};

use super::ClientInfo;
use super::access::{self, AllowLists};
use crate::net::h2;

/// Serves gRPC calls directly on the streams of HTTP/2 connections.
pub(crate) trait GrpcServer: Clone + Send + Sync + 'static {
    type Service: h2::Service<Call: Send> + Send;

    fn connect(&self, client: Arc<ClientInfo>) -> Self::Service;
}

/// A tower service with tonic's body type. The JSON gateway and gRPC-Web use it to call the gRPC
/// services. The peer port uses it to serve etcd's HTTP protocol between members.
pub(crate) type GrpcChannel =
    BoxCloneSyncService<Request<tonic::body::Body>, http::Response<tonic::body::Body>, Infallible>;

/// `--stele-http2-server`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Http2Server {
    Own,
    Tonic,
}

#[derive(Clone)]
pub(crate) struct PortServices<G> {
    pub(super) grpc: G,
    /// The same methods as `grpc`, for tonic's stack. Only the clients' gRPC ports have it.
    pub(super) channel: Option<GrpcChannel>,
    pub(super) http2_server: Http2Server,
    pub(super) http: HttpServices,
    /// Whether plain HTTP has been moved to other ports.
    pub(super) is_grpc_only: bool,
}

impl<G: GrpcServer> PortServices<G> {
    pub(crate) fn new(grpc: G, routes: Router) -> PortServices<G> {
        PortServices {
            grpc,
            channel: None,
            http2_server: Http2Server::Own,
            http: HttpServices::new(routes),
            is_grpc_only: false,
        }
    }

    /// Adds gRPC-Web, for the origins and hosts that `access` allows. A port without
    /// `routes` refuses plain HTTP the way a gRPC server does.
    pub(crate) fn with_grpc_web(
        grpc: G,
        channel: GrpcChannel,
        access: Arc<AllowLists>,
        routes: Option<Router>,
    ) -> PortServices<G> {
        let translator = Router::new().fallback_service(GrpcWebLayer::new().layer(channel.clone()));
        let is_grpc_only = routes.is_none();
        let mut services = PortServices::new(grpc, routes.unwrap_or_else(|| translator.clone()));
        services.is_grpc_only = is_grpc_only;
        services.http.grpc_web = Some(access::guard(access, translator));
        services.channel = Some(channel);
        services
    }

    pub(crate) fn served_by(mut self, server: Http2Server) -> PortServices<G> {
        self.http2_server = server;
        self
    }
}

impl PortServices<Router> {
    pub(crate) fn from_router(router: Router) -> PortServices<Router> {
        PortServices::new(router.clone(), router)
    }
}

/// Answers everything except native gRPC, in both HTTP versions.
#[derive(Clone)]
pub(super) struct HttpServices {
    routes: Router,
    grpc_web: Option<Router>,
    /// How long a client may pause in a request's body, or in a response whose memory is needed.
    pub(super) stall_limit: Duration,
}

impl HttpServices {
    pub(super) fn new(routes: Router) -> HttpServices {
        HttpServices {
            routes,
            grpc_web: None,
            stall_limit: h2::STALL_LIMIT,
        }
    }

    pub(super) fn call(
        &self,
        mut request: Request,
        client: &Arc<ClientInfo>,
    ) -> RouteFuture<Infallible> {
        request.extensions_mut().insert(Arc::clone(client));
        match &self.grpc_web {
            Some(web) if access::is_grpc_web(&request) || access::is_preflight(&request) => {
                // gRPC-Web has no client streaming, so any long pause in the body is a stall.
                let request = request.map(|body| fail_on_stall(body, self.stall_limit));
                web.clone().call(request)
            }
            _ => self.routes.clone().call(request),
        }
    }
}

fn fail_on_stall(body: Body, limit: Duration) -> Body {
    let chunks = body.into_data_stream().timeout(limit);
    Body::from_stream(chunks.map(|chunk| Ok::<_, BoxError>(chunk??)))
}
