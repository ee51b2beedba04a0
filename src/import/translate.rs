//! Translates an entry of etcd's raft log into a stele entry with the same effect.
//!
//! The result depends on the entry and the options, never on the state, so all members
//! translate an entry alike. Entries without an effect become empty ones.

use std::error::Error;

use prost::Message as _;

use super::ImportError;
use super::messages::{ConfChange, EtcdRequest, Outline, RaftRequest};
use crate::auth::{self, table::encode_hash};
use crate::machine::command::{
    AuthChange, AuthChangeKind as Change, Body, Command, Downgrade, Header, LeaseCheckpoints,
    MemberChange, MemberChangeKind as Kind, Publish,
};
use crate::proto::etcdserverpb::Member;
use crate::snapshot::{JsonMember, parse_version};
use crate::wal::{Entry, EntryType};

type Translated<T> = Result<T, Box<dyn Error>>;

/// The options needed for translation. etcd uses them at apply time, but stele uses them at
/// proposal time, so their effect must be part of the translated entry.
#[derive(Debug, Clone)]
pub struct Translator {
    pub min_ttl_seconds: i64,
    pub max_learners: u32,
    pub bcrypt_cost: u32,
}

impl Translator {
    pub(super) fn entry(&self, entry: &Entry) -> Result<Entry, ImportError> {
        let command = self.command(entry)?.unwrap_or_default();
        let mut translated = Entry {
            index: entry.index,
            term: entry.term,
            data: command.encode_to_vec().into(),
            ..Entry::default()
        };
        if let Some(Body::MemberChange(change)) = &command.body {
            let kind = match change.kind() {
                Kind::Add | Kind::Promote => 0,
                Kind::Remove => 1,
                Kind::AddLearner => 2,
                // raft-rs has no configuration change for updating a member.
                Kind::Update => return Ok(translated),
            };
            let change = ConfChange {
                kind,
                member_id: change.member.as_ref().map_or(0, |member| member.id),
                context: translated.data,
            };
            translated.data = change.encode_to_vec().into();
            translated.entry_type = EntryType::EntryConfChange;
        }
        Ok(translated)
    }

    /// `None` if the entry has no effect.
    pub(super) fn command(&self, entry: &Entry) -> Result<Option<Command>, ImportError> {
        let (header, body) = self.decode(entry).map_err(|problem| ImportError::Entry {
            index: entry.index,
            problem: problem.to_string(),
        })?;
        Ok(body.map(|body| {
            // etcd checks the permissions for these requests at apply time, so stele must too. All
            // other requests were checked before they were proposed.
            let is_checked = matches!(
                body,
                Body::Put(_)
                    | Body::DeleteRange(_)
                    | Body::Txn(_)
                    | Body::LeaseRevoke(_)
                    | Body::AuthChange(_)
            );
            let header = Header {
                is_member: !is_checked,
                is_from_etcd: true,
                ..header.unwrap_or_default()
            };
            Command {
                header: Some(header),
                body: Some(body),
            }
        }))
    }

    fn decode(&self, entry: &Entry) -> Translated<(Option<Header>, Option<Body>)> {
        let data = || entry.data.clone();
        match entry.entry_type {
            EntryType::EntryConfChangeV2 => Err("etcd does not write joint changes".into()),
            EntryType::EntryConfChange => Ok((
                None,
                Some(self.member_change(&ConfChange::decode(data())?)?),
            )),
            EntryType::EntryNormal if entry.data.is_empty() => Ok((None, None)),
            EntryType::EntryNormal => {
                let outline = Outline::decode(data())?;
                if !outline.v2_method.is_empty() {
                    return Ok((None, v2_request(&outline)?));
                }
                let RaftRequest { header, request } = RaftRequest::decode(data())?;
                let request = request.ok_or("etcd 3.7 has no such request")?;
                Ok((header, self.body(entry, request)?))
            }
        }
    }

    fn body(&self, entry: &Entry, request: EtcdRequest) -> Translated<Option<Body>> {
        let auth = |change| {
            Body::AuthChange(AuthChange {
                change: Some(change),
            })
        };
        Ok(Some(match request {
            EtcdRequest::Put(request) => Body::Put(request),
            EtcdRequest::DeleteRange(request) => Body::DeleteRange(request),
            EtcdRequest::Txn(request) => Body::Txn(request),
            EtcdRequest::Compaction(request) => Body::Compaction(request),
            EtcdRequest::LeaseGrant(mut request) => {
                request.ttl = request.ttl.max(self.min_ttl_seconds);
                Body::LeaseGrant(request)
            }
            EtcdRequest::LeaseRevoke(request) => Body::LeaseRevoke(request),
            // etcd applies every lease checkpoint. Use the entry's own term and index, so that
            // stele never ignores one as stale.
            EtcdRequest::LeaseCheckpoint(request) => Body::LeaseCheckpoint(LeaseCheckpoints {
                term: entry.term,
                sequence: entry.index,
                ..request
            }),
            EtcdRequest::Alarm(request) => Body::Alarm(request),
            EtcdRequest::AuthEnable(request) => auth(Change::Enable(request)),
            EtcdRequest::AuthDisable(request) => auth(Change::Disable(request)),
            EtcdRequest::UserAdd(mut request) => {
                self.hash(&mut request.password, &mut request.hashed_password)?;
                auth(Change::UserAdd(request))
            }
            EtcdRequest::UserChangePassword(mut request) => {
                self.hash(&mut request.password, &mut request.hashed_password)?;
                auth(Change::UserChangePassword(request))
            }
            EtcdRequest::UserDelete(request) => auth(Change::UserDelete(request)),
            EtcdRequest::UserGrantRole(request) => auth(Change::UserGrantRole(request)),
            EtcdRequest::UserRevokeRole(request) => auth(Change::UserRevokeRole(request)),
            EtcdRequest::RoleAdd(request) => auth(Change::RoleAdd(request)),
            EtcdRequest::RoleDelete(request) => auth(Change::RoleDelete(request)),
            EtcdRequest::RoleGrantPermission(request) => auth(Change::RoleGrantPermission(request)),
            EtcdRequest::RoleRevokePermission(request) => {
                auth(Change::RoleRevokePermission(request))
            }
            EtcdRequest::MemberAttributes(request) => publish(Member {
                id: request.member_id,
                name: request.attributes.name,
                client_ur_ls: request.attributes.client_urls,
                ..Member::default()
            }),
            EtcdRequest::Downgrade(request) => Body::Downgrade(Downgrade {
                target: request
                    .is_enabled
                    .then(|| parse_version(&request.version))
                    .transpose()?,
            }),
            // These change no stored data, except for the cluster version, which stele sets itself.
            EtcdRequest::Authenticate(())
            | EtcdRequest::ClusterVersion(())
            | EtcdRequest::DowngradeTest(())
            | EtcdRequest::Range(())
            | EtcdRequest::AuthStatus(())
            | EtcdRequest::UserGet(())
            | EtcdRequest::UserList(())
            | EtcdRequest::RoleGet(())
            | EtcdRequest::RoleList(()) => return Ok(None),
        }))
    }

    /// etcd 3.4 writes the plain password to its raft log. Each member hashes it with its own salt.
    fn hash(&self, password: &mut String, hash: &mut String) -> Translated<()> {
        let password = std::mem::take(password);
        if hash.is_empty() && !password.is_empty() {
            *hash = encode_hash(&auth::hash_password(&password, self.bcrypt_cost)?);
        }
        Ok(())
    }

    fn member_change(&self, change: &ConfChange) -> Translated<Body> {
        let context = match change.context.is_empty() {
            true => JsonMember::default(),
            false => serde_json::from_slice(&change.context)?,
        };
        let kind = match change.kind {
            0 if context.is_promote => Kind::Promote,
            0 => Kind::Add,
            1 => Kind::Remove,
            2 => Kind::Update,
            3 => Kind::AddLearner,
            other => return Err(format!("etcd has no membership change of type {other}").into()),
        };
        Ok(Body::MemberChange(MemberChange {
            kind: kind.into(),
            member: Some(Member {
                id: change.member_id,
                ..context.into()
            }),
            max_learners: self.max_learners,
        }))
    }
}

/// Whether an entry may change the list of members. Such an entry changes nothing else.
pub(super) fn is_about_members(entry: &Entry) -> bool {
    let is_publish =
        |outline: Outline| !outline.v2_method.is_empty() || !outline.member_attributes.is_empty();
    entry.entry_type != EntryType::EntryNormal
        || Outline::decode(entry.data.clone()).is_ok_and(is_publish)
}

/// Translates a v2 request. The only kind that has an effect sets a member's name and client URLs.
fn v2_request(request: &Outline) -> Translated<Option<Body>> {
    let id = request.v2_path.strip_prefix(b"/0/members/");
    let Some(id) = id.and_then(|rest| rest.strip_suffix(b"/attributes")) else {
        return Ok(None);
    };
    Ok(Some(publish(Member {
        id: u64::from_str_radix(str::from_utf8(id)?, 16)?,
        ..serde_json::from_slice::<JsonMember>(&request.v2_value)?.into()
    })))
}

fn publish(member: Member) -> Body {
    Body::Publish(Publish {
        member: Some(member),
        version: None,
    })
}
