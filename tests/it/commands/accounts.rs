//! Script commands for users, roles and logins.
//!
//! Tokens are never printed. For a simple token, the output says only whether its format is
//! correct. For a JWT, it shows the header and the claims.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, anyhow, bail};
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
    ResponseHeader,
};
use tonic::metadata::{Ascii, MetadataValue};

use crate::script::Line;
use crate::session::Session;
use crate::words::{self, Arguments, name_of, shown};

const PERMISSIONS: [&str; 3] = ["read", "write", "readwrite"];

/// The tokens of a script.
#[derive(Default)]
pub(crate) struct Tokens {
    by_user: BTreeMap<String, MetadataValue<Ascii>>,
    /// The token that is sent with every call.
    pub(crate) present: Option<MetadataValue<Ascii>>,
}

impl Session {
    pub(crate) async fn user(&mut self, given: &mut Arguments) -> Result<Vec<String>> {
        let mut auth = AuthClient::new(self.channel.clone());
        let action = given.text()?;
        if action == "list" {
            let response = auth.user_list(self.request(AuthUserListRequest {})).await?;
            return Ok(self.list(response.get_ref().header, response.into_inner().users));
        }
        let name = given.text()?;
        let header = match action.as_str() {
            "add" | "passwd" => self.set_password(&action, name, given).await?,
            "get" => {
                let request = self.request(AuthUserGetRequest { name });
                let response = auth.user_get(request).await?.into_inner();
                return Ok(self.list(response.header, response.roles));
            }
            "delete" => {
                let request = self.request(AuthUserDeleteRequest { name });
                auth.user_delete(request).await?.get_ref().header
            }
            "grant" => {
                let role = given.text()?;
                let request = self.request(AuthUserGrantRoleRequest { user: name, role });
                auth.user_grant_role(request).await?.get_ref().header
            }
            "revoke" => {
                let role = given.text()?;
                let request = self.request(AuthUserRevokeRoleRequest { name, role });
                auth.user_revoke_role(request).await?.get_ref().header
            }
            other => bail!("no such command: user {other}"),
        };
        Ok(vec![self.names.header(header)])
    }

    /// Runs `user add` or `user passwd`, and remembers root's password.
    async fn set_password(
        &mut self,
        action: &str,
        name: String,
        given: &mut Arguments,
    ) -> Result<Option<ResponseHeader>> {
        let mut auth = AuthClient::new(self.channel.clone());
        let (password, no_password) = (given.text()?, given.flag("no_password"));
        let hashed = given.value("hashed")?.unwrap_or_default();
        let hashed_password = hashed.text()?.to_owned();
        let of_root = (name == "root").then(|| password.clone());
        let header = if action == "add" {
            let request = self.request(AuthUserAddRequest {
                name,
                password,
                options: no_password.then_some(UserAddOptions { no_password }),
                hashed_password,
            });
            auth.user_add(request).await?.get_ref().header
        } else {
            let request = self.request(AuthUserChangePasswordRequest {
                name,
                password,
                hashed_password,
            });
            auth.user_change_password(request).await?.get_ref().header
        };
        if let Some(password) = of_root {
            self.target.members.root_password = password;
        }
        Ok(header)
    }

    pub(crate) async fn role(&mut self, given: &mut Arguments) -> Result<Vec<String>> {
        let mut auth = AuthClient::new(self.channel.clone());
        let action = given.text()?;
        if action == "list" {
            let response = auth.role_list(self.request(AuthRoleListRequest {})).await?;
            return Ok(self.list(response.get_ref().header, response.into_inner().roles));
        }
        let name = given.text()?;
        let header = match action.as_str() {
            "add" => {
                let request = self.request(AuthRoleAddRequest { name });
                auth.role_add(request).await?.get_ref().header
            }
            "delete" => {
                let request = self.request(AuthRoleDeleteRequest { role: name });
                auth.role_delete(request).await?.get_ref().header
            }
            "get" => {
                let request = self.request(AuthRoleGetRequest { role: name });
                let response = auth.role_get(request).await?.into_inner();
                let mut lines = vec![self.names.header(response.header)];
                lines.extend(response.perm.iter().map(permission));
                return Ok(lines);
            }
            "grant" => {
                let perm = match given.next() {
                    None => None,
                    Some(kind) => Some(Permission {
                        perm_type: words::choice(kind.text()?, &PERMISSIONS)?,
                        key: given.need()?.bytes,
                        range_end: given.bytes(),
                    }),
                };
                let request = self.request(AuthRoleGrantPermissionRequest { name, perm });
                auth.role_grant_permission(request).await?.get_ref().header
            }
            "revoke" => {
                let request = self.request(AuthRoleRevokePermissionRequest {
                    role: name,
                    key: given.need()?.bytes,
                    range_end: given.bytes(),
                });
                auth.role_revoke_permission(request).await?.get_ref().header
            }
            other => bail!("no such command: role {other}"),
        };
        Ok(vec![self.names.header(header)])
    }

    fn list(&mut self, header: Option<ResponseHeader>, names: Vec<String>) -> Vec<String> {
        vec![[vec![self.names.header(header)], names].concat().join(" ")]
    }

    pub(crate) async fn auth(&mut self, given: &mut Arguments) -> Result<Vec<String>> {
        let mut auth = AuthClient::new(self.channel.clone());
        let text = match given.text()?.as_str() {
            "enable" => {
                let call = auth.auth_enable(self.request(AuthEnableRequest {}));
                self.names.header(call.await?.get_ref().header)
            }
            "disable" => {
                let call = auth.auth_disable(self.request(AuthDisableRequest {}));
                self.names.header(call.await?.get_ref().header)
            }
            "status" => {
                let request = self.request(AuthStatusRequest {});
                let response = auth.auth_status(request).await?.into_inner();
                let header = self.names.header(response.header);
                let (enabled, revision) = (response.enabled, response.auth_revision);
                format!("{header} enabled={enabled} authRevision={revision}")
            }
            other => bail!("no such command: auth {other}"),
        };
        Ok(vec![text])
    }

    pub(crate) async fn login(&mut self, name: String, password: String) -> Result<Vec<String>> {
        let mut auth = AuthClient::new(self.channel.clone());
        let request = self.request(AuthenticateRequest {
            name: name.clone(),
            password,
        });
        let response = auth.authenticate(request).await?.into_inner();
        self.tokens.by_user.insert(name, response.token.parse()?);
        let header = self.names.header(response.header);
        Ok(vec![format!("{header} {}", described(&response.token))])
    }

    /// Runs `as NAME`, which makes later calls use that user's token. If a command follows the
    /// name, only that command uses the token.
    pub(crate) async fn speak_as(&mut self, line: &Line) -> Result<Vec<String>> {
        let rest = line.text.trim_start_matches("as").trim_start();
        let (name, command) = rest.split_once(' ').unwrap_or((rest, ""));
        let (name, password) = name.split_once(':').unwrap_or((name, ""));
        let token = match name {
            "nobody" => None,
            "token" => Some(password.parse()?),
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

    async fn token_of(&mut self, name: &str, password: &str) -> Result<MetadataValue<Ascii>> {
        if !self.tokens.by_user.contains_key(name) {
            let login = self.login(name.to_owned(), password.to_owned()).await;
            login.map_err(|error| anyhow!("{name} cannot log in: {error}"))?;
        }
        Ok(self.tokens.by_user[name].clone())
    }
}

fn permission(permission: &Permission) -> String {
    let kind = name_of(permission.perm_type, &PERMISSIONS);
    let mut text = format!("  {kind} {}", shown(&permission.key));
    if !permission.range_end.is_empty() {
        text.push_str(&format!(" {}", shown(&permission.range_end)));
    }
    text
}

/// Describes the parts of a token that are the same on every server. The number in a simple token
/// is a raft index, which differs between servers.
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

/// Formats a JWT's claims. The expiry time `exp` is shown as the number of minutes left.
fn claims_of(part: &str) -> String {
    let mut claims = json(part);
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.expect("it is after 1970").as_secs() as i64;
    if let Some(exp) = claims["exp"].as_i64() {
        // Round to the nearest minute, because some time has passed since the login.
        claims["exp"] = format!("in {} minutes", (exp - now + 30) / 60).into();
    }
    claims.to_string()
}
