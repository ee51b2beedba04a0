//! Request and response extensions that carry data between the ports and the gRPC services.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::net::h2::{End, HeldMemory, NEED_CHECK_INTERVAL};

/// Describes the client of a connection. Every request carries it in an `Arc`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClientInfo {
    pub is_tls: bool,
    /// Whether the client has presented a certificate, even one that names no user.
    pub has_certificate: bool,
    /// The common name in the client's certificate, or an empty string if it has none. Set only if
    /// certificates authenticate users (`--client-cert-auth`).
    pub common_name: Option<Box<str>>,
    /// `None` on a Unix socket.
    pub remote: Option<SocketAddr>,
    /// True if the request came through the web console's API and passed its checks.
    pub is_console: bool,
}

impl ClientInfo {
    pub(super) fn remote_name(&self) -> String {
        self.remote
            .map_or("unix".to_owned(), |remote| remote.to_string())
    }
}

/// The timeout of a call from the gateway. It replaces the header `grpc-timeout`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CallTimeout(pub Duration);

/// Marks a call whose response goes to the client as it is, without a translation.
#[derive(Clone, Copy)]
pub(crate) struct NativeCall;

/// The memory reserved for a large response. The connection holds it until the last byte is
/// written. The response is dropped at its deadline, or if its client has stalled and the memory is
/// needed.
#[derive(Clone)]
pub(crate) struct ResponseMemory {
    pub(super) memory: Arc<dyn HeldMemory>,
    pub(super) deadline: Option<Instant>,
}

impl ResponseMemory {
    pub(crate) fn new(memory: Arc<dyn HeldMemory>, deadline: Option<Instant>) -> ResponseMemory {
        ResponseMemory { memory, deadline }
    }

    /// Resolves when the response must be dropped, if its client reads nothing from now on.
    pub(super) async fn expired(&self, stall_limit: Duration) -> End {
        let stalled = async {
            sleep(stall_limit).await;
            while !self.memory.is_needed() {
                sleep(NEED_CHECK_INTERVAL).await;
            }
            End::Stalled
        };
        match self.deadline {
            Some(deadline) => timeout_at(deadline, stalled).await.unwrap_or(End::Deadline),
            None => stalled.await,
        }
    }
}
