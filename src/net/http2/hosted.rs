//! Offers the gRPC services to a tonic server that belongs to another program.

use std::convert::Infallible;
use std::sync::{Arc, Weak};

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::server::TcpConnectInfo;

use super::tonic_stack::{call_grpc, limit_sending};
use crate::net::h2::STALL_LIMIT;
use crate::net::{ClientInfo, GrpcChannel};

/// The routes do not keep `grpc` alive, so a stopped node can close its store. They are the fallback
/// of their router, so the program may add any service, even one that stele has too.
pub(crate) fn hosted_routes(grpc: &Arc<GrpcChannel>) -> Routes {
    let grpc = Arc::downgrade(grpc);
    let service = tower::service_fn(move |request| answer(grpc.clone(), request));
    Router::new().fallback_service(service).into()
}

async fn answer(grpc: Weak<GrpcChannel>, request: Request) -> Result<Response, Infallible> {
    let Some(grpc) = grpc.upgrade().map(Arc::unwrap_or_clone) else {
        return Ok(Status::unavailable("etcdserver: server stopped").into_http());
    };

    let connection = request.extensions().get::<TcpConnectInfo>();
    let client = Arc::new(ClientInfo {
        remote: connection.and_then(TcpConnectInfo::remote_addr),
        ..ClientInfo::default()
    });
    let response = call_grpc(grpc, request.map(tonic::body::Body::new), &client).await;
    Ok(limit_sending(response, STALL_LIMIT, &client))
}
