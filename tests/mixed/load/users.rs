//! Creates users, changes their rights and deletes them. Each acknowledged change must apply to the
//! user's next request, on any member.
//!
//! A change whose outcome is unknown may be applied at any later time. After such a change the user
//! is deleted without further checks, and its name is never used again.

use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use stele::proto::client::authpb::permission::Type::Readwrite;
use stele::proto::client::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleRevokePermissionRequest,
    AuthUserDeleteRequest,
};
use tonic::Code;

use super::Shared;
use super::session::Session;
use crate::accounts::{own_role_request, permission_request, user_request};
use crate::support::client::{ROOT, Rpc};
use crate::support::old_etcd::OldBug;
use crate::support::requests::put_request;

pub const USERS: &str = "checked users";

const KEY: &str = "user";

/// Leases end all the time. If users change meanwhile, an early etcd differs from its newest patch.
pub fn may_change() -> bool {
    !OldBug::of_chosen_etcd().contains(&OldBug::RevokeChecksAuthRevision)
}

pub async fn come_and_go(shared: Arc<Shared>) -> Result<()> {
    let mut root = Session::new(&shared.urls, ROOT, 0);
    let mut number = 0;
    while shared.goes_on_after(10).await {
        number += 1;
        let name = format!("user{number}");
        let user = Session::new(&shared.urls, &name, number);
        let _changing = shared.gate.read().await;
        let is_checked = check_rights(&mut root, user, &name).await;
        if is_checked.with_context(|| name.clone())? {
            shared.count(USERS);
        }
        delete(&mut root, AuthUserDeleteRequest { name: name.clone() }).await?;
        delete(&mut root, AuthRoleDeleteRequest { role: name }).await?;
    }
    Ok(())
}

/// Returns false if the outcome of a change is unknown.
async fn check_rights(root: &mut Session, mut user: Session, name: &str) -> Result<bool> {
    let role = AuthRoleAddRequest { name: name.into() };
    let permission = permission_request(name, Readwrite, KEY, "");
    let is_granted = root.attempt(user_request(name)).await?.is_some()
        && root.attempt(role).await?.is_some()
        && root.attempt(own_role_request(name)).await?.is_some()
        && root.attempt(permission).await?.is_some();
    if !is_granted {
        return Ok(false);
    }
    let put = put_request(&KEY.into(), &name.to_owned().into(), 0);
    user.insist(put.clone()).await.context("a permitted put")?;
    let revoke = AuthRoleRevokePermissionRequest {
        role: name.to_owned(),
        key: KEY.into(),
        range_end: Bytes::new(),
    };
    if root.attempt(revoke).await?.is_none() {
        return Ok(false);
    }
    user.move_on();
    match user.insist(put).await {
        Err(status) if status.code() == Code::PermissionDenied => Ok(true),
        other => bail!("a put after the permission was revoked: {other:?}"),
    }
}

/// Deletes a user or a role, unless it does not exist.
async fn delete(root: &mut Session, request: impl Rpc) -> Result<()> {
    match root.insist(request).await {
        Err(status) if !status.message().ends_with("not found") => {
            Err(status).context("a deletion")
        }
        _ => Ok(()),
    }
}
