//! Tests the services in process. Only one member runs, even in the tests of learners, leader loss
//! and membership changes.

mod access;
mod cold;
mod contenders;
mod interrupted;
mod large_calls;
mod large_replies;
mod leases;
mod passes;
mod raw;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tonic::{Code, Response, Result, Status};

use super::grpc::Cardinality;
use super::status::Refusal;
use super::*;
use crate::api::rpc::access::Call;
use crate::cluster::consensus::{self, Links, NoSnapshots};
use crate::cluster::peers::{PeerTransport, transport};
use crate::logging::{AuditClass, AuditSettings, Rotation};
use crate::proto::client::authpb::{Permission, permission};
use crate::proto::client::etcdserverpb::{
    auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, watch_client::WatchClient, *,
};
use crate::proto::client::v3lockpb::LockRequest;
use crate::proto::client::v3lockpb::lock_client::LockClient;
use crate::proto::etcdserverpb::{self as server, Member};
use crate::state::auth::Passwords;
use crate::state::machine::Machine;
use crate::state::machine::command::{self, Origin};
use crate::state::machine::members::{Identity, Start};
use crate::state::machine::version::Version;
use crate::state::storage;

/// Kept short, so that tests that wait for a leader finish in seconds.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct Fixture {
    pub(super) services: GrpcServices,
    consensus: Consensus,
    lessor: Arc<Lessor>,
    /// While this is locked, a commit stalls after its keys are visible.
    commits: Arc<tokio::sync::Mutex<()>>,
    published: Arc<Published>,
    shutdown: CancellationToken,
    _threads: consensus::Threads,
    _dir: tempfile::TempDir,
}

/// Creates a store with `keys` keys under `k`, whose values are zeros. RocksDB does not compact it
/// in the background, because that would replace the files whose blocks a test has cached.
pub(super) fn filled_store(keys: usize, value_bytes: usize) -> (tempfile::TempDir, Store) {
    store_with_values(keys, |_| value_bytes)
}

/// `value_bytes` gets the number of each key.
pub(super) fn store_with_values(
    keys: usize,
    value_bytes: impl Fn(usize) -> usize,
) -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let settings = storage::Settings {
        is_stepped: true,
        ..storage::Settings::default()
    };
    let engine = Engine::open(dir.path(), &settings).unwrap();
    let (store, mut writer) = Store::open(Arc::new(engine)).unwrap();
    for key in 0..keys {
        let mut staged = writer.begin();
        let value = vec![0; value_bytes(key)].into();
        let key = format!("k{key:05}");
        staged.put(key.into(), value, 0).unwrap();
        staged.finish();
    }
    writer.commit(1, 1).unwrap();
    (dir, store)
}

pub(super) fn filled_range(limit: i64) -> server::RangeRequest {
    server::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        limit,
        ..Default::default()
    }
}

fn member(id: u64, is_learner: bool) -> Member {
    Member {
        id,
        name: format!("m{id}"),
        // No server listens on this port.
        peer_ur_ls: vec![format!("http://127.0.0.1:{id}")],
        is_learner,
        ..Member::default()
    }
}

impl Fixture {
    pub(super) fn alone() -> Fixture {
        Fixture::new(&[member(1, false)])
    }

    fn new(members: &[Member]) -> Fixture {
        Fixture::with_audit_log(members, None)
    }

    fn with_audit_log(members: &[Member], audit_log: Option<Arc<AuditLog>>) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(&dir.path().join("state"), &storage::Settings::default());
        let engine = Arc::new(engine.unwrap());
        let identity = Identity {
            cluster_id: 100,
            member_id: 1,
        };
        identity
            .bootstrap(&engine, members, Start::NewCluster)
            .unwrap();
        let (machine, store) = Machine::open(engine.clone()).unwrap();
        let published = machine.published();
        let lessor = Arc::new(Lessor::new([], ELECTION_TIMEOUT, Instant::now()));
        let (inbox, events) = consensus::inbox();
        let transport = transport::TransportSettings {
            cluster_id: 100,
            member_id: 1,
            peer_urls: vec!["http://127.0.0.1:1".to_owned()],
            election_timeout: ELECTION_TIMEOUT,
            tls: None,
            local_address: None,
        };
        let transport =
            PeerTransport::new(transport, inbox, Box::new(NoSnapshots), Handle::current());
        let peers = transport.peers();
        let settings = consensus::ConsensusSettings {
            heartbeat: ELECTION_TIMEOUT / 10,
            election_timeout: ELECTION_TIMEOUT,
            max_request_bytes: 1 << 20,
            unsafe_no_fsync: true,
            ..consensus::tests::fixture::settings(dir.path(), 1)
        };
        let links = Links {
            transport: Box::new(transport),
            source: Box::new(NoSnapshots),
            installer: Box::new(NoSnapshots),
        };
        let hub = Hub::start(
            Arc::new(store.clone()),
            crate::state::watch::HubSettings::default(),
        );
        let follower = lessor.clone();
        let publisher = hub.clone();
        let commits = Arc::new(tokio::sync::Mutex::new(()));
        let stall = commits.clone();
        let on_effects = Box::new(move |effects: &crate::state::machine::Effects| {
            // The drive thread applies small changes itself, and tokio forbids `blocking_lock` there.
            while stall.try_lock().is_err() {
                std::thread::sleep(Duration::from_millis(1));
            }
            publisher.publish(&effects.events);
            for change in &effects.leases {
                follower.apply(change, Instant::now());
            }
        });
        let (consensus, threads) = consensus::tests::fixture::start(
            settings,
            machine,
            engine.clone(),
            events,
            links,
            on_effects,
        )
        .unwrap();
        let shutdown = CancellationToken::new();
        let (services, _) = services(Handles {
            limit: StoreLimit::new(
                None,
                1,
                dir.path().join("nospace"),
                store.clone(),
                consensus.clone(),
                published.clone(),
            ),
            consensus: consensus.clone(),
            store,
            hub,
            lessor: lessor.clone(),
            engine,
            published: published.clone(),
            tokens: Arc::default(),
            passwords: Arc::new(Passwords::new(4)),
            peers,
            cluster_id: 100,
            member_id: 1,
            archive_age: None,
            stopping: shutdown.clone(),
            settings: RpcSettings {
                memory_bytes: None,
                faults: None,
                has_eager_progress: true,
                reports_health: false,
                max_request_bytes: 1 << 20,
                max_txn_ops: 128,
                max_inflight_bytes: 1 << 30,
                max_response_bytes: usize::MAX,
                progress_notify_interval: Duration::from_secs(600),
                checks_reconfiguration: true,
                max_learners: 1,
                slow_request: Duration::from_secs(3600),
                traces: None,
            },
            long_reads: Handle::current(),
            audit_log,
            shutdown: shutdown.clone(),
        });
        Fixture {
            services,
            consensus,
            lessor,
            commits,
            published,
            shutdown,
            _threads: threads,
            _dir: dir,
        }
    }

    fn kv(&self) -> KvClient<GrpcServices> {
        KvClient::new(self.services.clone())
    }

    fn lease(&self) -> LeaseClient<GrpcServices> {
        LeaseClient::new(self.services.clone())
    }

    fn cluster(&self) -> ClusterClient<GrpcServices> {
        ClusterClient::new(self.services.clone())
    }

    fn maintenance(&self) -> MaintenanceClient<GrpcServices> {
        MaintenanceClient::new(self.services.clone())
    }

    async fn keep_alive(&self, id: i64) -> Result<i64> {
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
        let answers = self.lease().lease_keep_alive(requests).await?;
        let answer = answers.into_inner().message().await?;
        Ok(answer.expect("one answer").ttl)
    }

    async fn grant(&self, id: i64, ttl: i64) {
        let request = LeaseGrantRequest { id, ttl };
        self.lease().lease_grant(request).await.unwrap();
    }
}

fn serializable() -> RangeRequest {
    RangeRequest {
        key: b"a".to_vec().into(),
        serializable: true,
        ..RangeRequest::default()
    }
}

fn put(key: impl Into<bytes::Bytes>, value: impl Into<bytes::Bytes>) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T>, refusal: Refusal) {
    let status = outcome.expect_err("refused");
    assert_eq!(status.message(), refusal.text);
    assert_eq!(status.code(), refusal.code);
}

#[test]
fn every_declared_method_has_a_row_with_its_cardinality() {
    for service in crate::proto::POOL.services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            let row = api::METHODS.iter().find(|(row, _)| row.path == path);
            let streams = [method.is_client_streaming(), method.is_server_streaming()];
            let kind = row.expect(&path).0.cardinality;
            let expected = [kind == Cardinality::BidiStream, kind != Cardinality::Unary];
            assert_eq!(streams, expected, "{path}");
        }
    }
}

/// CLU-11.
#[tokio::test(flavor = "multi_thread")]
async fn a_learner_serves_only_serializable_reads_and_status() {
    let fixture = Fixture::new(&[member(1, true), member(2, false)]);
    fixture.kv().range(serializable()).await.unwrap();
    let status = fixture.maintenance().status(StatusRequest {}).await;
    let status = status.unwrap().into_inner();
    assert!(status.is_learner);
    assert_eq!(status.errors, ["etcdserver: no leader"]);

    let no = status::NOT_SUPPORTED_FOR_LEARNER;
    let mut linearizable = serializable();
    linearizable.serializable = false;
    assert_refused(fixture.kv().range(linearizable).await, no);
    let served = ["Range", "Status", "Snapshot", "ServerReflectionInfo"];
    for (method, _) in api::METHODS.iter() {
        let name = method.path.rsplit('/').next().unwrap();
        if !served.contains(&name) && method.path != "/grpc.health.v1.Health/Watch" {
            let refusal = fixture.status_of(method.path, &[], &[]).await;
            assert_eq!(refusal, (no.code, no.text.into()), "{name}");
        }
    }
}

/// GEN-11, GEN-18, GEN-19, MNT-2.
#[tokio::test(flavor = "multi_thread")]
async fn calls_that_require_a_leader_fail_at_once_without_one() {
    let fixture = Fixture::new(&[member(1, false), member(2, false)]);
    fixture.kv().range(serializable()).await.unwrap();
    for path in [raw::RANGE, raw::WATCH] {
        let refusal = fixture.status_of(path, &[("hasleader", "true")], &[]).await;
        assert_eq!(refusal, (Code::Unavailable, status::NO_LEADER.text.into()));
    }
    let mut watch = WatchClient::new(fixture.services.clone());
    watch.watch(tokio_stream::pending()).await.unwrap();

    let target = MoveLeaderRequest { target_id: 2 };
    let moved = fixture.maintenance().move_leader(target).await;
    assert_refused(moved, status::NOT_LEADER);
    let local = MemberListRequest::default();
    let members = fixture.cluster().member_list(local).await.unwrap();
    assert_eq!(members.into_inner().members.len(), 2);
}

/// CLU-6 to CLU-10, MNT-27.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_member_grows_only_as_far_as_is_safe() {
    let fixture = Fixture::alone();
    let cluster = || fixture.cluster();
    let urls = |port| member(port, false).peer_ur_ls;
    let add = async |peer_ur_ls, is_learner| {
        let request = MemberAddRequest {
            peer_ur_ls,
            is_learner,
        };
        cluster().member_add(request).await
    };
    for bad in ["", "nonsense", "http://a", "http://a:1/path"] {
        assert_refused(add(vec![bad.into()], false).await, status::MEMBER_BAD_URLS);
    }
    assert_refused(add(urls(1), true).await, status::PEER_URL_EXISTS);
    let added = add(urls(2), true).await.unwrap().into_inner();
    let learner = added.member.unwrap();
    assert!(learner.is_learner && learner.name.is_empty());
    assert_eq!(added.members.len(), 2);
    assert!(added.members.contains(&learner));
    assert_refused(add(urls(3), true).await, status::TOO_MANY_LEARNERS);

    let promote = async |id| cluster().member_promote(MemberPromoteRequest { id }).await;
    assert_refused(promote(99).await, status::MEMBER_NOT_FOUND);
    assert_refused(promote(1).await, status::MEMBER_NOT_LEARNER);
    assert_refused(promote(learner.id).await, status::LEARNER_NOT_READY);

    let move_to = async |target_id| {
        let request = MoveLeaderRequest { target_id };
        fixture.maintenance().move_leader(request).await
    };
    assert_refused(move_to(learner.id).await, status::BAD_LEADER_TRANSFEREE);
    assert_refused(move_to(99).await, status::BAD_LEADER_TRANSFEREE);
    move_to(1).await.unwrap();

    let update = async |id, peer_ur_ls| {
        let request = MemberUpdateRequest { id, peer_ur_ls };
        cluster().member_update(request).await
    };
    assert_refused(update(99, urls(4)).await, status::MEMBER_NOT_FOUND);
    assert_refused(update(learner.id, urls(1)).await, status::PEER_URL_EXISTS);
    let updated = update(learner.id, urls(4)).await.unwrap().into_inner();
    assert!(updated.members.iter().any(|one| one.peer_ur_ls == urls(4)));

    let remove = async |id| cluster().member_remove(MemberRemoveRequest { id }).await;
    assert_refused(remove(99).await, status::MEMBER_NOT_FOUND);
    assert_refused(remove(1).await, status::MEMBER_NOT_ENOUGH_STARTED);
    remove(learner.id).await.unwrap();
    assert_refused(remove(learner.id).await, status::MEMBER_NOT_FOUND);
    assert!(fixture.published.is_removed(learner.id));
    // A second voter is accepted. A third is refused until the second has started.
    add(urls(5), false).await.unwrap();
    assert_refused(add(urls(6), false).await, status::MEMBER_NOT_ENOUGH_STARTED);
}

async fn lock(services: GrpcServices, lease: i64) -> Result<Vec<u8>> {
    let name = "locks/db".into();
    let mut client = LockClient::new(services);
    let locked = client.lock(LockRequest { name, lease }).await?;
    Ok(locked.into_inner().key.to_vec())
}

/// If a lock's holder calls Lock again and cancels that call, it still holds the lock.
#[tokio::test(flavor = "multi_thread")]
async fn cancelling_a_second_call_keeps_a_held_lock() {
    let fixture = Fixture::alone();
    fixture.grant(1, 600).await;
    let key = lock(fixture.services.clone(), 1).await.unwrap();
    for round in 0..20 {
        let again = lock(fixture.services.clone(), 1);
        let _ = tokio::time::timeout(Duration::from_micros(round * 50), again).await;
        let request = RangeRequest {
            key: key.clone().into(),
            ..RangeRequest::default()
        };
        let found = fixture.kv().range(request).await.unwrap().into_inner();
        assert_eq!((found.count, found.kvs[0].create_revision), (1, 2));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelling_an_earlier_waiting_call_keeps_the_key_of_a_later_one() {
    let fixture = Fixture::alone();
    fixture.grant(1, 600).await;
    fixture.grant(2, 600).await;
    lock(fixture.services.clone(), 1).await.unwrap();
    let contenders = &fixture.services.api.contenders;
    let caller = Caller::default();
    let name = "locks/db".into();
    let earlier = contenders.enter(&caller, &name, 2, None).await.unwrap();
    let _later = contenders.enter(&caller, &name, 2, None).await.unwrap();

    let before_removal = fixture.consensus.status().applied_index;
    drop(earlier);
    while fixture.consensus.status().applied_index == before_removal {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(contenders.kv.reader.store.keys_total(), 2);
}

/// A cancelled waiting call deletes its key (LCK-7), even if an earlier call created that key.
#[tokio::test(flavor = "multi_thread")]
async fn cancelling_a_second_waiting_call_deletes_the_key() {
    let fixture = Fixture::alone();
    fixture.grant(1, 600).await;
    fixture.grant(2, 600).await;
    lock(fixture.services.clone(), 1).await.unwrap();
    let waiting = tokio::spawn(lock(fixture.services.clone(), 2));
    while !waiting.is_finished() {
        let again = lock(fixture.services.clone(), 2);
        let _ = tokio::time::timeout(Duration::from_millis(20), again).await;
    }
    assert_refused(waiting.await.unwrap(), status::SESSION_EXPIRED);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_logged_without_values_and_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let log = AuditLog::open(AuditSettings {
        path: path.clone(),
        rotation: Rotation {
            max_bytes: 1 << 20,
            max_age: None,
            max_backups: None,
            compresses: false,
        },
        classes: vec![AuditClass::Write, AuditClass::Read, AuditClass::Auth],
        prefixes: vec![b"a".to_vec(), b"locks/db/".to_vec()],
    });
    let fixture = Fixture::with_audit_log(&[member(1, false)], Some(Arc::new(log.unwrap())));
    let secret = "hidden";
    fixture.kv().put(put("a", secret)).await.unwrap();
    fixture.kv().put(put("b", secret)).await.unwrap();
    let mut lost = put("a", "");
    lost.lease = 9;
    fixture.kv().put(lost).await.unwrap_err();
    fixture.kv().range(serializable()).await.unwrap();
    let publish = command::Publish {
        member: Some(member(1, false)),
        version: Some(Version::OWN),
    };
    let published = fixture.consensus.propose(Origin::Member, publish);
    published.await.unwrap();
    let mut auth = AuthClient::new(fixture.services.clone());
    let user = AuthUserAddRequest {
        name: "ann".to_owned(),
        password: secret.to_owned(),
        ..AuthUserAddRequest::default()
    };
    auth.user_add(user).await.unwrap();
    let grant = AuthRoleGrantPermissionRequest {
        name: "reader".to_owned(),
        perm: Some(Permission {
            perm_type: permission::Type::Readwrite.into(),
            key: b"a".to_vec().into(),
            range_end: b"\0".to_vec().into(),
        }),
    };
    auth.role_grant_permission(grant).await.unwrap_err();
    let login = AuthenticateRequest {
        name: "ann".to_owned(),
        password: secret.to_owned(),
    };
    auth.authenticate(login).await.unwrap_err();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap_err();
    lock(fixture.services.clone(), 0).await.unwrap();
    // The lines are queued before the responses are sent, but written later.
    let expected = [
        r#""user":null,"method":"etcdserverpb.KV/Put","keys":[{"access":"write","key":"a"}],"revision":2,"code":"OK"}"#,
        r#""user":null,"method":"etcdserverpb.KV/Put","keys":[{"access":"write","key":"a"}],"code":"NotFound"}"#,
        r#""user":null,"method":"etcdserverpb.KV/Range","keys":[{"access":"read","key":"a"}],"revision":3,"code":"OK"}"#,
        r#""user":null,"method":"etcdserverpb.Auth/UserAdd","account":"ann","code":"OK"}"#,
        r#""user":null,"method":"etcdserverpb.Auth/RoleGrantPermission","keys":[{"access":"readwrite","key":"a","range_end":"\u0000"}],"role":"reader","code":"FailedPrecondition"}"#,
        r#""user":null,"method":"etcdserverpb.Auth/Authenticate","account":"ann","code":"FailedPrecondition"}"#,
        r#""user":null,"method":"etcdserverpb.Auth/AuthEnable","code":"FailedPrecondition"}"#,
        r#""user":null,"method":"v3lockpb.Lock/Lock","keys":[{"access":"write","key":"locks/db/","range_end":"locks/db0"}],"revision":4,"code":"OK"}"#,
    ];
    let mut text = String::new();
    let deadline = Instant::now() + Duration::from_secs(60);
    while text.lines().count() < expected.len() && Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(10)).await;
        text = std::fs::read_to_string(&path).unwrap();
    }
    let lines = text.lines().map(|line| line.split_once(',').unwrap().1);
    assert_eq!(lines.collect::<Vec<_>>(), expected);
    assert!(!text.contains(secret));
}
