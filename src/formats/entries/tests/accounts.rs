//! Tests the entries about users and roles whose result depends on a detail of etcd or of Go.

use prost::encoding::bytes as delimited;

use super::*;
use crate::state::machine::EtcdAuth;

/// The lowest 16 bits of the id of the etcd member that proposes.
const PROPOSER: u64 = 0xbeef;

/// Encodes a message that has only length-delimited fields.
fn raw(fields: &[(u32, &[u8])]) -> Vec<u8> {
    let mut message = Vec::new();
    for (number, content) in fields {
        delimited::encode(*number, &content.to_vec(), &mut message);
    }
    message
}

/// An entry as etcd proposes it for a user. The fields are in the order of their numbers.
fn etcd_entry(user: &[u8], auth_revision: u64, number: u32, request: &[u8]) -> Entry {
    let header = Header {
        id: PROPOSER << 48 | 1,
        auth_revision,
        ..Header::default()
    };
    let header = [header.encode_to_vec(), raw(&[(2, user)])].concat();
    let mut fields = [(field::HEADER, &header[..]), (number, request)];
    fields.sort_unstable();
    entry_with(raw(&fields))
}

fn permission(key: &str, range_end: &str) -> Vec<u8> {
    let permission = Permission {
        perm_type: 2,
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
    };
    permission.encode_to_vec()
}

impl Fixture {
    fn auth_revision(&mut self) -> u64 {
        self.machine.commit().unwrap();
        self.machine.published().permissions().revision()
    }

    fn through_etcd(&mut self, user: &[u8], number: u32, body: &[u8]) -> Result<(), CommandError> {
        let entry = etcd_entry(user, self.auth_revision(), number, body);
        self.apply(entry).map(drop)
    }

    fn as_root(&mut self, number: u32, fields: &[(u32, &[u8])]) {
        self.through_etcd(b"root", number, &raw(fields)).unwrap();
    }

    /// Adds a user with a role of the same name, which may read and write these ranges.
    fn add_user(&mut self, name: &[u8], ranges: &[(&str, &str)]) {
        self.as_root(field::USER_ADD, &[(1, name)]);
        self.as_root(field::ROLE_ADD, &[(1, name)]);
        self.as_root(field::USER_GRANT_ROLE, &[(1, name), (2, name)]);
        for (key, end) in ranges {
            let fields = [(1, name), (2, &permission(key, end))];
            self.as_root(field::ROLE_GRANT_PERMISSION, &fields);
        }
    }

    fn header_of(&mut self, user: &str) -> Header {
        let (user, auth_revision) = (user.into(), self.auth_revision());
        let identity = AuthInfo {
            user,
            auth_revision,
        };
        Origin::User(identity).header(1)
    }
}

#[test]
fn an_inverted_range_gets_the_answer_of_etcds_tree_unless_stele_has_proposed_it() {
    let denied = Err(Denied::PermissionDenied.into());
    let inverted = pb::RangeRequest {
        key: "y".into(),
        range_end: "b".into(),
        ..Default::default()
    };
    let request = txn([Op::RequestRange(inverted), Op::RequestPut(put())]);
    // The second range is the root of the tree, except that etcd 3.7 sorts Ben's ranges by end.
    for (minor, of_ben) in [(6, denied), (7, Ok(()))] {
        let mut fixture = Fixture::mixed().with_auth();
        fixture.propose(release(minor)).unwrap();
        fixture.add_user(b"ann", &[("a", "z"), ("d", ""), ("f", "")]);
        fixture.add_user(b"ben", &[("d", "z"), ("d", ""), ("f", "")]);
        fixture.add_user(b"cid", &[("a", "z")]);
        for (user, expected) in [("ann", denied), ("ben", of_ben), ("cid", Ok(()))] {
            let applied =
                fixture.through_etcd(user.as_bytes(), field::TXN, &request.encode_to_vec());
            assert_eq!(applied, expected, "{user} in 3.{minor}");
            let header = fixture.header_of(user);
            let checked = check_beside_etcd(&request, &header, &fixture.machine.published());
            assert_eq!(checked, expected, "{user} in 3.{minor}");
            // A stored log may have it from before this check, and it was applied then.
            let entry = encode(header, request.clone().into(), || None);
            fixture.apply(entry).unwrap();
        }
    }
}

#[test]
fn a_grant_reorders_a_large_role_only_if_a_member_runs_etcd() {
    let first_of_b = |entry: &dyn Fn(pb::AuthRoleGrantPermissionRequest) -> Entry| {
        let mut fixture = Fixture::mixed();
        let mut ranges = vec![("b", ""), ("b", "bz")];
        ranges.extend("c d e f g h i j k l".split(' ').map(|key| (key, "")));
        fixture.add_user(b"role", &ranges);
        let request = raw(&[(1, b"role"), (2, &permission("a", ""))]);
        let request = Message::decode(&request[..]).unwrap();
        fixture.apply(entry(request)).unwrap();
        fixture.machine.commit().unwrap();
        let role = auth::table::role(&fixture.engine, "role").unwrap();
        role.unwrap().key_permission[1].range_end.clone()
    };
    let of_stele = |request, is_beside_etcd| {
        let header = Header {
            is_beside_etcd,
            ..Header::default()
        };
        let change = auth_change(Change::RoleGrantPermission(request));
        encode(header, change.into(), || None)
    };
    let by_etcd = |request| of_etcd(field::ROLE_GRANT_PERMISSION, &request);
    assert_eq!(first_of_b(&by_etcd), "bz");
    assert_eq!(first_of_b(&|request| of_stele(request, true)), "bz");
    assert_eq!(first_of_b(&|request| of_stele(request, false)), "");
}

#[test]
fn a_member_counts_as_etcd_once_it_has_published_no_version() {
    let mut fixture = Fixture::new(Start::NewCluster);
    let published = fixture.machine.published();
    fixture.propose(publish(1)).unwrap();
    assert!(!published.has_etcd());
    let attributes = raw(&[(1, b"caf\xe9\xf0\x9f"), (2, b"http://\xff:1")]);
    let request = [&[8, 2], &raw(&[(2, &attributes)])[..]].concat();
    let applied = fixture.through_etcd(b"", field::MEMBER_ATTRIBUTES, &request);
    assert!(applied.is_ok() && published.has_etcd());
    let member = &published.members()[1];
    assert_eq!(member.name, "caf\u{fffd}\u{fffd}\u{fffd}");
    assert_eq!(member.client_ur_ls, ["http://\u{fffd}:1"]);
}

#[test]
fn names_that_are_not_utf8_keep_their_bytes() {
    let mut fixture = Fixture::mixed().with_auth();
    let (odd, twin) = (&b"caf\xe9"[..], "café".as_bytes());
    fixture.add_user(odd, &[("k", "")]);
    fixture.add_user(twin, &[]);
    let put_as = |fixture: &mut Fixture, user| {
        let applied = fixture.through_etcd(user, field::PUT, &put().encode_to_vec());
        applied.is_ok()
    };
    assert!(put_as(&mut fixture, odd) && !put_as(&mut fixture, twin));
    fixture.as_root(field::USER_GRANT_ROLE, &[(1, twin), (2, odd)]);
    fixture.as_root(field::USER_REVOKE_ROLE, &[(1, odd), (2, odd)]);
    assert!(!put_as(&mut fixture, odd) && put_as(&mut fixture, twin));
    fixture.as_root(field::ROLE_REVOKE_PERMISSION, &[(1, odd), (2, b"k")]);
    assert!(!put_as(&mut fixture, twin));

    // The odd user's token must not pass for the twin's.
    let login = raw(&[(1, odd), (3, b"secret")]);
    let refused = fixture.through_etcd(b"", field::AUTHENTICATE, &login);
    assert!(refused.is_err() && fixture.machine.commit().unwrap().tokens.is_empty());
    let change = raw(&[(1, twin), (3, b"YQ==\xff")]);
    let refused = fixture.through_etcd(b"root", field::USER_CHANGE_PASSWORD, &change);
    assert_eq!(refused, Err(CommandError::Auth(auth::AuthError::BadHash)));

    fixture.as_root(field::USER_DELETE, &[(1, odd)]);
    fixture.as_root(field::ROLE_DELETE, &[(1, twin)]);
    fixture.machine.commit().unwrap();
    let table = auth::table::AuthTable::open(&*fixture.engine).unwrap();
    let accounts = table.accounts();
    assert_eq!((accounts.users.len(), accounts.roles.len()), (2, 1));
    assert_eq!(accounts.users[0].name, twin);
    assert_eq!(accounts.users[0].roles, [odd]);
}

#[test]
fn only_entries_of_etcd_show_its_auth_revision() {
    let mut fixture = Fixture::mixed().with_auth();
    let (own, published) = (fixture.auth_revision(), fixture.machine.published());
    let seen = || published.etcd_auth(0x1234 << 16 | PROPOSER);
    let of_root = |revision| etcd_entry(b"root", revision, field::PUT, &put().encode_to_vec());
    for (revision, ahead) in [(own, 0), (own + 2, 2), (own - 1, 0)] {
        drop(fixture.apply(of_root(revision)));
        assert_eq!(
            (seen().revisions_ahead, seen().has_simple_tokens),
            (ahead, false)
        );
    }
    // stele's own commands have the highest possible auth revision.
    let entry = encode(Origin::Member.header(PROPOSER << 48), put().into(), || None);
    fixture.apply(entry).unwrap();
    assert_eq!(seen(), EtcdAuth::default());
    let login = raw(&[(1, b"root"), (3, b"secret")]);
    let entry = etcd_entry(b"", 0, field::AUTHENTICATE, &login);
    fixture.apply(entry).unwrap();
    assert!(seen().has_simple_tokens);
}

#[test]
fn beside_etcd_3_5_permissions_are_checked_before_proposing() {
    let mut fixture = Fixture::mixed().with_auth();
    fixture.propose(release(5)).unwrap();
    fixture.add_user(b"ann", &[("k", "")]);
    let (ann, published) = (fixture.header_of("ann"), fixture.machine.published());
    let passes = |body: Body| check_beside_etcd_3_5(&body, &ann, &published).is_ok();
    let delete = |key: &'static str| {
        Body::DeleteRange(pb::DeleteRangeRequest {
            key: key.into(),
            ..Default::default()
        })
    };
    let revoke = || pb::LeaseRevokeRequest { id: 1 }.into();
    assert!(passes(delete("k")) && !passes(delete("l")) && passes(revoke()));
    assert!(!passes(grant_permission("b", 2).into()));
    let alarm = pb::AlarmRequest {
        action: 1,
        member_id: 2,
        alarm: 1,
    };
    fixture.propose(alarm).unwrap();
    fixture.machine.commit().unwrap();
    assert!(passes(delete("k")) && !passes(revoke()));
    fixture.propose(release(6)).unwrap();
    assert!(passes(delete("l")) && passes(revoke()));
}

/// etcd 3.5 and 3.6 accept a group that ends with another number, and a varint of 70 bits.
#[test]
fn unknown_fields_that_prost_refuses_are_skipped() {
    let mut fixture = Fixture::mixed().with_auth();
    let long = [&[0x78][..], &[0xff; 9], &[0x7f]].concat();
    for odd in [&[0x7b, 0, 0, 0x74][..], &long] {
        let put = [&put().encode_to_vec(), odd].concat();
        fixture.through_etcd(b"root", field::PUT, &put).unwrap();
        let txn = [&raw(&[(2, &raw(&[(2, &put)]))]), odd].concat();
        fixture.through_etcd(b"root", field::TXN, &txn).unwrap();
    }
    assert_eq!(fixture.machine.commit().unwrap().revision, 5);
}
