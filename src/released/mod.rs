//! The paths and signatures of earlier releases, for programs that were written against them.
//!
//! The crate itself uses only the paths of the layers. A name that is defined here hides the one
//! that the `*` beside it re-exports. A module that still has a released path includes its file
//! of this folder with `#[path]`.

pub mod auth;
pub mod machine;
mod methods;
pub mod snapshot;

pub use crate::api::traces;
pub use crate::cluster::{chores, space};
pub use crate::formats::{entries, import, wal};
pub use crate::net::h2;

pub mod bolt {
    pub use crate::formats::bolt::{BoltReader as Reader, BoltWriter as Writer, *};
}

pub mod consensus {
    pub use crate::cluster::consensus::{ConsensusStartError as StartError, *};
    pub use crate::cluster::peers::transport::{
        PeerLink, SnapshotOutbox, SnapshotReceiver, SnapshotReplies,
    };
    pub use crate::cluster::peers::{PeerCalls, PeerInquiry, PeerTransport, Peers, members_of};
    pub use crate::formats::wal::WalError as LogError;

    pub mod replica {
        pub use crate::cluster::consensus::replica::{
            ApplyWork as Committed, Cancellable as Waits, LogWrite as Save, ReadyOutput as Output,
            *,
        };
    }

    pub mod transfer {
        pub use crate::cluster::consensus::{SnapshotInstaller, SnapshotSource};
        pub use crate::cluster::peers::transfer::{
            IncomingSnapshots as IncomingStates, OutgoingSnapshots as OutgoingStates, *,
        };
    }

    pub mod transport {
        pub use crate::cluster::consensus::{Full, Peer, PeerInbox, Transport};
        pub use crate::cluster::peers::transport::*;

        pub mod wire {
            pub use crate::cluster::peers::transport::wire::{InvalidMessage as Garbage, *};
        }
    }
}

pub mod http {
    pub use crate::api::web::{
        MemberProbe as Member, MemberStatus as Status, RouteState as State, *,
    };
    pub use crate::net::{
        AllowLists as Access, ClientInfo as Connection, ResponseMemory as Share, *,
    };

    pub mod dial {
        pub use crate::net::dial::{
            DialSettings as Settings, LinkDriver as Connection, SendableBody as RequestBody, *,
        };
    }

    pub mod listener {
        pub use crate::net::listener::{PortSettings as Settings, *};

        pub const DRAIN_LIMIT: std::time::Duration = crate::net::drain::DRAIN_LIMIT;
    }

    pub mod srv {
        pub use crate::net::dns::{DnsError as SrvError, Resolver, SrvRecord as Offer};
    }

    pub mod tls {
        pub use crate::net::tls::{ServerTls as Settings, *};
    }
}

pub mod lease {
    pub use crate::state::lease::{LeaseTable as Table, *};

    pub mod table {
        pub use crate::state::lease::table::{LeaseTable as Table, *};
    }
}

pub mod mvcc {
    pub use crate::state::mvcc::{RangeProgress as Progress, ReadError as CompactError, *};

    pub mod range {
        pub use crate::state::mvcc::range::*;

        pub fn covers(key: &[u8], range_end: &[u8], probe: &[u8]) -> bool {
            KeyRange::new(key, range_end).contains(probe)
        }

        pub fn is_empty(key: &[u8], range_end: &[u8]) -> bool {
            KeyRange::new(key, range_end).is_empty()
        }
    }
}

pub mod rpc {
    pub use crate::api::rpc::{
        GrpcServices as Services, LocalPeerCalls as PeerService, RpcSettings as Settings, *,
    };

    pub mod status {
        pub use crate::api::rpc::status::*;

        pub const WATCH_FAILED: Refusal = Refusal {
            code: tonic::Code::Internal,
            text: "stele: watch failed",
        };

        pub fn not_yet(what: &str) -> tonic::Status {
            tonic::Status::unimplemented(format!("stele: {what}"))
        }
    }
}

pub mod storage {
    pub use crate::state::storage::{EngineStats as Figures, *};
}

pub mod watch {
    pub use crate::state::watch::{
        CatchUpScheduler as Sweep, HubSettings as Settings, StreamEnd as End, *,
    };
}
