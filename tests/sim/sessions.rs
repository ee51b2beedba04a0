//! The clients' logins, and the administrator's changes.
//!
//! Each client is one user. Like etcd's clients, it logs in when the server demands it (AUT-26).
//! One client is root and changes the others' permissions, one change at a time.

use bytes::Bytes;
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use stele::internals::auth::{Access, Denied, ROOT};
use stele::internals::machine::CommandError;
use stele::internals::machine::command::AuthChangeKind as Change;
use stele::internals::proto::authpb::{Permission, permission::Type};
use stele::internals::proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest,
};
use stele::internals::rpc::Caller;

use super::accounts::{ROLES, State, Token, USERS};
use super::clients::{Answer, InFlight, Op};
use super::oracle::Oracle;

/// The ranges to grant: single keys, and ranges that overlap or touch.
const RANGES: [(&str, &str); 7] = [
    ("a", ""),
    ("b", ""),
    ("a", "c"),
    ("b", "e"),
    ("c", "d"),
    ("d", "\0"),
    ("f", ""),
];

/// The key that the first user writes at the end of a run.
pub const LAST_KEY: &str = "end";

pub struct Session {
    pub user: &'static str,
    token: Option<Token>,
    needs_login: bool,
}

impl Session {
    pub fn new(user: &'static str) -> Session {
        Session {
            user,
            token: None,
            needs_login: false,
        }
    }

    /// The credentials for a request.
    pub fn caller(&self) -> Caller {
        let token = self.token.as_ref();
        token.map_or_else(Caller::default, |token| Caller::with_token(&token.text))
    }

    /// The effective user name, which is empty without a token.
    pub fn name(&self) -> &'static str {
        self.token.as_ref().map_or("", |_| self.user)
    }

    /// Returns a login operation while one is needed. `secret` must be unique.
    pub fn login(&self, secret: String) -> Option<Op> {
        let user = self.user;
        self.needs_login.then_some(Op::Login { user, secret })
    }

    /// Checks the auth aspects of a response. Returns the response if it needs further checks.
    pub fn check(
        &mut self,
        asked: &InFlight,
        answer: Answer,
        oracle: &mut Oracle,
    ) -> Option<Answer> {
        let (op, accounts) = (&asked.op, &mut oracle.accounts);
        match answer {
            Answer::Changed => {
                if let Op::Change(change) = op {
                    accounts.changed(change, asked.states);
                }
                oracle.counts.auth_changes += 1;
                return None;
            }
            Answer::LoggedIn(text) => {
                self.token = Some(Token {
                    text,
                    began: asked.began,
                    count: asked.states,
                });
                self.needs_login = false;
                oracle.counts.logins += 1;
                return None;
            }
            // Like etcd's client, go on without a token while auth is disabled.
            Answer::NoLogin => self.needs_login = false,
            Answer::UnknownToken => {
                self.needs_login = true;
                let token = self.token.take();
                let member = asked.host as u64 + 1;
                if token.is_none_or(|token| !accounts.may_be_lost(&token, self.user, member)) {
                    oracle.fail(format!(
                        "member {member} does not know who {} is",
                        self.user
                    ));
                }
                return None;
            }
            _ => {}
        }
        let verdict = match &answer {
            Answer::Refused(CommandError::Denied(denied)) => Err(*denied),
            Answer::Unknown => return Some(answer),
            // Any other response means that the request was authorized.
            _ => Ok(()),
        };
        if let Some(wanted) = op.wanted()
            && !accounts.allows(asked.user, &wanted, asked.states_floor, verdict)
        {
            let user = asked.user;
            oracle.fail(format!(
                "{op:?} of user {user:?} was answered with {verdict:?}"
            ));
        }
        let Err(denied) = verdict else {
            return Some(answer);
        };
        oracle.counts.denied += 1;
        for value in op.values() {
            oracle.refused(value);
        }
        self.needs_login = denied == Denied::UserEmpty;
        None
    }
}

/// Returns the next step of the auth setup, which creates all users and roles and enables auth.
fn missing(state: &State) -> Option<Change> {
    let mut users = USERS.into_iter().chain([ROOT]);
    if let Some(user) = users.find(|user| !state.users.contains_key(*user)) {
        return Some(Change::UserAdd(AuthUserAddRequest {
            name: user.to_owned(),
            ..AuthUserAddRequest::default()
        }));
    }
    let mut roles = ROLES.into_iter();
    if let Some(role) = roles.find(|role| !state.roles.contains_key(*role)) {
        let name = role.to_owned();
        return Some(Change::RoleAdd(AuthRoleAddRequest { name }));
    }
    if !state.has_role(ROOT, ROOT) {
        return Some(grant_role(ROOT, ROOT));
    }
    (!state.is_enabled).then_some(Change::Enable(AuthEnableRequest {}))
}

/// Chooses the administrator's next change.
pub fn next_change(state: &State, rng: &mut StdRng) -> Change {
    if let Some(change) = missing(state)
        && (!state.has_role(ROOT, ROOT) || rng.random_ratio(1, 3))
    {
        return change;
    }
    let user = *USERS.choose(rng).expect("not empty");
    let role = *ROLES.choose(rng).expect("not empty");
    let (user, role) = (user.to_owned(), role.to_owned());
    match rng.random_range(0..100) {
        0..45 => {
            let (key, range_end) = RANGES.choose(rng).expect("not empty");
            let kinds = [Type::Read, Type::Write, Type::Readwrite, Type::Readwrite];
            let kind = *kinds.choose(rng).expect("not empty");
            grant(&role, key, range_end, kind)
        }
        45..60 => {
            let granted = state.roles.get(&role).into_iter().flatten().choose(rng);
            let granted = granted.cloned().unwrap_or_default();
            Change::RoleRevokePermission(AuthRoleRevokePermissionRequest {
                role,
                key: granted.key,
                range_end: granted.range_end,
            })
        }
        60..78 => grant_role(&user, &role),
        78..86 => Change::UserRevokeRole(AuthUserRevokeRoleRequest { name: user, role }),
        86..89 => Change::UserDelete(AuthUserDeleteRequest { name: user }),
        89..92 => Change::RoleDelete(AuthRoleDeleteRequest { role }),
        92..97 => Change::UserChangePassword(AuthUserChangePasswordRequest {
            name: user,
            ..AuthUserChangePasswordRequest::default()
        }),
        _ => Change::Disable(AuthDisableRequest {}),
    }
}

/// Returns the next auth change that is needed to permit the writes at the end of a run.
pub fn last_change(state: &State) -> Option<Change> {
    let (user, role) = (USERS[0], ROLES[0]);
    missing(state).or_else(|| {
        if state.permits(user, Access::Write, LAST_KEY.as_bytes()) {
            None
        } else if state.has_role(user, role) {
            Some(grant(role, LAST_KEY, "", Type::Readwrite))
        } else {
            Some(grant_role(user, role))
        }
    })
}

fn grant_role(user: &str, role: &str) -> Change {
    Change::UserGrantRole(AuthUserGrantRoleRequest {
        user: user.to_owned(),
        role: role.to_owned(),
    })
}

fn grant(role: &str, key: &'static str, range_end: &'static str, kind: Type) -> Change {
    Change::RoleGrantPermission(AuthRoleGrantPermissionRequest {
        name: role.to_owned(),
        perm: Some(Permission {
            perm_type: kind.into(),
            key: Bytes::from_static(key.as_bytes()),
            range_end: Bytes::from_static(range_end.as_bytes()),
        }),
    })
}
