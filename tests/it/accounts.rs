//! Script commands for users, roles and logins.
//!
//! ```text
//! user add NAME PASSWORD [no_password hashed=]
//! user passwd NAME PASSWORD [hashed=]
//! user delete NAME | user get NAME | user list
//! user grant NAME ROLE | user revoke NAME ROLE
//! role add NAME | role delete NAME | role get NAME | role list
//! role grant NAME [read|write|readwrite|NUMBER KEY [END]]     without a permission: none is sent
//! role revoke NAME KEY [END]
//! auth enable | auth disable | auth status
//! login NAME PASSWORD         prints the kind of token; `as NAME` uses it
//! as NAME | as nobody         sets the token for all later commands
//! as NAME:PASSWORD COMMAND    sets it for one command; logs in if there is no token yet
//! as token:TEXT               uses TEXT as the token
//! ```
//!
//! Tokens are never printed. A simple token's format is checked, and a JWT's claims are shown.
//! A script that enables auth must leave a user `root` who can log in, because the members are
//! compared at the end.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use stele::proto::client::authpb::{Permission, UserAddOptions};
use stele::proto::client::etcdserverpb::auth_client::AuthClient;
use stele::proto::client::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
    AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, AuthenticateRequest,
};
use tonic::metadata::{Ascii, MetadataValue};

use crate::script::{Line, ScriptError};
use crate::session::{CallOutput, Session};
use crate::words::{self, Arguments, Word, shown};

const PERMISSIONS: [&str; 3] = ["read", "write", "readwrite"];

/// The tokens of a script.
#[derive(Default)]
pub(crate) struct Tokens {
    by_user: BTreeMap<String, MetadataValue<Ascii>>,
    /// The token that is sent with every call.
    pub(crate) present: Option<MetadataValue<Ascii>>,
}

/// Makes a call whose response has only a header.
macro_rules! header {
    ($session:ident, $client:ident.$method:ident($request:expr)) => {{
        let answer = $client.$method($session.request($request)).await;
        answer.map(|response| {
            let response = response.into_inner();
            vec![$session.names.header(response.header.as_ref())]
        })
    }};
}

/// Makes a call whose response has a header and a list.
macro_rules! list {
    ($session:ident, $client:ident.$method:ident($request:expr), $field:ident) => {{
        let answer = $client.$method($session.request($request)).await;
        answer.map(|response| {
            let response = response.into_inner();
            let header = $session.names.header(response.header.as_ref());
            vec![[vec![header], response.$field].concat().join(" ")]
        })
    }};
}

impl Session {
    pub(crate) async fn accounts(
        &mut self,
        verb: &str,
        words: &[Word],
    ) -> Result<Option<CallOutput>, ScriptError> {
        Ok(Some(match verb {
            "user" => self.user(words).await?,
            "role" => self.role(words).await?,
            "auth" => self.auth(words).await?,
            "login" => self.login(words).await?,
            _ => return Ok(None),
        }))
    }

    async fn user(&mut self, words: &[Word]) -> Result<CallOutput, ScriptError> {
        let mut client = AuthClient::new(self.channel.clone());
        let mut given = Arguments::new(words, &["no_password", "hashed"]);
        let action = given.need("action")?.text()?.to_owned();
        if action == "list" {
            return Ok(list!(self, client.user_list(AuthUserListRequest {}), users));
        }
        let name = given.need("user")?.text()?.to_owned();
        let hashed = given.value("hashed")?;
        let hashed_password =
            hashed.map_or(Ok(String::new()), |word| word.text().map(str::to_owned))?;
        let options = given
            .flag("no_password")
            .then_some(UserAddOptions { no_password: true });
        let mut rest = || Ok::<_, ScriptError>(given.need("one more word")?.text()?.to_owned());
        let mut new_password = None;
        let answer = match action.as_str() {
            "add" => {
                let password = rest()?;
                new_password = Some((name.clone(), password.clone()));
                header!(
                    self,
                    client.user_add(AuthUserAddRequest {
                        name,
                        password,
                        options,
                        hashed_password,
                    })
                )
            }
            "passwd" => {
                let password = rest()?;
                new_password = Some((name.clone(), password.clone()));
                header!(
                    self,
                    client.user_change_password(AuthUserChangePasswordRequest {
                        name,
                        password,
                        hashed_password,
                    })
                )
            }
            "delete" => header!(self, client.user_delete(AuthUserDeleteRequest { name })),
            "get" => list!(self, client.user_get(AuthUserGetRequest { name }), roles),
            "grant" => {
                let request = AuthUserGrantRoleRequest {
                    user: name,
                    role: rest()?,
                };
                header!(self, client.user_grant_role(request))
            }
            "revoke" => {
                let request = AuthUserRevokeRoleRequest {
                    name,
                    role: rest()?,
                };
                header!(self, client.user_revoke_role(request))
            }
            other => return Err(ScriptError::new(format!("no such command: user {other}"))),
        };
        given.done()?;
        if let Some((user, password)) = new_password
            && user == "root"
            && answer.is_ok()
        {
            self.server.set_root_password(&password);
        }
        Ok(answer)
    }

    async fn role(&mut self, words: &[Word]) -> Result<CallOutput, ScriptError> {
        let mut client = AuthClient::new(self.channel.clone());
        let mut given = Arguments::new(words, &[]);
        let action = given.need("action")?.text()?.to_owned();
        if action == "list" {
            return Ok(list!(self, client.role_list(AuthRoleListRequest {}), roles));
        }
        let name = given.need("role")?.text()?.to_owned();
        let answer = match action.as_str() {
            "add" => header!(self, client.role_add(AuthRoleAddRequest { name })),
            "delete" => header!(
                self,
                client.role_delete(AuthRoleDeleteRequest { role: name })
            ),
            "get" => {
                let request = self.request(AuthRoleGetRequest { role: name });
                client.role_get(request).await.map(|response| {
                    let response = response.into_inner();
                    let header = self.names.header(response.header.as_ref());
                    let permissions = response.perm.iter().map(permission);
                    [header].into_iter().chain(permissions).collect()
                })
            }
            "grant" => {
                let perm = match given.next() {
                    None => None,
                    Some(kind) => Some(Permission {
                        perm_type: words::choice(kind.text()?, &PERMISSIONS)?,
                        key: given.need("key")?.bytes,
                        range_end: given.bytes(),
                    }),
                };
                let request = AuthRoleGrantPermissionRequest { name, perm };
                header!(self, client.role_grant_permission(request))
            }
            "revoke" => {
                let request = AuthRoleRevokePermissionRequest {
                    role: name,
                    key: given.need("key")?.bytes,
                    range_end: given.bytes(),
                };
                header!(self, client.role_revoke_permission(request))
            }
            other => return Err(ScriptError::new(format!("no such command: role {other}"))),
        };
        given.done()?;
        Ok(answer)
    }

    async fn auth(&mut self, words: &[Word]) -> Result<CallOutput, ScriptError> {
        let mut client = AuthClient::new(self.channel.clone());
        let mut given = Arguments::new(words, &[]);
        let action = given.need("action")?;
        given.done()?;
        Ok(match action.text()? {
            "enable" => header!(self, client.auth_enable(AuthEnableRequest {})),
            "disable" => header!(self, client.auth_disable(AuthDisableRequest {})),
            "status" => {
                let answer = client.auth_status(self.request(AuthStatusRequest {})).await;
                answer.map(|response| {
                    let response = response.into_inner();
                    let header = self.names.header(response.header.as_ref());
                    let (enabled, revision) = (response.enabled, response.auth_revision);
                    vec![format!(
                        "{header} enabled={enabled} authRevision={revision}"
                    )]
                })
            }
            other => return Err(ScriptError::new(format!("no such command: auth {other}"))),
        })
    }

    async fn login(&mut self, words: &[Word]) -> Result<CallOutput, ScriptError> {
        let mut client = AuthClient::new(self.channel.clone());
        let mut given = Arguments::new(words, &[]);
        let name = given.need("user")?.text()?.to_owned();
        let password = given.need("password")?.text()?.to_owned();
        given.done()?;
        let request = AuthenticateRequest {
            name: name.clone(),
            password,
        };
        let response = match client.authenticate(self.request(request)).await {
            Ok(response) => response.into_inner(),
            Err(status) => return Ok(Err(status)),
        };
        let header = self.names.header(response.header.as_ref());
        let kind = described(&response.token);
        let token = sendable(&response.token)?;
        self.tokens.by_user.insert(name, token);
        Ok(Ok(vec![format!("{header} {kind}")]))
    }

    /// Runs `as NAME`. If a command follows the name, the token applies only to that command.
    pub(crate) async fn speak_as(&mut self, line: &Line) -> Result<Vec<String>, ScriptError> {
        let rest = line.text.trim_start_matches("as").trim_start();
        let (name, command) = rest.split_once(' ').unwrap_or((rest, ""));
        let (name, password) = name.split_once(':').unwrap_or((name, ""));
        let token = match name {
            "nobody" => None,
            "token" => Some(sendable(password)?),
            name => Some(self.token_of(name, password).await?),
        };
        if command.is_empty() {
            self.tokens.present = token;
            return Ok(Vec::new());
        }
        let before = std::mem::replace(&mut self.tokens.present, token);
        let command = Line {
            text: command.to_owned(),
            children: line.children.clone(),
        };
        let printed = Box::pin(self.run(&command)).await;
        self.tokens.present = before;
        printed
    }

    async fn token_of(
        &mut self,
        name: &str,
        password: &str,
    ) -> Result<MetadataValue<Ascii>, ScriptError> {
        if !self.tokens.by_user.contains_key(name) {
            let words = [name, password].map(|text| Word {
                bytes: text.to_owned().into(),
                is_quoted: true,
            });
            let answer = self.login(&words).await?;
            answer.map_err(|status| ScriptError::new(format!("{name} cannot log in: {status}")))?;
        }
        Ok(self.tokens.by_user[name].clone())
    }
}

fn sendable(token: &str) -> Result<MetadataValue<Ascii>, ScriptError> {
    let token = MetadataValue::try_from(token);
    token.map_err(|_| ScriptError::new("no such token can be sent"))
}

fn permission(permission: &Permission) -> String {
    let kind = usize::try_from(permission.perm_type).ok();
    let kind = kind.and_then(|kind| PERMISSIONS.get(kind));
    let mut text = match kind {
        Some(kind) => format!("  {kind} {}", shown(&permission.key)),
        None => format!("  {} {}", permission.perm_type, shown(&permission.key)),
    };
    if !permission.range_end.is_empty() {
        text.push_str(&format!(" {}", shown(&permission.range_end)));
    }
    text
}

/// Describes the parts of a token that all servers share. The number in a simple token is a
/// raft index, which differs between servers.
fn described(token: &str) -> String {
    let parts: Vec<&str> = token.split('.').collect();
    match parts[..] {
        [secret, index] => {
            let is_secret = secret.len() == 16 && secret.bytes().all(|b| b.is_ascii_alphabetic());
            match is_secret && index.parse::<u64>().is_ok() {
                true => "token: 16 letters and a number".to_owned(),
                false => format!("token: FAULT {token}"),
            }
        }
        [header, claims, _] => format!("token: {} {}", json(header), claims_of(claims)),
        _ => format!("token: FAULT {token}"),
    }
}

fn json(part: &str) -> serde_json::Value {
    let decoded = BASE64_URL_SAFE_NO_PAD.decode(part).unwrap_or_default();
    serde_json::from_slice(&decoded).unwrap_or_default()
}

/// Shows the claims, with `exp` as the remaining minutes.
fn claims_of(part: &str) -> String {
    let mut claims = json(part);
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.expect("it is after 1970").as_secs() as i64;
    if let Some(exp) = claims["exp"].as_i64() {
        // Rounded: the login took a moment.
        claims["exp"] = format!("in {} minutes", (exp - now + 30) / 60).into();
    }
    claims.to_string()
}
