//! Generates random changes to users and roles, logins, and key requests by those users.
//!
//! There are few names, so that requests interact. Key requests come from [`Generator`]. The whole
//! sequence depends only on the seed and on the responses of etcd (the *reference*). Two cases are
//! left out, and only `crate::mixed` sends them (see tests/data/differences.tsv):
//! - Inverted ranges: if the user has several permissions, etcd's result depends on the shape of
//!   its interval tree.
//! - Two permissions of one role that start at the same key: etcd has a bug there.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use stele::proto::client::authpb::{Permission, UserAddOptions};
use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
    TxnRequest,
};

use super::request::AccountRequest as Account;
use crate::generate::Generator;
use crate::outcome::Outcome;
use crate::request::Request;
use crate::support::client::{PASSWORD, ROOT};
use crate::support::settings::pick;

const USERS: [&str; 6] = [ROOT, "ann", "ben", "cid", "", "Zoë"];
const ROLES: [&str; 5] = [ROOT, "r", "s", "t", ""];
const PASSWORDS: [&str; 3] = [PASSWORD, "other", ""];

/// The ranges that can be granted. No two start at the same key.
const RANGES: [(&str, &str); 10] = [
    ("a", "b"),
    ("b", "c"),
    ("b/1", ""),
    ("c", ""),
    ("d", "\0"),
    ("k0", "k5"),
    ("k3", "k9"),
    ("k9", ""),
    ("\0", "\0"),
    ("z", "a"),
];

/// How many tokens are kept in use, including ones that have become invalid.
const TOKENS: usize = 12;

/// A logged-in user, with one token from each server.
#[derive(Clone, Debug)]
pub struct Login {
    pub user: String,
    pub tokens: [String; 2],
}

pub struct Accounts {
    random: StdRng,
    keys: Generator,
    logins: Vec<Login>,
    /// The passwords set by successful requests.
    passwords: BTreeMap<String, String>,
    is_enabled: bool,
    /// Queued requests that complete a multi-request sequence, such as enabling auth.
    due: VecDeque<Request>,
}

impl Accounts {
    pub fn new(random: StdRng, keys: Generator) -> Accounts {
        Accounts {
            random,
            keys,
            logins: Vec::new(),
            passwords: BTreeMap::new(),
            is_enabled: false,
            due: VecDeque::new(),
        }
    }

    /// The latest login of root.
    pub fn root(&self) -> Option<&Login> {
        self.logins.iter().rfind(|caller| caller.user == ROOT)
    }

    pub fn next(&mut self) -> (Option<Login>, Request) {
        let root = self.root().cloned();
        if let Some(request) = self.due.pop_front() {
            return (root, request);
        }
        if self.is_enabled && root.is_none() {
            return (None, self.login(ROOT));
        }
        let anybody = self.logins.choose(&mut self.random).cloned();
        let anybody = anybody.filter(|_| self.random.random_bool(0.95));
        match self.random.random_range(0..1000) {
            0..550 => (anybody, self.for_keys()),
            550..800 => (root, self.change()),
            800..850 => (anybody, self.change()),
            850..900 => (anybody, self.question()),
            900..990 => {
                let user = pick(&mut self.random, &USERS);
                (anybody, self.login(user))
            }
            _ if self.is_enabled => (root, account(Account::AuthDisable(AuthDisableRequest {}))),
            _ => {
                self.enable();
                (anybody, account(Account::AuthEnable(AuthEnableRequest {})))
            }
        }
    }

    /// Queues all requests needed to enable auth. They include adding root, even if root exists.
    fn enable(&mut self) {
        let root = || ROOT.to_owned();
        let add = AuthUserAddRequest {
            name: root(),
            password: PASSWORDS[0].to_owned(),
            ..AuthUserAddRequest::default()
        };
        let grant = AuthUserGrantRoleRequest {
            user: root(),
            role: root(),
        };
        self.due.extend([
            account(Account::UserAdd(add)),
            account(Account::UserGrantRole(grant)),
            account(Account::AuthEnable(AuthEnableRequest {})),
        ]);
    }

    /// A restart invalidates all tokens.
    pub fn restarted(&mut self) {
        self.logins.clear();
    }

    /// Updates the model from the reference's response, and records both servers' tokens.
    pub fn observe(&mut self, request: &Request, outcome: &Outcome, tokens: [Option<String>; 2]) {
        self.keys.observe(request, outcome);
        let Request::Account(request) = request else {
            return;
        };
        if !outcome.is_reply() {
            return;
        }
        match request {
            Account::Authenticate(login) => {
                if let [Some(reference), Some(subject)] = tokens {
                    self.logins.push(Login {
                        user: login.name.clone(),
                        tokens: [reference, subject],
                    });
                    if self.logins.len() > TOKENS {
                        self.logins.remove(0);
                    }
                }
            }
            Account::AuthEnable(_) => self.is_enabled = true,
            Account::AuthDisable(_) => {
                self.is_enabled = false;
                self.forget(ROOT);
            }
            Account::UserAdd(add) => {
                self.passwords
                    .insert(add.name.clone(), add.password.clone());
            }
            Account::UserChangePassword(change) => {
                let (name, password) = (change.name.clone(), change.password.clone());
                self.forget(&name);
                self.passwords.insert(name, password);
            }
            _ => {}
        }
    }

    /// Called when a user's tokens become invalid. Only root's tokens are dropped, because with an
    /// invalid token all of root's auth changes would be refused. Other users keep their invalid
    /// tokens.
    fn forget(&mut self, user: &str) {
        if user == ROOT {
            self.logins.retain(|caller| caller.user != ROOT);
        }
    }

    /// Generates a key or lease request for which both servers must give the same response.
    fn for_keys(&mut self) -> Request {
        loop {
            let mut request = self.keys.plain_request();
            match &mut request {
                Request::Malformed { .. } => continue,
                Request::Range(range) | Request::RangeStream(range) => {
                    straighten(&mut range.key, &mut range.range_end);
                }
                Request::DeleteRange(delete) => straighten(&mut delete.key, &mut delete.range_end),
                Request::Txn(txn) => straighten_txn(txn),
                _ => {}
            }
            return request;
        }
    }

    fn login(&mut self, user: &str) -> Request {
        let known = self.passwords.get(user).cloned().unwrap_or_default();
        let password = match user {
            ROOT => PASSWORD.to_owned(),
            _ if self.random.random_bool(0.8) => known,
            _ => self.password(),
        };
        let name = user.to_owned();
        account(Account::Authenticate(AuthenticateRequest {
            name,
            password,
        }))
    }

    fn password(&mut self) -> String {
        let password = PASSWORDS.choose(&mut self.random);
        (*password.expect("not empty")).to_owned()
    }

    fn user(&mut self) -> String {
        pick(&mut self.random, &USERS).to_owned()
    }

    fn role(&mut self) -> String {
        pick(&mut self.random, &ROLES).to_owned()
    }

    fn change(&mut self) -> Request {
        let (name, role) = (self.user(), self.role());
        // Root's password never changes, so that root can always log in.
        let password = match name.as_str() {
            ROOT => PASSWORDS[0].to_owned(),
            _ => self.password(),
        };
        let (key, end) = pick(&mut self.random, &RANGES);
        let (key, range_end) = (Bytes::from(key), Bytes::from(end));
        account(match self.random.random_range(0..100) {
            0..14 => Account::UserAdd(AuthUserAddRequest {
                options: self.options(&name),
                name,
                // Only etcd would let a new user log in with the empty password.
                password: if password.is_empty() {
                    PASSWORD.to_owned()
                } else {
                    password
                },
                hashed_password: String::new(),
            }),
            14..18 => Account::UserDelete(AuthUserDeleteRequest { name }),
            18..25 => Account::UserChangePassword(AuthUserChangePasswordRequest {
                name,
                password,
                hashed_password: String::new(),
            }),
            25..45 => Account::UserGrantRole(AuthUserGrantRoleRequest { user: name, role }),
            45..52 => Account::UserRevokeRole(AuthUserRevokeRoleRequest { name, role }),
            52..62 => Account::RoleAdd(AuthRoleAddRequest { name: role }),
            62..66 => Account::RoleDelete(AuthRoleDeleteRequest { role }),
            66..90 => {
                let perm = Permission {
                    perm_type: self.random.random_range(0..4),
                    key,
                    range_end,
                };
                let perm = Some(perm).filter(|_| self.random.random_bool(0.97));
                let request = AuthRoleGrantPermissionRequest { name: role, perm };
                Account::RoleGrantPermission(request)
            }
            _ => Account::RoleRevokePermission(AuthRoleRevokePermissionRequest {
                role,
                key,
                range_end: match self.random.random_bool(0.9) {
                    true => range_end,
                    false => Bytes::new(),
                },
            }),
        })
    }

    fn options(&mut self, name: &str) -> Option<UserAddOptions> {
        let options = UserAddOptions {
            no_password: name != ROOT && self.random.random_bool(0.3),
        };
        Some(options).filter(|_| self.random.random_bool(0.5))
    }

    fn question(&mut self) -> Request {
        let (name, role) = (self.user(), self.role());
        account(match self.random.random_range(0..5) {
            0 => Account::AuthStatus(AuthStatusRequest {}),
            1 => Account::UserGet(AuthUserGetRequest { name }),
            2 => Account::UserList(AuthUserListRequest {}),
            3 => Account::RoleGet(AuthRoleGetRequest { role }),
            _ => Account::RoleList(AuthRoleListRequest {}),
        })
    }
}

fn account(request: Account) -> Request {
    Request::Account(request)
}

/// Swaps the bounds of an inverted range.
fn straighten(key: &mut Bytes, range_end: &mut Bytes) {
    let is_open = range_end.is_empty() || &range_end[..] == b"\0";
    if !is_open && range_end < key {
        std::mem::swap(key, range_end);
    }
}

fn straighten_txn(txn: &mut TxnRequest) {
    for compare in &mut txn.compare {
        straighten(&mut compare.key, &mut compare.range_end);
    }
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Op::RequestRange(range)) => straighten(&mut range.key, &mut range.range_end),
            Some(Op::RequestDeleteRange(delete)) => {
                straighten(&mut delete.key, &mut delete.range_end);
            }
            Some(Op::RequestTxn(nested)) => straighten_txn(nested),
            Some(Op::RequestPut(_)) | None => {}
        }
    }
}
