//! The module paths of earlier releases, for programs that were written against them. The crate
//! itself uses only the paths of the layers.

pub use crate::api::{rpc, traces};
pub use crate::cluster::{chores, space};
pub use crate::formats::{bolt, entries, import, snapshot, wal};
pub use crate::net::h2;
pub use crate::state::{auth, lease, machine, mvcc, storage, watch};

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
