//! Tests of the machine's own decisions: refused commands, alarms, leases, quotas, members and
//! reopening. tests/scripts covers the behaviour that clients see.

mod rights;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};

use super::command::{
    LeaseCheckpoint, LeaseCheckpoints, LeaseExpiry, MemberChange, MemberChangeKind, Publish,
};
use super::members::Identity;
use super::version::Version;
use super::*;
use crate::metrics;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response;
use crate::proto::etcdserverpb::{
    AlarmRequest, AlarmType, Compare, DeleteRangeRequest, LeaseRevokeRequest, Member, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use crate::proto::mvccpb::KeyValue;
use crate::proto::space::{Quota, QuotaRemoveRequest};
use crate::state::lease::table::{committed_keys, next_committed_key};
use crate::state::mvcc::QuotaError;
use crate::state::storage::{Settings, rows_touched};

struct Fixture {
    dir: tempfile::TempDir,
    engine: Arc<Engine>,
    machine: Machine,
    store: mvcc::Store,
    /// The term in which the fixture applies entries.
    term: u64,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture::open(tempfile::tempdir().unwrap())
    }

    fn open(dir: tempfile::TempDir) -> Fixture {
        let engine = Engine::open(dir.path(), &Settings::default()).unwrap();
        let engine = Arc::new(engine);
        let (machine, store) = Machine::open(engine.clone()).unwrap();
        Fixture {
            dir,
            engine,
            machine,
            store,
            term: 1,
        }
    }

    /// Reopens the machine. Flushes first, because the fixture has no raft log to replay.
    fn reopen(self) -> Fixture {
        self.engine.flush().unwrap();
        // RocksDB releases its directory lock when the last handle is dropped.
        drop((self.machine, self.store, self.engine));
        Fixture::open(self.dir)
    }

    fn stage<R: Request>(&mut self, request: R) -> Result<R::Reply, CommandError> {
        let command = Command {
            header: None,
            body: Some(request.into()),
        };
        let index = self.machine.last_applied().index;
        let reply = self.machine.apply(index + 1, self.term, &command);
        Ok(R::unwrap_reply(reply.unwrap()?).unwrap())
    }

    fn run<R: Request>(&mut self, request: R) -> Result<R::Reply, CommandError> {
        let reply = self.stage(request);
        self.machine.commit().unwrap();
        reply
    }

    fn compact(&mut self, revision: i64) {
        let physical = true;
        self.run(CompactionRequest { revision, physical }).unwrap();
        while self.machine.compaction_step().unwrap() {}
    }

    fn count(&self, key: &'static str) -> i64 {
        self.store.range(&get(key)).unwrap().count
    }

    /// Expects that other threads see these keys, in a list and one by one.
    #[track_caller]
    fn assert_lease_keys(&self, id: i64, expected: &[&str]) {
        let attachments = self.machine.published.attachments();
        let listed = committed_keys(&self.engine, &attachments, id).unwrap();
        assert_eq!(listed, expected);

        let mut from = Vec::new();
        for key in expected {
            let next = next_committed_key(&self.engine, &attachments, id, &from);
            assert_eq!(next, Ok(Some(key.as_bytes().to_vec())));
            from = format!("{key}\0").into_bytes();
        }
        let next = next_committed_key(&self.engine, &attachments, id, &from);
        assert_eq!(next, Ok(None));
    }
}

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest {
        key: Bytes::from_static(key.as_bytes()),
        value: Bytes::from_static(value.as_bytes()),
        ..PutRequest::default()
    }
}

fn leased(key: &'static str, lease: i64) -> PutRequest {
    PutRequest {
        lease,
        ..put(key, "")
    }
}

fn get(key: &'static str) -> RangeRequest {
    RangeRequest {
        key: Bytes::from_static(key.as_bytes()),
        ..RangeRequest::default()
    }
}

fn delete(key: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: Bytes::from_static(key.as_bytes()),
        ..DeleteRangeRequest::default()
    }
}

fn txn(ops: Vec<Op>) -> TxnRequest {
    TxnRequest {
        success: ops
            .into_iter()
            .map(|op| RequestOp { request: Some(op) })
            .collect(),
        ..TxnRequest::default()
    }
}

fn absent(key: &'static str) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Version as i32,
        key: Bytes::from_static(key.as_bytes()),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    }
}

/// etcd 3.5 crashes on this request.
#[test]
fn ignore_value_after_a_delete_fails_the_whole_transaction() {
    let mut fixture = Fixture::new();
    fixture.run(put("k", "v")).unwrap();
    let keep = PutRequest {
        ignore_value: true,
        ..put("k", "")
    };
    let request = txn(vec![
        Op::RequestPut(put("other", "")),
        Op::RequestDeleteRange(delete("k")),
        Op::RequestTxn(txn(vec![Op::RequestPut(keep)])),
    ]);
    assert_eq!(fixture.run(request), Err(CommandError::KeyNotFound));
    assert_eq!((fixture.count("k"), fixture.count("other")), (1, 0));
    assert_eq!(fixture.store.revision(), 2);
    fixture.run(put("k", "w")).unwrap();
    assert_eq!(fixture.store.revision(), 3);
}

#[test]
fn commands_of_one_batch_see_each_other() {
    let mut fixture = Fixture::new();
    fixture.stage(put("a", "1")).unwrap();
    let response = fixture.stage(delete("a")).unwrap();
    assert_eq!(response.response.deleted, 1);
    let create = TxnRequest {
        compare: vec![absent("a")],
        ..txn(vec![Op::RequestPut(put("a", "2"))])
    };
    assert!(fixture.stage(create).unwrap().succeeded);
    let at_old_revision = RangeRequest {
        revision: 2,
        ..get("a")
    };
    let response = fixture
        .stage(txn(vec![
            Op::RequestPut(put("b", "")),
            Op::RequestRange(at_old_revision),
        ]))
        .unwrap();
    let Some(Response::ResponseRange(range)) = &response.responses[1].response else {
        panic!("{response:?}");
    };
    assert_eq!(range.count, 1);
    let effects = fixture.machine.commit().unwrap();
    let revisions: Vec<i64> = effects.events.iter().map(|each| each.revision).collect();
    assert_eq!(revisions, [2, 3, 4, 5]);
    assert_eq!(effects.revision, 5);
}

#[test]
fn revoking_a_lease_deletes_its_keys_in_one_revision() {
    let mut fixture = Fixture::new();
    let grant = |id| LeaseGrantRequest { id, ttl: 60 };
    fixture.run(grant(7)).unwrap();
    assert_eq!(fixture.run(grant(7)), Err(CommandError::LeaseExists));
    assert_eq!(
        fixture.run(LeaseGrantRequest {
            id: 8,
            ttl: 9_000_000_001
        }),
        Err(CommandError::LeaseTtlTooLarge)
    );
    for key in ["x", "w", "stays"] {
        fixture.run(leased(key, 7)).unwrap();
    }
    fixture.run(put("stays", "without lease")).unwrap();
    let unknown = leased("y", 9);
    assert_eq!(fixture.run(unknown), Err(CommandError::LeaseNotFound));
    let mut fixture = fixture.reopen();
    let response = fixture.stage(LeaseRevokeRequest { id: 7 }).unwrap();
    assert_eq!(response.header.unwrap().revision, 6);
    let effects = fixture.machine.commit().unwrap();
    assert_eq!(effects.leases, [LeaseChange::Revoked { id: 7 }]);
    let keys: Vec<_> = effects.events[0]
        .events
        .iter()
        .map(|event| event.key.clone())
        .collect();
    assert_eq!(keys, ["w", "x"]);
    assert_eq!(
        fixture.run(LeaseRevokeRequest { id: 7 }),
        Err(CommandError::LeaseNotFound)
    );
}

/// The revocation and the new grant are in the same batch.
#[test]
fn a_lease_with_many_keys_can_be_revoked_and_granted_again_at_once() {
    let mut fixture = Fixture::new();
    let grant = LeaseGrantRequest { id: 7, ttl: 60 };
    fixture.run(grant).unwrap();
    for key in ["a", "b", "c"] {
        fixture.run(leased(key, 7)).unwrap();
    }
    fixture.stage(leased("d", 7)).unwrap();
    fixture.stage(LeaseRevokeRequest { id: 7 }).unwrap();
    fixture.stage(grant).unwrap();
    fixture.run(leased("b", 7)).unwrap();
    let fixture = fixture.reopen();
    let attached = fixture.machine.leases.attachments().read();
    assert_eq!(Vec::from_iter(attached.keys(7).unwrap()), ["b"]);
}

#[test]
fn the_keys_of_a_lease_are_read_without_those_that_it_has_lost() {
    let mut fixture = Fixture::new();
    fixture.run(LeaseGrantRequest { id: 7, ttl: 60 }).unwrap();
    for key in ["a", "b", "c", "d", "e"] {
        fixture.run(leased(key, 7)).unwrap();
    }
    fixture.run(delete("a")).unwrap();
    fixture.run(put("d", "")).unwrap();
    // A staged change of another lease does not matter.
    fixture.stage(LeaseGrantRequest { id: 8, ttl: 60 }).unwrap();
    fixture.stage(leased("f", 8)).unwrap();

    let read = || fixture.assert_lease_keys(7, &["b", "c", "e"]);
    assert_eq!(rows_touched(read), 0);
}

#[test]
fn other_threads_see_the_keys_of_a_lease_change_only_at_a_commit() {
    let mut fixture = Fixture::new();
    let grant = LeaseGrantRequest { id: 7, ttl: 60 };
    fixture.run(grant).unwrap();
    fixture.run(leased("a", 7)).unwrap();

    fixture.stage(leased("b", 7)).unwrap();
    fixture.assert_lease_keys(7, &["a"]);
    fixture.machine.commit().unwrap();

    fixture.stage(delete("a")).unwrap();
    fixture.assert_lease_keys(7, &["a", "b"]);
    fixture.machine.commit().unwrap();

    fixture.stage(LeaseRevokeRequest { id: 7 }).unwrap();
    fixture.assert_lease_keys(7, &["b"]);
    fixture.stage(grant).unwrap();
    fixture.assert_lease_keys(7, &["b"]);
    fixture.machine.commit().unwrap();
    fixture.assert_lease_keys(7, &[]);
}

#[test]
fn alarms_refuse_commands_and_survive_a_restart() {
    let mut fixture = Fixture::new();
    fixture.run(put("a", "")).unwrap();
    let alarm = |action: AlarmAction, alarm: AlarmType| AlarmRequest {
        action: action as i32,
        member_id: 5,
        alarm: alarm as i32,
    };
    fixture
        .stage(alarm(AlarmAction::Activate, AlarmType::Nospace))
        .unwrap();
    // An alarm must not be visible before the writes that precede it.
    assert_eq!(fixture.machine.published().alarms().len(), 0);
    fixture.machine.commit().unwrap();
    assert_eq!(fixture.machine.published().alarms().len(), 1);
    // Id 5 is not a member, so it must not get a metrics label.
    let gauge = &metrics::DEBUGGING_SERVER_ALARMS;
    assert!(gauge.remove_label_values(&["5", "NOSPACE"]).is_err());
    let mut fixture = fixture.reopen();
    assert_eq!(fixture.machine.published().alarms().len(), 1);
    assert_eq!(fixture.run(put("b", "")), Err(CommandError::NoSpace));
    assert_eq!(fixture.run(delete("a")).unwrap().response.deleted, 1);
    fixture
        .run(alarm(AlarmAction::Activate, AlarmType::Corrupt))
        .unwrap();
    let refused = fixture.run(delete("a")).unwrap_err();
    assert_eq!(refused, CommandError::Corrupt);
    let all = fixture
        .run(alarm(AlarmAction::Get, AlarmType::None))
        .unwrap();
    assert_eq!(all.alarms.len(), 2);
    for kind in [AlarmType::Corrupt, AlarmType::Nospace] {
        let gone = fixture.run(alarm(AlarmAction::Deactivate, kind)).unwrap();
        assert_eq!(gone.alarms.len(), 1);
    }
    fixture.run(put("b", "")).unwrap();
}

fn member(id: u64, url: &str) -> Member {
    Member {
        id,
        peer_ur_ls: vec![url.to_owned()],
        ..Member::default()
    }
}

fn change(kind: MemberChangeKind, member: Member) -> MemberChange {
    MemberChange {
        kind: kind as i32,
        member: Some(member),
        max_learners: 1,
    }
}

fn ids(members: &[Member]) -> Vec<u64> {
    members.iter().map(|member| member.id).collect()
}

/// A new cluster of the members 1 and 2.
fn pair() -> Fixture {
    bootstrap(2, members::Start::NewCluster)
}

fn publish(id: u64, version: Option<Version>) -> Publish {
    let member = Some(member(id, ""));
    Publish { member, version }
}

fn bootstrap(size: usize, start: members::Start) -> Fixture {
    let members = &[member(1, "http://a:1"), member(2, "http://b:1")][..size];
    let fixture = Fixture::new();
    let identity = Identity {
        cluster_id: 100,
        member_id: 1,
    };
    identity.bootstrap(&fixture.engine, members, start).unwrap();
    fixture.reopen()
}

#[test]
fn a_new_clusters_first_state_is_applied() {
    let mut fixture = pair();
    assert_eq!(fixture.machine.last_applied(), members::FIRST_ENTRY);
    let conf = Conf {
        voters: vec![1, 2],
        learners: Vec::new(),
    };
    assert_eq!(fixture.machine.conf(), conf);
    // Publishing changes only the name and the client URLs.
    let published = Member {
        name: "one".to_owned(),
        client_ur_ls: vec!["http://a:2".to_owned()],
        is_learner: true,
        ..member(1, "http://elsewhere:1")
    };
    let publish = |member| Publish {
        member: Some(member),
        version: None,
    };
    fixture.run(publish(published)).unwrap();
    fixture.run(publish(member(9, "http://c:1"))).unwrap();
    let members = fixture.machine.published().members();
    assert_eq!(ids(&members), [1, 2]);
    assert_eq!(members[0].name, "one");
    assert_eq!(members[0].peer_ur_ls, ["http://a:1"]);
    assert_eq!(fixture.machine.conf(), conf);
}

#[test]
fn a_joining_member_has_no_configuration_before_its_snapshot() {
    let fixture = bootstrap(2, members::Start::Joining);
    assert_eq!(fixture.machine.last_applied(), (0, 0).into());
    assert_eq!(fixture.machine.conf(), Conf::default());
    assert_eq!(ids(&fixture.machine.published().members()), [1, 2]);
}

/// Covers CLU-6, CLU-8, CLU-9 and CLU-10.
#[test]
fn membership_changes_are_validated() {
    use MemberChangeKind::{Add, AddLearner, Promote, Remove, Update};
    let mut fixture = bootstrap(1, members::Start::NewCluster);
    let refused = [
        (Add, member(1, "http://b:1"), CommandError::MemberExists),
        (Add, member(2, "http://a:1"), CommandError::PeerUrlExists),
        (Promote, member(2, ""), CommandError::MemberNotFound),
        (Promote, member(1, ""), CommandError::MemberNotLearner),
        (Remove, member(2, ""), CommandError::MemberNotFound),
        (Remove, member(1, ""), CommandError::LastVoter),
        (
            Update,
            member(2, "http://b:1"),
            CommandError::MemberNotFound,
        ),
    ];
    for (kind, member, error) in refused {
        let outcome = fixture.run(change(kind, member.clone()));
        assert_eq!(outcome, Err(error), "{kind:?} {member:?}");
    }
    let members = fixture
        .run(change(AddLearner, member(2, "http://b:1")))
        .unwrap();
    assert!(members[1].is_learner);
    assert_eq!(fixture.machine.conf().learners, [2]);
    assert_eq!(
        fixture.run(change(AddLearner, member(3, "http://c:1"))),
        Err(CommandError::TooManyLearners)
    );
    assert_eq!(
        fixture.run(change(Update, member(2, "http://a:1"))),
        Err(CommandError::PeerUrlExists)
    );
    fixture
        .run(change(Update, member(2, "http://d:1")))
        .unwrap();
    fixture.run(change(Promote, member(2, ""))).unwrap();
    let mut fixture = fixture.reopen();
    assert_eq!(fixture.machine.conf().voters, [1, 2]);
    let members = fixture.machine.published().members();
    assert_eq!(members[1].peer_ur_ls, ["http://d:1"]);

    assert_eq!(
        ids(&fixture.run(change(Remove, member(1, ""))).unwrap()),
        [2]
    );
    let mut fixture = fixture.reopen();
    // A removed id cannot be used again.
    for kind in [Add, AddLearner, Promote, Remove, Update] {
        let outcome = fixture.run(change(kind, member(1, "http://e:1")));
        assert_eq!(outcome, Err(CommandError::MemberNotFound), "{kind:?}");
    }
    assert!(fixture.machine.published().is_removed(1));
    assert!(!fixture.machine.published().is_removed(2));
}

#[test]
fn a_forced_cluster_ignores_old_membership_changes() {
    let mut fixture = pair();
    fixture.run(put("kept", "")).unwrap();
    fixture.machine.force_alone(1, 5).unwrap();
    let mut fixture = fixture.reopen();
    assert_eq!(fixture.machine.conf().voters, [1]);
    assert_eq!(fixture.count("kept"), 1);
    let changes = fixture.store.changes().unwrap();
    assert_eq!(Contents::forced_term_in(&changes), Ok(5));
    // Simulate a membership change that was logged before `--force-new-cluster` was used.
    let add = change(MemberChangeKind::Add, member(3, "http://c:1"));
    fixture.term = 5;
    assert_eq!(fixture.run(add.clone()), Err(CommandError::LeaderChanged));
    fixture.term = 6;
    fixture.run(add).unwrap();
    assert_eq!(fixture.machine.conf().voters, [1, 3]);
}

/// Skipping the entry would make this member's data diverge.
#[test]
fn an_entry_of_a_later_release_is_not_applied() {
    let mut fixture = bootstrap(1, members::Start::NewCluster);
    let mut change = change(MemberChangeKind::Remove, member(1, ""));
    change.kind = 77;
    let commands = [
        (None, UnknownCommand::Body),
        (
            Some(command::AuthChange::default().into()),
            UnknownCommand::Body,
        ),
        (Some(change.into()), UnknownCommand::MemberChange(77)),
    ];
    let applied = fixture.machine.last_applied();
    for (body, expected) in commands {
        let command = Command { header: None, body };
        let fault = fixture.machine.apply(applied.index + 1, 1, &command);
        assert_eq!(fault.unwrap_err(), ApplyFault::Unknown(expected));
        assert_eq!(fixture.machine.last_applied(), applied);
    }
}

#[test]
fn the_cluster_works_at_its_oldest_members_version() {
    let later = Version {
        major: 3,
        minor: 8,
        commands: 5,
    };
    let mut fixture = pair();
    let published = fixture.machine.published();
    assert_eq!(published.cluster_version(), None);
    // Member 2's version is still unknown, so the cluster gets the first release's version.
    fixture.run(publish(1, Some(later))).unwrap();
    assert_eq!(published.cluster_version(), Some(Version::FIRST));
    fixture.run(publish(2, None)).unwrap();
    assert_eq!(published.cluster_version(), Some(Version::FIRST));
    assert!(published.may_propose(&put("k", "").into()));
    let mut fixture = fixture.reopen();
    let published = fixture.machine.published();
    assert_eq!(published.cluster_version(), Some(Version::FIRST));
    assert_eq!(published.version_of(1), Some(later));
    // The cluster version rises when the last member of the older release leaves. It never falls.
    let remove = change(MemberChangeKind::Remove, member(2, ""));
    fixture.run(remove).unwrap();
    assert_eq!(published.cluster_version(), Some(later));
    fixture.run(publish(1, None)).unwrap();
    assert_eq!(published.cluster_version(), Some(later));
    fixture.engine.flush().unwrap();
    let reopened = Machine::open(fixture.engine.clone()).err().unwrap();
    let text = reopened.to_string();
    assert!(
        text.starts_with("invalid downgrade: server version is lower"),
        "{text}"
    );
}

#[test]
fn a_downgrade_needs_every_member_and_locks_out_no_release() {
    let earlier = Version {
        commands: 2,
        ..Version::OWN
    };
    let later = Version {
        commands: 4,
        ..Version::OWN
    };
    let target = Some(Version::FIRST);
    let downgrade = command::Downgrade { target };
    let mut fixture = pair();
    let published = fixture.machine.published();
    fixture.run(publish(1, Some(Version::OWN))).unwrap();
    for version in [later, earlier, later] {
        fixture.run(publish(2, Some(version))).unwrap();
        assert_eq!(published.may_propose(&downgrade.into()), version != earlier);
        assert_eq!(published.cluster_version(), Some(earlier));
    }
    fixture.run(downgrade).unwrap();
    assert_eq!(fixture.reopen().machine.published().downgrade(), target);
}

/// etcd issue 15247: an expiry from another term is stale, because a new leader extends all leases.
#[test]
fn only_the_terms_own_leader_ends_a_lease() {
    let mut fixture = Fixture::new();
    fixture.run(LeaseGrantRequest { id: 7, ttl: 600 }).unwrap();
    let checkpoints = |term, sequence, remaining_seconds| LeaseCheckpoints {
        checkpoints: vec![LeaseCheckpoint {
            id: 7,
            remaining_seconds,
        }],
        term,
        sequence,
    };
    let remaining = |fixture: &Fixture| fixture.machine.leases().next().unwrap().remaining_seconds;
    // The fixture applies every command in term 1, so expiries from terms 0 and 2 are refused.
    for term in [0, 2] {
        let outcome = fixture.run(LeaseExpiry { id: 7, term });
        assert_eq!(outcome.unwrap_err(), CommandError::LeaderChanged);
        let outcome = fixture.run(checkpoints(term, 1, 300));
        assert_eq!(outcome.unwrap_err(), CommandError::LeaderChanged);
    }
    assert_eq!(remaining(&fixture), 0);
    fixture.run(checkpoints(1, 2, 300)).unwrap();
    let mut fixture = fixture.reopen();
    assert_eq!(remaining(&fixture), 300);
    fixture.stage(LeaseExpiry { id: 7, term: 1 }).unwrap();
    let effects = fixture.machine.commit().unwrap();
    assert_eq!(effects.leases, [LeaseChange::Revoked { id: 7 }]);
}

#[test]
fn the_apply_thread_reads_little_for_a_reply_and_nothing_without_a_client() {
    let mut fixture = Fixture::new();
    for key in 0..500 {
        let key = format!("k{key}").into();
        fixture.stage(PutRequest { key, ..put("", "") }).unwrap();
    }
    fixture.machine.commit().unwrap();
    let list = Op::RequestRange(RangeRequest {
        range_end: "l".into(),
        ..get("k")
    });
    let mut ops = vec![list; 20];
    ops.insert(10, Op::RequestPut(put("k1", "new")));
    let command = Command {
        header: None,
        body: Some(txn(ops).into()),
    };
    let mut apply = |audience, max_rows| {
        let machine = &mut fixture.machine;
        let index = machine.last_applied().index + 1;
        let mut reply = None;
        let rows = rows_touched(|| reply = machine.apply_for(audience, index, 1, &command).ok());
        assert!(rows <= max_rows, "{rows} rows were touched");
        let report = machine.report(command.clone()).unwrap();
        machine.commit().unwrap();
        (reply.unwrap().unwrap(), report)
    };
    assert!(apply(Audience::Nobody, 2).1.reads.is_none());
    let (mut reply, report) = apply(Audience::Client, 30);

    // The reply shows the state within the transaction, even after later changes.
    fixture.run(delete("k1")).unwrap();
    fixture.compact(fixture.store.revision());
    fixture.engine.rewrite_all();
    report.complete(&mut reply).unwrap();
    let Reply::Txn(reply) = reply else {
        panic!("{reply:?}");
    };
    let versions_of_k1 = reply.responses.iter().filter_map(|op| match &op.response {
        Some(Response::ResponseRange(range)) => {
            assert_eq!((range.count, range.kvs.len()), (500, 500));
            Some(KeyValue::decode(range.kvs[1].clone()).unwrap().version)
        }
        _ => None,
    });
    assert_eq!(Vec::from_iter(versions_of_k1), [[2; 10], [3; 10]].concat());
}

/// The deleted key-value pairs must still be readable after a compaction.
#[test]
fn the_pairs_of_a_large_deletion_are_read_after_it() {
    let mut fixture = Fixture::new();
    let large = |key| PutRequest {
        value: vec![7; 5000].into(),
        ..put(key, "")
    };
    fixture.run(large("a")).unwrap();
    fixture.run(put("b", "small")).unwrap();
    fixture.stage(large("c")).unwrap();
    let all = DeleteRangeRequest {
        range_end: Bytes::from_static(b"d"),
        prev_kv: true,
        ..delete("a")
    };
    let deletion = fixture.run(all).unwrap();
    assert_eq!(
        (deletion.response.deleted, deletion.response.prev_kvs.len()),
        (3, 0)
    );
    fixture.compact(fixture.store.revision());
    let previous = deletion.previous.unwrap();
    assert!(previous.has_large());
    let pairs = previous.read_all().unwrap();
    let pairs = pairs.into_iter().map(|pair| {
        let pair = KeyValue::decode(pair).unwrap();
        (pair.key, pair.value.len())
    });
    let expected = [("a", 5000), ("b", 5), ("c", 5000)];
    assert!(pairs.eq(expected.map(|(key, len)| (key.into(), len))));
}

/// etcd 3.7.3 loses this key and crashes on the next read: its compaction keeps the deletion and
/// drops the later put of the same revision. etcd's duplicate-key check misses this case because
/// the delete is open-ended.
#[test]
fn a_key_deleted_and_put_in_the_compacted_revision_survives() {
    let mut fixture = Fixture::new();
    fixture.run(put("k", "old")).unwrap();
    let to_the_end = DeleteRangeRequest {
        range_end: Bytes::from_static(&[0]),
        ..delete("k")
    };
    let replace = txn(vec![
        Op::RequestDeleteRange(to_the_end),
        Op::RequestPut(put("k", "new")),
    ]);
    let revision = fixture.run(replace).unwrap().header.unwrap().revision;
    fixture.run(put("other", "")).unwrap();
    fixture.compact(revision);
    let fixture = fixture.reopen();
    let at_compacted = RangeRequest {
        revision,
        ..get("k")
    };
    for request in [get("k"), at_compacted] {
        let found = fixture.store.range(&request).unwrap();
        assert_eq!((found.count, found.kvs.len()), (1, 1));
    }
}

fn quota(prefix: &'static str, max_keys: i64, max_bytes: i64) -> Quota {
    let prefix = prefix.into();
    Quota {
        prefix,
        max_keys,
        max_bytes,
    }
}

/// The puts are not committed in between, so each quota check must include the earlier staged puts.
#[test]
fn quotas_refuse_only_growth_beyond_their_limit() {
    let keys = |needed, limit| Some(CommandError::Quota(QuotaError::Keys { needed, limit }));
    let bytes = |needed, limit| Some(CommandError::Quota(QuotaError::Bytes { needed, limit }));
    let mut fixture = Fixture::new();
    fixture.stage(put("ab1", "too large")).unwrap();
    fixture.stage(quota("a", 2, 0)).unwrap();
    fixture.stage(quota("ab", 0, 7)).unwrap();
    for (key, value, error) in [
        ("ab1", "smaller", None),
        ("ab1", "as long", None),
        ("ab2", "", bytes(13, 7)),
        ("ab1", "", None),
        ("ab2", "1", None),
        ("ab2", "12", bytes(8, 7)),
        ("ac", "", keys(3, 2)),
        ("b", "", None),
    ] {
        assert_eq!(fixture.stage(put(key, value)).err(), error, "{key}={value}");
    }
    let create_and = |op| txn(vec![Op::RequestPut(put("ac", "")), op]);
    let refused = fixture.run(create_and(Op::RequestDeleteRange(delete("b"))));
    assert_eq!((refused.err(), fixture.count("b")), (keys(3, 2), 1));
    let replace = create_and(Op::RequestDeleteRange(delete("ab1")));
    fixture.run(replace).unwrap();

    let mut fixture = fixture.reopen();
    assert_eq!(fixture.run(put("ad", "")).err(), keys(3, 2));
    fixture.run(quota("a", 1, 0)).unwrap();
    assert_eq!(fixture.run(put("ad", "")).err(), keys(3, 1));
    let prefix = "a".into();
    fixture.run(QuotaRemoveRequest { prefix }).unwrap();
    fixture.run(put("ad", "")).unwrap();
    let outcomes = ["1", "2", "3", "4", "5", "6", "7", "8"].map(|it| fixture.run(quota(it, 1, 0)));
    let too_many = CommandError::Quota(QuotaError::TooMany);
    assert_eq!(outcomes[6..], [Ok(()), Err(too_many)]);
}

#[test]
fn a_predicted_quota_error_is_the_one_that_the_machine_returns() {
    const KEYS: [&str; 6] = ["a1", "a2", "a3", "ab1", "ab2", "b"];
    let mut fixture = Fixture::new();
    fixture.run(quota("a", 3, 0)).unwrap();
    fixture.run(quota("ab", 0, 10)).unwrap();
    let mut random = StdRng::seed_from_u64(1);
    let mut predictions = 0;
    for _ in 0..1000 {
        let mut has_deletion = false;
        let [success, failure] = [(); 2].map(|()| {
            let keys = KEYS.choose_multiple(&mut random, 2);
            let ops = keys.map(|&key| match random.random_range(0..10) {
                0 | 1 => {
                    has_deletion = true;
                    Op::RequestDeleteRange(delete(key))
                }
                2 => Op::RequestRange(get(key)),
                len => Op::RequestPut(put(key, &"123456"[..len - 3])),
            });
            txn(ops.collect()).success
        });
        let request = TxnRequest {
            compare: vec![absent(KEYS.choose(&mut random).unwrap())],
            success,
            failure,
        };
        let predicted = txn::exceeded_quota(&fixture.store, &request).unwrap();
        assert!(predicted.is_none() || txn::may_exceed_quota(&fixture.store, &request));
        let refusal = fixture.run(request).err();
        if predicted.is_some() || !has_deletion {
            assert_eq!(predicted.map(CommandError::Quota), refusal);
        }
        predictions += usize::from(predicted.is_some());
    }
    assert!(predictions > 100, "{predictions}");
}

#[test]
fn a_quota_needs_every_member_and_locks_out_earlier_releases() {
    let mut fixture = pair();
    let published = fixture.machine.published();
    for (id, commands, may_propose) in [(1, 4, false), (2, 2, false), (2, 4, true)] {
        let version = Some(Version {
            commands,
            ..Version::OWN
        });
        fixture.run(publish(id, version)).unwrap();
        assert_eq!(published.may_propose(&quota("a", 1, 0).into()), may_propose);
    }
    assert_eq!(published.cluster_version().unwrap().commands, 2);
    fixture.run(quota("a", 1, 0)).unwrap();
    assert_eq!(published.cluster_version(), Some(Version::QUOTAS));
}

#[test]
fn an_import_keeps_a_downgrade_that_etcd_has_begun() {
    let imported = ImportedCluster {
        applied: (5, 1).into(),
        members: vec![member(1, "http://a:1")],
        downgrade: Some(Version::FIRST),
        ..ImportedCluster::default()
    };
    let fixture = Fixture::new();
    imported.write(&fixture.engine, None).unwrap();

    let published = fixture.reopen().machine.published();
    assert_eq!(published.downgrade(), Some(Version::FIRST));
}

#[test]
fn publishing_a_member_has_etcds_label_in_the_metrics() {
    let body = Body::from(publish(1, None));
    assert_eq!(body.metric_label(), Some("ClusterMemberAttrSet"));
}
