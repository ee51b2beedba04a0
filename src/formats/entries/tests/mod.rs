//! Tests of both entry formats (etcd's, and the *first format*, which is only read), and of
//! how the machine applies entries when another member may run etcd. `tests/mixed` covers the same
//! kinds of entries in a cluster with real etcd.

mod accounts;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use prost::encoding::message;

use super::beside_etcd::commands::{check_beside_etcd, check_beside_etcd_3_5};
use super::messages::{Attributes, InternalLogin, MemberAttributes, field};
use super::*;
use crate::formats::earlier::tests::{first_format_entries, first_format_entry};
use crate::formats::wal::Entry;
use crate::proto::authpb::Permission;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{self as pb, Member};
use crate::proto::fields;
use crate::proto::space::{Quota, QuotaRemoveRequest};
use crate::state::auth::{self, AuthInfo, Denied, TokenChange};
use crate::state::machine::command::{
    AuthChange, AuthChangeKind as Change, Command, Downgrade, Header, LeaseCheckpoint,
    LeaseCheckpoints, LeaseExpiry, Login, MemberChange, MemberChangeKind as Kind, Origin, Publish,
    Version,
};
use crate::state::machine::members::{Identity, Start};
use crate::state::machine::version::KEY_OF_NEXT_SET;
use crate::state::machine::{CommandError, Machine, Reply};
use crate::state::storage::{Batch, Engine, MetaRows as _, Settings};

const TERM: u64 = 2;

/// Member 1 of a cluster with the members 1 and 2.
struct Fixture {
    machine: Machine,
    engine: Arc<Engine>,
    _dir: tempfile::TempDir,
}

impl Fixture {
    fn new(start: Start) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let engine = Arc::new(Engine::open(dir.path(), &Settings::default()).unwrap());
        let identity = Identity {
            cluster_id: 7,
            member_id: 1,
        };
        identity
            .bootstrap(&engine, &[member(1), member(2)], start)
            .unwrap();
        let (machine, _) = Machine::open(engine.clone()).unwrap();
        Fixture {
            machine,
            engine,
            _dir: dir,
        }
    }

    /// A cluster in which member 2 runs etcd.
    fn mixed() -> Fixture {
        let mut fixture = Fixture::new(Start::NewCluster);
        fixture.propose(publish(1)).unwrap();
        let attributes = Attributes {
            name: "etcd".to_owned(),
            client_urls: Vec::new(),
        };
        let request = MemberAttributes {
            member_id: 2,
            attributes,
        };
        fixture
            .apply(of_etcd(field::MEMBER_ATTRIBUTES, &request))
            .unwrap();
        fixture
    }

    fn with_auth(mut self) -> Fixture {
        let root = || auth::ROOT.to_owned();
        let name = root();
        for change in [
            Change::UserAdd(pb::AuthUserAddRequest {
                name,
                ..Default::default()
            }),
            Change::UserGrantRole(pb::AuthUserGrantRoleRequest {
                user: root(),
                role: root(),
            }),
            Change::Enable(pb::AuthEnableRequest {}),
        ] {
            self.propose(auth_change(change)).unwrap();
        }
        self
    }

    /// The entry that this member would propose on its own behalf, not for a client.
    fn entry(&self, body: impl Into<Body>) -> Entry {
        let published = self.machine.published();
        encode(Origin::Member.header(1), body.into(), || {
            published.stele_members()
        })
    }

    fn propose(&mut self, body: impl Into<Body>) -> Result<Reply, CommandError> {
        self.apply(self.entry(body))
    }

    fn apply(&mut self, entry: Entry) -> Result<Reply, CommandError> {
        let command = decode(entry).unwrap().unwrap();
        let index = self.machine.last_applied().index + 1;
        self.machine.apply(index, TERM, &command).unwrap()
    }
}

fn decode(entry: Entry) -> Result<Option<Command>, EntryError> {
    EntryDecoder::default().command(&Entry {
        term: TERM,
        ..entry
    })
}

/// An entry as etcd proposes it without a user: the request, then a header with an id.
fn of_etcd(number: u32, request: &impl Message) -> Entry {
    let mut data = Vec::new();
    message::encode(number, request, &mut data);
    message::encode(field::HEADER, &Origin::Anybody.header(9), &mut data);
    entry_with(data)
}

fn entry_with(data: impl Into<Bytes>) -> Entry {
    Entry {
        data: data.into(),
        ..Entry::default()
    }
}

fn member(id: u64) -> Member {
    let peer_ur_ls = vec![format!("http://member{id}:2380")];
    Member {
        id,
        peer_ur_ls,
        ..Member::default()
    }
}

fn publish(id: u64) -> Publish {
    Publish {
        member: Some(member(id)),
        version: Some(Version::OWN),
    }
}

fn change(kind: Kind, member: Member) -> MemberChange {
    MemberChange {
        kind: kind.into(),
        member: Some(member),
        max_learners: 3,
    }
}

fn auth_change(change: Change) -> AuthChange {
    AuthChange {
        change: Some(change),
    }
}

fn grant_permission(range_end: &'static str, perm_type: i32) -> AuthChange {
    let perm = Permission {
        perm_type,
        key: "a".into(),
        range_end: range_end.into(),
    };
    auth_change(Change::RoleGrantPermission(
        pb::AuthRoleGrantPermissionRequest {
            name: "role".to_owned(),
            perm: Some(perm),
        },
    ))
}

fn put() -> pb::PutRequest {
    pb::PutRequest {
        key: "k".into(),
        ..Default::default()
    }
}

fn txn(ops: impl IntoIterator<Item = Op>) -> pb::TxnRequest {
    let success = ops
        .into_iter()
        .map(|op| pb::RequestOp { request: Some(op) });
    pb::TxnRequest {
        success: success.collect(),
        ..Default::default()
    }
}

fn quota() -> Quota {
    Quota {
        prefix: "k".into(),
        max_keys: 1,
        max_bytes: 0,
    }
}

fn release(minor: u32) -> Version {
    Version {
        major: 3,
        minor,
        commands: 0,
    }
}

/// Add a new command at the end, because the samples of the first format have this order.
fn every_command() -> Vec<Body> {
    let checkpoint = LeaseCheckpoint {
        id: 7,
        remaining_seconds: 5,
    };
    let learner = Member {
        is_learner: true,
        ..member(3)
    };
    let mut commands: Vec<Body> = vec![
        put().into(),
        pb::DeleteRangeRequest {
            key: "k".into(),
            ..Default::default()
        }
        .into(),
        txn([Op::RequestPut(put())]).into(),
        pb::CompactionRequest {
            revision: 3,
            physical: true,
        }
        .into(),
        pb::LeaseGrantRequest { id: 7, ttl: 1 }.into(),
        pb::LeaseRevokeRequest { id: 7 }.into(),
        LeaseExpiry { id: 7, term: TERM }.into(),
        LeaseCheckpoints {
            checkpoints: vec![checkpoint],
            term: TERM,
            sequence: 4,
        }
        .into(),
        pb::AlarmRequest {
            action: 1,
            member_id: 2,
            alarm: 1,
        }
        .into(),
        Login {
            user: "u".to_owned(),
            secret: "hidden".to_owned(),
            auth_revision: 5,
        }
        .into(),
        Publish {
            version: Some(Version {
                commands: 5,
                ..release(7)
            }),
            ..publish(1)
        }
        .into(),
        release(6).into(),
        Downgrade {
            target: Some(release(6)),
        }
        .into(),
        Downgrade { target: None }.into(),
        quota().into(),
        QuotaRemoveRequest { prefix: "k".into() }.into(),
        grant_permission("b", 2).into(),
        change(Kind::AddLearner, learner).into(),
    ];
    let kinds = [Kind::Add, Kind::Promote, Kind::Remove, Kind::Update];
    commands.extend(kinds.map(|kind| change(kind, member(3)).into()));
    let changes = [
        Change::Enable(Default::default()),
        Change::Disable(Default::default()),
        Change::UserAdd(Default::default()),
        Change::UserDelete(Default::default()),
        Change::UserChangePassword(Default::default()),
        Change::UserGrantRole(Default::default()),
        Change::UserRevokeRole(Default::default()),
        Change::RoleAdd(Default::default()),
        Change::RoleDelete(Default::default()),
        Change::RoleRevokePermission(Default::default()),
    ];
    commands.extend(changes.map(|change| auth_change(change).into()));
    commands
}

#[test]
fn every_command_is_read_back() {
    let user = AuthInfo {
        user: "alice".into(),
        auth_revision: 4,
    };
    let header = Origin::User(user).header(u64::MAX);
    for body in every_command() {
        let entry = encode(header.clone(), body.clone(), || None);
        assert!(entry.context.is_empty());
        assert_eq!(proposal_id(&entry), Some(u64::MAX), "{body:?}");
        let command = decode(entry).unwrap().unwrap();
        let read = command.header.unwrap();
        assert_eq!(command.body.as_ref(), Some(&body));
        assert!(read.is_etcd_format);
        assert!(read.is_member || read.username == "alice", "{body:?}");
    }
}

#[test]
fn every_command_is_read_from_the_first_format() {
    const COMMANDS: usize = 32;
    let user = AuthInfo {
        user: "alice".into(),
        auth_revision: 4,
    };
    let header = Origin::User(user).header(u64::MAX);
    for ((name, entry), body) in first_format_entries()[..COMMANDS]
        .iter()
        .zip(every_command())
    {
        let expected = Command {
            header: Some(header.clone()),
            body: Some(body),
        };
        assert_eq!(decode(entry.clone()).unwrap(), Some(expected), "{name}");
    }
}

/// These entries have no context, like those in etcd's format.
#[test]
fn what_an_import_has_converted_to_the_first_format_is_read() {
    let header = Header {
        is_etcd_format: true,
        ..Origin::Anybody.header(9)
    };
    let cases: [(_, Body); 3] = [
        ("imported put", put().into()),
        (
            "imported auth enable",
            auth_change(Change::Enable(pb::AuthEnableRequest {})).into(),
        ),
        (
            "imported member remove",
            change(Kind::Remove, member(3)).into(),
        ),
    ];
    for (name, body) in cases {
        let expected = Command {
            header: Some(header.clone()),
            body: Some(body),
        };
        assert_eq!(
            decode(first_format_entry(name)).unwrap(),
            Some(expected),
            "{name}"
        );
    }
}

/// The exceptions are the commands that etcd authorizes before it proposes them, or that only
/// members propose.
#[test]
fn a_command_without_a_user_is_denied_when_it_is_applied() {
    let mut fixture = Fixture::new(Start::NewCluster).with_auth();
    // A revocation is checked against the lease's keys.
    let (grant, lease) = (pb::LeaseGrantRequest { id: 7, ttl: 60 }, 7);
    fixture.propose(grant).unwrap();
    fixture.propose(pb::PutRequest { lease, ..put() }).unwrap();
    let mut unchecked = Vec::new();
    for body in every_command() {
        let name = format!("{body:?}").split('(').next().unwrap().to_owned();
        let entry = encode(Origin::Anybody.header(1), body, || Some(vec![1, 2]));
        if !matches!(fixture.apply(entry), Err(CommandError::Denied(_))) {
            unchecked.push(name);
        }
    }
    unchecked.sort();
    unchecked.dedup();
    assert_eq!(
        unchecked.join(" "),
        "Alarm ClusterVersion Compaction Downgrade LeaseCheckpoint LeaseExpiry LeaseGrant Login \
         MemberChange Publish"
    );
}

/// etcd stops on an entry that has no request, or a request that it does not know.
#[test]
fn every_entry_has_exactly_one_request_of_etcd() {
    for body in every_command() {
        let entry = encode(Origin::Member.header(1), body.clone(), || Some(vec![1]));
        if matches!(body, Body::MemberChange(_)) {
            continue;
        }
        let numbers = fields::delimited(&entry.data).map(|found| found.unwrap().0);
        let requests: Vec<u32> = numbers
            .filter(|number| ![field::HEADER, field::EXTENSION].contains(number))
            .collect();
        assert!(matches!(requests[..], [4..=11 | 1000..=1302]), "{body:?}");
    }
}

#[test]
fn an_unknown_request_is_an_error_and_a_read_has_no_effect() {
    assert!(matches!(
        decode(of_etcd(1303, &())),
        Err(EntryError::Unknown(_))
    ));
    for number in field::READS {
        assert_eq!(decode(of_etcd(number, &())).unwrap(), None);
    }
}

#[test]
fn a_field_with_a_wrong_wire_type_is_skipped() {
    // Encode the put's `lease` field as a string instead of an integer.
    let mut request = put().encode_to_vec();
    prost::encoding::string::encode(3, &"x".to_owned(), &mut request);
    let wrap = |number, content: &Vec<u8>| {
        let mut data = Vec::new();
        prost::encoding::bytes::encode(number, content, &mut data);
        data
    };
    let body = |data| decode(entry_with(data)).unwrap().unwrap().body.unwrap();
    assert_eq!(body(wrap(field::PUT, &request)), put().into());
    let nested = wrap(field::TXN, &wrap(2, &wrap(2, &request)));
    assert_eq!(body(nested), txn([Op::RequestPut(put())]).into());
}

#[test]
fn transactions_are_read_to_etcds_depth() {
    let nest = |inner, _| txn([Op::RequestTxn(inner)]);
    let deep = (1..128).fold(txn([Op::RequestPut(put())]), nest);
    let command = decode(of_etcd(field::TXN, &deep)).unwrap().unwrap();
    assert_eq!(command.body, Some(deep.into()));
}

#[test]
fn the_v2_requests_of_old_releases_are_read() {
    let body = |path: &str, value: &str| {
        let mut data = vec![8, 1];
        for (number, text) in [(2, "PUT"), (3, path), (4, value)] {
            prost::encoding::string::encode(number, &text.to_owned(), &mut data);
        }
        decode(entry_with(data))
            .unwrap()
            .and_then(|command| command.body)
    };
    assert_eq!(body("/0/version", "3.5.0"), Some(release(5).into()));
    assert_eq!(body("/1/key", "value"), None);
    let member = Some(Member {
        id: 0x6c,
        name: "m1".to_owned(),
        ..Member::default()
    });
    let expected = Publish {
        member,
        version: None,
    };
    assert_eq!(
        body("/0/members/6c/attributes", r#"{"name":"m1"}"#),
        Some(expected.into())
    );
}

#[test]
fn etcds_short_ttl_is_raised_and_its_checkpoint_is_applied() {
    let mut fixture = Fixture::mixed();
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 0 };
    let checkpoints = LeaseCheckpoints {
        checkpoints: vec![LeaseCheckpoint {
            id: 7,
            remaining_seconds: 1,
        }],
        ..LeaseCheckpoints::default()
    };
    fixture.apply(of_etcd(field::LEASE_GRANT, &grant)).unwrap();
    fixture
        .apply(of_etcd(field::LEASE_CHECKPOINT, &checkpoints))
        .unwrap();
    let lease = fixture.machine.leases().next().unwrap();
    assert_eq!((lease.ttl_seconds, lease.remaining_seconds), (2, 1));
}

#[test]
fn only_what_etcd_checks_needs_a_user() {
    let mut fixture = Fixture::mixed().with_auth();
    fixture.propose(put()).unwrap();
    let compaction = pb::CompactionRequest {
        revision: 2,
        physical: false,
    };
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 9 };
    let alarm = pb::AlarmRequest {
        action: 1,
        member_id: 2,
        alarm: 1,
    };
    fixture
        .apply(of_etcd(field::COMPACTION, &compaction))
        .unwrap();
    fixture.apply(of_etcd(field::LEASE_GRANT, &grant)).unwrap();
    let refused = fixture.apply(of_etcd(field::PUT, &put())).unwrap_err();
    assert_eq!(refused, Denied::UserEmpty.into());
    fixture.apply(of_etcd(field::ALARM, &alarm)).unwrap();
    // In the first format, even a compaction needs a user.
    let entry = first_format_entry("compaction without a user");
    assert_eq!(fixture.apply(entry).unwrap_err(), Denied::UserEmpty.into());
}

#[test]
fn a_token_has_the_index_before_its_entry() {
    let mut fixture = Fixture::mixed().with_auth();
    let before = fixture.machine.last_applied().index;
    let login = InternalLogin {
        name: auth::ROOT.to_owned(),
        simple_token: "secret".to_owned(),
    };
    fixture.apply(of_etcd(field::AUTHENTICATE, &login)).unwrap();
    let tokens = fixture.machine.commit().unwrap().tokens;
    assert!(
        matches!(&tokens[..], [TokenChange::Issued { token, .. }] if *token == format!("secret.{before}"))
    );
}

#[test]
fn a_range_that_is_granted_again_follows_etcd_only_beside_etcd() {
    let permissions = |mut fixture: Fixture| {
        let name = "role".to_owned();
        fixture
            .propose(auth_change(Change::RoleAdd(pb::AuthRoleAddRequest {
                name,
            })))
            .unwrap();
        for (range_end, perm_type) in [("b", 0), ("c", 2), ("c", 0)] {
            fixture
                .propose(grant_permission(range_end, perm_type))
                .unwrap();
        }
        fixture.machine.commit().unwrap();
        let role = auth::table::role(&fixture.engine, "role").unwrap();
        role.unwrap().key_permission.len()
    };
    assert_eq!(permissions(Fixture::mixed()), 3);
    let mut only_stele = Fixture::mixed();
    only_stele.propose(publish(2)).unwrap();
    assert_eq!(permissions(only_stele), 2);
}

#[test]
fn a_quota_is_refused_if_a_member_joined_after_it_was_proposed() {
    let mut fixture = Fixture::mixed();
    let published = fixture.machine.published();
    assert!(!published.may_propose(&quota().into()));
    fixture.propose(change(Kind::Remove, member(2))).unwrap();
    assert!(published.may_propose(&quota().into()));
    let entry = fixture.entry(quota());
    fixture.apply(entry.clone()).unwrap();
    fixture
        .propose(change(Kind::AddLearner, member(3)))
        .unwrap();
    assert_eq!(
        fixture.apply(entry).unwrap_err(),
        CommandError::QuotaBesideEtcd
    );
    fixture
        .propose(QuotaRemoveRequest { prefix: "k".into() })
        .unwrap();
}

#[test]
fn stele_does_not_raise_the_cluster_version_that_etcd_has_set() {
    let mut fixture = Fixture::mixed();
    let published = fixture.machine.published();
    assert_eq!(published.decided_version(), None);
    assert_eq!(published.cluster_version().unwrap().text(), "3.7.0");
    fixture.propose(release(5)).unwrap();
    fixture.propose(change(Kind::Remove, member(2))).unwrap();
    fixture.propose(quota()).unwrap();
    assert!(published.is_stele_only());
    assert_eq!(published.decided_version().unwrap().text(), "3.5.0");
    let newer = decode(fixture.entry(release(8))).unwrap().unwrap();
    assert!(fixture.machine.apply(99, TERM, &newer).is_err());
}

/// Release 0.7.0 stored command set 4 when it restored a quota. etcd panics on the first format.
#[test]
fn a_store_with_an_old_command_set_gets_entries_in_etcds_format() {
    let mut fixture = Fixture::new(Start::NewCluster);
    let old = Version {
        commands: 4,
        ..Version::OWN
    };
    let mut rows = Batch::new();
    rows.put_meta(b"cluster-version", &old.encode_to_vec());
    fixture.engine.write(rows).unwrap();
    fixture.machine = Machine::open(fixture.engine.clone()).unwrap().0;
    let published = fixture.machine.published();
    assert_eq!(published.cluster_version(), Some(old));

    let entry = encode_proposal(Origin::Member.header(1), publish(1).into(), &published);
    assert!(entry.context.is_empty());
    fixture.apply(entry).unwrap();
    assert_eq!(published.cluster_version(), Some(Version::OWN));
}

#[test]
fn etcd_gets_no_stored_entry_in_the_first_format() {
    for (name, entry) in first_format_entries() {
        assert_eq!(etcd_hazard(&entry), Some(EtcdHazard::Likely), "{name}");
    }
}

#[test]
fn a_command_of_a_new_set_is_proposed_only_while_every_member_knows_it() {
    let is_proposed = |fixture: &Fixture| {
        let command = pb::PutRequest {
            key: KEY_OF_NEXT_SET.into(),
            ..put()
        };
        let mut header = Origin::Member.header(1);
        check_proposal(&mut header, &command.into(), &fixture.machine.published()).is_ok()
    };
    let upgraded = |id| Publish {
        version: Some(Version {
            commands: Version::OWN.commands + 1,
            ..Version::OWN
        }),
        ..publish(id)
    };

    let mut fixture = Fixture::mixed();
    fixture.propose(upgraded(1)).unwrap();
    assert!(!is_proposed(&fixture), "member 2 runs etcd");
    fixture.propose(publish(2)).unwrap();
    assert!(!is_proposed(&fixture), "member 2 runs this release");
    fixture.propose(upgraded(2)).unwrap();
    assert!(is_proposed(&fixture));

    let learner = change(Kind::AddLearner, member(3));
    fixture.propose(learner).unwrap();
    assert!(!is_proposed(&fixture), "member 3 may run anything");
}

#[test]
fn a_joining_member_replays_the_founding_of_the_cluster() {
    let mut fixture = Fixture::new(Start::Joining);
    for (kind, id, voters) in [
        (Kind::Add, 9, &[9][..]),
        (Kind::Add, 2, &[2, 9]),
        (Kind::Remove, 9, &[2]),
    ] {
        fixture.propose(change(kind, member(id))).unwrap();
        assert_eq!(fixture.machine.conf().voters, voters);
    }
    fixture
        .propose(change(Kind::AddLearner, member(1)))
        .unwrap();
    assert_eq!(fixture.machine.conf().learners, [1]);
}

#[test]
fn transactions_that_etcd_mishandles_are_not_proposed_beside_it() {
    let mut fixture = Fixture::mixed().with_auth();
    fixture.propose(release(6)).unwrap();
    fixture.machine.commit().unwrap();
    let published = fixture.machine.published();
    let own = Origin::Member.header(1);
    let check = |txn, header: &Header| check_beside_etcd(&txn, header, &published);

    let delete = || {
        Op::RequestDeleteRange(pb::DeleteRangeRequest {
            key: "a".into(),
            range_end: "\0".into(),
            prev_kv: false,
        })
    };
    let keep = || {
        Op::RequestPut(pb::PutRequest {
            ignore_value: true,
            ..put()
        })
    };
    assert_eq!(
        check(txn([delete(), keep()]), &own),
        Err(CommandError::KeyNotFound)
    );
    assert_eq!(
        check(txn([Op::RequestTxn(txn([delete()])), keep()]), &own),
        Err(CommandError::KeyNotFound)
    );
    assert_eq!(check(txn([keep(), delete()]), &own), Ok(()));
    let either = pb::TxnRequest {
        failure: txn([keep()]).success,
        ..txn([delete()])
    };
    assert_eq!(check(either, &own), Ok(()));

    let read = |revision| {
        let range = pb::RangeRequest {
            key: "k".into(),
            revision,
            ..Default::default()
        };
        txn([Op::RequestRange(range), Op::RequestPut(put())])
    };
    let nobody = Origin::Anybody.header(1);
    assert_eq!(check(read(0), &own), Ok(()));
    assert_eq!(check(read(1), &own), Err(CommandError::RevisionBesideEtcd));
    assert_eq!(check(read(0), &nobody), Err(Denied::UserEmpty.into()));
    fixture.propose(release(7)).unwrap();
    assert_eq!(check(read(1), &own), Ok(()));
}
