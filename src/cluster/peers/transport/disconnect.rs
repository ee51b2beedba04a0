//! Why a connection to a peer was not established, or has ended.

use std::io::ErrorKind;

use tonic::Status;

use super::handshake;
use crate::net::dial::DialError;

/// Why a connection failed or ended.
pub(super) enum Disconnect {
    /// Contains the reason to log.
    Failed(String),
    /// Nothing listens on the port. Contains the reason to log.
    Refused(String),
    /// The peer belongs to the cluster with this id, in hexadecimal.
    OtherCluster(String),
    /// The peer says that this member has been removed.
    Removed,
    /// The peer runs a release of etcd that is refused. This has been logged.
    TooOld,
}

impl Disconnect {
    /// Adds the failure of etcd's protocol to that of gRPC.
    pub(super) fn and_over_http1(self, second: Disconnect) -> Disconnect {
        match (self, second) {
            (Disconnect::Failed(first), Disconnect::Failed(second)) => {
                Disconnect::Failed(format!("{first}; over HTTP/1.1: {second}"))
            }
            (first, _) => first,
        }
    }
}

impl From<Status> for Disconnect {
    fn from(status: Status) -> Disconnect {
        match handshake::refusal_of(&status) {
            Some(handshake::REMOVED) => Disconnect::Removed,
            Some(handshake::OTHER_CLUSTER) => {
                Disconnect::OtherCluster(handshake::cluster_of(&status).to_owned())
            }
            _ => Disconnect::Failed(format!("{:?}: {}", status.code(), status.message())),
        }
    }
}

/// Why dialing in one protocol has failed.
pub(super) enum DialFailure {
    /// The peer cannot be reached or has refused us. The other protocol would not help.
    Final(Disconnect),
    /// The peer did not accept this protocol, but may speak the other one (stele's or etcd's).
    Protocol(Disconnect),
}

impl From<DialFailure> for Disconnect {
    fn from(failure: DialFailure) -> Disconnect {
        let (DialFailure::Final(ended) | DialFailure::Protocol(ended)) = failure;
        ended
    }
}

impl From<DialError> for DialFailure {
    fn from(error: DialError) -> DialFailure {
        let failed = Disconnect::Failed(error.to_string());
        match error {
            DialError::Tls { source, .. } if source.is_protocol_refused() => {
                DialFailure::Protocol(failed)
            }
            DialError::Connect { ref source, .. }
                if source.kind() == ErrorKind::ConnectionRefused =>
            {
                DialFailure::Final(Disconnect::Refused(error.to_string()))
            }
            DialError::Http { .. } => DialFailure::Protocol(failed),
            _ => DialFailure::Final(failed),
        }
    }
}
