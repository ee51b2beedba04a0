//! What the project's own tests and benchmarks use beyond the public API. Nothing here is promised.
//!
//! Each module lists items of the module with that name. The lint for dead code skips them, so list
//! only what a test needs. The functions at the end spare the list some private types.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use prost_reflect::MessageDescriptor;
use tower::BoxError;

use crate::api::web::gateway::{json, writer};
use crate::cluster::consensus::{Consensus, ProposalBatch};
use crate::formats::wal::{Entry, LogRemains, WalError};
use crate::state::machine::members::Identity;
use crate::state::mvcc::Store;
use crate::state::storage::{Engine, StorageError};
use crate::state::watch::{Hub, HubSettings};

pub use crate::state::log_id::LogId;

pub mod auth {
    pub use crate::state::auth::{Access, AuthInfo, Denied, Permissions, ROOT, Tokens};

    pub mod table {
        pub use crate::state::auth::table::{
            StoredUser, name_as_text, role, role_names, user, user_names,
        };
    }
}

pub mod bolt {
    pub use crate::formats::bolt::{BoltReader, BoltWriter, Error, Layout};
}

pub mod chores {

    pub mod expire_leases {
        pub use crate::cluster::chores::expire_leases::counting_term;
    }
}

pub mod cli {
    pub use crate::cli::run;
}

pub mod config {
    pub use crate::config::{Action, Config, read, without_effect};
}

pub mod consensus {
    pub use crate::cluster::consensus::{
        Consensus, ConsensusSettings, ConsensusStartError, Links, MemberParts, Peer, PeerInbox,
        ProposeError, SnapshotInstaller, SnapshotSource, Transport, inbox, open_log,
    };

    pub mod replica {
        pub use crate::cluster::consensus::replica::conf_state;
    }

    pub mod stepped {
        pub use crate::cluster::consensus::stepped::Stepped;
    }
}

pub mod entries {
    pub use crate::formats::entries::{EntryDecoder, proposal_id};
}

pub mod h2 {
    pub use crate::net::h2::{
        ConnectionError, End, ErrorCode, Exchange, Head, HeaderDecoder, Limits, PREFACE,
        RequestBudget, STALL_LIMIT, Service, Session, Stream, Violation, serve,
    };
}

pub mod lease {
    pub use crate::state::lease::{Lessor, Renewal};
}

pub mod machine {
    pub use crate::state::machine::{
        Body, Command, CommandError, Conf, Contents, Effects, LeaseChange, Machine, Published,
        Request,
    };

    pub mod command {
        pub use crate::state::machine::command::{
            AuthChange, AuthChangeKind, Body, Header, LeaseCheckpoint, LeaseCheckpoints,
            LeaseExpiry, Login, MemberChange, MemberChangeKind, Origin, Publish, Request,
        };
    }

    pub mod members {
        pub use crate::state::machine::members::{FIRST_ENTRY, Identity, Start};
    }

    pub mod version {
        pub use crate::state::machine::version::Version;
    }
}

pub mod metrics {
    pub use crate::metrics::names;
}

pub mod mvcc {
    pub use crate::state::mvcc::{
        EventKind, FoundChange, ReadError, Reads, RevisionEvents, Store, prefix_range,
    };
}

pub mod node {
    pub use crate::node::SERVER_VERSION;
}

pub mod proto {
    pub use crate::proto::{DESCRIPTORS, POOL};

    pub mod authpb {
        pub use crate::proto::authpb::*;
    }

    pub mod etcdserverpb {
        pub use crate::proto::etcdserverpb::*;
    }

    pub mod mvccpb {
        pub use crate::proto::mvccpb::*;
    }

    pub mod space {
        pub use crate::proto::space::*;
    }
}

pub mod rpc {
    pub use crate::api::rpc::{
        Authorizer, Caller, ReadRefusal, guarded_read, renew_as_leader, renew_in_order,
    };
}

pub mod snapshot {
    pub use crate::formats::snapshot::{SnapshotFile, hash_kv, load, quotas};
}

pub mod storage {
    pub use crate::state::storage::{
        Batch, Column, Engine, Settings, StorageError, WrongData, open_data_dir,
    };

    pub mod data_dir {
        pub use crate::state::storage::data_dir::FORMAT_VERSION;
    }

    pub mod keys {
        pub use crate::state::storage::keys::{REVISION, prefix_end};
    }
}

pub mod wal {
    pub use crate::formats::wal::{
        Directory, Entry, HardState, LogContents, Losses, Metadata, SegmentFile, Wal, WalError,
        WalReader, WalSettings, first_index, metadata,
    };
}

pub mod watch {
    pub use crate::state::watch::{
        Body, CatchUpScheduler, CreateRequest, Hub, Responses, StreamHandle,
    };
}

/// The server's hub without its thread. The caller runs `Hub::catch_up` instead.
pub fn hub_without_thread(store: Store) -> Hub {
    Hub::without_thread(Arc::new(store), HubSettings::default())
}

/// Whether a flush would wait for the raft log.
pub fn is_ahead_of_log(engine: &Engine) -> bool {
    engine.flush_gate().missing_entries() > 0
}

/// Plants a fault: until the log's next sync, flushes do not wait for it.
pub fn open_flush_gate(engine: &Engine) {
    engine.flush_gate().set_durable(u64::MAX);
}

/// Polls a call, and withdraws its command if raft does not have it, as a detour does.
pub fn send_away(consensus: &Consensus, now: Instant, poll: impl FnOnce()) {
    let mut batch = ProposalBatch::new(consensus.clone());
    // The caller has its own timeout.
    let _timeout = batch.redirect(now.into(), poll);
    batch.flush();
}

/// Makes a peer's checkpoint the store of the member `identity`, as a repair does.
pub fn adopt(copy: &Engine, identity: Identity) -> Result<(), StorageError> {
    crate::state::machine::adopt(copy, identity).map(drop)
}

/// Reads the entries that are left of a damaged log, as a salvage does.
pub fn salvage_entries(dir: &Path) -> Result<Vec<Entry>, WalError> {
    Ok(LogRemains::read(dir, None, LogId::default())?.entries)
}

/// Converts the first JSON value in `text` to protobuf, as the gateway does.
pub fn read_json(descriptor: &MessageDescriptor, text: &[u8]) -> Result<Vec<u8>, BoxError> {
    let mut encoded = Vec::new();
    json::read(descriptor, text, &mut encoded)?;
    Ok(encoded)
}

/// Converts protobuf to JSON, as the gateway does.
pub fn write_json(descriptor: &MessageDescriptor, message: &[u8]) -> Result<Vec<u8>, BoxError> {
    let mut text = Vec::new();
    writer::write(descriptor, message, writer::Style::Gateway, &mut text)?;
    Ok(text)
}

/// Returns the complete JSON values of a body that arrives in chunks, as the gateway finds them.
pub fn split_json(body: &[u8], chunk_bytes: usize) -> Vec<Bytes> {
    let mut splitter = json::ValueSplitter::default();
    let mut values = Vec::new();
    for chunk in body.chunks(chunk_bytes) {
        splitter.push(chunk);
        values.extend(std::iter::from_fn(|| splitter.next()));
    }
    values
}
