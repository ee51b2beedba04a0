//! Generates the requests whose result depends on a detail of etcd or of Go: grants that give a
//! role dozens of overlapping permissions, inverted and empty ranges, names that are not UTF-8, and
//! password hashes in unusual base64.
//!
//! Each transaction also puts a key that the user may write. The members' revisions therefore
//! differ if they decide differently on one of its ranges.

use bytes::Bytes;
use prost::Message as _;
use rand::Rng as _;
use rand::rngs::StdRng;
use stele::proto::client::authpb::{Permission, UserAddOptions};
use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseRevokeRequest, RangeRequest, RequestOp,
};

use crate::accounts::AccountRequest as Account;
use crate::request::{Damage, Request};
use crate::support::client::PASSWORD;
use crate::support::requests::{put_request, txn_request};
use crate::support::settings::pick;

/// The users that log in. The last two are the same name in Latin-1 and in UTF-8.
pub const USERS: [&[u8]; 4] = [b"u", b"u\0\n", b"caf\xe9", "café".as_bytes()];
const ROLES: [&[u8]; 4] = [b"q", b"r\0", b"r\xff", "rÿ".as_bytes()];

/// The users whose passwords change.
const IDLE_USERS: [&[u8]; 3] = [b"h", b"h\xc3", b"\xed\xa0\x80"];
const PASSWORDS: [&[u8]; 4] = [b"", b"", b"p\xff", b"p\0\n"];
const HASHES: [&[u8]; 12] = [
    b"",
    b"YQ==",
    b"YQ==\n",
    b"Y\r\nWI=",
    b"Yg=\n=",
    b"YR==",
    b"YWJ=",
    b"YQ",
    b"YQ==YQ==",
    b"YQ== ",
    b"-_-_",
    b"YQ\xff=",
];

/// Each user in [`USERS`] has this role, which may write the key of the same name.
const WRITER: &[u8] = b"writer";

/// Ranges begin at one of this many keys, so that many of them begin at the same key.
const STARTS: u8 = 12;

pub struct Rights {
    random: StdRng,
}

impl Rights {
    pub fn new(random: StdRng) -> Rights {
        Rights { random }
    }

    /// The requests that create the users. Root must send them in this order.
    pub fn prepare() -> Vec<Request> {
        let permission = permission(1, (WRITER.into(), Bytes::new()));
        let mut requests = vec![
            raw(Account::RoleAdd, &[WRITER]),
            raw(Account::RoleGrantPermission, &[WRITER, &permission]),
        ];
        for (user, role) in USERS.into_iter().zip(ROLES) {
            requests.extend([
                raw(Account::UserAdd, &[user, PASSWORD.as_bytes()]),
                raw(Account::RoleAdd, &[role]),
                raw(Account::UserGrantRole, &[user, WRITER]),
                raw(Account::UserGrantRole, &[user, role]),
            ]);
        }
        requests
    }

    pub fn login(user: &[u8]) -> Request {
        raw(Account::Authenticate, &[user, PASSWORD.as_bytes()])
    }

    /// A change to users or roles. A role is deleted after about 50 grants.
    pub fn change(&mut self) -> Request {
        let (key, range_end) = self.range();
        let random = &mut self.random;
        let (user, role) = (pick(random, &USERS), pick(random, &ROLES));
        let idle = pick(random, &IDLE_USERS);
        let (password, hash) = (pick(random, &PASSWORDS), pick(random, &HASHES));
        match random.random_range(0..100) {
            0..55 => {
                let permission = permission(random.random_range(0..3), (key, range_end));
                raw(Account::RoleGrantPermission, &[role, &permission])
            }
            55..61 => raw(Account::RoleRevokePermission, &[role, &key, &range_end]),
            61..69 => raw(Account::RoleAdd, &[role]),
            69 => raw(Account::RoleDelete, &[role]),
            70..77 => raw(Account::UserGrantRole, &[user, role]),
            77..82 => raw(Account::UserRevokeRole, &[user, role]),
            82..87 => {
                let no_password = random.random_bool(0.3);
                let options = UserAddOptions { no_password }.encode_to_vec();
                raw(Account::UserAdd, &[idle, password, &options, hash])
            }
            87..89 => raw(Account::UserDelete, &[idle]),
            _ => raw(Account::UserChangePassword, &[idle, password, hash]),
        }
    }

    /// A request for one of [`USERS`] to send.
    pub fn of_user(&mut self) -> Request {
        let (mut key, mut range_end) = self.range();
        match self.random.random_range(0..10) {
            0..6 => (key, range_end) = (self.key(STARTS + 4), self.key(STARTS / 2)),
            6 => range_end = key.clone(),
            _ => {}
        }
        let read = Op::RequestRange(RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            ..RangeRequest::default()
        });
        let delete = DeleteRangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            prev_kv: self.random.random(),
        };
        let op = |request| RequestOp {
            request: Some(request),
        };
        let put = op(Op::RequestPut(put_request(&WRITER.into(), &key, 0)));
        let mut txn = txn_request([put.clone()]);
        match self.random.random_range(0..20) {
            0..5 => txn.success.push(op(read)),
            5..9 => txn
                .failure
                .push(op(Op::RequestTxn(txn_request([op(read)])))),
            9..13 => txn.success.push(op(Op::RequestDeleteRange(delete))),
            13..17 => {
                txn.failure.push(put);
                txn.compare.push(Compare {
                    key,
                    range_end,
                    ..Compare::default()
                });
            }
            17 => return Request::DeleteRange(delete),
            18 => {
                let id = self.random.random_range(1..6);
                return Request::LeaseRevoke(LeaseRevokeRequest { id });
            }
            // Only root may send this one.
            _ => return self.change(),
        }
        Request::Txn(txn)
    }

    /// A single key, an open range, or a range that is usually short.
    fn range(&mut self) -> (Bytes, Bytes) {
        let key = self.key(STARTS);
        let range_end = match self.random.random_range(0..30) {
            0..10 => Vec::new(),
            10 => vec![0],
            11..23 => vec![key[0] + self.random.random_range(1..3)],
            _ => vec![key[0] + self.random.random_range(1..10)],
        };
        (key, range_end.into())
    }

    /// One of the first `count` letters.
    fn key(&mut self, count: u8) -> Bytes {
        vec![b'a' + self.random.random_range(0..count)].into()
    }
}

fn permission(perm_type: i32, (key, range_end): (Bytes, Bytes)) -> Vec<u8> {
    let permission = Permission {
        perm_type,
        key,
        range_end,
    };
    permission.encode_to_vec()
}

/// A request whose fields, from number 1 on, have these bytes. They need not be UTF-8.
fn raw<R: Default>(kind: fn(R) -> Account, fields: &[&[u8]]) -> Request {
    let mut body = Vec::new();
    for (number, content) in (1..).zip(fields) {
        prost::encoding::bytes::encode(number, &content.to_vec(), &mut body);
    }
    Request::Malformed {
        meaning: Box::new(Request::Account(kind(R::default()))),
        body: body.into(),
        damage: Damage::Structured,
    }
}
