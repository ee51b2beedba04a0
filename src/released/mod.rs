//! The paths and signatures of earlier releases, for programs that were written against them.
//!
//! The crate itself uses only the paths of the layers. A name that is defined here hides the one
//! that the `*` beside it re-exports.

pub mod auth;
pub mod machine;

use std::sync::Arc;

pub use crate::api::{rpc, traces};
pub use crate::cluster::{chores, space};
pub use crate::formats::{bolt, entries, import, snapshot, wal};
pub use crate::net::h2;
pub use crate::state::{lease, mvcc, storage, watch};

pub mod consensus {
    pub use crate::cluster::consensus::*;
    pub use crate::cluster::peers::{
        PeerCalls, PeerInquiry, PeerTransport, Peers, members_of, transfer,
    };

    pub mod transport {
        pub use crate::cluster::consensus::{Peer, Transport};
        pub use crate::cluster::peers::transport::*;
    }
}

pub mod http {
    pub use crate::api::web::*;
    pub use crate::net::*;
}

impl space::SpaceKeeper {
    /// The keeper uses the engine of the store in `limit`.
    #[doc(hidden)]
    pub fn new(
        limit: Arc<space::StoreLimit>,
        _engine: Arc<storage::Engine>,
        disks: space::Disks,
        mode: space::CompactWhenFull,
    ) -> Self {
        Self::of(limit, disks, mode)
    }
}
