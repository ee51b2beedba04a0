//! The protocol types that `build.rs` generates, and how they are decoded ([`codec`]).
//!
//! The messages are generated twice. [`client`] has the unmodified messages and the gRPC clients.
//! In the server's version, four fields hold stored records as `Bytes`, so the records are sent
//! without being decoded: `RangeResponse.kvs`, `PutResponse.prev_kv`,
//! `DeleteRangeResponse.prev_kvs` and `WatchResponse.events`. An empty `prev_kv` means none, since
//! a record is never empty.

pub(crate) mod codec;
pub(crate) mod cost;
mod decoded_size;
mod field_tree;
pub(crate) mod fields;
mod json_member;
mod methods;
pub(crate) mod prefix;
mod wire_types;
mod write_rate;

use std::sync::LazyLock;

use prost_reflect::DescriptorPool;

pub(crate) use decoded_size::decoded_bytes;
pub(crate) use field_tree::field_tree;
pub(crate) use json_member::JsonMember;
pub(crate) use methods::with_methods;

/// Includes one generated package. `$set` is its output folder, such as `server` or `client`.
macro_rules! package {
    ($set:literal, $package:literal) => {
        include!(concat!(env!("OUT_DIR"), "/", $set, "/", $package, ".rs"));
    };
}

/// Keys, values and events: the stored format.
#[allow(missing_docs, clippy::all, clippy::pedantic, unused_qualifications)]
pub(crate) mod mvccpb {
    package!("server", "mvccpb");
}

/// Users, roles and permissions.
#[allow(missing_docs, clippy::all, clippy::pedantic, unused_qualifications)]
pub(crate) mod authpb {
    package!("server", "authpb");
}

/// The main API: KV, Watch, Lease, Cluster, Maintenance, Auth.
#[allow(missing_docs, clippy::all, clippy::pedantic, unused_qualifications)]
pub(crate) mod etcdserverpb {
    package!("server", "etcdserverpb");
}

/// The lock service.
#[allow(unreachable_pub, clippy::all, clippy::pedantic, unused_qualifications)]
pub(crate) mod v3lockpb {
    package!("server", "v3lockpb");
}

/// The election service.
#[allow(unreachable_pub, clippy::all, clippy::pedantic, unused_qualifications)]
pub(crate) mod v3electionpb {
    package!("server", "v3electionpb");
}

/// The commands in the raft log.
#[allow(unreachable_pub, clippy::all, clippy::pedantic, unused_qualifications)]
pub(crate) mod command {
    package!("server", "stele");

    /// Our own service for the sizes and quotas of prefixes.
    pub(crate) mod space {
        package!("server", "stele.space");
    }

    /// Our own service for hot keys and failed compares.
    pub(crate) mod contention {
        package!("server", "stele.contention");
    }

    /// The private service of the web console.
    pub(crate) mod console {
        package!("server", "stele.console");
    }

    /// Faults and resets for tests of clients.
    pub(crate) mod faults {
        package!("server", "stele.faults");
    }
}
pub(crate) use command::{console, contention, faults, space};

/// The service between members: messages, client and server trait.
#[allow(unreachable_pub, clippy::all, clippy::pedantic, unused_qualifications)]
pub(crate) mod peer {
    package!("peer", "stele.peer");
}

/// gRPC's own health service: messages, client and server trait.
#[allow(missing_docs, clippy::all, clippy::pedantic, unused_qualifications)]
pub mod health {
    package!("health", "grpc.health.v1");
}

/// The same API as a client sees it: plain messages and generated clients.
#[allow(missing_docs, clippy::all, clippy::pedantic, unused_qualifications)]
pub mod client {
    pub mod mvccpb {
        package!("client", "mvccpb");
    }
    pub mod authpb {
        package!("client", "authpb");
    }
    pub mod etcdserverpb {
        package!("client", "etcdserverpb");
    }
    pub mod v3lockpb {
        package!("client", "v3lockpb");
    }
    pub mod v3electionpb {
        package!("client", "v3electionpb");
    }
    pub use stele::faults;
    mod stele {
        pub mod faults {
            package!("client", "stele.faults");
        }
        pub mod space {
            package!("client", "stele.space");
        }
        pub mod contention {
            package!("client", "stele.contention");
        }
    }
    pub use stele::{contention, space};
}

/// The public descriptors (an encoded `FileDescriptorSet`), for reflection.
#[doc(hidden)]
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The descriptors of the health service.
pub(crate) const HEALTH_DESCRIPTORS: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/health.bin"));

/// The descriptors of the service for faults.
pub(crate) const FAULT_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/faults.bin"));

/// The decoded descriptors of all services on the client port.
#[doc(hidden)]
pub static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let console = include_bytes!(concat!(env!("OUT_DIR"), "/console.bin"));
    let all = [DESCRIPTORS, HEALTH_DESCRIPTORS, FAULT_DESCRIPTORS, console].concat();
    DescriptorPool::decode(&*all).expect("descriptors are compiled in")
});

impl etcdserverpb::RequestOp {
    pub fn as_range(&self) -> Option<&etcdserverpb::RangeRequest> {
        match &self.request {
            Some(etcdserverpb::request_op::Request::RequestRange(range)) => Some(range),
            _ => None,
        }
    }
}

impl etcdserverpb::RangeRequest {
    /// Whether the request filters keys by their create or mod revision.
    pub fn has_filters(&self) -> bool {
        self.min_mod_revision != 0
            || self.max_mod_revision != 0
            || self.min_create_revision != 0
            || self.max_create_revision != 0
    }
}
