//! Uses the names and functions of the first release (a4abc92) that `src/released` restores.

use std::io::{Cursor, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use stele::consensus::replica::{Output, Replica, StoredLog, Waits};
use stele::consensus::{Consensus, ProposeError};
use stele::lease::table::GrantedLease;
use stele::lease::{Lessor, Renewal};
use stele::machine::command::MemberChangeReply;
use stele::machine::{Command, Machine};
use stele::storage::{self, DataDir, Engine, NewDataDir, StorageError};
use stele::{config, http, logging, mvcc, rpc, snapshot};

#[expect(unused_imports, reason = "compiling is the check")]
mod paths {
    use stele::auth::{Identity, table::Table as _, token::IssueError, token::Kind};
    use stele::bolt::{Reader, Writer};
    use stele::config::{Request, SelfMades, Start};
    use stele::consensus::replica::{Committed, Save};
    use stele::consensus::transfer::{
        IncomingStates, OutgoingStates, SnapshotInstaller, SnapshotSource,
    };
    use stele::consensus::transport::{Full, PeerInbox, wire::Garbage};
    use stele::consensus::{
        LogError, PeerLink, SnapshotOutbox, SnapshotReceiver, SnapshotReplies, StartError,
    };
    use stele::http::dial::{Connection as _, RequestBody, Settings as _};
    use stele::http::listener::{DRAIN_LIMIT, Settings as _};
    use stele::http::srv::{Offer, Resolver, SrvError};
    use stele::http::{Access, Connection, Member, Share, State, Status, tls::Settings as _};
    use stele::lease::{Table, table::Table as _};
    use stele::logging::{Format, Output, Settings};
    use stele::machine::txn::ReadOnlyError;
    use stele::mvcc::{CompactError, Progress};
    use stele::rpc::{PeerService, Services, Settings as _, status::WATCH_FAILED};
    use stele::snapshot::Status as _;
    use stele::watch::{End, Settings as _, Sweep};
}

#[expect(dead_code, reason = "compiling is the check")]
async fn signatures<L: StoredLog, W: Waits>(consensus: &Consensus, mut replica: Replica<L, W, W>) {
    use config::Initial;
    let _: fn() -> String = config::usage;
    let _: fn(&config::ConfigError) -> bool = config::ConfigError::is_usage;
    let _: fn(&Initial) -> Option<&config::Discovery> = Initial::discovery;
    let _: fn(&Initial) -> &[http::Url] = Initial::peer_urls;
    let _: fn(&Initial, String) -> Initial = Initial::with_found;
    let _: [(&str, logging::AuditClass); 4] = logging::AuditClass::NAMES;
    let _: fn(&Command) -> bool = Command::changes_data_only;
    let _: fn(&mut Machine) -> Result<bool, StorageError> = Machine::background_step;
    let _: fn(&[u8], &[u8], &[u8]) -> bool = mvcc::range::covers;
    let _: fn(&[u8], &[u8]) -> bool = mvcc::range::is_empty;
    let _: fn(&str) -> tonic::Status = rpc::status::not_yet;
    let _: fn(&DataDir) -> PathBuf = DataDir::raft_dir;
    let _: fn(&Engine) -> storage::Figures = Engine::figures;
    let _: fn(&Engine, &Path) -> Result<(), StorageError> = Engine::install;
    let _: fn(&Path) -> bool = NewDataDir::is_finished;
    let _: fn(&Lessor, GrantedLease) = Lessor::granted;
    let _: fn(&Lessor, i64, i64, u64) = Lessor::checkpointed;
    let _: (bool, Option<Output<W, W>>) = (replica.is_saved(), replica.take());
    let _: Result<MemberChangeReply, ProposeError> =
        consensus.change_membership(Default::default()).await;
}

#[test]
fn the_lessor_follows_grants_and_revokes() {
    let now = Instant::now();
    let lessor = Lessor::new([], Duration::from_secs(1), now);
    let (id, ttl_seconds, term) = (7, 60, 1);
    lessor.granted_at(
        GrantedLease {
            id,
            ttl_seconds,
            term,
        },
        now,
    );
    assert_eq!(lessor.remaining_at(id, now).unwrap().ttl_seconds, 60);
    lessor.revoked(id);
    assert!(matches!(lessor.renew_at(id, now), Renewal::NotFound));
}

#[test]
fn save_writes_the_database_without_a_checksum() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(dir.path(), &storage::Settings::default()).unwrap();
    let (_machine, store) = Machine::open(Arc::new(engine)).unwrap();
    let changes = store.changes().unwrap();
    let mut streamed = Vec::new();
    let collect = |piece: snapshot::Piece| {
        streamed.extend(piece.bytes);
        true
    };
    snapshot::stream(&changes, || true, collect).unwrap();
    let saved = snapshot::save(&changes, Cursor::new(Vec::new()), || true).unwrap();
    assert!(saved.into_inner() == streamed[..streamed.len() - 32]);

    let error = snapshot::save(&changes, Cursor::new([0; 9]), || true).unwrap_err();
    assert!(matches!(error, snapshot::SaveError::Write(it) if it.kind() == ErrorKind::WriteZero));
}
