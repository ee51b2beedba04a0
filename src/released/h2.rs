//! Functions of earlier releases in `net::h2`, which includes this file.

use tokio::io::{AsyncRead, AsyncWrite};

use crate::net::h2::{ConnectionError, Limits, Service, serve_records};

/// Like [`serve_records`], without a limit on records.
pub async fn serve<S: Service>(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    already_read: &[u8],
    service: S,
    limits: Limits,
    stop: impl Future<Output = ()>,
) -> Result<(), ConnectionError> {
    serve_records(socket, already_read, service, limits, u64::MAX, stop).await
}
