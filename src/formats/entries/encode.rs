//! Encodes a command as an entry of the raft log.

use bytes::Bytes;
use prost::Message;
use prost::encoding::message;

use super::is_checked_at_apply;
use super::messages::{
    Attributes, ChangeContext, ClusterVersionSet, ConfChange, DowngradeInfo, InternalLogin,
    MemberAttributes, field,
};
use crate::formats::wal::{Entry, EntryType};
use crate::proto::JsonMember;
use crate::proto::etcdserverpb::{LeaseRevokeRequest, Member};
use crate::state::auth::ROOT;
use crate::state::machine::command::{
    AuthChangeKind as Change, Body, Command, Header, MemberChange, MemberChangeKind as Kind,
};

/// Makes an entry in etcd's format. `stele_members` returns the ids of the members if all of them
/// run stele. It is called only for the commands that need it.
pub(crate) fn encode(
    header: Header,
    body: Body,
    stele_members: impl FnOnce() -> Option<Vec<u64>>,
) -> Entry {
    let header = etcd_header(header, &body);
    let data = match &body {
        Body::MemberChange(change) => return conf_change(header.id, change),
        Body::Put(request) => request_of(&header, field::PUT, request),
        Body::DeleteRange(request) => request_of(&header, field::DELETE_RANGE, request),
        Body::Txn(request) => request_of(&header, field::TXN, request),
        Body::Compaction(request) => request_of(&header, field::COMPACTION, request),
        Body::LeaseGrant(request) => request_of(&header, field::LEASE_GRANT, request),
        Body::LeaseRevoke(request) => request_of(&header, field::LEASE_REVOKE, request),
        Body::LeaseExpiry(expiry) => request_of(
            &header,
            field::LEASE_REVOKE,
            &LeaseRevokeRequest { id: expiry.id },
        ),
        Body::Alarm(request) => request_of(&header, field::ALARM, request),
        // The checkpoints' term and sequence number are stele's own fields, which etcd skips.
        Body::LeaseCheckpoint(request) => request_of(&header, field::LEASE_CHECKPOINT, request),
        Body::AuthChange(request) => {
            let change = request.change.as_ref();
            auth_change(&header, change.expect("a proposed change is not empty"))
        }
        Body::Login(login) => {
            let request = InternalLogin {
                name: login.user.clone(),
                simple_token: login.secret.clone(),
            };
            request_of(&header, field::AUTHENTICATE, &request)
        }
        Body::Publish(publish) => {
            let member = publish.member.clone().unwrap_or_default();
            let request = MemberAttributes {
                member_id: member.id,
                attributes: Attributes {
                    name: member.name,
                    client_urls: member.client_ur_ls,
                },
            };
            request_of(&header, field::MEMBER_ATTRIBUTES, &request)
        }
        Body::ClusterVersion(version) => {
            let version = version.text();
            request_of(
                &header,
                field::CLUSTER_VERSION,
                &ClusterVersionSet { version },
            )
        }
        Body::Downgrade(downgrade) => {
            let request = DowngradeInfo {
                is_enabled: downgrade.target.is_some(),
                version: downgrade
                    .target
                    .map(|target| target.text())
                    .unwrap_or_default(),
            };
            request_of(&header, field::DOWNGRADE, &request)
        }
        Body::QuotaSet(_) | Body::QuotaRemove(_) => request_of(&header, field::AUTH_STATUS, &()),
    };
    Entry {
        data: extended(data, body, stele_members),
        ..Entry::default()
    }
}

/// Makes the entry that adds a founder, one of the cluster's initial members. Each founder writes
/// these entries to its own log, and the logs must match. The bytes are therefore exactly those
/// that etcd 3.7 writes.
pub(crate) fn adding_founder(member: &Member) -> Entry {
    let context = serde_json::to_vec(&JsonMember::from(member));
    entry_of(&ConfChange {
        proposal_id: 0,
        kind: ConfChange::ADD_VOTER,
        member_id: member.id,
        context: context.expect("all fields are valid JSON").into(),
    })
}

/// A command that the member proposes on its own behalf needs no permissions, but etcd's header
/// cannot say so. If etcd would check the permissions for such a command, the header names root as
/// the user, with an auth revision that is never out of date.
fn etcd_header(mut header: Header, body: &Body) -> Header {
    let is_checked = is_checked_at_apply(body) || matches!(body, Body::LeaseExpiry(_));
    if std::mem::take(&mut header.is_member) && is_checked {
        header.username = ROOT.to_owned();
        header.auth_revision = u64::MAX;
    }
    header
}

/// Encodes an `InternalRaftRequest` that has `request` in the field `number`.
fn request_of(header: &Header, number: u32, request: &impl Message) -> Vec<u8> {
    let len = message::encoded_len(field::HEADER, header) + message::encoded_len(number, request);
    let mut data = Vec::with_capacity(len);
    message::encode(field::HEADER, header, &mut data);
    message::encode(number, request, &mut data);
    data
}

fn auth_change(header: &Header, change: &Change) -> Vec<u8> {
    match change {
        Change::Enable(request) => request_of(header, field::AUTH_ENABLE, request),
        Change::Disable(request) => request_of(header, field::AUTH_DISABLE, request),
        Change::UserAdd(request) => request_of(header, field::USER_ADD, request),
        Change::UserDelete(request) => request_of(header, field::USER_DELETE, request),
        Change::UserChangePassword(request) => {
            request_of(header, field::USER_CHANGE_PASSWORD, request)
        }
        Change::UserGrantRole(request) => request_of(header, field::USER_GRANT_ROLE, request),
        Change::UserRevokeRole(request) => request_of(header, field::USER_REVOKE_ROLE, request),
        Change::RoleAdd(request) => request_of(header, field::ROLE_ADD, request),
        Change::RoleDelete(request) => request_of(header, field::ROLE_DELETE, request),
        Change::RoleGrantPermission(request) => {
            request_of(header, field::ROLE_GRANT_PERMISSION, request)
        }
        Change::RoleRevokePermission(request) => {
            request_of(header, field::ROLE_REVOKE_PERMISSION, request)
        }
    }
}

/// Appends the extension (a field that only stele reads), if the command needs one. See the table
/// in [`super`].
fn extended(
    mut data: Vec<u8>,
    body: Body,
    stele_members: impl FnOnce() -> Option<Vec<u64>>,
) -> Bytes {
    let members = || {
        stele_members().map(|stele_members| Header {
            stele_members,
            ..Header::default()
        })
    };
    let (header, body) = match body {
        Body::LeaseGrant(_) => (None, None),
        Body::Publish(_) | Body::Login(_) | Body::LeaseExpiry(_) => (None, Some(body)),
        Body::QuotaSet(_) | Body::QuotaRemove(_) => (members(), Some(body)),
        Body::AuthChange(request)
            if matches!(request.change, Some(Change::RoleGrantPermission(_))) =>
        {
            (members(), None)
        }
        Body::Put(_)
        | Body::DeleteRange(_)
        | Body::Txn(_)
        | Body::Compaction(_)
        | Body::LeaseRevoke(_)
        | Body::LeaseCheckpoint(_)
        | Body::Alarm(_)
        | Body::AuthChange(_)
        | Body::MemberChange(_)
        | Body::ClusterVersion(_)
        | Body::Downgrade(_) => return data.into(),
    };
    message::encode(field::EXTENSION, &Command { header, body }, &mut data);
    data.into()
}

fn conf_change(proposal_id: u64, change: &MemberChange) -> Entry {
    let kind = match change.kind() {
        Kind::Add | Kind::Promote => ConfChange::ADD_VOTER,
        Kind::Remove => ConfChange::REMOVE,
        Kind::Update => ConfChange::UPDATE,
        Kind::AddLearner => ConfChange::ADD_LEARNER,
    };
    let mut member = change.member.clone().unwrap_or_default();
    // etcd takes this flag from the JSON, and not from the kind of the change.
    member.is_learner |= change.kind() == Kind::AddLearner;
    let context = ChangeContext {
        member: (&member).into(),
        is_promote: change.kind() == Kind::Promote,
        stele_max_learners: Some(change.max_learners),
    };
    entry_of(&ConfChange {
        proposal_id,
        kind,
        member_id: member.id,
        context: serde_json::to_vec(&context)
            .expect("all fields are valid JSON")
            .into(),
    })
}

fn entry_of(change: &ConfChange) -> Entry {
    Entry {
        entry_type: EntryType::EntryConfChange,
        data: change.encode_to_vec().into(),
        ..Entry::default()
    }
}
