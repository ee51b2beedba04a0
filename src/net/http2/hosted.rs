//! Offers the gRPC services to a tonic server that belongs to another program.

use std::convert::Infallible;
use std::sync::{Arc, Weak};

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use tonic::service::Routes;
use tonic::transport::server::TcpConnectInfo;

use super::tonic_stack::{call_grpc, limit_sending};
use crate::net::h2::STALL_LIMIT;
use crate::net::{ClientInfo, GrpcChannel};

/// The headers of the answer after the stop. tonic's `Status` would escape the spaces, unlike etcd.
const STOPPED: [(&str, &str); 3] = [
    ("content-type", "application/grpc"),
    ("grpc-status", "14"),
    ("grpc-message", "etcdserver: server stopped"),
];

/// The routes do not keep `grpc` alive, so a stopped node can close its store. They are the fallback
/// of their router, so the program may add any service, even one that stele has too.
pub(crate) fn hosted_routes(grpc: &Arc<GrpcChannel>) -> Routes {
    let grpc = Arc::downgrade(grpc);
    let service = tower::service_fn(move |request| answer(grpc.clone(), request));
    Router::new().fallback_service(service).into()
}

async fn answer(grpc: Weak<GrpcChannel>, request: Request) -> Result<Response, Infallible> {
    let Some(grpc) = grpc.upgrade().map(Arc::unwrap_or_clone) else {
        return Ok(STOPPED.into_response());
    };

    let connection = request.extensions().get::<TcpConnectInfo>();
    let client = Arc::new(ClientInfo {
        remote: connection.and_then(TcpConnectInfo::remote_addr),
        ..ClientInfo::default()
    });
    let response = call_grpc(grpc, request.map(tonic::body::Body::new), &client).await;
    Ok(limit_sending(response, STALL_LIMIT, &client))
}
