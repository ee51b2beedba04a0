//! Reads a member's small tables through their calls: leases, alarms, quotas, users, roles and members.
//!
//! The items have the names that they have in a comparison of snapshots. No call returns a password or
//! the removed members, and only the leader answers for a lease's TTL.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use tonic::{Code, Response, Status};

use super::list_members;
use crate::cli::client::error::CallError;
use crate::cli::client::member::FoundMember;
use crate::cli::client::{Link, convert};
use crate::formats::snapshot::{
    DifferingItem, NOT_COMPARED, describe_member, describe_permissions, difference, quoted,
};
use crate::proto::authpb::Permission;
use crate::proto::client::etcdserverpb::auth_client::AuthClient;
use crate::proto::client::etcdserverpb::lease_client::LeaseClient;
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::client::etcdserverpb::{
    AlarmRequest, AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest,
    AuthUserListRequest, LeaseLeasesRequest,
};
use crate::proto::client::space::space_client::SpaceClient;
use crate::proto::client::space::{QuotaListRequest, WriteRateListRequest};

/// The only item of a learner.
const REVISION: &str = "revision";

/// The value of each item, by its name.
type Items = BTreeMap<String, String>;

/// The items in which the members differ now. While clients write, some differences are temporary.
pub(super) async fn differences(
    members: &[FoundMember<'_>],
) -> Result<Vec<DifferingItem>, CallError> {
    let tables = try_join_all(members.iter().map(items_of)).await?;
    let names = BTreeSet::from_iter(tables.iter().flat_map(Items::keys));

    let mut differences = Vec::new();
    for name in names {
        let values = members.iter().zip(&tables).map(|(member, items)| {
            if member.status.is_learner && name != REVISION {
                return Some(NOT_COMPARED.to_owned());
            }
            items.get(name).cloned()
        });
        differences.extend(difference(name, values.collect()));
    }
    Ok(differences)
}

async fn items_of(member: &FoundMember<'_>) -> Result<Items, CallError> {
    let mut items = Items::new();
    if !member.status.is_learner {
        let reading = member.call(read_tables).await;
        items = reading.map_err(|error| member.failed("leases, users and roles", error))?;
    }

    let revision = member.status.header.unwrap_or_default().revision;
    items.insert(REVISION.to_owned(), revision.to_string());
    Ok(items)
}

async fn read_tables(link: Link) -> Result<Items, CallError> {
    let mut items = Items::new();
    // This list is linearizable, so the member is up to date for the calls that follow.
    for member in list_members(link.clone()).await? {
        let name = format!("member {:x}", member.id);
        items.insert(name, describe_member(convert(&member)));
    }

    let mut lease = LeaseClient::new(link.clone()).max_decoding_message_size(usize::MAX);
    let list = lease.lease_leases(LeaseLeasesRequest {}).await?;
    for lease in list.into_inner().leases {
        items.insert(format!("lease {:016x}", lease.id), "granted".to_owned());
    }

    let mut maintenance = MaintenanceClient::new(link.clone());
    let list = maintenance.alarm(AlarmRequest::default()).await?;
    for alarm in list.into_inner().alarms {
        let name = format!("alarm {} of member {:x}", alarm.alarm, alarm.member_id);
        items.insert(name, alarm.alarm().as_str_name().to_owned());
    }

    add_quotas(link.clone(), &mut items).await?;
    add_accounts(link, &mut items).await?;
    Ok(items)
}

/// etcd lacks these calls, and has no quotas.
async fn add_quotas(link: Link, items: &mut Items) -> Result<(), CallError> {
    let mut space = SpaceClient::new(link).max_decoding_message_size(usize::MAX);
    let list = space.quota_list(QuotaListRequest::default()).await;
    let list = unless(Code::Unimplemented, list)?.unwrap_or_default();
    for quota in list.quotas.into_iter().filter_map(|status| status.quota) {
        let limits = format!("{} keys, {} bytes", quota.max_keys, quota.max_bytes);
        items.insert(format!("quota {}", quoted(&quota.prefix)), limits);
    }

    let list = space.write_rate_list(WriteRateListRequest::default()).await;
    for rate in unless(Code::Unimplemented, list)?.unwrap_or_default().rates {
        let limit = format!("{} bytes per second", rate.bytes_per_second);
        items.insert(format!("write rate {}", quoted(&rate.prefix)), limit);
    }
    Ok(())
}

async fn add_accounts(link: Link, items: &mut Items) -> Result<(), CallError> {
    let mut auth = AuthClient::new(link).max_decoding_message_size(usize::MAX);
    let status = auth.auth_status(AuthStatusRequest {}).await;
    let (is_enabled, revision) = match unless(Code::Unimplemented, status)? {
        // As in a snapshot, the auth revision is at least 1.
        Some(status) => (
            status.enabled.to_string(),
            status.auth_revision.max(1).to_string(),
        ),
        // etcd 3.4 lacks the call.
        None => (NOT_COMPARED.to_owned(), NOT_COMPARED.to_owned()),
    };
    items.insert("auth enabled".to_owned(), is_enabled);
    items.insert("auth revision".to_owned(), revision);

    // A listed user or role is not found if it has just been deleted, or if its name is not UTF-8.
    let list = auth.user_list(AuthUserListRequest {}).await?;
    for name in list.into_inner().users {
        let item = format!("user {}", quoted(name.as_bytes()));
        let user = auth.user_get(AuthUserGetRequest { name }).await;
        let value = match unless(Code::FailedPrecondition, user)? {
            Some(user) => format!("roles {:?}", user.roles),
            None => NOT_COMPARED.to_owned(),
        };
        items.insert(item, value);
    }

    let list = auth.role_list(AuthRoleListRequest {}).await?;
    for role in list.into_inner().roles {
        let item = format!("role {}", quoted(role.as_bytes()));
        // Only some releases of etcd show the stored permissions of this role (AUT-21).
        if role == "root" {
            items.insert(item, "all permissions".to_owned());
            continue;
        }
        let role = auth.role_get(AuthRoleGetRequest { role }).await;
        let value = match unless(Code::FailedPrecondition, role)? {
            Some(role) => {
                let permissions: Vec<Permission> = role.perm.iter().map(convert).collect();
                describe_permissions(&permissions)
            }
            None => NOT_COMPARED.to_owned(),
        };
        items.insert(item, value);
    }
    Ok(())
}

/// The response of a call, or `None` if the call has failed with `expected`.
fn unless<T>(expected: Code, answer: Result<Response<T>, Status>) -> Result<Option<T>, CallError> {
    match answer {
        Ok(response) => Ok(Some(response.into_inner())),
        Err(status) if status.code() == expected => Ok(None),
        Err(status) => Err(status.into()),
    }
}
