//! A minimal, independent model of users and permissions, driven only by the log.
//!
//! The first member to apply an entry reports it here. The model then predicts every member's
//! permissions after that entry, the result of each command, and the valid results of a request
//! that runs concurrently with auth changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use stele::internals::auth::table::{StoredUser, name_as_text};
use stele::internals::auth::{Access, Denied, Permissions, ROOT};
use stele::internals::machine::command::{AuthChangeKind as Change, Body, Header};
use stele::internals::proto::authpb::permission::Type;
use stele::internals::proto::authpb::{Permission, Role};
use stele::internals::proto::etcdserverpb::{RequestOp, TxnRequest, request_op};

use super::clients::KEYS;
use super::support::history::is_in_range;

/// The users other than root.
pub const USERS: [&str; 2] = ["ann", "ben"];
pub const ROLES: [&str; 2] = ["r", "s"];

/// The keys that a request accesses, with the type of access.
pub type Wanted = Vec<(Access, Bytes)>;

/// The auth state after one log entry.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    pub is_enabled: bool,
    /// The number of successful changes so far. The auth revision is this number plus one.
    changes: u64,
    pub users: BTreeMap<String, BTreeSet<String>>,
    pub roles: BTreeMap<String, Vec<Permission>>,
}

impl State {
    pub fn revision(&self) -> u64 {
        self.changes + 1
    }

    /// Implements the parts of AUT-2 to AUT-20 that the simulated clients use.
    fn change(&mut self, change: &Change, may_have_etcd: bool, has_etcd: bool) {
        let has_changed = match change {
            Change::Enable(_) => {
                self.is_enabled |= self.has_role(ROOT, ROOT);
                false
            }
            Change::Disable(_) => std::mem::take(&mut self.is_enabled),
            Change::UserAdd(request) => {
                let is_new = !self.users.contains_key(&request.name);
                self.users.entry(request.name.clone()).or_default();
                is_new
            }
            Change::UserDelete(request) => self.users.remove(&request.name).is_some(),
            Change::UserChangePassword(request) => self.users.contains_key(&request.name),
            Change::UserGrantRole(request) => {
                let is_role = request.role == ROOT || self.roles.contains_key(&request.role);
                let user = self.users.get_mut(&request.user).filter(|_| is_role);
                user.is_some_and(|roles| roles.insert(request.role.clone()))
            }
            Change::UserRevokeRole(request) => {
                let user = self.users.get_mut(&request.name);
                user.is_some_and(|roles| roles.remove(&request.role))
            }
            Change::RoleAdd(request) => {
                let is_new = !self.roles.contains_key(&request.name);
                self.roles.entry(request.name.clone()).or_default();
                is_new
            }
            Change::RoleDelete(request) => {
                for roles in self.users.values_mut() {
                    roles.remove(&request.role);
                }
                self.roles.remove(&request.role).is_some()
            }
            Change::RoleGrantPermission(request) => {
                let granted = request.perm.clone().expect("always given");
                let role = self.roles.get_mut(&request.name);
                role.is_some_and(|role| {
                    // etcd looks only at the first permission with this key, after an unstable sort.
                    let seen = if may_have_etcd { 1 } else { usize::MAX };
                    let mut seen = role
                        .iter_mut()
                        .filter(|each| each.key == granted.key)
                        .take(seen);
                    match seen.find(|each| each.range_end == granted.range_end) {
                        Some(present) => *present = granted,
                        None if has_etcd => crate::go_sort::insert(role, granted, |each| &each.key),
                        None => {
                            role.push(granted);
                            role.sort_by(|a, b| a.key.cmp(&b.key));
                        }
                    }
                    true
                })
            }
            Change::RoleRevokePermission(request) => {
                let role = self.roles.get_mut(&request.role);
                role.is_some_and(|role| {
                    let before = role.len();
                    role.retain(|each| !is_same_range(each, &request.key, &request.range_end));
                    role.len() < before
                })
            }
        };
        self.changes += u64::from(has_changed);
    }

    pub fn has_role(&self, user: &str, role: &str) -> bool {
        let roles = self.users.get(user);
        roles.is_some_and(|roles| roles.contains(role))
    }

    /// Whether the user may access this key, according to AUT-28 and AUT-29.
    pub fn permits(&self, user: &str, access: Access, key: &[u8]) -> bool {
        let refused = match access {
            Access::Read => Type::Write,
            Access::Write => Type::Read,
        };
        let mut roles = self.users.get(user).into_iter().flatten();
        roles.any(|role| {
            let mut permissions = self.roles.get(role).into_iter().flatten();
            role == ROOT
                || permissions.any(|each| {
                    each.perm_type() != refused && is_in_range(key, &each.key, &each.range_end)
                })
        })
    }

    /// Decides whether a request is allowed. `revision` is the auth revision at which the user was
    /// authenticated. An empty user name means that the client has not logged in.
    fn judge(&self, user: &str, revision: u64, wanted: &Wanted) -> Result<(), Denied> {
        if !self.is_enabled {
            Ok(())
        } else if user.is_empty() {
            Err(Denied::UserEmpty)
        } else if revision < self.revision() {
            Err(Denied::OldRevision)
        } else if wanted
            .iter()
            .all(|(access, key)| self.permits(user, *access, key))
        {
            Ok(())
        } else {
            Err(Denied::PermissionDenied)
        }
    }

    /// Describes the first difference from a member's permissions.
    fn compare(&self, found: &Permissions) -> Option<String> {
        let state = (found.is_enabled(), found.revision());
        let expected = (self.is_enabled, self.revision());
        if state != expected {
            return Some(format!("auth as {state:?}, not {expected:?}"));
        }
        for user in USERS.into_iter().chain([ROOT]) {
            let known = found.user(user);
            if known.is_some() != self.users.contains_key(user) {
                return Some(format!("{user} at auth revision {}: {known:?}", state.1));
            }
            for (key, access) in KEYS
                .iter()
                .flat_map(|key| [(key, Access::Read), (key, Access::Write)])
            {
                let is_permitted =
                    known.is_some_and(|known| known.permits(access, key.as_bytes(), b""));
                if is_permitted != self.permits(user, access, key.as_bytes()) {
                    return Some(format!(
                        "{user} with the permission to {access:?} {key} ({is_permitted}) at auth \
                         revision {}",
                        state.1
                    ));
                }
            }
        }
        None
    }

    /// Whether a member's stored users and roles match the model.
    pub fn is_as_stored(&self, users: &[StoredUser], roles: &[Role]) -> bool {
        let users = users.iter().map(|user| {
            let name = String::from_utf8(user.name.to_vec()).unwrap();
            let roles = user.roles.iter().map(|role| name_as_text(role));
            (name, roles.collect())
        });
        let roles = roles.iter().map(|role| {
            let name = String::from_utf8(role.name.to_vec()).unwrap();
            (name, sorted(&role.key_permission))
        });
        let expected = self.roles.iter();
        let expected = expected.map(|(name, permissions)| (name.clone(), sorted(permissions)));
        self.users == users.collect() && roles.eq(expected)
    }
}

fn sorted(permissions: &[Permission]) -> Vec<Permission> {
    let mut sorted = permissions.to_vec();
    sorted.sort_by(|a, b| (&a.key, &a.range_end).cmp(&(&b.key, &b.range_end)));
    sorted
}

fn is_same_range(permission: &Permission, key: &[u8], range_end: &[u8]) -> bool {
    permission.key == key && permission.range_end == range_end
}

/// The history of auth states, and whether each command was allowed or denied.
pub struct Accounts {
    /// Each state, with the log index and the auth change that produced it.
    states: Vec<(u64, Option<Change>, State)>,
    /// Whether each write was allowed, keyed by the unique values that it puts.
    verdicts: HashMap<Bytes, Result<(), Denied>>,
    /// Index of the latest state whose change was acknowledged.
    pub shown: usize,
    /// When each member last lost all its tokens.
    forgot_at: BTreeMap<u64, u64>,
}

/// A login that was acknowledged.
pub struct Token {
    pub text: String,
    /// When the login started. `count` is the number of auth states at that time.
    pub began: u64,
    pub count: usize,
}

impl Default for Accounts {
    fn default() -> Accounts {
        Accounts {
            states: vec![(0, None, State::default())],
            verdicts: HashMap::new(),
            shown: 0,
            forgot_at: BTreeMap::new(),
        }
    }
}

impl Accounts {
    pub fn latest(&self) -> &State {
        let (_, _, state) = self.states.last().expect("never empty");
        state
    }

    /// The number of auth states so far.
    pub fn count(&self) -> usize {
        self.states.len()
    }

    /// Applies the next committed command. If it is denied, returns the values that it tried to
    /// write, which must never become visible.
    pub fn command(
        &mut self,
        index: u64,
        header: &Header,
        body: &Body,
        may_have_etcd: bool,
    ) -> Vec<Bytes> {
        let latest = self.latest();
        if let Body::AuthChange(change) = body {
            let change = change.change.as_ref().expect("always given");
            let mut next = latest.clone();
            if !next.is_enabled || next.has_role(&header.username, ROOT) {
                let has_etcd = may_have_etcd && (header.is_from_etcd || header.is_beside_etcd);
                next.change(change, may_have_etcd, has_etcd);
            }
            if next != *latest {
                self.states.push((index, Some(change.clone()), next));
            }
            return Vec::new();
        }
        let Some((wanted, values)) = wanted(body) else {
            return Vec::new();
        };
        let verdict = latest.judge(&header.username, header.auth_revision, &wanted);
        let verdicts = values.iter().map(|value| (value.clone(), verdict));
        self.verdicts.extend(verdicts);
        if verdict.is_ok() { Vec::new() } else { values }
    }

    /// Compares a member's permissions after entry `index` with the model.
    pub fn compare(&self, index: u64, found: &Permissions) -> Option<String> {
        let after = self.states.partition_point(|(at, ..)| *at <= index);
        let (_, _, expected) = &self.states[after - 1];
        expected.compare(found)
    }

    /// Records an acknowledged change, which all later requests must see. `count` is the number of
    /// states when the change was requested.
    pub fn changed(&mut self, change: &Change, count: usize) {
        let mut since = self.states.iter().enumerate().skip(count);
        if let Some((at, _)) = since.find(|(_, (_, made, _))| made.as_ref() == Some(change)) {
            self.shown = self.shown.max(at);
        }
    }

    /// Whether `verdict` is correct in at least one auth state whose index is `floor` or higher. A
    /// committed write is the exception: it must get the verdict that the model gave its log entry.
    /// The write is identified by the `value` that it puts.
    pub fn allows(
        &self,
        user: &str,
        (wanted, value): &(Wanted, Option<Bytes>),
        floor: usize,
        verdict: Result<(), Denied>,
    ) -> bool {
        if let Some(known) = value.as_ref().and_then(|value| self.verdicts.get(value)) {
            return *known == verdict;
        }
        let mut since = self.states[floor..].iter().map(|(_, _, state)| state);
        match verdict {
            // The member may have authenticated the user first, and applied an auth change
            // afterwards.
            Err(Denied::OldRevision) => self.count() > 1,
            Err(Denied::UserEmpty) => since.any(|state| state.is_enabled),
            verdict => since.any(|state| state.judge(user, u64::MAX, wanted) == verdict),
        }
    }

    /// Records that a member has lost all tokens through a restart or a snapshot.
    pub fn forgot(&mut self, member: u64, now: u64) {
        self.forgot_at.insert(member, now);
    }

    /// Whether the member may legitimately reject this token.
    pub fn may_be_lost(&self, token: &Token, user: &str, member: u64) -> bool {
        let mut changes = self.states[token.count..].iter();
        self.forgot_at[&member] >= token.began
            || changes.any(|(_, made, _)| match made {
                Some(Change::Disable(_)) => true,
                Some(Change::UserDelete(request)) => request.name == user,
                Some(Change::UserChangePassword(request)) => request.name == user,
                _ => false,
            })
    }
}

/// Returns the key accesses that a command needs and the values that it writes. Returns `None` if
/// its authorization depends on more than its keys.
fn wanted(body: &Body) -> Option<(Wanted, Vec<Bytes>)> {
    match body {
        Body::Put(put) if put.lease == 0 => Some((
            vec![(Access::Write, put.key.clone())],
            vec![put.value.clone()],
        )),
        Body::DeleteRange(delete) => Some((vec![(Access::Write, delete.key.clone())], Vec::new())),
        Body::Txn(txn) => Some(wanted_by_txn(txn)),
        _ => None,
    }
}

fn wanted_by_txn(txn: &TxnRequest) -> (Wanted, Vec<Bytes>) {
    let compares = txn.compare.iter();
    let mut wanted: Wanted = compares
        .map(|each| (Access::Read, each.key.clone()))
        .collect();
    let mut values = Vec::new();
    for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
        match request.as_ref().expect("always given") {
            request_op::Request::RequestRange(range) => {
                wanted.push((Access::Read, range.key.clone()));
            }
            request_op::Request::RequestPut(put) => {
                wanted.push((Access::Write, put.key.clone()));
                values.push(put.value.clone());
            }
            other => unreachable!("no client asks for {other:?}"),
        }
    }
    (wanted, values)
}
